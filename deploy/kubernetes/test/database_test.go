//go:build kubernetes

package kubernetes_test

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
)

// sqliteScript prints the number of rows that it finds, and then the number of each committed row.
// It exits at the first error. With less than EXTRA, SQLite does not sync the removal of its
// journal, and itself rolls the last commit back after a crash.
const sqliteScript = `{
  echo "PRAGMA synchronous = EXTRA; CREATE TABLE IF NOT EXISTS t (n INTEGER PRIMARY KEY, data);"
  echo "SELECT 'start', count(*), (SELECT integrity_check FROM pragma_integrity_check) FROM t;"
  while echo "INSERT INTO t (data) VALUES (randomblob(3000)); SELECT max(n) FROM t;"; do usleep 20000; done
} | sqlite3 -bail /data0/db`

// database is a StatefulSet whose pod commits to SQLite.
type database struct{ *cluster }

const databasePod = "db-0"

func (c *cluster) startDatabase(class string) database {
	c.Helper()
	c.createClaim("db", class, "320Mi", "")
	c.apply(`{apiVersion: apps/v1, kind: StatefulSet, metadata: {name: db},
		spec: {selector: {matchLabels: {app: db}}, template: {metadata: {labels: {app: db}}, spec: %s}}}`, podSpec(sqliteScript, "", "db"))
	c.await(matches(`^\d+$`), "kubectl", "logs", "--tail=1", databasePod)
	return database{c}
}

func (d database) node() string { return d.get("pod/"+databasePod, ".spec.nodeName") }

func (d database) committed() int {
	d.Helper()
	n, err := strconv.Atoi(d.kubectl("logs", "--tail=1", databasePod))
	d.must(err)
	return n
}

// expectProgress waits for more commits. The database must never have failed.
func (d database) expectProgress() {
	d.Helper()
	before := d.committed()
	d.await(func(string) bool { return d.committed() > before+20 }, "exec", "hub", "true")
	if restarts := d.get("pod/"+databasePod, ".status.containerStatuses[0].restartCount"); restarts != "0" {
		d.Fatalf("the database has failed: %s", d.kubectl("logs", "--previous", "--tail=3", databasePod))
	}
}

// moveOffDeadNode kills the database's node, and checks that the next pod finds every commit.
func (d database) moveOffDeadNode() (node string) {
	d.Helper()
	node, uid := d.node(), d.get("pod/"+databasePod, ".metadata.uid")
	d.run("kill", node)
	log, err := os.ReadFile(filepath.Join(d.dir, "state", node, "log/pods/default_"+databasePod+"_"+uid, "main/0.log"))
	d.must(err)
	lines := regexp.MustCompile(`stdout F (\d+)\n`).FindAllSubmatch(log, -1)
	committed, err := strconv.Atoi(string(lines[len(lines)-1][1]))
	d.must(err)

	d.kubectl("taint", "node", node, "node.kubernetes.io/out-of-service=nodeshutdown:NoExecute")
	d.await(func(now string) bool { return now != "" && now != node }, "kubectl", "get", "pod", databasePod, "-o", "jsonpath={.spec.nodeName}")
	first, _, _ := strings.Cut(d.await(matches(`^start.*\n\d+`), "kubectl", "logs", databasePod), "\n")
	var found int
	if _, err := fmt.Sscanf(first, "start|%d|ok", &found); err != nil || found < committed {
		d.Errorf("%d rows were committed, and the next pod reports %q", committed, first)
	}
	d.expectProgress()
	return node
}

func (c *cluster) reviveNode(node string) {
	c.Helper()
	c.run("start", node)
	c.kubectl("taint", "node", node, "node.kubernetes.io/out-of-service-")
	c.awaitField("node/"+node, `.status.conditions[?(@.type=="Ready")].status`, "True")
}

//go:build kubernetes

package kubernetes_test

import (
	"fmt"
	"os"
	"strconv"
	"strings"
	"testing"
)

// TestKubernetes installs the driver as documented, and runs the stories in order while a database
// commits.
func TestKubernetes(t *testing.T) {
	c := startCluster(t, 2)
	c.installAsDocumented()
	c.createClass("xfs", "csi.storage.k8s.io/fstype: xfs")
	c.startDatabase("xfs")
	for _, story := range []struct {
		name string
		run  func(database)
	}{
		{"storage node is killed", killStorageNode},
		{"plugin is killed and upgraded", restartPlugin},
		{"snapshot and restore", snapshotAndRestore},
		{"group snapshot", groupSnapshot},
		{"expansion and attributes", expandAndModify},
		{"bad claims", explainBadClaims},
		{"static volume", useStaticVolume},
		{"node dies", func(d database) { d.reviveNode(d.moveOffDeadNode()) }},
		{"nothing remains", deleteEverything},
	} {
		if !t.Run(story.name, func(t *testing.T) { story.run(database{c.forSubtest(t)}) }) {
			return
		}
	}
}

func (c *cluster) createClass(name, parameters string) {
	c.Helper()
	c.apply(`{apiVersion: storage.k8s.io/v1, kind: StorageClass, metadata: {name: %s}, provisioner: csi.cairn-storage.github.io,
		allowVolumeExpansion: true, parameters: {%s}}`, name, parameters)
}

// awaitVolume waits until the output of a jq filter for a volume matches a pattern.
func (c *cluster) awaitVolume(id, filter, pattern string) {
	c.Helper()
	c.await(matches(pattern), "exec", "hub", "sh", "-c", `cairn volume show "$0" -o json | jq -r "$1"`, id, filter)
}

func killStorageNode(d database) {
	volume, node := d.volumeOf("db"), d.node()
	d.awaitVolume(volume, `.replicas[0].node + " " + .metadata["csi:namespace"] + "/" + .metadata["csi:claim"]`, "^"+node+" default/db$")
	d.run("stop-server", node)
	d.expectProgress()
	d.run("start-server", node)
	d.awaitVolume(volume, ".health", "^healthy$")
}

func restartPlugin(d database) {
	d.run("exec", d.node(), "pkill", "-KILL", "-f", "^cairn csi node")
	d.expectProgress()
	d.expectUpgradeNeedsValues("kube-system")
	d.run("helm", "upgrade", "cairn-csi", "deploy/kubernetes/cairn-csi", "--namespace=kube-system", "--reuse-values", "--set=node.args={--address=$(NODE_IP)}")
	d.kubectl("--namespace=kube-system", "rollout", "status", "daemonset/cairn-csi-node", "--timeout="+timeout.String())
	d.expectProgress()
}

func (c *cluster) expectUpgradeNeedsValues(namespace string) {
	c.Helper()
	_, err := c.try(c.Context(), "", "helm", "upgrade", "cairn-csi", "deploy/kubernetes/cairn-csi", "--namespace="+namespace, "--set=controller.replicas=1")
	if err == nil || !strings.Contains(err.Error(), "add --reuse-values") {
		c.Fatalf("an upgrade that forgets the earlier values: %v", err)
	}
}

func onNode(name string) string { return "nodeSelector: {kubernetes.io/hostname: " + name + "}" }

func fromSnapshot(name string) string {
	return fmt.Sprintf("dataSource: {apiGroup: snapshot.storage.k8s.io, kind: VolumeSnapshot, name: %s}", name)
}

// snapshotAndRestore mounts a larger copy beside its source.
func snapshotAndRestore(d database) {
	before := d.committed()
	d.apply(`{apiVersion: snapshot.storage.k8s.io/v1, kind: VolumeSnapshot, metadata: {name: nightly},
		spec: {source: {persistentVolumeClaimName: db}}}`)
	d.awaitField("volumesnapshot/nightly", ".status.readyToUse", "true")
	d.createClaim("restored", "xfs", "1Gi", fromSnapshot("nightly"))
	out := d.runPod("check", `sqlite3 /data0/db "PRAGMA integrity_check; SELECT count(*) FROM t"; df -Pm /data0 | awk 'END { print $2 }'`, onNode(d.node()), "restored")
	var rows, mib int
	if _, err := fmt.Sscanf(out, "ok\n%d\n%d", &rows, &mib); err != nil || rows < before || mib < 900 {
		d.Errorf("the copy of at least %d rows on 1 GiB reports %q", before, out)
	}
	d.expectProgress()
}

// groupSnapshot writes each number to one volume and then to another. At any instant, the first is
// equal to the second or one ahead.
func groupSnapshot(d database) {
	claims := []string{"first", "second"}
	for _, claim := range claims {
		d.createClaim(claim, "cairn", "32Mi", "")
		d.kubectl("label", "pvc", claim, "group=pair")
	}
	d.apply(`{apiVersion: v1, kind: Pod, metadata: {name: counter}, spec: %s}`, podSpec(`while :; do
		n=$((n + 1)); for dir in /data0 /data1; do printf %9d $n | dd of=$dir/n conv=notrunc,fsync status=none; done; echo $n; done`, "", claims...))
	d.await(matches(`^\d\d+$`), "kubectl", "logs", "--tail=1", "counter")
	d.apply(`{apiVersion: groupsnapshot.storage.k8s.io/v1, kind: VolumeGroupSnapshot, metadata: {name: pair},
		spec: {source: {selector: {matchLabels: {group: pair}}}}}`)
	d.awaitField("volumegroupsnapshot/pair", ".status.readyToUse", "true")
	d.kubectl("delete", "pod/counter", "--wait=false")
	for _, claim := range claims {
		member := d.awaitField("volumesnapshots", fmt.Sprintf(`.items[?(@.spec.source.persistentVolumeClaimName==%q)].metadata.name`, claim), ".")
		d.createClaim(claim+"-restored", "cairn", "32Mi", fromSnapshot(member))
	}
	out := d.runPod("check", "cat /data0/n /data1/n", "", "first-restored", "second-restored")
	var first, second int
	if _, err := fmt.Sscan(out, &first, &second); err != nil || second < 10 || first != second && first != second+1 {
		d.Errorf("the snapshots have the numbers %q", out)
	}
}

func expandAndModify(d database) {
	d.kubectl("patch", "pvc/db", "-p", `{"spec": {"resources": {"requests": {"storage": "1Gi"}}}}`)
	d.awaitField("pvc/db", ".status.capacity.storage", "^1Gi$")
	if mib, err := strconv.Atoi(d.kubectl("exec", databasePod, "--", "sh", "-c", `df -Pm /data0 | awk 'END { print $2 }'`)); err != nil || mib < 900 {
		d.Errorf("the pod sees %d MiB of 1 GiB (%v)", mib, err)
	}
	d.apply(`{apiVersion: storage.k8s.io/v1, kind: VolumeAttributesClass, metadata: {name: two}, driverName: csi.cairn-storage.github.io, parameters: {replicas: "2"}}`)
	d.kubectl("patch", "pvc/db", "-p", `{"spec": {"volumeAttributesClassName": "two"}}`)
	d.awaitField("pvc/db", ".status.currentVolumeAttributesClassName", "^two$")
	d.awaitVolume(d.volumeOf("db"), ".replicas | length", "^2$")
	d.expectProgress()
	d.await(matches(`"name": ?"db"`), "kubectl", "get", "--raw", "/api/v1/nodes/"+d.node()+"/proxy/stats/summary")
}

func explainBadClaims(d database) {
	d.createClass("typo", `replica: "2"`)
	d.createClass("btrfs", "csi.storage.k8s.io/fstype: btrfs")
	d.createClaim("typo", "typo", "1Gi", "")
	d.createClaim("btrfs", "btrfs", "1Gi", "")
	d.apply(`{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: many},
		spec: {storageClassName: cairn, accessModes: [ReadWriteMany], resources: {requests: {storage: 1Gi}}}}`)
	for claim, text := range map[string]string{"typo": `parameter "replica": is unknown`, "btrfs": "use ext4 or xfs", "many": "use a class with protocol nfs or smb"} {
		d.await(matches(text), "kubectl", "events", "--for", "pvc/"+claim)
	}
}

func useStaticVolume(d database) {
	d.run("cairn", "volume", "create", "existing", "--size=64MiB", "--project=kubernetes", "--metadata=csi:state=new")
	id := d.run("exec", "hub", "sh", "-c", "cairn volume show existing --project kubernetes -o json | jq -r .id")
	orphans := func() string { return d.run("exec", "hub", "sh", "-c", d.documentedCommands("cairn volume list")[0]) }
	before := orphans()
	d.apply(`{apiVersion: v1, kind: PersistentVolume, metadata: {name: existing}, spec: {capacity: {storage: 64Mi}, accessModes: [ReadWriteOnce],
		csi: {driver: csi.cairn-storage.github.io, volumeHandle: %s}}}`, id)
	if after := orphans(); before != "existing" || after != "" {
		d.Errorf("the volumes without a persistent volume are %q, and then %q", before, after)
	}
	d.createClaim("existing", "", "64Mi", "volumeName: existing")
	d.runPod("write", "echo kept >/data0/file", onNode("node1"), "existing")
	if out := d.runPod("read", "cat /data0/file", onNode("node2"), "existing"); out != "kept" {
		d.Errorf("the second node reads %q", out)
	}
}

// deleteEverything deletes the claims before their snapshots.
func deleteEverything(d database) {
	d.kubectl("delete", "statefulsets,pods,pvc", "--all", "--timeout="+timeout.String())
	d.kubectl("delete", "volumegroupsnapshots", "--all", "--timeout="+timeout.String())
	d.kubectl("delete", "volumesnapshots", "--all", "--timeout="+timeout.String())
	d.await(matches("^volume/existing$"), "cairn", "volume", "list", "--project=kubernetes", "-o", "name")
	for _, node := range []string{"node1", "node2"} {
		d.await(matches("^0$"), "exec", node, "sh", "-c", "pgrep -fc ' volume [d]isk ' || true")
	}
}

// TestServersInKubernetes runs Cairn's servers on three nodes, and loses the founder's node.
func TestServersInKubernetes(t *testing.T) {
	c := startCluster(t, 3)
	c.make("make image")
	c.run("load", "bin/cairn-image.tar")
	install := func() {
		c.run("helm", "install", "cairn-csi", "deploy/kubernetes/cairn-csi", "--namespace=cairn", "--create-namespace",
			"--set=servers.nodes={node1,node2,node3}", "--wait", "--timeout="+timeout.String())
	}
	install()
	c.expectUpgradeNeedsValues("cairn")
	c.kubectl("cordon", "node2", "node3")
	d := c.startDatabase("cairn")
	c.kubectl("uncordon", "node2", "node3")
	c.await(func(text string) bool { return strings.Count(text, ":7450") == 3 }, "exec", "node2", "cat", "/var/lib/kubelet/plugins/csi.cairn-storage.github.io/state/config.toml")
	c.reviveNode(d.moveOffDeadNode())
	awaitHealthy := func() {
		c.await(matches(`"health": +"healthy"`), "kubectl", "--namespace=cairn", "exec", "daemonset/cairn-server", "--", "cairn", "volume", "show", c.volumeOf("db"), "-o", "json")
	}
	awaitHealthy()

	// The data outlives the release and its Secrets, and the database only waits.
	c.run("helm", "uninstall", "cairn-csi", "--namespace=cairn", "--wait")
	c.kubectl("delete", "namespace", "cairn")
	install()
	d.expectProgress()
	awaitHealthy()
}

func TestExternalSuite(t *testing.T) {
	if os.Getenv("CAIRN_KUBERNETES_SUITE") == "" {
		t.Skip("takes a quarter of an hour: make kubernetes-suite")
	}
	c := startCluster(t, 3)
	c.installAsDocumented()
	c.run("helm", "upgrade", "cairn-csi", "deploy/kubernetes/cairn-csi", "--namespace=kube-system", "--reuse-values", "--set=storageCapacity=true", "--wait")
	suite := c.command(t.Context(), "deploy/kubernetes/test/e2e/run")
	suite.Stdout, suite.Stderr = os.Stdout, os.Stderr
	c.must(suite.Run())
}

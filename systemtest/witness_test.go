package systemtest

import (
	"bytes"
	"context"
	"crypto/ecdsa"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn/chaos/local"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func (c *cluster) addWitness() *local.Server {
	c.t.Helper()
	witness, err := c.Prepare()
	c.mustSucceed(err)
	c.mustSucceed(c.JoinAsWitness(c.t.Context(), witness))
	c.mustSucceed(c.AwaitVoters(c.t.Context(), 3))
	return witness
}

// trackClusterKeys tracks the keys of a storage node, as text and as raw bytes.
func (s *secretTracker) trackClusterKeys(server *local.Server, when string) {
	s.t.Helper()
	id, err := s.unlockedConfig(server).OpenIdentity()
	s.mustSucceed(err)
	s.trackSecret("cluster key "+when, string(id.ClusterKey))
	s.trackSecret("key of sessions "+when, string(id.Secret()))
	_, keys, err := id.EncodeAuthorities()
	s.mustSucceed(err)
	for block, rest := pem.Decode(keys); block != nil; block, rest = pem.Decode(rest) {
		raw := block.Bytes
		if key, err := x509.ParsePKCS8PrivateKey(raw); err == nil {
			raw, err = key.(*ecdsa.PrivateKey).Bytes()
			s.mustSucceed(err)
		}
		lines := bytes.Split(pem.EncodeToMemory(block), []byte("\n"))
		s.trackSecret(fmt.Sprint("raw key ", len(s.byOrigin), " ", when), string(raw))
		s.trackSecret(fmt.Sprint("key in PEM ", len(s.byOrigin), " ", when), string(lines[len(lines)-3]))
	}
}

// scanWitness searches all files of a witness, including its identity and its log.
func (s *secretTracker) scanWitness(witness *local.Server) {
	s.t.Helper()
	hasState := false
	s.mustSucceed(filepath.WalkDir(witness.Dir, func(path string, entry fs.DirEntry, err error) error {
		if err != nil || !entry.Type().IsRegular() {
			return err
		}
		data, err := os.ReadFile(path)
		s.expectNoSecrets(path, string(data))
		hasState = hasState || bytes.Contains(data, []byte(s.byOrigin["description"]))
		return err
	}))
	if !hasState {
		s.t.Error("the scan did not find the share's description, so it cannot be trusted to find secrets")
	}
}

func TestWitnessHasNoSecrets(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 2)
	witness, first := c.addWitness(), c.Servers()[0]
	s := &secretTracker{cluster: c, byOrigin: map[string]string{}, isFreeText: map[string]bool{}}
	s.createClusterSecrets(false)
	c.mustRun(nil, "alert", "add", "pager", "--webhook", "http://127.0.0.1:1/"+s.newSecret("webhook"), "--no-test")
	maps.DeleteFunc(s.byOrigin, func(origin, _ string) bool { // It needs these two keys.
		return origin == filepath.Join(witness.DataDir(), "identity", "node.pem") || strings.HasSuffix(origin, "GossipKey")
	})
	s.trackClusterKeys(first, "at first")
	c.mustRun(nil, "cluster", "ca", "replace")
	s.trackClusterKeys(first, "during the rotation")
	s.scanWitness(witness)
	if o := c.runLocalCommand("", "user", "refresh", "--config", c.AdminFile()); o.code != 0 {
		t.Fatalf("%s: exit %d: %s", o.command, o.code, o.stderr)
	}
	c.mustRun(nil, "cluster", "ca", "finish", "--yes")

	// The witness leads for a moment, because only it has the last entries.
	second := c.Servers()[1]
	c.mustSucceed(second.Kill())
	c.mustRun(nil, "share", "set", "docs", "after=rotation")
	c.mustSucceed(first.Kill())
	c.mustSucceed(second.Start())
	c.mustSucceed(c.AwaitUp(t.Context(), second))
	s.scanWitness(witness)
}

func TestWitnessServesNoClient(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 2)
	witness := c.addWitness()
	if list := c.runCLI("node", "list").stdout; !regexp.MustCompile(`n3 +up +witness`).MatchString(list) {
		t.Errorf("node list does not show the witness:\n%s", list)
	}
	c.runCLI("pool", "add", "n3/data", t.TempDir()).expectFailure(t, exitPrecondition, "is a witness")
	c.runCLI("cluster", "leader", "transfer", "n3").expectFailure(t, exitPrecondition, "is a witness")
	c.runCLIAt([]*local.Server{witness}, "share", "list").expectFailure(t, exitUnavailable, "is a witness")
	c.createShare("docs", "1GiB")
	for _, command := range [][]string{{"share", "show", "docs"}, {"protocol", "list"}, {"status"}} {
		if o := c.runCLI(command...); o.code != 0 || regexp.MustCompile(`n3|`+regexp.QuoteMeta(witness.Host)).MatchString(o.stdout+o.stderr) {
			t.Errorf("%s: exit %d:\n%s%s", o.command, o.code, o.stdout, o.stderr)
		}
	}
	for _, command := range []string{"node ok-to-stop n3", "node drain n3 --dry-run", "node retire n3 --dry-run", "node show n3", "why node/n3"} {
		if o := c.runCLI(strings.Fields(command)...); o.code != 0 || strings.Contains(o.stdout+o.stderr, "rpc error") {
			t.Errorf("%s: exit %d:\n%s%s", o.command, o.code, o.stdout, o.stderr)
		}
	}
	c.mustRun(nil, "node", "leave", "n3")
	c.waitUntil(time.Minute, "the witness stops", func(context.Context) (bool, error) { return !witness.Running(), nil })
}

func TestWitnessMemory(t *testing.T) {
	t.Parallel()
	const volumes, limitKiB = 300, 100 << 10
	c := startCluster(t, 2)
	witness := c.addWitness()
	for i := range volumes {
		name := fmt.Sprint("v", i)
		c.mustRun(nil, "volume", "create", name, "--size", "8MiB", "--type", "pair")
		c.mustRun(&cairnv1.Attachment{}, "volume", "attach", name, "--host", "web1")
	}
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", witness.Pid()))
	c.mustSucceed(err)
	peak, err := strconv.Atoi(string(regexp.MustCompile(`VmHWM:\s+(\d+) kB`).FindSubmatch(status)[1]))
	c.mustSucceed(err)
	if t.Logf("the witness has used at most %d MiB", peak>>10); peak >= limitKiB {
		t.Errorf("want less than %d MiB", limitKiB>>10)
	}
}

package systemtest

import (
	"encoding/base64"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/chaos/local"
)

// trackNodeKeys adds the keys that a server has now, in the forms in which it could store them.
func (s *secretTracker) trackNodeKeys(server *local.Server) {
	s.t.Helper()
	id, err := s.unlockedConfig(server).OpenIdentity()
	s.mustSucceed(err)
	track := func(name string, key []byte) {
		origin := fmt.Sprint(name, " of ", server.Name, " ", len(s.byOrigin))
		s.trackSecret(origin, string(key))
		s.trackSecret(origin+" in base64", base64.StdEncoding.EncodeToString(key))
	}
	track("gossip key", id.GossipKey)
	for _, key := range id.Keyring() {
		track("wrapping key", key.Secret)
	}
	if !id.IsWitness {
		track("cluster key", id.ClusterKey)
		s.trackClusterKeys(server, fmt.Sprint("on ", server.Name, " ", len(s.byOrigin)))
	}
	s.trackSecret("any key in PEM", "PRIVATE KEY-----")
}

// TestLockWithTang follows docs/operations/keys.md.
func TestLockWithTang(t *testing.T) {
	t.Parallel()
	c, tang := startCluster(t, 2), startTang(t)
	first, second, witness := c.Servers()[0], c.Servers()[1], c.addWitness()
	c.createEncryptedType("secret", cairn.FormatBlock)
	p := c.newPlantedText()
	c.putFile(c.createShare("control", "1MiB"), "file", []byte(p.control))
	c.mustRun(nil, "volume", "create", "db", "--size", "8MiB", "--type", "secret")
	image := c.plant("db", p.text)
	c.awaitOutput("status", "not locked, so encryption protects only disks that are removed")

	passphrase := c.writePassphrase()
	lock := []string{"cluster", "lock", "--passphrase-file", passphrase}
	for _, s := range c.Servers() {
		c.runCLI(lock...).expectFailure(t, exitPrecondition, "node "+s.Name, "unlock_command: is not set")
		p.trackSecret("secret of "+s.Name, c.bind(s, tang.keySource))
		p.trackNodeKeys(s)
	}
	c.mustRun(nil, lock...)
	c.expectOutput("cluster lock-status", 0, `is locked.*n1 +locked +works.*n2 +locked +works.*n3 +locked +works`)
	if o := c.runCLI("status"); strings.Contains(o.stdout, "locked") {
		t.Errorf("%s: %s", o.command, o.stdout)
	}
	p.trackKey("volume", "db")
	p.searchServers()

	// Running nodes do not need Tang. A starting one waits.
	tang.isDown.Store(true)
	c.expectImage("db", image)
	c.expectOutput("cluster lock-status", exitPrecondition, "n1 +locked +unlock_command: exits with 1: Error communicating with server")
	for _, s := range c.Servers() {
		c.mustSucceed(s.Kill())
		c.startLocked(s, "Error communicating with server")
	}
	unlock := func(s *local.Server, file string) cliResult {
		return c.runLocalCommand("", "node", "unlock", "--config", s.File, "--passphrase-file", file)
	}
	unlock(first, c.writePassphrase()).expectFailure(t, exitPrecondition, "passphrase is wrong")
	for _, s := range []*local.Server{first, second} {
		unlock(s, passphrase).expectSuccess(t)
	}
	c.mustSucceed(errors.Join(c.AwaitUp(t.Context(), first), c.AwaitUp(t.Context(), second), c.AwaitServed(t.Context(), "volume/db")))
	c.expectImage("db", image)
	unlock(first, passphrase).expectFailure(t, exitPrecondition, "no server waits")

	// The witness has waited all the time.
	tang.isDown.Store(false)
	c.mustSucceed(errors.Join(c.AwaitUp(t.Context(), witness), first.Kill(), first.Start(), c.AwaitUp(t.Context(), first), c.AwaitServed(t.Context(), "volume/db")))
	c.expectImage("db", image)

	text, err := os.ReadFile(passphrase)
	c.mustSucceed(err)
	p.trackSecret("recovery passphrase", strings.TrimSpace(string(text)))
	p.createAndScanBundle(func(args ...string) cliResult { return c.runCLIAt([]*local.Server{first}, args...) }, "--server", first.File)
	p.searchServers()
	if left, _ := filepath.Glob(filepath.Join(first.DataDir(), "identity", "*.sock")); len(left) > 0 {
		t.Errorf("%s remains", left)
	}
}

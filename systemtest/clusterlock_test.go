package systemtest

import (
	"bytes"
	"encoding/base64"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/chaos/local"
	"github.com/cairn-storage/cairn/internal/seal"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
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

	p.trackSecretIn("recovery passphrase", passphrase)
	p.createAndScanBundle(func(args ...string) cliResult { return c.runCLIAt([]*local.Server{first}, args...) }, "--server", first.File)
	p.searchServers()
	if left, _ := filepath.Glob(filepath.Join(first.DataDir(), "identity", "*.sock")); len(left) > 0 {
		t.Errorf("%s remains", left)
	}
}

// TestLockWithTPM moves a node's disks to another machine. Before that, it searches them for the
// secrets of every feature.
func TestLockWithTPM(t *testing.T) {
	t.Parallel()
	withMountNamespace(t, testLockWithTPM)
}

func testLockWithTPM(t *testing.T) {
	skipWithoutPrograms(t, "restic", "restic")
	c, tpm := newCluster(t), startSoftwareTPM(t)
	c.mustSucceed(syscall.Mount("tmpfs", "/mnt", "tmpfs", 0, ""))
	server, err := c.Prepare()
	c.mustSucceed(err)
	overISCSI := (&volumeHost{cluster: c}).configureISCSI(server)
	_, err = exec.LookPath("smbd")
	overSMB := err == nil && os.Geteuid() == 0
	if overSMB {
		c.replaceInConfig(server, "[[pool]]", fmt.Sprintf("[smb]\nport = %d\nignore_size = true\n\n[[pool]]", freePort(t)))
	}
	c.mustSucceed(c.Start(t.Context(), 1))
	defer func() { c.mustSucceed(server.Stop(t.Context())) }() // A killed server would leave its mounts behind.

	p := c.newPlantedText()
	p.createClusterSecrets(overISCSI)
	p.control = p.byOrigin["description"]
	password := c.writePassphrase()
	p.trackSecretIn("password", password)
	c.mustRun(nil, "repository", "add", "nas", "/mnt/nas", "--password-file", password)
	c.mustRun(nil, "alert", "add", "pager", "--webhook", "http://127.0.0.1:1/"+p.newSecret("webhook"), "--no-test")
	c.mustRun(nil, "user", "add", "annie", "--project", "default", "--role", "reader", "--password-file", password)
	if overSMB {
		var access cairnv1.AllowAccessResponse
		c.mustRun(nil, "share", "create", "team", "--size", "1GiB", "--proto", "smb")
		c.mustRun(&access, "access", "allow", "team", "user", "bob", "rw")
		for _, text := range []string{access.GetPassword().GetPassword(), p.byOrigin["password"]} {
			p.trackNTHash(text)
		}
		c.mustRun(nil, "access", "allow", "team", "user", "annie", "rw")
	}
	p.trackNodeKeys(server)
	passphrase := c.lockWith(tpm.keySource)
	p.searchServers()

	c.mustSucceed(server.Stop(t.Context()))
	tpm.powerOff()
	tpm.powerOn()
	c.mustSucceed(errors.Join(server.Start(), c.AwaitUp(t.Context(), server), server.Stop(t.Context())))

	tpm.powerOff()
	c.mustSucceed(os.Remove(filepath.Join(tpm.dir, "tpm2-00.permall")))
	tpm.powerOn()
	c.startLocked(server, "Loading jwk to TPM2 failed")
	c.runLocalCommand("", "node", "unlock", "--config", server.File, "--passphrase-file", passphrase).expectSuccess(t)
	c.mustSucceed(c.AwaitUp(t.Context(), server))
	c.expectOutput("node rebind n1", exitPrecondition, "Loading jwk to TPM2 failed")
	p.trackSecret("new secret", c.bind(server, startSoftwareTPM(t).keySource)) // The server keeps using the other one.
	c.expectOutput("cluster lock-status", exitPrecondition, "not the secret that locks this node")
	c.mustRun(nil, "node", "rebind", "n1")
	c.mustSucceed(errors.Join(server.Stop(t.Context()), server.Start(), c.AwaitUp(t.Context(), server)))
	p.searchServers()
}

func (s *secretTracker) trackSecretIn(origin, file string) {
	s.t.Helper()
	text, err := os.ReadFile(file)
	s.mustSucceed(err)
	s.trackSecret(origin, strings.TrimSpace(string(text)))
}

// trackNTHash adds an SMB password, and the hash that Samba gets.
func (s *secretTracker) trackNTHash(password string) {
	sum := seal.NTHash(password)
	hash := sum[:]
	for i, text := range []string{password, string(hash), fmt.Sprintf("%X", hash), fmt.Sprintf("%x", hash), base64.StdEncoding.EncodeToString(hash)} {
		s.trackSecret(fmt.Sprint("SMB password ", len(s.byOrigin), ", form ", i), text)
	}
}

// bindToFile gives a server the fastest command. The file stands for a source on another machine.
func (c *cluster) bindToFile(s *local.Server) (file string) {
	file = c.writePassphrase()
	c.setUnlockCommand(s, "cat "+file)
	return file
}

func TestLockedClusterGrowsAndRotates(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	first, last := c.Servers()[0], c.Servers()[2]
	c.createEncryptedType("secret", cairn.FormatBlock)
	p := c.newPlantedText()
	c.mustRun(nil, "type", "create", "control", "--description", p.control)
	for _, s := range c.Servers() {
		c.bindToFile(s)
	}
	old := c.writePassphrase()
	c.mustSucceed(last.Kill())
	c.runCLI("cluster", "lock", "--passphrase-file", old).expectFailure(t, exitPrecondition, "cannot be locked", "node n3")
	c.mustSucceed(c.Revive(t.Context(), last))

	// This command passes the checks, and fails once the cluster is locked.
	c.setUnlockCommand(last, fmt.Sprintf("! cairn status --config %s | grep -q 'not locked yet' && cat %s", c.AdminFile(), c.writePassphrase()))
	c.mustRun(nil, "cluster", "lock", "--passphrase-file", old, "--wait=false")
	c.awaitOutput("status", "not locked yet[^\n]*: n3\n")
	c.mustSucceed(last.Kill())
	c.bindToFile(last)
	c.mustSucceed(last.Start())
	c.awaitOutput("events --project *", `all nodes of cluster \S+ are locked`)
	c.runCLI("cluster", "lock", "--passphrase-file", c.writePassphrase()).expectFailure(t, exitPrecondition, "passphrase is wrong")

	for _, isWitness := range []bool{false, true} {
		s, err := c.Prepare()
		c.mustSucceed(err)
		if isWitness { // The attempt fails, but configures the server as a witness.
			if c.JoinAsWitness(t.Context(), s) == nil {
				t.Fatal("a witness has joined without a command")
			}
			c.mustRun(nil, "node", "token", "delete", strings.TrimSpace(c.runCLI("node", "token", "list", "-o", "name").stdout))
		}
		token, err := c.Token(t.Context(), s.Name)
		c.mustSucceed(err)
		if err := c.Enrol(t.Context(), s, token); !strings.Contains(fmt.Sprint(err), "needs unlock_command") {
			t.Fatalf("join without a command: %v", err)
		}
		c.bindToFile(s)
		c.mustSucceed(c.Enrol(t.Context(), s, token)) // The rejection has not consumed the token.
		p.trackNodeKeys(s)
		p.searchServers()
		c.mustSucceed(errors.Join(s.Start(), c.AwaitUp(t.Context(), s)))
	}

	c.mustRun(nil, "volume", "create", "db", "--size", "8MiB", "--type", "secret")
	image := c.plant("db", p.text)
	for _, command := range []string{"cluster ca replace", "cluster rotate-key", "cluster ca finish --yes"} {
		p.trackNodeKeys(first)
		c.mustRun(nil, strings.Fields(command)...)
		c.runLocalCommand("", "user", "refresh", "--config", c.AdminFile()).expectSuccess(t)
		p.trackNodeKeys(first)
		p.searchServers()
	}

	// A node that is down learns a new passphrase when it returns.
	current := c.writePassphrase()
	c.mustSucceed(last.Kill())
	c.mustRun(nil, "cluster", "recovery-passphrase", "change", "--passphrase-file", current)
	c.expectOutput("cluster lock-status", exitPrecondition, "n3 +old passphrase +is down")
	c.mustSucceed(last.Start())
	c.awaitOutput("cluster lock-status", "n3 +locked +works")
	c.expectOutput("cluster recovery-passphrase check --passphrase-file "+old, exitPrecondition, "is wrong")
	for _, s := range c.Servers() {
		c.mustSucceed(s.Kill())
	}
	c.bindToFile(last)
	c.startLocked(last, "not the secret that locks this node")
	c.runLocalCommand("", "node", "unlock", "--config", last.File, "--passphrase-file", current).expectSuccess(t)
	for _, s := range c.Servers() {
		if s != last {
			c.mustSucceed(s.Start())
		}
	}
	c.mustSucceed(errors.Join(c.AwaitUp(t.Context(), last), c.AwaitServed(t.Context(), "volume/db")))
	c.expectImage("db", image)
}

// TestLockedClusterSurvivesDisasters loses its quorum, its data directories and its pools, and each
// time also the secrets of its unlock commands.
func TestLockedClusterSurvivesDisasters(t *testing.T) {
	t.Parallel()
	withMountNamespace(t, testLockedClusterSurvivesDisasters)
}

func testLockedClusterSurvivesDisasters(t *testing.T) {
	skipWithoutPrograms(t, "restic", "restic")
	c, dir := startCluster(t, 2), "/mnt"
	c.mustSucceed(syscall.Mount("tmpfs", dir, "tmpfs", 0, ""))
	server, other := c.Servers()[0], c.Servers()[1]
	secret, recovery := c.bindToFile(server), c.writePassphrase()
	c.bindToFile(other)
	c.mustRun(nil, "cluster", "lock", "--passphrase-file", recovery)

	repository, password, passphrase := filepath.Join(dir, "nas"), filepath.Join(dir, "password"), filepath.Join(dir, "passphrase")
	c.mustSucceed(os.CopyFS(repository, os.DirFS("../backup/testdata/repository"))) // Its key is cheap to derive.
	c.mustSucceed(os.WriteFile(password, []byte("secret\n"), 0o600))
	c.mustRun(nil, "repository", "add", "nas", repository, "--password-file", password)
	c.createEncryptedType("secret", cairn.FormatBlock)
	p := c.newPlantedText()
	c.mustRun(nil, "type", "create", "control", "--description", p.control)
	c.mustRun(nil, "pool", "freeze", other.Name+"/data")
	c.mustRun(nil, "volume", "create", "db", "--size", "8MiB", "--type", "secret")
	image := c.plant("db", p.text)
	p.trackNodeKeys(server)
	expectLockedAndServed := func() {
		t.Helper()
		c.mustSucceed(errors.Join(c.AwaitUp(t.Context(), server), c.AwaitServed(t.Context(), "volume/db")))
		c.expectImage("db", image)
		p.searchServers()
	}
	withPassphrase := func(args ...string) {
		t.Helper()
		command := exec.CommandContext(t.Context(), binary, append(args, "--config", server.File)...)
		command.Env = append(os.Environ(), "CAIRN_RECOVERY_PASSPHRASE_FILE="+recovery)
		if out, err := command.CombinedOutput(); err != nil {
			t.Fatalf("%s: %v: %s", command, err, out)
		}
	}

	c.mustSucceed(errors.Join(server.Kill(), other.Kill(), os.Rename(secret, secret+".away")))
	recoverQuorum := []string{"cluster", "recover", "--lost", other.Name, "--yes"}
	c.runLocalCommand("", append(recoverQuorum, "--config", server.File)...).expectFailure(t, exitPrecondition, "is locked", "CAIRN_RECOVERY_PASSPHRASE_FILE")
	withPassphrase(recoverQuorum...)
	c.mustSucceed(os.Rename(secret+".away", secret))
	file := filepath.Join(dir, "db.raw")
	c.runLocalCommand("", "pool", "decrypt", "default/db", file, "--config", server.File).expectSuccess(t)
	if got, err := os.ReadFile(file); !bytes.Equal(got, image) {
		t.Errorf("the image has %.20q: %v", got, err)
	}
	c.mustSucceed(server.Start())
	expectLockedAndServed()

	c.mustRun(nil, "node", "remove", other.Name, "--force", "--yes")
	c.mustRun(nil, "backup", "create", "volume/db", "--to", "nas")
	var planned cairnv1.PlanStateBackupsResponse
	c.mustRun(&planned, "cluster", "backup-schedule", "1w", "--to", "nas")
	c.mustSucceed(os.WriteFile(passphrase, []byte(planned.GetPassphrase()), 0o600))
	p.trackSecretIn("passphrase of the state", passphrase)
	for _, loss := range []struct {
		verb string
		dirs []string
	}{{"restore", []string{server.DataDir()}}, {"rebuild", []string{server.DataDir(), server.PoolDir()}}} {
		c.mustSucceed(server.Kill())
		for _, lost := range loss.dirs {
			c.mustSucceed(os.RemoveAll(lost))
		}
		args := []string{"cluster", loss.verb, repository, "--config", server.File, "--yes", "--password-file", password, "--passphrase-file", passphrase}
		if c.setUnlockCommand(server, ""); loss.verb == "restore" {
			c.runLocalCommand("", args...).expectFailure(t, exitPrecondition, "needs unlock_command")
		}
		c.bindToFile(server)
		c.runLocalCommand("", args...).expectSuccess(t)
		c.mustSucceed(server.Start())
		admin := filepath.Join(server.Disk(), "cairn-restored.toml")
		c.mustSucceed(c.AwaitUp(t.Context(), server))
		var disk unix.Statfs_t
		if c.mustSucceed(unix.Statfs(admin, &disk)); disk.Type != unix.TMPFS_MAGIC {
			if out, err := runProgram(t.Context(), binary, "cluster", "lock-status", "--config", admin); !strings.Contains(string(out), "does not cover "+admin) {
				t.Errorf("no warning of %s: %s: %v", admin, out, err)
			}
		}
		c.mustSucceed(os.Remove(admin))
		expectLockedAndServed()
	}
	c.mustSucceed(server.Kill())
	c.bindToFile(server)
	withPassphrase("pool", "decrypt", "default/db", file+".again")
}

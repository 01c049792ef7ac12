package systemtest

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/chaos/local"
	wires "github.com/cairn-storage/cairn/chaos/network"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// protectedSite has three servers, and the SMB share docs with all the measures of docs/security.md.
type protectedSite struct {
	*networkCluster
	tang     *tang
	vault    restServer
	planted  *plantedText
	docs     *replicatedShare
	snapshot string // the locked one
	backup   string
}

// TestTheftAndRansomware plays both disasters with the commands of the manual.
func TestTheftAndRansomware(t *testing.T) {
	t.Parallel()
	skipUnlessVolumeSharesRun(t)
	skipWithoutPrograms(t, "rclone clevis tang", "rclone", "clevis", "tang-show-keys")
	withNetworkOf(t, local.Config{Executable: binary}, 8*time.Minute, func(t *testing.T) (*wires.Network, error) { return createBridge(t, 3) }, func(t *testing.T, n *networkCluster) {
		s := &protectedSite{networkCluster: n, tang: startTangAt(t, net.IPv4zero), vault: n.startRESTServer()}
		n.bypassProxyForRestic()
		n.bypassProxyForRestic()
		n.mustSucceed(n.Start(t.Context(), 3))
		s.planted, s.docs = n.newPlantedText(), &replicatedShare{n.cluster, "docs", ""}
		n.mustRun(nil, "address-range", "add", "lan", serviceAddress+"-10.77.0.250"+bridgeBits)
		n.mustRun(nil, "protocol", "enable", "smb")
		s.lockCluster()
		s.createProtectedShare()
		s.stealMachine()
		s.runRansomware()
		s.recoverFromSnapshot()
		s.recoverFromBackup()
	})
}

func (s *protectedSite) lockCluster() {
	thumbprint, err := runProgram(s.t.Context(), "env", "no_proxy=*", "tang-show-keys", fmt.Sprint(s.tang.port))
	s.mustSucceed(err)
	for _, server := range s.Servers() {
		site := []string{"/etc/cairn", server.Dir, "tang1.example.org", fmt.Sprint(wires.Gate, ":", s.tang.port), "THUMBPRINT", strings.TrimSpace(thumbprint), "apt-get install", ":"}
		_, err := runProgram(s.t.Context(), "env", "no_proxy=*", "sh", "-ec", s.manualCommands("keys", "tang", site...))
		s.mustSucceed(err)
		s.setUnlockCommand(server, "no_proxy=* clevis decrypt < "+server.Dir+"/unlock.jwe")
	}
	// The wrapping key of this volume is on the disks in the clear.
	s.mustRun(nil, "protocol", "enable", "nbd")
	s.createEncryptedType("early", cairn.FormatBlock)
	s.mustRun(nil, "volume", "create", "early", "--size", "8MiB", "--type", "early")
	s.planted.trackNodeKeys(s.Servers()[0])
	s.runCairnLines(s.manualCommands("keys", "lock", "lock\n", "lock --passphrase-file "+s.writePassphrase()+"\n"))
	s.awaitOutput("events --project *", "has a new wrapping key")
}

func (s *protectedSite) vaultCommands(name string, more ...string) string {
	return s.manualCommands("append-only", name, append(more, "rest:https://vault.example:8000/cairn", s.vault.location,
		"file login", "file "+s.vault.files+"/login", "file password", "file "+s.vault.files+"/password")...)
}

func (s *protectedSite) createProtectedShare() {
	s.runCairnLines(s.vaultCommands("add", "30d", "30d --password-file "+s.vault.files+"/password"))
	s.runCairnLines(s.manualCommands("encryption", "create", " --format block", "", "volume create db --size 100GiB", "share create docs --size 400MiB --proto smb", "volume show db", "share show docs"))
	s.mustRun(nil, "cluster", "backup-schedule", "1d", "--to", "vault")
	s.docs.awaitReplicasInSync(3)
	file := filepath.Join(s.t.TempDir(), "file")
	s.mustSucceed(os.WriteFile(file, []byte(s.planted.text), 0o600))
	s.smbclient("docs", "put "+file+" "+s.planted.text)

	s.runCairnLines(s.manualCommands("locks", "schedule"))
	s.awaitOutput("snapshot list docs", "available")
	s.snapshot = filepath.Base(strings.Fields(s.runCLI("snapshot", "list", "docs", "-o", "name").stdout)[0])
	s.mustRun(nil, "backup", "create", "docs", "--to", "vault")
	s.backup = strings.TrimSpace(s.runCLI("backup", "list", "vault", "docs", "-o", "name").stdout)
	s.awaitOutput("status", "is healthy")
}

// smbclient gives a new user access to a share, and repeats the command until the share is served.
func (s *protectedSite) smbclient(name, command string) (output string) {
	var allowed cairnv1.AllowAccessResponse
	var share cairnv1.Share
	s.mustRun(&allowed, "access", "allow", name, "user", "u"+strings.ToLower(rand.Text()[:8]), "rw")
	s.mustRun(&share, "share", "show", name)
	login := allowed.GetPassword().GetWho() + "%" + allowed.GetPassword().GetPassword()
	s.waitUntil(2*time.Minute, "smbclient: "+command, func(ctx context.Context) (_ bool, err error) {
		output, err = runProgram(ctx, "smbclient", strings.TrimPrefix(share.GetLocations()[0].GetUrl(), "smb:"), "-U", login, "-c", command)
		return err == nil, err
	})
	return output
}

func (s *protectedSite) expectFile(share, want string) {
	s.t.Helper()
	if got := s.smbclient(share, "get "+s.planted.text+" -"); !strings.Contains(got, want) {
		s.t.Fatalf("share %s has %q, want %q", share, got, want)
	}
}

// stealMachine takes the server of the share to a place from which it cannot reach Tang.
func (s *protectedSite) stealMachine() {
	s.putFile(s.createShare("control", "1MiB"), "file", []byte(s.planted.control))
	stolen := s.docs.activeServer()
	s.planted.trackKey("share", "docs")
	s.planted.trackNodeKeys(stolen)
	s.mustSucceed(stolen.Kill())
	s.docs.awaitActiveReplicaMoved(stolen)
	s.expectFile("docs", s.planted.text)

	s.tang.isDown.Store(true)
	s.startLocked(stolen, "Error communicating")
	s.mustSucceed(stolen.Kill())
	image := filepath.Join(s.t.TempDir(), "image")
	for _, command := range [][]string{{"pool", "decrypt", "default/docs", image}, {"cluster", "admin"}} {
		if o := s.runLocalCommand("", append(command, "--config", stolen.File)...); o.code == 0 || !strings.Contains(o.stderr, "is locked") {
			s.t.Errorf("%s: exit %d: %s", o.command, o.code, o.stderr)
		}
	}
	s.planted.searchServers()
	s.tang.isDown.Store(false)
	s.awaitOutput("node list", stolen.Name+` [^\n]*down`)
	s.mustRun(nil, "node", "remove", stolen.Name, "--force", "--yes")
}

// runRansomware overwrites the file, and then deletes all that an administrator's login can.
func (s *protectedSite) runRansomware() {
	note := filepath.Join(s.t.TempDir(), "note")
	s.mustSucceed(os.WriteFile(note, []byte("pay up"), 0o600))
	s.smbclient("docs", "put "+note+" "+s.planted.text)
	s.expectFile("docs", "pay up")
	for _, step := range []struct{ line, rejection string }{
		{"snapshot create docs ruined", ""},
		{"schedule delete docs", ""},
		{"snapshot max-lock 1s", ""},
		{"snapshot prune docs --keep 1 --yes", ""},
		{"snapshot delete docs " + s.snapshot, "is locked"},
		{"backup delete vault " + s.backup + " --yes", "append-only"},
		{"node token create", "root on a node"},
		{"cluster backup-schedule 1h --to vault", "root on a node"},
		{"cluster rotate-key", ""},
		{"share delete docs --snapshots --now --yes", "is locked"},
		{"share delete docs --snapshots --yes", ""},
		{"share delete docs --now --yes", "is locked"},
	} {
		code := 0
		if step.rejection != "" {
			code = exitPrecondition
		}
		s.expectOutput(step.line, code, step.rejection)
	}
}

func (s *protectedSite) recoverFromSnapshot() {
	s.runCairnLines(s.manualCommands("locks", "recover", "SNAPSHOT", s.snapshot, "revert", "revert --yes"))
	s.expectFile("docs", s.planted.text)
}

// recoverFromBackup starts after root has erased the pools, which no lock survives.
func (s *protectedSite) recoverFromBackup() {
	share, err := s.docs.getShare(s.t.Context())
	s.mustSucceed(err)
	for _, replica := range share.GetReplicas() {
		server := s.Server(replica.GetNode())
		s.mustSucceed(errors.Join(server.Kill(), os.RemoveAll(filepath.Join(server.PoolDir(), replica.GetId()))))
	}
	for _, replica := range share.GetReplicas() {
		s.mustSucceed(s.Server(replica.GetNode()).Start())
	}
	for _, replica := range share.GetReplicas() {
		s.mustSucceed(s.AwaitUp(s.t.Context(), s.Server(replica.GetNode())))
	}
	s.createEncryptedType("single", cairn.FormatFiles) // Only two nodes are left.
	s.runCairnLines(s.vaultCommands("recover", "docs@4bba301e", s.backup+" --type single"))
	s.expectFile("docs2", s.planted.text)
	s.planted.searchServers()
}

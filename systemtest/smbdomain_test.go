package systemtest

import (
	"context"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cairn-storage/cairn/chaos/local"
	wires "github.com/cairn-storage/cairn/chaos/network"
	"github.com/cairn-storage/cairn/internal/fileserver/directory/directorytest"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// nodeDomain is a cluster whose nodes' own Samba is in a real domain.
type nodeDomain struct {
	*networkCluster
	dc           directorytest.Controller
	passwordFile string
}

// TestNodeSambaInDomain joins two nodes to a domain, first with a wrong password. A domain user
// keeps its files through a promotion, a kill and an outage of the controller, and Cairn's own user
// can log in throughout.
func TestNodeSambaInDomain(t *testing.T) {
	t.Parallel()
	for _, program := range []string{"mkfs.btrfs", "btrfs", "smbd"} {
		if _, err := exec.LookPath(program); err != nil {
			t.Skipf("needs %s: apt-get install btrfs-progs samba samba-vfs-modules libnss-wrapper", program)
		}
	}
	withCustomNetwork(t, func(t *testing.T) (*wires.Network, error) { return createBridge(t, 2) }, func(t *testing.T, network *networkCluster) {
		n := startNodeDomain(network, directorytest.AdminPassword+"x")
		n.mustRun(nil, "type", "create", "safe", "--spec", "replication_type=dr", "--spec", "cairn:replication_interval=1s")
		var docs, home cairnv1.Share
		n.mustRun(&docs, "share", "create", "docs", "--size", "16MiB", "--proto", "smb", "--type", "safe", "--replicas", "2")
		n.mustRun(&home, "share", "create", "home", "--size", "16MiB", "--proto", "smb", "--project", "shop")
		ann := (&smbCluster{n.cluster}).grantUserAccess("home", "shop", "ann", "rw")
		expectOwnUser := func(prefixes ...string) {
			t.Helper()
			for _, prefix := range prefixes {
				n.eventually("a login of Cairn's own user in "+prefix, func() error {
					_, err := n.dc.Run("smbclient", "-s", "client.conf", strings.TrimPrefix(home.GetLocations()[0].GetUrl(), "smb:"), "--use-kerberos=off",
						"-U", prefix+`\`+ann.GetWho()+"%"+ann.GetPassword(), "-c", "put client.conf")
					return err
				})
			}
		}
		share := &replicatedShare{n.cluster, "docs", ""}
		expectOnlyAlice := func(file string) (owner uint32) {
			t.Helper()
			s := share.activeServer()
			url := "smb://" + s.Host + "/" + docs.GetId()
			n.eventually("alice's write with Kerberos", func() error { return n.dc.SMB(url, computerOf(s), "alice", "put client.conf "+file) })
			n.eventually("alice's read with NTLM", func() error { return n.dc.SMB(url, "", "alice", "get first /dev/null") })
			if err := n.dc.SMB(url, computerOf(s), "bob", "ls"); !strings.Contains(fmt.Sprint(err), "ACCESS_DENIED") {
				t.Errorf("bob: %v; want a denial", err)
			}
			return n.findOwner(s, file)
		}

		n.mustRun(nil, "access", "allow", "docs", "domain", `CORP\alice`, "rw", "--wait=false")
		n.awaitOutput("wrong password for Administrator", "why", "share/docs")
		expectOwnUser("WORKGROUP")
		n.awaitDomainLoop(share.activeServer(), 1)

		n.mustSucceed(os.WriteFile(n.passwordFile, []byte(directorytest.AdminPassword+"\n"), 0o600))
		owner := expectOnlyAlice("first")
		share.awaitReplicasInSync(2)
		n.mustRun(nil, "share", "promote", "docs")
		if now := expectOnlyAlice("promoted"); now != owner || owner < 1_000_000 {
			t.Errorf("alice's ID is %d on the first node and %d on the second", owner, now)
		}
		expectOwnUser("WORKGROUP", "LAPTOP") // Windows puts its own name before that of the user.
		if o := n.runCLI("access", "allow", "docs", "domain", `OTHER\bob`, "rw"); o.code == 0 || !strings.Contains(o.stderr, "the server is a member of CORP") {
			t.Errorf("a rule for another domain: exit %d: %s", o.code, o.stderr)
		}
		n.mustRun(nil, "access", "deny", "docs", "domain", `OTHER\bob`)

		// A node that has joined starts without the password and the controller.
		s := share.activeServer()
		account := n.dc.Account(computerOf(s))
		n.mustSucceed(os.Rename(n.passwordFile, n.passwordFile+".away"))
		n.dc.Stop()
		for _, one := range slices.Compact([]*local.Server{s, n.Server(home.GetReplicas()[0].GetNode())}) {
			n.restart(one)
		}
		expectOwnUser("WORKGROUP", "CAIRN")
		n.awaitDomainLoop(s, 1)
		n.dc.Start(0)
		n.awaitDomainLoop(s, 0)
		expectOnlyAlice("restarted")
		if now := n.dc.Account(computerOf(s)); now != account || account == "" {
			t.Errorf("the account is %q after the restart; want %q", now, account)
		}
		for _, s := range n.Servers() {
			n.expectNoSecrets(s)
		}

		n.mustSucceed(os.Rename(n.passwordFile+".away", n.passwordFile))
		n.editConfig(s, "[smb.domain]\n", "[smb.domain]\nleave = true\n")
		n.restart(s)
		n.waitUntil(time.Minute, "the removal of the account", func(context.Context) (bool, error) { return n.dc.Account(computerOf(s)) == "", nil })
		n.awaitOutput("a domain rule needs Active Directory", "why", "share/docs")
	})
}

func computerOf(s *local.Server) string { return "files-" + s.Name }

func startNodeDomain(network *networkCluster, password string) *nodeDomain {
	n := &nodeDomain{networkCluster: network, passwordFile: filepath.Join(network.t.TempDir(), "password")}
	n.mustSucceed(os.WriteFile(n.passwordFile, []byte(password), 0o600))
	n.mustSucceed(execCommand("ip", "-n", clientName, "address", "add", directorytest.Address+"/24", "dev", "out"))
	n.dc = directorytest.StartController(n.t, "/run/netns/"+clientName)
	n.prepareServersOnBtrfs(2, fmt.Sprintf("[smb]\n[smb.domain]\nname = %q\ncomputer = \"NAME\"\ndns = [%q]\nuser = \"Administrator\"\nou = %q\npassword_file = %q\n",
		directorytest.Domain, directorytest.Address, directorytest.OU, n.passwordFile))
	for _, s := range n.Servers() {
		n.editConfig(s, "NAME", computerOf(s))
		n.mustSucceed(execCommand("ip", "-n", s.Name, "route", "add", directorytest.Address, "dev", "out"))
		// The controller's DNS responses must come from the address that was queried.
		n.mustSucceed(execCommand("ip", "-n", clientName, "route", "add", s.Host, "dev", "out", "src", directorytest.Address))
	}
	n.mustSucceed(n.Start(n.t.Context(), 2))
	return n
}

func (n *nodeDomain) editConfig(s *local.Server, old, text string) {
	n.t.Helper()
	config, err := os.ReadFile(s.File)
	n.mustSucceed(err)
	n.mustSucceed(os.WriteFile(s.File, []byte(strings.Replace(string(config), old, text, 1)), 0o600))
}

func (n *nodeDomain) restart(s *local.Server) {
	n.t.Helper()
	n.mustSucceed(s.Kill())
	n.mustSucceed(s.Start())
	n.mustSucceed(n.AwaitUp(n.t.Context(), s))
}

func (n *nodeDomain) eventually(what string, try func() error) {
	n.t.Helper()
	n.waitUntil(3*time.Minute, what, func(context.Context) (bool, error) { err := try(); return err == nil, err })
}

func (n *nodeDomain) awaitOutput(text string, args ...string) {
	n.t.Helper()
	n.eventually(text, func() error {
		if o := n.runCLI(args...); !strings.Contains(o.stdout, text) {
			return fmt.Errorf("%s: %s%s", o.command, o.stdout, o.stderr)
		}
		return nil
	})
}

// awaitDomainLoop waits for the number of failing domain loops in the server's metrics. After a
// start, the loop's condition can take 75 s.
func (n *nodeDomain) awaitDomainLoop(s *local.Server, failing int) {
	n.t.Helper()
	line := fmt.Sprintf(`cairn_loop_failing{loop="domain"} %d`, failing)
	n.waitUntil(time.Minute, line, func(context.Context) (bool, error) {
		_, text := n.scrapeMetrics(s, true)
		return strings.Contains(text, line), nil
	})
}

// findOwner returns the user ID of a file with the given name in the server's pool.
func (n *nodeDomain) findOwner(s *local.Server, name string) (owner uint32) {
	n.t.Helper()
	// Errors are ignored, because sync points come and go.
	_ = filepath.Walk(s.PoolDir(), func(_ string, info fs.FileInfo, err error) error {
		if err == nil && info.Name() == name {
			owner = info.Sys().(*syscall.Stat_t).Uid
		}
		return nil
	})
	return owner
}

// expectNoSecrets searches the server's log and data for the password and a clear-text identity.
func (n *nodeDomain) expectNoSecrets(s *local.Server) {
	n.t.Helper()
	grep := exec.Command("grep", "-rliF", "--exclude-dir="+filepath.Base(s.PoolDir()), "-e", "#4711", "-e", `"secrets":`, "-e", "SECRETS/MACHINE", s.Dir, s.Log)
	if out, err := grep.Output(); len(out) > 0 || grep.ProcessState.ExitCode() < 0 {
		n.t.Errorf("files with secrets (%v):\n%s", err, out)
	}
}

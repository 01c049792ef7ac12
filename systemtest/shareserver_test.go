package systemtest

import (
	"context"
	"errors"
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

	"google.golang.org/protobuf/proto"

	"github.com/cairn-storage/cairn/chaos/local"
	wires "github.com/cairn-storage/cairn/chaos/network"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// All tenant networks have the same addresses.
const (
	tenantCIDR   = "192.168.0.0/24"
	tenantClient = "192.168.0.2"
	tenantServer = "192.168.0.10"
)

// TestTenantNetworks gives two projects a network on VXLAN and one on a bridge, all with the same
// addresses and user name. Their clients use NFS and SMB while the share servers move to another
// node, while that node is killed, and while another is suspended.
func TestTenantNetworks(t *testing.T) {
	t.Parallel()
	skipWithoutTenantPrograms(t)
	withCustomNetwork(t, bridgeOfThree, func(t *testing.T, n *networkCluster) {
		all := startTenants(n)
		all.useShares()
		all.expectIsolation()

		target := n.Servers()[2]
		for _, c := range all {
			if c.getServer().GetNode() != target.Name {
				old := c.findProcess()
				c.mustRun(nil, "share-server", "move", c.server, "--to", target.Name)
				c.awaitExit(old)
			}
			if node := c.getServer().GetNode(); node != target.Name {
				t.Fatalf("%s: the server is on %s after its move to %s", c.name, node, target.Name)
			}
		}
		all.useShares()

		all.testFailover("kill -9", (*local.Server).Kill, (*local.Server).Start)
		all.testFailover("SIGSTOP", newSignalSender(syscall.SIGSTOP), newSignalSender(syscall.SIGCONT))
		all.expectIsolation()
	})
}

// tenant is a share network with an NFS share, an SMB share and a client.
type tenant struct {
	*cluster
	name, project string // name is also that of the client's namespace
	server        string
	nfs, smb      *replicatedShare
	nfsID, smbID  string
	login         string // user and password, as smbclient takes them
	files         []string
	attempts      int
}

type tenants []*tenant

func bridgeOfThree(t *testing.T) (*wires.Network, error) { return createBridge(t, 3) }

func skipWithoutTenantPrograms(t *testing.T, more ...string) {
	t.Helper()
	for _, program := range append(more, "mkfs.btrfs", "btrfs", "ganesha.nfsd", "nfs-cat", "nfs-cp", "smbd", "smbclient") {
		if _, err := exec.LookPath(program); err != nil {
			t.Skipf("needs %s; .ci/run lists the packages", program)
		}
	}
}

// startTenantCluster starts three nodes that reach the clients of the projects.
func startTenantCluster(n *networkCluster, projects []string, extraConfig string) {
	n.t.Helper()
	config := extraConfig + fmt.Sprintf(`[nfs]
server = "ganesha"
grace = "3s"
subvolumes = true
[smb]
[share_servers]
allow_shared_file_systems = true
[[share_servers.networks]]
name = "overlay"
device = "out"
vxlan_peers = [%q, %q, %q, %q]
`, wires.Gate, wires.Address(1), wires.Address(2), wires.Address(3))
	for i, project := range projects {
		config += fmt.Sprintf("[[share_servers.networks]]\nname = %[1]q\ndevice = %[1]q\n", project)
		connectTenantClients(n, project, i+1)
	}
	n.prepareServersOnBtrfs(3, config)
	n.mustSucceed(n.Start(n.t.Context(), 3))
}

func startTenants(n *networkCluster) (all tenants) {
	n.t.Helper()
	projects := []string{"shop", "web"}
	startTenantCluster(n, projects, "")
	n.mustRun(nil, "type", "create", "safe", "--spec", "replication_type=dr", "--spec", "failover=auto", "--spec", "cairn:replication_interval=500ms")
	for i, project := range projects {
		for _, kind := range []string{"vxlan", "flat"} {
			c := &tenant{cluster: n.cluster, name: project + "-" + kind, project: project}
			segment := project + ":flat"
			if kind == "vxlan" {
				segment = fmt.Sprint("overlay:vxlan:", i+1)
			}
			c.createShares(segment)
			if kind == "flat" {
				c.login = all[len(all)-1].login // A user's password is shown once for each project.
			}
			all = append(all, c)
		}
	}
	return all
}

// connectTenantClients creates a project's two clients. One is on a VXLAN that ends in this
// namespace, and one on a switch that has a bridge on each node.
func connectTenantClients(n *networkCluster, project string, tag int) {
	n.t.Helper()
	var script []string
	add := func(format string, args ...any) { script = append(script, fmt.Sprintf(format, args...)) }
	add("ip netns add %s-flat", project)
	add("ip netns add %s-vxlan", project)
	add("ip link add %s up type bridge", project)
	add("ip link add %[1]s-client up master %[1]s type veth peer name eth0 netns %[1]s-flat", project)
	add("ip link add eth0 netns %s-vxlan type vxlan id %d dstport 4789 dev bridge", project, tag)
	for i := 1; i <= 3; i++ {
		add("ip -n n%d link add %s up type bridge", i, project)
		add("ip link add %[1]s-n%[2]d up master %[1]s type veth peer name %[1]s-up netns n%[2]d", project, i)
		add("ip -n n%[2]d link set %[1]s-up up master %[1]s", project, i)
		add("bridge -n %s-vxlan fdb append 00:00:00:00:00:00 dev eth0 dst %s", project, wires.Address(i))
	}
	for _, kind := range []string{"vxlan", "flat"} {
		add("ip -n %s-%s address add %s/24 dev eth0", project, kind, tenantClient)
		add("ip -n %s-%s link set eth0 up", project, kind)
	}
	for _, line := range script {
		n.mustSucceed(execCommand(strings.Fields(line)...))
	}
}

// run runs a CLI command in the tenant's project.
func (c *tenant) run(response proto.Message, args ...string) {
	c.t.Helper()
	c.mustRun(response, append(args, "--project", c.project)...)
}

func (c *tenant) createShares(segment string) {
	c.t.Helper()
	c.mustRun(nil, "segment-range", "create", c.name, segment, "--for-project", c.project)
	c.run(nil, "share-network", "create", c.name, "--segment", segment, "--cidr", tenantCIDR, "--allocation", tenantServer+"-192.168.0.20")
	create := func(protocol string, args ...string) (*replicatedShare, string) {
		var created cairnv1.Share
		c.run(&created, append([]string{"share", "create", c.name + "-" + protocol, "--size", "16MiB", "--proto", protocol, "--type", "safe", "--replicas", "2", "--network", c.name}, args...)...)
		if at := created.GetLocations(); len(at) == 0 || !strings.Contains(at[0].GetUrl(), tenantServer) {
			c.t.Fatalf("%s: locations %v; want one at %s", created.GetName(), at, tenantServer)
		}
		c.server = created.GetServer()
		return &replicatedShare{c.cluster, created.GetId(), ""}, created.GetId()
	}
	startedAt := time.Now()
	c.nfs, c.nfsID = create("nfs")
	c.run(nil, "access", "allow", c.nfsID, "ip", tenantCIDR, "rw")
	c.retry("nfs-ls", c.nfsURL(c.nfsID, ""))
	c.t.Logf("%s: from share create to the first listing: %s", c.name, time.Since(startedAt).Round(time.Millisecond))
	c.smb, c.smbID = create("smb", "--near", c.nfsID)
	var allowed cairnv1.AllowAccessResponse
	c.run(&allowed, "access", "allow", c.smbID, "user", "alice", "rw")
	c.login = allowed.GetPassword().GetWho() + "%" + allowed.GetPassword().GetPassword()
}

// getServer reads the tenant's share server from the given nodes, or from any.
func (c *tenant) getServer(from ...*local.Server) *cairnv1.ShareServer {
	c.t.Helper()
	var response *cairnv1.GetShareServerResponse
	c.waitUntil(time.Minute, "the share server of "+c.name, func(ctx context.Context) (bool, error) {
		ctx, cancel := context.WithTimeout(ctx, attemptTimeout)
		defer cancel()
		api, err := c.API(from...)
		if err == nil {
			response, err = api.ShareServers().GetShareServer(ctx, &cairnv1.GetShareServerRequest{Server: c.server})
		}
		return err == nil, err
	})
	return response.GetServer()
}

func isOwnDescendant(pid string) bool {
	for pid != "" && pid != fmt.Sprint(os.Getpid()) {
		status, _ := os.ReadFile("/proc/" + pid + "/status") // The process may have exited.
		_, rest, _ := strings.Cut(string(status), "PPid:\t")
		pid, _, _ = strings.Cut(rest, "\n")
	}
	return pid != ""
}

// findProcess returns the directory in /proc of the share server's only first process.
func (c *tenant) findProcess() string {
	c.t.Helper()
	dirs := findShareServerProcesses(c.t, c.getServer().GetName())
	if len(dirs) > 1 { // Parallel tests have servers of the same name.
		dirs = slices.DeleteFunc(dirs, func(dir string) bool { return !isOwnDescendant(filepath.Base(dir)) })
	}
	if len(dirs) != 1 {
		c.t.Fatalf("%s: the share server runs as %v; want one process", c.name, dirs)
	}
	return dirs[0]
}

// findShareServerProcesses returns the directory in /proc of each first process of a share server.
func findShareServerProcesses(t *testing.T, name string) []string {
	t.Helper()
	suffix := "--share-server\x00" + name + "\x00"
	dirs, err := filepath.Glob("/proc/[0-9]*")
	if err != nil {
		t.Fatal(err)
	}
	return slices.DeleteFunc(dirs, func(dir string) bool {
		args, _ := os.ReadFile(dir + "/cmdline") // The process may have exited.
		status, _ := os.ReadFile(dir + "/status")
		// A forked daemon has the same arguments until its exec, but is not PID 1.
		return !strings.HasSuffix(string(args), suffix) || !strings.Contains(string(status), "\t1\nNSpgid")
	})
}

func (c *tenant) awaitExit(process string) {
	c.t.Helper()
	c.waitUntil(time.Minute, "the exit of the previous share server of "+c.name, func(context.Context) (bool, error) {
		_, err := os.Stat(process + "/ns/net")
		if errors.Is(err, fs.ErrNotExist) {
			return true, nil
		}
		return false, err
	})
}

// countSentFrames returns how many frames a share server has sent to its segment.
func (c *tenant) countSentFrames(process string) string {
	c.t.Helper()
	table, err := os.ReadFile(process + "/net/dev")
	c.mustSucceed(err)
	_, counters, _ := strings.Cut(string(table), "cairn0:")
	return strings.Fields(counters)[9]
}

func (c *tenant) nfsURL(share, file string) string {
	return "nfs://" + tenantServer + "/srv/cairn/" + share + file + "?version=4"
}

func (c *tenant) smbArgs(share, login, command string) []string {
	return []string{"//" + tenantServer + "/" + share, "-U", login, "-c", command}
}

// retry runs a program on the client until it succeeds, and returns its output.
func (c *tenant) retry(program string, args ...string) (out string) {
	c.t.Helper()
	c.waitUntil(time.Minute, c.name+": "+program, func(ctx context.Context) (_ bool, err error) {
		out, err = runClientInNamespace(ctx, c.name, program, args...)
		return err == nil, err
	})
	return out
}

// useShares writes one more file to each share, and reads all files that were ever written.
func (all tenants) useShares() {
	for _, c := range all {
		source := filepath.Join(c.t.TempDir(), "file")
		c.mustSucceed(os.WriteFile(source, []byte("data of "+c.name), 0o600))
		// Each attempt has a new name, because nfs-cp does not overwrite files.
		c.waitUntil(time.Minute, c.name+": a write over NFS", func(ctx context.Context) (bool, error) {
			c.attempts++
			_, err := runClientInNamespace(ctx, c.name, "nfs-cp", source, c.nfsURL(c.nfsID, fmt.Sprint("/file", c.attempts)))
			return err == nil, err
		})
		c.files = append(c.files, fmt.Sprint("file", c.attempts))
		commands := fmt.Sprintf("put %s file%d", source, c.attempts)
		for _, file := range c.files {
			commands += "; get " + file + " -"
			if got := c.retry("nfs-cat", c.nfsURL(c.nfsID, "/"+file)); got != "data of "+c.name {
				c.t.Fatalf("%s: %s over NFS has %q", c.name, file, got)
			}
		}
		if got := c.retry("smbclient", c.smbArgs(c.smbID, c.login, commands)...); strings.Count(got, "data of "+c.name) != len(c.files) {
			c.t.Fatalf("%s: want %d files over SMB, got:\n%s", c.name, len(c.files), got)
		}
	}
}

// expectIsolation checks that each client is rejected by the shares of the other project's network
// of the same kind, even with their password, and that the nodes' own servers have no such shares.
func (all tenants) expectIsolation() {
	for i, c := range all {
		other := all[(i+2)%len(all)]
		expectRejected := func(namespace, want, program string, args ...string) {
			if out, err := runClientInNamespace(c.t.Context(), namespace, program, args...); err == nil || !strings.Contains(out, want) {
				c.t.Errorf("%s: %s %q: %v, %q; want %s", namespace, program, args, err, out, want)
			}
		}
		expectRejected(c.name, "NFS4ERR_NOENT", "nfs-ls", c.nfsURL(other.nfsID, ""))
		expectRejected(c.name, "NT_STATUS_BAD_NETWORK_NAME", "smbclient", c.smbArgs(other.smbID, c.login, "ls")...)
		expectRejected(c.name, "NT_STATUS_LOGON_FAILURE", "smbclient", c.smbArgs(other.smbID, other.login, "ls")...)
		node := c.Server(c.getServer().GetNode())
		expectRejected(clientName, "", "nfs-ls", strings.Replace(c.nfsURL(c.nfsID, ""), tenantServer, node.Host, 1))
	}
}

// testFailover disables the node of the first tenant's server until that node's servers work
// elsewhere, and then restores it. A suspended node's servers still run, but must send nothing.
func (all tenants) testFailover(what string, disable, restore func(*local.Server) error) {
	first := all[0]
	old := first.Server(first.getServer().GetNode())
	others := slices.DeleteFunc(slices.Clone(first.Servers()), func(s *local.Server) bool { return s == old })
	processes := make(map[*tenant]string)
	for _, c := range all {
		for _, share := range []*replicatedShare{c.nfs, c.smb} {
			share.awaitReplicasInSync(2)
			share.awaitNoReplicationLag()
		}
		if c.getServer().GetNode() == old.Name {
			processes[c] = c.findProcess()
		}
	}
	startedAt := time.Now()
	first.mustSucceed(disable(old))
	sent := make(map[*tenant]string)
	for c, process := range processes {
		c.waitUntil(time.Minute, "the failover of "+c.name, func(context.Context) (bool, error) {
			if server := c.getServer(others...); server.GetNode() == old.Name || server.GetStatus() != "active" {
				return false, fmt.Errorf("%v", server)
			}
			return true, nil
		})
		if what == "SIGSTOP" {
			sent[c] = c.countSentFrames(process)
		} else {
			c.awaitExit(process)
		}
		// The client's next ARP request reaches the old server, too.
		c.mustSucceed(execCommand("ip", "-n", c.name, "neighbor", "flush", "all"))
	}
	first.t.Logf("%s: %d share servers were active on other nodes after %s", what, len(processes), time.Since(startedAt).Round(time.Millisecond))
	all.useShares()
	for c, before := range sent {
		if after := c.countSentFrames(processes[c]); after != before {
			c.t.Errorf("%s: the suspended node's server has sent frames %s to %s beside its successor", c.name, before, after)
		}
	}
	first.mustSucceed(restore(old))
	first.mustSucceed(first.AwaitUp(first.t.Context(), old))
	for c, process := range processes {
		c.awaitExit(process)
	}
}

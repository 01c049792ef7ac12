//go:build lab

package lab_test

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/cairn-storage/cairn/chaos/local"
	"github.com/cairn-storage/cairn/drivers/tool"
)

// TestLabKernelShareServer runs a share server with the kernel's NFS server on ZFS. The kernel's
// client keeps files open, by the share's ID and by its name, while the server moves, loses its
// lease, and restarts after kill -9.
func TestLabKernelShareServer(t *testing.T) {
	c := startTenants(t, 2, "ganesha", "nfs_server = \"kernel\"\n", "shop")[0]
	c.runCLI("pool", "freeze", "n2/data")
	share := c.createShare("docs", "nfs")
	m := c.mount("nfs", share.GetId(), "timeo=1200")
	file, want := m.create("open"), "shopopen"
	byName := c.mount("nfs", "shop~docs", "timeo=1200")
	named := byName.create("named")
	// The files are opened with O_SYNC, so each write reaches a server.
	appendAndVerify := func(event string) {
		t.Helper()
		want += event
		_, err := file.WriteString(event)
		mustSucceed(t, err)
		_, err = named.WriteString(event)
		mustSucceed(t, err)
		onServer := fmt.Sprintf("/proc/%s/root/srv/cairn/%s/open", findMountd(t), share.GetId())
		if got := readFile(t, onServer); got != want {
			t.Fatalf("after the %s, the server has %q; want %q", event, got, want)
		}
		c.logPhase("the open file has survived the " + event)
	}

	c.runCLI("pool", "thaw", "n2/data")
	c.runCLI("share-server", "move", share.GetServer(), "--to", "n2")
	if node := c.getShareServer(share).GetNode(); node != "n2" {
		t.Fatalf("the server is on %s after its move to n2", node)
	}
	appendAndVerify("move")

	// While all nodes are stopped, only the kernel can enforce the lease.
	threads := findProcesses(t, "nfsd")
	c.waitForNFSPort(true)
	c.signalServers(syscall.SIGSTOP)
	c.waitForNFSPort(false)
	if now := findProcesses(t, "nfsd"); len(threads) == 0 || len(now) != len(threads) {
		t.Errorf("the fence was not tested: the NFS threads were %v, and are %v", threads, now)
	}
	c.signalServers(syscall.SIGCONT)
	c.waitForNFSPort(true)
	appendAndVerify("loss of the lease")

	c.killAndExpectNothingLeft(c.cluster.Server("n2"))
	mustSucceed(t, c.cluster.Server("n2").Start())
	c.waitForNFSPort(true)
	appendAndVerify("restart")
	mustSucceed(t, file.Close())
	mustSucceed(t, named.Close())
	m.unmount()
	byName.unmount()
}

// findProcesses returns the IDs of the guest's processes and kernel threads with the given name.
func findProcesses(t *testing.T, name string) (ids []string) {
	paths, err := filepath.Glob("/proc/[0-9]*/comm")
	mustSucceed(t, err)
	for _, path := range paths {
		if comm, _ := os.ReadFile(path); string(comm) == name+"\n" { // A process can exit at any time.
			ids = append(ids, filepath.Base(filepath.Dir(path)))
		}
	}
	return ids
}

// findMountd returns the ID of a process in the only running share server.
func findMountd(t *testing.T) string {
	t.Helper()
	ids := findProcesses(t, "rpc.mountd")
	if len(ids) != 1 {
		t.Fatalf("rpc.mountd: got processes %v; want one", ids)
	}
	return ids[0]
}

// signalServers signals process groups, because each server is the child of an nsenter process.
func (s *lan) signalServers(signal syscall.Signal) {
	for _, server := range s.cluster.Servers() {
		mustSucceed(s.T, syscall.Kill(-server.Pid(), signal))
	}
}

// waitForNFSPort waits until the share server accepts the client's connections, or ignores them.
func (c *tenant) waitForNFSPort(isOpen bool) {
	c.Helper()
	mustSucceed(c.T, local.Await(c.Context(), fmt.Sprint("the NFS port to be open: ", isOpen), func(ctx context.Context) (bool, error) {
		_, err := c.client.Run(ctx, tool.Cmd{Name: "timeout", Args: []string{"5", "bash", "-c", ": <>/dev/tcp/" + tenantServer + "/2049"}})
		return (err == nil) == isOpen, nil
	}))
}

// killAndExpectNothingLeft kills the node of the share server. The server's threads, its network
// namespace and its references to file systems must go without the help of a restarted node.
func (c *tenant) killAndExpectNothingLeft(server *local.Server) {
	c.Helper()
	mountd := findMountd(c.T)
	// The kernel removes both ends of a veth pair with the namespace of one.
	runCommand(c.T, "ip", "link", "add", "canary", "type", "veth", "peer", "name", "canary", "netns", mountd)
	left := []string{"/sys/class/net/canary", "/proc/" + mountd}
	for _, id := range findProcesses(c.T, "nfsd") {
		left = append(left, "/proc/"+id)
	}
	mustSucceed(c.T, server.Kill())
	for _, path := range left {
		mustSucceed(c.T, local.Await(c.Context(), "the removal of "+path, func(context.Context) (bool, error) {
			_, err := os.Stat(path)
			return os.IsNotExist(err), nil
		}))
	}
	// ZFS exports a pool only if nothing refers to its file systems.
	pool := "lab" + server.Name
	_, devices, _ := strings.Cut(runCommand(c.T, "zpool", "list", "-HPv", pool), "\n")
	runCommand(c.T, "zpool", "export", pool)
	runCommand(c.T, "zpool", "import", "-d", strings.Fields(devices)[0], pool)
	c.logPhase("nothing is left on " + server.Name)
}

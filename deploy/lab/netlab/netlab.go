//go:build lab

// Package netlab simulates several nodes in one lab guest. The nodes are network namespaces on a
// bridge, with real partitions and degraded links.
//
// Each node has its own network, host name, process tree, /run and /var/lib/nfs. It therefore has
// its own NFS server, rpcbind and NFS client identity. Nodes share the kernel, the disks, and the
// rest of the file system with its mounts. ZFS pools are visible on every node. A file system that
// one node mounts is visible to the test too, and its traffic still uses that node's network. The
// package does not depend on what runs on the nodes.
//
// The package is for lab tests (root, Linux, one Net at a time). Its functions fail the test
// instead of returning errors.
package netlab

import (
	"bytes"
	"context"
	"fmt"
	"net/netip"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/cairn-storage/cairn/drivers/tool"
)

// setupTimeout limits each command that creates or changes the network. It is long because the
// lab's CPU is emulated.
const setupTimeout = time.Minute

// Net is a set of nodes on one bridge. All nodes can reach each other until Cut is called. The test
// process has only its own loopback interface.
type Net struct {
	Nodes []*Node
	t     testing.TB
}

// Node is one machine of a Net.
type Node struct {
	Name string     // the host name: n1, n2, …
	IPv4 netip.Addr // 10.77.0.1/24, 10.77.0.2/24, …
	IPv6 netip.Addr // fd77::1/64, fd77::2/64, …

	t      testing.TB
	anchor *tool.Process // process that keeps the namespaces alive
	port   string        // name of the node's port on the bridge
}

// New creates a network. The network and all processes on its nodes are removed when the test ends.
func New(t testing.TB, nodes int) *Net {
	t.Helper()
	n := &Net{t: t}
	runOnHost(t, "ip", "link", "add", bridge, "type", "bridge")
	t.Cleanup(func() { runOnHost(t, "ip", "link", "delete", bridge) })
	runOnHost(t, "ip", "link", "set", bridge, "up")
	applyNftRules(t, fmt.Sprintf(`table bridge %s {
		set cut { type ifname . ifname; }
		chain forward { type filter hook forward priority 0; iifname . oifname @cut drop; }
	}`, bridge))
	t.Cleanup(func() { applyNftRules(t, "delete table bridge "+bridge) })
	for i := range nodes {
		n.Nodes = append(n.Nodes, newNode(t, i+1))
	}
	return n
}

const bridge = "lab0"

// Cut silently drops every frame from one node to another. The opposite direction is unaffected.
func (n *Net) Cut(from, to *Node) {
	n.t.Helper()
	applyNftRules(n.t, fmt.Sprintf("add element bridge %s cut { %s . %s }", bridge, from.port, to.port))
}

// Isolate partitions the given nodes from all others, in both directions. They can still reach each
// other.
func (n *Net) Isolate(nodes ...*Node) {
	n.t.Helper()
	inside := map[*Node]bool{}
	for _, node := range nodes {
		inside[node] = true
	}
	for _, node := range nodes {
		for _, other := range n.Nodes {
			if !inside[other] {
				n.Cut(node, other)
				n.Cut(other, node)
			}
		}
	}
}

// Heal reverts every Cut and Isolate.
func (n *Net) Heal() {
	n.t.Helper()
	applyNftRules(n.t, fmt.Sprintf("flush set bridge %s cut", bridge))
}

func newNode(t testing.TB, number int) *Node {
	t.Helper()
	node := &Node{
		Name: fmt.Sprintf("n%d", number),
		IPv4: netip.AddrFrom4([4]byte{10, 77, 0, byte(number)}),
		IPv6: netip.AddrFrom16([16]byte{0: 0xfd, 1: 0x77, 15: byte(number)}),
		port: fmt.Sprintf("lab-n%d", number),
		t:    t,
	}
	node.createNamespaces()
	t.Cleanup(node.destroy)
	pid := strconv.Itoa(node.anchor.Pid())
	runOnHost(t, "ip", "link", "add", node.port, "type", "veth", "peer", "name", "eth0", "netns", pid)
	runOnHost(t, "ip", "link", "set", node.port, "master", bridge, "up")
	node.Must("ip", "link", "set", "lo", "up")
	node.Must("ip", "address", "add", node.IPv4.String()+"/24", "dev", "eth0")
	node.Must("ip", "address", "add", node.IPv6.String()+"/64", "dev", "eth0", "nodad")
	node.Must("ip", "link", "set", "eth0", "up")
	return node
}

// createNamespaces creates the node's namespaces and the process that keeps them alive. The guest's
// init has set up mount propagation so that mounts are shared among nodes, except below /proc, /run
// and /var/lib/nfs.
func (n *Node) createNamespaces() {
	n.t.Helper()
	const machine = `set -e
hostname "$1"
mount -t proc proc /proc
mount -t nfsd nfsd /proc/fs/nfsd
mount -t tmpfs run /run
mkdir /run/lock /run/rpc_pipefs
mount -t rpc_pipefs rpc_pipefs /run/rpc_pipefs
mount -t tmpfs nfs /var/lib/nfs
mkdir -p /var/lib/nfs/sm /var/lib/nfs/sm.bak /var/lib/nfs/v4recovery /var/lib/nfs/nfsdcld
: >/var/lib/nfs/etab
: >/var/lib/nfs/rmtab
echo ready
exec sleep infinity`
	output := &firstLineWriter{seen: make(chan struct{})}
	anchor, err := tool.Start(tool.Spec{
		Name: "unshare",
		Args: []string{
			"--net", "--uts", "--mount", "--propagation", "unchanged", "--pid", "--fork", "--kill-child",
			"sh", "-c", machine, "sh", n.Name,
		},
		Stdout: output, Stderr: output,
		OwnGroup: true,
	})
	if err != nil {
		n.t.Fatalf("node %s: %v", n.Name, err)
	}
	n.anchor = anchor
	select {
	case <-output.seen:
	case <-anchor.Done():
	case <-time.After(setupTimeout):
	}
	if line := output.String(); line != "ready\n" {
		n.t.Errorf("node %s: namespaces: %s", n.Name, line)
		n.destroy()
		n.t.FailNow()
	}
}

// destroy kills all processes of the node. It first stops the kernel's NFS threads, which are not
// among those processes but keep the network namespace alive.
func (n *Node) destroy() {
	ctx, cancel := context.WithTimeout(context.Background(), setupTimeout)
	defer cancel()
	stop := tool.Cmd{Name: "sh", Args: []string{"-c", "[ ! -e /proc/fs/nfsd/threads ] || echo 0 >/proc/fs/nfsd/threads"}}
	if _, err := n.Run(ctx, stop); err != nil {
		n.t.Logf("node %s: NFS server: not stopped: %v", n.Name, err)
	}
	if err := n.anchor.Kill(); err != nil {
		n.t.Errorf("node %s: %v", n.Name, err)
	}
	// The kernel removes the link with the namespace, but an NFS client can keep that alive for
	// minutes. The next network needs the link's name.
	runOnHost(n.t, "sh", "-c", `ip link delete "$0" || [ ! -e "/sys/class/net/$0" ]`, n.port)
}

// Run implements tool.Runner by running the tool on the node.
func (n *Node) Run(ctx context.Context, c tool.Cmd) (tool.Result, error) {
	c.Args = n.nsenterArgs(c.Name, c.Args)
	c.Name = "nsenter"
	return tool.NewMachine().Run(ctx, c)
}

// Start starts a long-running process on the node. The process is killed when the node is
// destroyed.
func (n *Node) Start(s tool.Spec) (*tool.Process, error) {
	s.Args = n.nsenterArgs(s.Name, s.Args)
	s.Name = "nsenter"
	return tool.Start(s)
}

// Must runs a tool on the node and returns its standard output. It fails the test if the tool
// fails.
func (n *Node) Must(name string, args ...string) string {
	n.t.Helper()
	return mustRun(n.t, n, tool.Cmd{Name: name, Args: args})
}

// Command returns the command line that runs a tool on the node, for callers that start the process
// themselves.
func (n *Node) Command(name string, args ...string) []string {
	return append([]string{"nsenter"}, n.nsenterArgs(name, args)...)
}

// NetworkNamespace returns the path of the node's network namespace.
func (n *Node) NetworkNamespace() string { return fmt.Sprintf("/proc/%d/ns/net", n.anchor.Pid()) }

func (n *Node) nsenterArgs(name string, args []string) []string {
	space := fmt.Sprintf("/proc/%d/ns/", n.anchor.Pid())
	return append([]string{
		"--net=" + space + "net", "--uts=" + space + "uts", "--mount=" + space + "mnt", "--pid=" + space + "pid_for_children",
		"--", name,
	}, args...)
}

// Link describes the faults applied to a node's outgoing packets. The zero value is a healthy link.
type Link struct {
	Delay, Jitter time.Duration
	Loss          float64 // fraction of packets lost, from 0 to 1
	Down          bool
}

// SetLink replaces the fault settings of the node's link.
func (n *Node) SetLink(l Link) {
	n.t.Helper()
	n.Must("tc", "qdisc", "replace", "dev", "eth0", "root", "netem", "limit", "10000",
		"delay", formatMicroseconds(l.Delay), formatMicroseconds(l.Jitter), "loss", fmt.Sprintf("%.3f%%", l.Loss*100))
	state := "up"
	if l.Down {
		state = "down"
	}
	runOnHost(n.t, "ip", "link", "set", n.port, state)
}

func formatMicroseconds(d time.Duration) string { return fmt.Sprintf("%dus", d.Microseconds()) }

func runOnHost(t testing.TB, name string, args ...string) {
	t.Helper()
	mustRun(t, tool.NewMachine(), tool.Cmd{Name: name, Args: args})
}

func applyNftRules(t testing.TB, text string) {
	t.Helper()
	mustRun(t, tool.NewMachine(), tool.Cmd{Name: "nft", Args: []string{"-f", "-"}, Stdin: []byte(text)})
}

func mustRun(t testing.TB, r tool.Runner, c tool.Cmd) string {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), setupTimeout)
	defer cancel()
	result, err := r.Run(ctx, c)
	if err != nil {
		t.Fatal(err)
	}
	return strings.TrimRight(string(result.Stdout), "\n")
}

// firstLineWriter buffers output and closes seen when the first line is complete.
type firstLineWriter struct {
	mu   sync.Mutex
	text bytes.Buffer
	seen chan struct{}
}

// Write implements io.Writer.
func (f *firstLineWriter) Write(data []byte) (int, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	before := bytes.IndexByte(f.text.Bytes(), '\n')
	f.text.Write(data)
	if before < 0 && bytes.IndexByte(f.text.Bytes(), '\n') >= 0 {
		close(f.seen)
	}
	return len(data), nil
}

func (f *firstLineWriter) String() string {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.text.String()
}

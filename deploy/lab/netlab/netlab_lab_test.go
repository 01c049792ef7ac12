//go:build lab

package netlab_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn/deploy/lab/netlab"
	"github.com/cairn-storage/cairn/drivers/tool"
)

func TestLabPartition(t *testing.T) {
	net := netlab.New(t, 3)
	a, b, c := net.Nodes[0], net.Nodes[1], net.Nodes[2]
	for _, from := range net.Nodes {
		for _, to := range net.Nodes {
			assertReachable(t, from, to, true)
		}
	}

	net.Cut(b, a)
	before := countEchoRequests(t, b)
	assertReachable(t, a, b, false)
	if after := countEchoRequests(t, b); after == before {
		t.Error("blocking b to a also blocked a to b, want a one-way partition")
	}
	assertReachable(t, a, c, true)
	assertReachable(t, b, c, true)
	net.Heal()

	net.Cut(a, b)
	before = countEchoRequests(t, b)
	assertReachable(t, a, b, false)
	if after := countEchoRequests(t, b); after != before {
		t.Errorf("a to b is blocked, but %d requests from a reached b", after-before)
	}
	net.Heal()
	assertReachable(t, a, b, true)

	net.Isolate(a, b)
	assertReachable(t, a, b, true)
	assertReachable(t, a, c, false)
	assertReachable(t, c, b, false)
	net.Heal()
	assertReachable(t, a, c, true)
	assertReachable(t, c, b, true)
}

func TestLabLinkDelaysAndDropsPackets(t *testing.T) {
	net := netlab.New(t, 2)
	a, b := net.Nodes[0], net.Nodes[1]
	const delay = 900 * time.Millisecond
	if rtt := minRoundTrip(t, a, b); rtt >= delay {
		t.Fatalf("a round trip takes %v on a healthy link: too long to detect a delay of %v", rtt, delay)
	}
	a.SetLink(netlab.Link{Delay: delay})
	if rtt := minRoundTrip(t, a, b); rtt < delay {
		t.Errorf("a round trip takes %v with a delay of %v", rtt, delay)
	}
	a.SetLink(netlab.Link{Loss: 1})
	assertReachable(t, b, a, false)
	a.SetLink(netlab.Link{Down: true})
	assertReachable(t, b, a, false)
	a.SetLink(netlab.Link{})
	if rtt := minRoundTrip(t, a, b); rtt >= delay {
		t.Errorf("a round trip takes %v after the link faults were removed", rtt)
	}
}

func TestLabNodesHaveOwnNamespaces(t *testing.T) {
	net := netlab.New(t, 2)
	a, b := net.Nodes[0], net.Nodes[1]
	shared := t.TempDir()
	for _, node := range net.Nodes {
		if got := node.Must("hostname"); got != node.Name {
			t.Errorf("node %s has host name %s", node.Name, got)
		}
		if ids := node.Must("pgrep", "-x", "sleep"); ids != "1" {
			t.Errorf("node %s sees processes %q, want only PID 1", node.Name, ids)
		}
	}

	a.Must("touch", "/run/mine", "/var/lib/nfs/mine")
	for _, private := range []string{"/run/mine", "/var/lib/nfs/mine"} {
		if _, err := b.Run(t.Context(), tool.Cmd{Name: "test", Args: []string{"-e", private}}); err == nil {
			t.Errorf("%s of node a is seen on node b", private)
		}
		if _, err := os.Lstat(private); !errors.Is(err, os.ErrNotExist) {
			t.Errorf("%s of node a: stat on the host = %v, want not exist", private, err)
		}
	}

	a.Must("mount", "-t", "tmpfs", "shared", shared)
	a.Must("touch", filepath.Join(shared, "file"))
	b.Must("test", "-e", filepath.Join(shared, "file"))
	if _, err := os.Lstat(filepath.Join(shared, "file")); err != nil {
		t.Errorf("the test cannot see node a's mount: %v", err)
	}
	a.Must("umount", shared)

	a.Must("rpc.nfsd", "--no-nfs-version", "3", "--host", a.IPv4.String(), "1")
	if threads := a.Must("cat", "/proc/fs/nfsd/threads"); threads != "1" {
		t.Errorf("node a has %s NFS threads, want 1", threads)
	}
	if threads := b.Must("cat", "/proc/fs/nfsd/threads"); threads != "0" {
		t.Errorf("node b has %s NFS threads, and only node a's server was started", threads)
	}
}

func TestLabNodesAreCleanedUp(t *testing.T) {
	var process *tool.Process
	var namespace *os.File // keeps the node's network alive, as an NFS client does
	defer func() { namespace.Close() }()
	t.Run("node", func(t *testing.T) {
		node := netlab.New(t, 1).Nodes[0]
		var err error
		if namespace, err = os.Open(node.NetworkNamespace()); err != nil {
			t.Fatal(err)
		}
		if process, err = node.Start(tool.Spec{Name: "sleep", Args: []string{"infinity"}}); err != nil {
			t.Fatal(err)
		}
	})
	select {
	case <-process.Done():
	case <-time.After(time.Minute):
		t.Error("a node's process outlived the test")
	}
	left, err := tool.NewMachine().Run(t.Context(), tool.Cmd{Name: "ip", Args: []string{"-brief", "link"}})
	if err != nil {
		t.Fatal(err)
	}
	if strings.Contains(string(left.Stdout), "lab") {
		t.Errorf("links left behind:\n%s", left.Stdout)
	}
}

func assertReachable(t *testing.T, from, to *netlab.Node, want bool) {
	t.Helper()
	timeout := 2 // The timeout is in seconds. A longer wait would not help across a partition.
	if want {
		timeout = 60
	}
	for _, address := range []string{to.IPv4.String(), to.IPv6.String()} {
		if _, err := ping(t, from, "-c", "1", "-w", strconv.Itoa(timeout), address); (err == nil) != want {
			t.Errorf("%s reaches %s: %t, want %t (%v)", from.Name, address, err == nil, want, err)
		}
	}
}

// ping runs ping on a node. It returns an error if no reply arrives.
func ping(t *testing.T, from *netlab.Node, args ...string) (string, error) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	result, err := from.Run(ctx, tool.Cmd{Name: "ping", Args: append([]string{"-n"}, args...)})
	var exit *tool.ExitError
	if err != nil && !(errors.As(err, &exit) && exit.Code == 1) {
		t.Fatal(err) // Only exit code 1 means that no reply arrived; any other error fails the test.
	}
	return string(result.Stdout), err
}

var pingTime = regexp.MustCompile(`time=([0-9.]+) ms`)

// minRoundTrip returns the shortest round-trip time of five pings, because a busy CPU may delay
// most of them.
func minRoundTrip(t *testing.T, from, to *netlab.Node) time.Duration {
	t.Helper()
	text, err := ping(t, from, "-c", "5", "-w", "60", "-W", "10", to.IPv4.String())
	if err != nil {
		t.Fatal(err)
	}
	shortest := time.Hour
	for _, match := range pingTime.FindAllStringSubmatch(text, -1) {
		rtt, err := time.ParseDuration(match[1] + "ms")
		if err != nil {
			t.Fatal(err)
		}
		shortest = min(shortest, rtt)
	}
	if shortest == time.Hour {
		t.Fatalf("ping: no time in %q", text)
	}
	return shortest
}

// countEchoRequests returns the number of ICMP echo requests that the node's kernel has received.
func countEchoRequests(t *testing.T, node *netlab.Node) int {
	t.Helper()
	text := node.Must("nstat", "-az", "IcmpInEchos")
	for line := range strings.Lines(text) {
		if fields := strings.Fields(line); len(fields) > 1 && fields[0] == "IcmpInEchos" {
			count, err := strconv.Atoi(fields[1])
			if err != nil {
				t.Fatal(fmt.Errorf("nstat: %w", err))
			}
			return count
		}
	}
	t.Fatalf("nstat: no IcmpInEchos in %q", text)
	return 0
}

package fence

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster/lease"
	"github.com/cairn-storage/cairn/drivers/tool"
	"github.com/cairn-storage/cairn/drivers/tool/transcript"
)

// The tests in this file use the real tools and kernel in private network namespaces. Run them with
// `make test-root`.

const (
	namespaceEnv     = "CAIRN_FENCE_NAMESPACE" // name of the test that the child process runs
	helperProcessEnv = "CAIRN_FENCE_KEEPER"    // set in the child process that renews the packet filter
	testTimeout      = 60 * time.Second
)

// runInNetNamespace runs body in a child process with a private network namespace. Its eth0,
// 10.0.0.1/24, is connected to a client's namespace.
func runInNetNamespace(t *testing.T, body func(t *testing.T, n *network)) {
	t.Helper()
	if os.Getenv(namespaceEnv) == t.Name() {
		body(t, newNetwork(t))
		return
	}
	if os.Getenv("CAIRN_TEST_ROOT") == "" {
		t.Skip("changes the packet filter of a network namespace: run make test-root, as root")
	}
	if os.Geteuid() != 0 {
		t.Skip("changes the packet filter of a network namespace: needs root")
	}
	if _, err := exec.LookPath("nft"); err != nil {
		t.Skip("nft is not installed")
	}
	cmd := exec.Command(os.Args[0], "-test.run=^"+t.Name()+"$", "-test.v", "-test.timeout=5m")
	cmd.Env = append(os.Environ(), namespaceEnv+"="+t.Name())
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWNET, Pdeathsig: syscall.SIGKILL}
	out, err := cmd.CombinedOutput()
	if strings.Contains(string(out), "--- SKIP: "+t.Name()) {
		t.Skipf("%s", out)
	}
	if err != nil || !strings.Contains(string(out), "--- PASS: "+t.Name()) {
		t.Fatalf("%v\n%s", err, out)
	}
	t.Logf("in a network namespace of its own:\n%s", out)
}

// network connects the node's namespace, in which this process runs, to a client's namespace.
type network struct {
	t      *testing.T
	client int // file descriptor of the client's namespace
	gate   *Gate
}

func newNetwork(t *testing.T) *network {
	peer, err := tool.Start(tool.Spec{Name: "unshare", Args: []string{"--net", "sh", "-c", "echo ready; exec sleep infinity"}, Stdout: &readyWriter{}, OwnGroup: true})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = peer.Kill() })
	n := &network{t: t, gate: &Gate{Runner: tool.NewMachine(), Table: "cairn_nfs", Port: 2049}}
	own, err := os.Readlink("/proc/self/ns/net")
	if err != nil {
		t.Fatal(err)
	}
	path := fmt.Sprintf("/proc/%d/ns/net", peer.Pid())
	n.waitFor("the client's namespace", func() bool {
		theirs, err := os.Readlink(path)
		return err == nil && theirs != own
	})
	if n.client, err = unix.Open(path, unix.O_RDONLY|unix.O_CLOEXEC, 0); err != nil {
		t.Fatal(err)
	}
	n.mustRun("ip", "link", "set", "lo", "up")
	n.mustRun("ip", "link", "add", "eth0", "type", "veth", "peer", "name", "eth0", "netns", fmt.Sprint(peer.Pid()))
	n.mustRun("ip", "address", "add", "10.0.0.1/24", "dev", "eth0")
	n.mustRun("ip", "address", "add", "fd00::1/64", "dev", "eth0", "nodad")
	n.mustRun("ip", "link", "set", "eth0", "up")
	for _, args := range [][]string{
		{"link", "set", "lo", "up"}, {"address", "add", "10.0.0.2/24", "dev", "eth0"}, {"address", "add", "fd00::2/64", "dev", "eth0", "nodad"}, {"link", "set", "eth0", "up"},
	} {
		n.runInClientNamespace("ip", args...)
	}
	// A new link can drop its first packets, and a dial ends before they are repeated.
	for _, server := range servers {
		n.waitFor("the link", func() bool { _, err := n.dialFromClient(server); return errors.Is(err, syscall.ECONNREFUSED) })
	}
	return n
}

type readyWriter struct{}

func (*readyWriter) Write(data []byte) (int, error) { return len(data), nil }

func (n *network) mustRun(name string, args ...string) string {
	n.t.Helper()
	ctx, cancel := context.WithTimeout(n.t.Context(), testTimeout)
	defer cancel()
	result, err := tool.NewMachine().Run(ctx, tool.Cmd{Name: name, Args: args})
	if err != nil {
		n.t.Fatal(err)
	}
	return string(result.Stdout)
}

// runInClientNamespace runs a tool in the client's network namespace.
func (n *network) runInClientNamespace(name string, args ...string) string {
	n.t.Helper()
	return n.mustRun("nsenter", append([]string{fmt.Sprintf("--net=/proc/%d/fd/%d", os.Getpid(), n.client), name}, args...)...)
}

func (n *network) waitFor(what string, condition func() bool) {
	n.t.Helper()
	deadline := time.NewTimer(testTimeout)
	defer deadline.Stop()
	ticker := time.NewTicker(10 * time.Millisecond)
	defer ticker.Stop()
	for !condition() {
		select {
		case <-ticker.C:
		case <-deadline.C:
			n.t.Fatalf("%s: not within %s", what, testTimeout)
		}
	}
}

// dialFromClient opens a TCP connection from the client's namespace.
func (n *network) dialFromClient(address string) (net.Conn, error) {
	type answer struct {
		conn net.Conn
		err  error
	}
	done := make(chan answer)
	go func() {
		// Leave the thread locked, so that it exits with the goroutine instead of being reused in
		// the wrong namespace.
		runtime.LockOSThread()
		if err := unix.Setns(n.client, unix.CLONE_NEWNET); err != nil {
			done <- answer{nil, err}
			return
		}
		conn, err := net.DialTimeout("tcp", address, 300*time.Millisecond)
		done <- answer{conn, err}
	}()
	a := <-done
	return a.conn, a.err
}

// startEchoServer starts an echo server on port 2049 of all addresses.
func (n *network) startEchoServer() {
	listener, err := net.Listen("tcp", ":2049")
	if err != nil {
		n.t.Fatal(err)
	}
	n.t.Cleanup(func() { _ = listener.Close() })
	go func() {
		for {
			conn, err := listener.Accept()
			if err != nil {
				return
			}
			go func() { _, _ = io.Copy(conn, conn); _ = conn.Close() }()
		}
	}()
}

// probeServer sends one line from the client's namespace. It returns the start time and whether the
// echo arrived.
func (n *network) probeServer(address string) (start time.Duration, ok bool) {
	start = lease.Boottime()
	conn, err := n.dialFromClient(address)
	if err != nil {
		return start, false
	}
	defer conn.Close()
	if err := conn.SetDeadline(time.Now().Add(300 * time.Millisecond)); err != nil {
		return start, false
	}
	if _, err := fmt.Fprintln(conn, "hello"); err != nil {
		return start, false
	}
	line, err := bufio.NewReader(conn).ReadString('\n')
	return start, err == nil && line == "hello\n"
}

func (n *network) waitForReachability(address string, want bool) {
	n.t.Helper()
	n.waitFor(fmt.Sprintf("%s is reached: %t", address, want), func() bool { _, ok := n.probeServer(address); return ok == want })
}

var servers = []string{"10.0.0.1:2049", "[fd00::1]:2049"}

func TestRootGateBlocksAndPassesTraffic(t *testing.T) {
	runInNetNamespace(t, func(t *testing.T, n *network) {
		n.startEchoServer()
		n.mustRun("nft", "add", "table", "inet", "others")
		n.mustRun("nft", "add", "chain", "inet", "others", "in", "{ type filter hook input priority 0; policy accept; }")
		before := n.mustRun("nft", "list", "ruleset")
		g := n.gate
		if err := g.Check(t.Context()); err != nil {
			t.Fatal(err)
		}
		if after := n.mustRun("nft", "list", "ruleset"); after != before {
			t.Fatalf("Check has changed the packet filter:\n%s", after)
		}
		for _, server := range servers {
			n.waitForReachability(server, true)
		}
		if err := g.Create(t.Context(), false); err != nil {
			t.Fatal(err)
		}
		for _, server := range servers {
			n.waitForReachability(server, false)
		}
		// The exporter's own loopback queries must pass.
		for _, local := range []string{"127.0.0.1:2049", "[::1]:2049"} {
			conn, err := net.DialTimeout("tcp", local, testTimeout)
			if err != nil {
				t.Fatal(err)
			}
			_ = conn.Close()
		}
		if conn, err := net.DialTimeout("tcp", "10.0.0.1:2049", 300*time.Millisecond); err == nil {
			_ = conn.Close()
			t.Error("a client on the node itself passes a closed gate")
		}
		for range 2 {
			if _, err := g.Open(t.Context(), func() time.Duration { return time.Hour }, func(context.Context) error { return nil }); err != nil {
				t.Fatal(err)
			}
			for _, server := range servers {
				n.waitForReachability(server, true)
			}
			if err := g.Shut(t.Context()); err != nil {
				t.Fatal(err)
			}
			for _, server := range servers {
				n.waitForReachability(server, false)
			}
		}
		if whole, err := g.IsIntact(t.Context()); err != nil || !whole {
			t.Errorf("IsIntact() = %t, %v", whole, err)
		}
		n.mustRun("nft", "flush", "chain", "inet", "cairn_nfs", "refused")
		if whole, err := g.IsIntact(t.Context()); err != nil || whole {
			t.Errorf("IsIntact() after a chain was flushed = %t, %v", whole, err)
		}
		for range 2 {
			if err := g.Remove(t.Context()); err != nil {
				t.Fatal(err)
			}
		}
		if after := n.mustRun("nft", "list", "ruleset"); after != before {
			t.Errorf("foreign rules changed from\n%s\nto\n%s", before, after)
		}
	})
}

// A delayed nft command must not let traffic through. The test covers an Open whose deadline has
// expired, and a Renew after traffic was blocked.
func TestRootLateCommandDoesNotUnblockTraffic(t *testing.T) {
	runInNetNamespace(t, func(t *testing.T, n *network) {
		g := n.gate
		if err := g.Create(t.Context(), false); err != nil {
			t.Fatal(err)
		}
		stopped := func(context.Context) error {
			n.waitFor("ticket expiry", func() bool {
				return !strings.Contains(n.mustRun("nft", "list", "set", "inet", "cairn_nfs", "ticket"), "elements")
			})
			return nil
		}
		isOpen := func() bool {
			open, err := g.IsOpen(t.Context())
			if err != nil {
				t.Fatal(err)
			}
			return open
		}
		if _, err := g.Open(t.Context(), func() time.Duration { return 2 * time.Second }, stopped); !errors.Is(err, errGateLost) || isOpen() {
			t.Errorf("late command: error %v, gate open %t", err, isOpen())
		}
		if _, err := g.Renew(t.Context(), func() time.Duration { return time.Hour }); !errors.Is(err, errGateLost) || isOpen() {
			t.Errorf("Renew() on a closed gate = %v, gate open %t", err, isOpen())
		}
		nothing := func(context.Context) error { return nil }
		n.waitFor("open", func() bool {
			_, err := g.Open(t.Context(), func() time.Duration { return 8 * time.Second }, nothing)
			return err == nil
		})
		n.waitFor("gate expiry", func() bool { return !isOpen() })
		if _, err := g.Renew(t.Context(), func() time.Duration { return time.Hour }); !errors.Is(err, errGateLost) {
			t.Errorf("Renew() after the gate expired = %v", err)
		}
	})
}

// A reply that the server sends while the packet filter blocks traffic must not be delivered later.
// The connection is reset instead.
func TestRootLateReplyResetsBlockedConnection(t *testing.T) {
	runInNetNamespace(t, func(t *testing.T, n *network) {
		listener, err := net.Listen("tcp", "10.0.0.1:2049")
		if err != nil {
			t.Fatal(err)
		}
		defer listener.Close()
		client, err := n.dialFromClient("10.0.0.1:2049")
		if err != nil {
			t.Fatal(err)
		}
		defer client.Close()
		server, err := listener.Accept()
		if err != nil {
			t.Fatal(err)
		}
		defer server.Close()
		if err := n.gate.Create(t.Context(), false); err != nil {
			t.Fatal(err)
		}
		if _, err := fmt.Fprintln(server, "done"); err != nil {
			t.Fatal(err)
		}
		if err := server.SetDeadline(time.Now().Add(testTimeout)); err != nil {
			t.Fatal(err)
		}
		if _, err := server.Read(make([]byte, 1)); !errors.Is(err, syscall.ECONNRESET) {
			t.Errorf("server connection: %v, want a reset", err)
		}
		if err := n.gate.Remove(t.Context()); err != nil {
			t.Fatal(err)
		}
		if err := client.SetDeadline(time.Now().Add(testTimeout)); err != nil {
			t.Fatal(err)
		}
		_, _ = fmt.Fprintln(client, "well?")
		if got, err := io.ReadAll(client); len(got) > 0 {
			t.Errorf("the client got %q, %v", got, err)
		}
	})
}

// If the renewing process is paused or killed, no client may get through after the lease's TTL.
func TestRootGateExpiresWithoutRenewal(t *testing.T) {
	runInNetNamespace(t, func(t *testing.T, n *network) {
		n.startEchoServer()
		child := n.startHelperProcess()
		for _, server := range append(servers, "10.0.0.9:2049") {
			n.waitForReachability(server, true)
		}
		for _, end := range []syscall.Signal{syscall.SIGSTOP, syscall.SIGKILL} {
			stopped := lease.Boottime()
			if err := syscall.Kill(child.Pid(), end); err != nil {
				t.Fatal(err)
			}
			last := time.Duration(0)
			n.waitFor("closed", func() bool {
				start, ok := n.probeServer(servers[0])
				if ok {
					last = start - stopped
				}
				return !ok && start-stopped > 2*ttl
			})
			t.Logf("%v: the last successful request started %v later; the lease TTL is %v", end, last, ttl)
			if last > ttl {
				t.Errorf("%v: a request that started %v later got a reply", end, last)
			}
			n.waitFor("no address", func() bool { return !strings.Contains(n.mustRun("ip", "-j", "address", "show"), "10.0.0.9") })
			if end == syscall.SIGSTOP {
				if err := syscall.Kill(child.Pid(), syscall.SIGCONT); err != nil {
					t.Fatal(err)
				}
			} else {
				child = n.startHelperProcess()
			}
			for _, server := range append(servers, "10.0.0.9:2049") {
				n.waitForReachability(server, true)
			}
		}
	})
}

// A new address must be announced, so that neighbors with a stale cache entry find this node.
func TestRootAnnounceUpdatesNeighborCache(t *testing.T) {
	runInNetNamespace(t, func(t *testing.T, n *network) {
		a := &Addresses{Announce: Announce, Logger: slog.New(slog.DiscardHandler)}
		card, err := net.InterfaceByName("eth0")
		if err != nil {
			t.Fatal(err)
		}
		yes := func() bool { return true }
		for _, address := range []string{"10.0.0.9/24", "fd00::9/64"} {
			prefix := netip.MustParsePrefix(address)
			n.waitFor("the client knows where "+address+" is", func() bool {
				// A link that comes up flushes its neighbor cache.
				if !strings.Contains(n.runInClientNamespace("ip", "neighbour", "show", prefix.Addr().String()), "lladdr") {
					n.runInClientNamespace("ip", "neighbour", "replace", prefix.Addr().String(), "lladdr", "02:00:00:00:00:77", "dev", "eth0", "nud", "stale")
				}
				a.assigned = nil // Reset the announcement count, as the link may still be coming up.
				if err := a.AddOrRenew(t.Context(), prefix, time.Minute, yes); err != nil && !errors.Is(err, syscall.EADDRNOTAVAIL) {
					t.Fatal(err)
				}
				return strings.Contains(n.runInClientNamespace("ip", "neighbour", "show", prefix.Addr().String()), card.HardwareAddr.String())
			})
			for range 2 {
				if err := a.Drop(t.Context(), prefix); err != nil {
					t.Fatal(err)
				}
			}
			if strings.Contains(n.mustRun("ip", "-j", "address", "show"), prefix.Addr().String()) {
				t.Errorf("%s is still there", address)
			}
		}
		mine := netip.MustParsePrefix("10.0.0.1/24")
		if err := a.AddOrRenew(t.Context(), mine, time.Minute, yes); !errors.Is(err, cairn.ErrExists) {
			t.Errorf("a foreign address: %v, want cairn.ErrExists", err)
		}
		if err := a.Drop(t.Context(), mine); err != nil || !strings.Contains(n.mustRun("ip", "-j", "address", "show"), "10.0.0.1") {
			t.Errorf("a foreign address was removed: %v", err)
		}
		if err := a.AddOrRenew(t.Context(), netip.MustParsePrefix("10.9.0.9/24"), time.Minute, yes); !errors.Is(err, cairn.ErrPrecondition) {
			t.Errorf("no interface: %v, want cairn.ErrPrecondition", err)
		}
	})
}

// TestRootRecordToolTranscript compares the recorded transcript with the real tools, and rewrites
// it if CAIRN_RECORD is set.
func TestRootRecordToolTranscript(t *testing.T) {
	runInNetNamespace(t, func(t *testing.T, n *network) {
		version := strings.TrimSpace(n.mustRun("nft", "--version")) + ", " + strings.TrimSpace(n.mustRun("ip", "-V"))
		recorder := &transcript.Recorder{Tools: tool.NewMachine(), Names: newTranscriptMasks(), Header: []string{version}}
		exerciseToolCommands(t, recorder)
		recorded, err := recorder.Transcript()
		if err != nil {
			t.Fatal(err)
		}
		path := filepath.Join("testdata", "tools.txt")
		if os.Getenv("CAIRN_RECORD") != "" {
			if err := os.WriteFile(path, []byte(recorded.String()), 0o644); err != nil {
				t.Fatal(err)
			}
			return
		}
		if diff := transcript.Diff(loadTranscript(t), recorded); diff != "" {
			t.Logf("the tools of this machine differ from the transcript (CAIRN_RECORD=1 rewrites it):\n%s", diff)
		}
	})
}

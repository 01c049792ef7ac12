package nbd

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"os/exec"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	nbdclient "github.com/cairn-storage/cairn/drivers/nbd/client"
)

// testNode is an exporter on a TCP port. The test controls its route to the volume.
type testNode struct {
	*fixture
	address      string
	certificates string
	route        atomic.Pointer[Route]
	dials        atomic.Int64
	routed       chan struct{} // signaled when the node looks up a route
}

// startNodes returns two nodes. The second serves the volume, and the first forwards to it.
func startNodes(t *testing.T, wait time.Duration) (front, back *testNode) {
	dir := t.TempDir()
	secure := createTestCerts(t, dir)
	start := func() *testNode {
		n := &testNode{certificates: dir, routed: make(chan struct{}, 1)}
		n.route.Store(&Route{})
		n.fixture = newFixture(t, func(c *Config) {
			c.TLS, c.Forwarding = secure, &Forwarding{
				Wait: wait,
				Route: func(cairn.ShareID) Route {
					select {
					case n.routed <- struct{}{}:
					default:
					}
					return *n.route.Load()
				},
				TLS: func(cairn.NodeID) *tls.Config {
					n.dials.Add(1)
					return &tls.Config{RootCAs: secure.ClientCAs, ServerName: "127.0.0.1"}
				},
			}
		})
		n.address = n.serveLoopback()
		return n
	}
	front, back = start(), start()
	front.must(front.e.Unexport(front.ctx, front.spec.ID))
	front.routeTo(back)
	return front, back
}

// serveLoopback serves the exporter on a loopback port until the test ends, and returns the
// address.
func (f *fixture) serveLoopback() string {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	f.must(err)
	ctx, cancel := context.WithCancel(f.ctx)
	ended := make(chan error, 1)
	go func() { ended <- f.e.Serve(ctx, listener) }()
	f.Cleanup(func() { cancel(); f.must(<-ended) })
	return listener.Addr().String()
}

func (n *testNode) routeTo(other *testNode) {
	n.route.Store(&Route{Rules: n.spec.Rules, Node: cairn.NodeID(other.address), Address: other.address})
}

func (n *testNode) openVolume(secret string) (*nbdclient.Client, error) {
	c, err := nbdclient.Dial(n.ctx, "nbds://"+n.address+"/"+testVolume+"/"+secret, n.e.config.TLS.ClientCAs, testTimeout)
	if err == nil {
		n.Cleanup(func() { _ = c.Close() })
	}
	return c, err
}

func (n *testNode) expectOpenRejected(secret string, want optionReply) {
	n.Helper()
	var rejected *nbdclient.RejectedError
	if _, err := n.openVolume(secret); !errors.As(err, &rejected) || optionReply(rejected.Reply) != want {
		n.Errorf("open: %v, want reply %#x", err, uint32(want))
	}
}

func TestForwardedClientsObeyAccessRules(t *testing.T) {
	front, back := startNodes(t, 0)
	front.expectOpenRejected("wrong", repErrUnknown)
	if front.dials.Load() != 0 {
		t.Error("a client without a secret caused a connection to another node")
	}

	c, err := front.openVolume(writer)
	front.must(err)
	front.must(c.Write([]byte("forwarded"), 512))
	back.checkOnDisk(512, "forwarded")
	direct, err := back.openVolume(writer)
	back.must(err)
	if !c.State.IsForwarded || direct.State.IsForwarded || c.State.Verifier != direct.State.Verifier || c.Size != testSize {
		t.Errorf("forwarded: %+v with %d bytes; direct: %+v", c.State, c.Size, direct.State)
	}
	readOnly, err := front.openVolume(reader)
	front.must(err)
	if readOnly.Flags&volumeReadOnly == 0 || readOnly.Write([]byte("x"), 0) == nil {
		t.Error("a reader can write through another node")
	}

	// Revoke the writer only on the serving node; the forwarding node still has the old rules.
	back.spec.Rules = back.spec.Rules[1:]
	back.mustExport()
	if c.Write([]byte("x"), 0) == nil {
		t.Error("a detached host can write through another node")
	}
	front.expectOpenRejected(writer, repErrShut)
	back.guard.setCheck(func() error { return cairn.ErrStale })
	front.expectOpenRejected(reader, repErrShut)
}

// TestForwardingKeepsTLSPolicy checks that the serving node decides whether its clients need TLS.
func TestForwardingKeepsTLSPolicy(t *testing.T) {
	front, back := startNodes(t, 0)
	strict := newFixture(t, func(c *Config) { c.Plain, c.TLS = false, back.e.config.TLS })
	front.must(front.mustConnect(writer).write(0, "plain"))
	front.routeTo(&testNode{address: strict.serveLoopback()})
	if _, err := front.connectToExport(testVolume + "/" + writer); err == nil || !strings.Contains(err.Error(), "needs TLS") {
		t.Errorf("a client without TLS: %v", err)
	}
}

func TestForwardingHasNoLoops(t *testing.T) {
	front, back := startNodes(t, 0)
	back.must(back.e.Unexport(back.ctx, back.spec.ID))
	back.routeTo(front)
	front.expectOpenRejected(writer, repErrShut)
	if front.dials.Load() != 1 || back.dials.Load() != 0 {
		t.Errorf("the nodes dialed %d and %d times, want 1 and 0", front.dials.Load(), back.dials.Load())
	}
}

// TestForwardingFollowsRouteChanges checks that a client waits while its volume moves to another
// node, and is disconnected from a node that has lost the volume.
func TestForwardingFollowsRouteChanges(t *testing.T) {
	front, back := startNodes(t, testTimeout)
	front.route.Store(&Route{Rules: front.spec.Rules})
	go func() { <-front.routed; <-front.routed; front.routeTo(back) }()
	c, err := front.openVolume(writer)
	front.must(err)
	front.must(c.Flush())
	front.routeTo(front)
	if _, err := c.Conn().Read(make([]byte, 1)); !errors.Is(err, io.EOF) && !errors.Is(err, io.ErrUnexpectedEOF) {
		t.Errorf("read after the volume changed its node: %v, want the end of the connection", err)
	}
}

// TestBlockStatusReachesForwardedClient checks that structured replies and base:allocation reach a
// forwarded client.
func TestBlockStatusReachesForwardedClient(t *testing.T) {
	if _, err := exec.LookPath("nbdinfo"); err != nil {
		t.Skip("needs nbdinfo: apt-get install libnbd-bin")
	}
	front, back := startNodes(t, 0)
	back.must(back.mustConnect(writer).write(0, "data"))
	mapOf := func(n *testNode) string {
		return (&testServer{fixture: n.fixture}).mustRun("nbdinfo", "--map", "nbds://"+n.address+"/"+testVolume+"/"+reader+"?tls-certificates="+n.certificates)
	}
	if got, want := mapOf(front), mapOf(back); got != want || !strings.Contains(got, "hole") {
		t.Errorf("map through the other node:\n%swant:\n%s", got, want)
	}
}

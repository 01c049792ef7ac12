package fence

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
)

// TestRootDroppingPacketsPausesClients checks that clients get no reply while packets are dropped,
// and get the pending reply afterwards.
func TestRootDroppingPacketsPausesClients(t *testing.T) {
	runInNetNamespace(t, func(t *testing.T, n *network) {
		n.startEchoServer()
		server := &fakeServer{}
		k, err := NewFencedExporter(t.Context(), Config{Exporter: server, Guard: server, Gate: n.gate, Logger: slog.New(slog.DiscardHandler), Protocol: cairn.ProtocolNFS})
		if err != nil {
			t.Fatal(err)
		}
		before := n.mustRun("nft", "list", "ruleset")
		var clients []*echoClient
		// This client runs on the node itself.
		own := func(address string) (net.Conn, error) { return net.DialTimeout("tcp", address, testTimeout) }
		for address, dial := range map[string]func(string) (net.Conn, error){servers[0]: n.dialFromClient, servers[1]: n.dialFromClient, "127.0.0.1:2049": own} {
			conn, err := dial(address)
			if err != nil {
				t.Fatal(err)
			}
			defer conn.Close()
			clients = append(clients, &echoClient{t, conn, bufio.NewReader(conn)})
		}
		hold := func(ctx context.Context, limit time.Duration) func(context.Context) error {
			release, err := k.Withhold(ctx, limit)
			if err != nil {
				t.Fatal(err)
			}
			return release
		}
		expectNoReplies := func(when string) {
			t.Helper()
			for _, c := range clients {
				if c.sendLine(); c.receivesReply(100 * time.Millisecond) {
					t.Errorf("%s: %s got a reply, want none", when, c.RemoteAddr())
				}
			}
		}
		expectReplies := func(when string) {
			t.Helper()
			for _, c := range clients {
				if !c.receivesReply(testTimeout) {
					t.Errorf("%s: %s got no reply", when, c.RemoteAddr())
				}
			}
		}
		release, other := hold(t.Context(), time.Minute), hold(t.Context(), time.Minute)
		expectNoReplies("held")
		if err := release(t.Context()); err != nil {
			t.Error(err)
		}
		if clients[0].receivesReply(100 * time.Millisecond) {
			t.Error("releasing one pause also released the other")
		}
		if err := other(t.Context()); err != nil {
			t.Error(err)
		}
		expectReplies("released")

		late := hold(t.Context(), 500*time.Millisecond)
		expectNoReplies("paused with a short timeout")
		expectReplies("after the timeout")
		if err := late(t.Context()); !errors.Is(err, cairn.ErrTimeout) {
			t.Errorf("release() after the timeout = %v", err)
		}

		ctx, cancel := context.WithCancel(t.Context())
		hold(ctx, time.Minute)
		expectNoReplies("paused by a coordinator")
		cancel()
		expectReplies("after the coordinator exited")
		n.waitFor("nothing left", func() bool { return n.mustRun("nft", "list", "ruleset") == before })
	})
}

// echoClient is a client with one connection to the echo server.
type echoClient struct {
	t *testing.T
	net.Conn
	lines *bufio.Reader
}

func (a *echoClient) sendLine() {
	if _, err := fmt.Fprintln(a, "hello"); err != nil {
		a.t.Error(err)
	}
}

// receivesReply reports whether a reply arrives in time. A broken connection fails the test.
func (a *echoClient) receivesReply(within time.Duration) bool {
	if err := a.SetReadDeadline(time.Now().Add(within)); err != nil {
		a.t.Error(err)
	}
	_, err := a.lines.ReadString('\n')
	if err != nil && !errors.Is(err, os.ErrDeadlineExceeded) {
		a.t.Error(err)
	}
	return err == nil
}

package fence

import (
	"errors"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/rawnet"
)

func newMachineAddresses(iface string) *Addresses {
	return &Addresses{
		Interface: iface, Logger: slog.New(slog.DiscardHandler),
		Announce: Announce, Protect: rawnet.PromoteSecondaries, FindOwner: new(rawnet.Neighbors).FindOwner,
	}
}

func (n *network) must(err error) {
	n.t.Helper()
	if err != nil {
		n.t.Fatal(err)
	}
}

// renew renews an address when a check of its placement is due.
func (n *network) renew(a *Addresses, address netip.Prefix) error {
	a.placedAt = time.Time{}
	return a.AddOrRenew(n.t.Context(), address, time.Hour, func() bool { return true })
}

func (n *network) hasAddress(address netip.Addr) bool {
	all, err := rawnet.ListAddresses()
	n.must(err)
	return all[address]
}

func (n *network) expectOwnSources(when string) {
	n.t.Helper()
	for peer, own := range map[string]string{"10.0.0.2": "10.0.0.1", "fd00::2": "fd00::1"} {
		if route := n.mustRun("ip", "route", "get", peer); !strings.Contains(route, "src "+own+" ") || strings.Contains(route, "expires") {
			n.t.Errorf("%s, the route is %s", when, route)
		}
	}
}

func TestRootServiceAddressIsNoSource(t *testing.T) {
	runInNetNamespace(t, func(t *testing.T, n *network) {
		for _, text := range []string{"10.0.0.3/24", "10.0.0.3/28", "10.0.0.3/16", "fd00::3/64", "fd00::3/120"} {
			a, address := newMachineAddresses(""), netip.MustParsePrefix(text)
			n.waitFor(text, func() bool { return n.renew(a, address) == nil }) // IPv6 needs a moment to announce it.
			n.must(n.renew(a, address))
			n.expectOwnSources("with " + text)
			n.must(a.Drop(t.Context(), address))
			if n.expectOwnSources("after " + text); n.hasAddress(address.Addr()) {
				t.Errorf("%s is still there", text)
			}
		}
	})
}

func TestRootNodeRetainsItsAddressAfterNetworkRestart(t *testing.T) {
	runInNetNamespace(t, func(t *testing.T, n *network) {
		for name, test := range map[string]struct {
			iface     string
			isRenewed bool
		}{"renewed": {"", true}, "named interface": {"eth0", true}, "removed at once": {}} {
			n.mustRun("sh", "-c", "echo 0 | tee /proc/sys/net/ipv4/conf/*/promote_secondaries")
			a, address := newMachineAddresses(test.iface), netip.MustParsePrefix("10.0.0.9/24")
			n.must(n.renew(a, address))
			n.mustRun("ip", "-4", "address", "flush", "dev", "eth0")
			a.placedAt = time.Now().Add(time.Hour) // This renewal does not notice the restart.
			n.must(a.AddOrRenew(t.Context(), address, time.Hour, func() bool { return true }))
			n.mustRun("ip", "address", "add", "10.0.0.1/24", "dev", "eth0")
			if test.isRenewed {
				n.must(n.renew(a, address))
				if n.expectOwnSources(name); !n.hasAddress(address.Addr()) {
					t.Errorf("%s: the service address is missing", name)
				}
			}
			n.must(a.Drop(t.Context(), address))
			n.expectOwnSources(name)
		}
	})
}

func TestRootAddressOfAnotherMachineIsWithheld(t *testing.T) {
	runInNetNamespace(t, func(t *testing.T, n *network) {
		for _, text := range []string{"10.0.0.2/24", "fd00::2/64"} {
			address := netip.MustParsePrefix(text)
			a, spec := newMachineAddresses(""), drivers.ExportSpec{Address: address, Epoch: 1}
			n.waitFor("a conflict", func() bool { _, err := a.Inspect(t.Context(), address); return errors.Is(err, cairn.ErrInUse) })
			n.must(a.probeIfNew(t.Context(), spec))
			if n.must(n.renew(a, address)); n.hasAddress(address.Addr()) {
				t.Errorf("%s was taken from the other machine", text)
			}
			next := newMachineAddresses("")
			n.must(next.probeIfNew(t.Context(), drivers.ExportSpec{Address: address, Epoch: 2}))
			if _, isWithheld := next.withheld.Load(address.Addr()); isWithheld {
				t.Errorf("a failover of %s waits for the previous node", text)
			}
			restarted := newMachineAddresses("")
			restarted.WasPublished = func(netip.Addr) bool { return true }
			if n.must(restarted.probeIfNew(t.Context(), spec)); restarted.IsWithholding(address.Addr()) {
				t.Errorf("a restart waits for a probe of %s", text)
			}
			_, conflict := a.Inspect(t.Context(), address)
			if message := cairn.FaultOf(conflict).Message; !IsWithheld(message) {
				t.Errorf("other nodes cannot tell from %q that the address is withheld", message)
			}
			standby, reports := newMachineAddresses(""), []netip.Addr{address.Addr()}
			standby.ListWithheld = func() []netip.Addr { return reports }
			standby.RememberWithheld()
			reports = nil
			n.must(standby.probeIfNew(t.Context(), drivers.ExportSpec{Address: address, Epoch: 2}))
			if n.must(n.renew(standby, address)); n.hasAddress(address.Addr()) {
				t.Errorf("a promotion has taken %s from the other machine", text)
			}
			n.runInClientNamespace("ip", "address", "delete", text, "dev", "eth0")
			for range 2 { // The second probe must not find this node.
				_, err := a.Inspect(t.Context(), address)
				n.must(err)
				n.waitFor(text, func() bool { return n.renew(a, address) == nil && n.hasAddress(address.Addr()) })
			}
		}
	})
}

func TestRootARPProxyWithholdsNoAddress(t *testing.T) {
	runInNetNamespace(t, func(t *testing.T, n *network) {
		n.runInClientNamespace("ip", "route", "add", "local", "10.0.0.0/24", "dev", "lo")
		a, address := newMachineAddresses(""), netip.MustParsePrefix("10.0.0.9/24")
		n.waitFor("the proxy", func() bool {
			owner, _ := new(rawnet.Neighbors).FindOwner(t.Context(), "eth0", address.Addr())
			return owner != nil
		})
		n.must(a.probeIfNew(t.Context(), drivers.ExportSpec{Address: address, Epoch: 1}))
		if n.must(n.renew(a, address)); !n.hasAddress(address.Addr()) {
			t.Error("the address is withheld")
		}
	})
}

func TestRootTickleResetsOnlyLostConnections(t *testing.T) {
	runInNetNamespace(t, func(t *testing.T, n *network) {
		n.startEchoServer()
		for _, server := range servers {
			var client net.Conn
			n.waitFor("a connection", func() (ok bool) { client, _ = n.dialFromClient(server); return client != nil })
			local, remote := netip.MustParseAddrPort(server), netip.MustParseAddrPort(client.LocalAddr().String())
			read := func(timeout time.Duration) error {
				n.must(client.SetReadDeadline(time.Now().Add(timeout)))
				_, err := client.Read(make([]byte, 1))
				return err
			}
			n.must(rawnet.Tickle(local, remote))
			_, err := client.Write([]byte{1})
			n.must(errors.Join(err, read(testTimeout)))

			n.must(n.gate.Create(t.Context(), false)) // It hides the end of the connection from the client.
			sockets, err := rawnet.ListSockets()
			if err != nil || len(sockets) != 1 || sockets[0].Local != local || sockets[0].Remote != remote {
				t.Fatalf("ListSockets() = %v, %v", sockets, err)
			}
			n.must(sockets[0].Abort())
			if err := rawnet.Tickle(local, remote); !errors.Is(err, rawnet.ErrNotSent) {
				t.Errorf("behind a closed gate, Tickle() = %v", err)
			}
			if err := read(time.Second / 2); errors.Is(err, syscall.ECONNRESET) {
				t.Fatal("the client needs no tickle")
			}
			n.must(n.gate.Remove(t.Context()))
			n.waitFor("the reset", func() bool {
				n.must(rawnet.Tickle(local, remote))
				return errors.Is(read(100*time.Millisecond), syscall.ECONNRESET)
			})
		}
	})
}

func TestRootOneTicklePassesStatefulFirewall(t *testing.T) {
	runInNetNamespace(t, func(t *testing.T, n *network) {
		n.startEchoServer()
		n.runInClientNamespace("nft", "table inet firewall { chain in { type filter hook input priority 0; meta l4proto tcp ct state != established drop; }; }")
		var clients []net.Conn
		for _, server := range slices.Repeat(servers, 5) { // One in four plain ACKs passes.
			var client net.Conn
			n.waitFor("a connection", func() (ok bool) { client, _ = n.dialFromClient(server); return client != nil })
			n.must(client.SetDeadline(time.Now().Add(testTimeout)))
			_, writeErr := client.Write([]byte{1})
			_, readErr := client.Read(make([]byte, 1))
			n.must(errors.Join(writeErr, readErr))
			clients = append(clients, client)
		}
		n.must(n.gate.Create(t.Context(), false)) // It hides the end of the connections from the clients.
		sockets, err := rawnet.ListSockets()
		n.must(err)
		for _, s := range sockets {
			n.must(s.Abort())
		}
		n.must(n.gate.Remove(t.Context()))
		for _, s := range sockets {
			n.must(rawnet.Tickle(s.Local, s.Remote))
		}
		for _, client := range clients {
			n.must(client.SetDeadline(time.Now().Add(5 * time.Second))) // before the first keep-alive
			if _, err := client.Read(make([]byte, 1)); !errors.Is(err, syscall.ECONNRESET) {
				t.Fatalf("the client of %s was not reset: %v", client.RemoteAddr(), err)
			}
		}
	})
}

package fence

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"regexp"
	"runtime"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn/internal/rawnet"
)

func newAddressSet(first string, count int) map[netip.Prefix]bool {
	all := make(map[netip.Prefix]bool)
	for p := netip.MustParsePrefix(first); len(all) < count; p = netip.PrefixFrom(p.Addr().Next(), p.Bits()) {
		all[p] = true
	}
	return all
}

func (n *network) countAddresses(set map[netip.Prefix]bool) (count int) {
	all, err := rawnet.ListAddresses()
	n.must(err)
	for address := range set {
		if all[address.Addr()] {
			count++
		}
	}
	return count
}

func TestRootThousandAddressesExpireWithoutRenewal(t *testing.T) {
	runInNetNamespace(t, func(t *testing.T, n *network) {
		n.mustRun("ip", "address", "add", "10.8.0.1/16", "dev", "eth0")
		for _, first := range []string{"10.8.1.0/16", "fd00::1:0/64"} {
			a, set := newMachineAddresses(""), newAddressSet(first, 1000)
			renew := func(life time.Duration) {
				if failures := a.renew(t.Context(), time.Now().Add(life), func() map[netip.Prefix]bool { return set }); len(failures) > 0 {
					t.Fatal(failures)
				}
			}
			if renew(time.Hour); n.countAddresses(set) != len(set) {
				t.Fatalf("the node has %d addresses", n.countAddresses(set))
			}
			n.must(a.CheckLapses(time.Hour))
			n.mustRun("ip", "address", "delete", first, "dev", "eth0")
			n.waitFor("the lost address", func() bool { renew(time.Hour); return a.CheckLapses(time.Hour) != nil })
			if err := a.CheckLapses(time.Hour); !strings.Contains(err.Error(), netip.MustParsePrefix(first).Addr().String()+" has lapsed") || n.countAddresses(set) != len(set) {
				t.Errorf("CheckLapses() = %v, and the node has %d addresses", err, n.countAddresses(set))
			}
			renew(ttl)
			n.waitFor("the expiry", func() bool { return n.countAddresses(set) == 0 })
			n.expectOwnSources("after " + first)
		}
	})
}

func TestRootRejectedAddressFailsAlone(t *testing.T) {
	runInNetNamespace(t, func(t *testing.T, n *network) {
		n.must(os.WriteFile("/proc/sys/net/ipv6/conf/eth0/disable_ipv6", []byte("1"), 0))
		a, set, bad := newMachineAddresses("eth0"), newAddressSet("10.0.0.10/24", 150), netip.MustParsePrefix("fd00::9/64")
		set[bad] = true
		failures := a.renew(t.Context(), time.Now().Add(time.Hour), func() map[netip.Prefix]bool { return set })
		if len(failures) != 1 || !errors.Is(failures[bad], unix.EACCES) || n.countAddresses(set) != 150 {
			t.Errorf("the node has %d addresses, and these fail: %v", n.countAddresses(set), failures)
		}
	})
}

// countARP counts the ARP packets that arrive at the client, and returns a function that reads the count.
func (n *network) countARP() func() int {
	n.runInClientNamespace("nft", "table arp switch { chain in { type filter hook input priority 0; counter; }; }")
	return func() int {
		count, err := strconv.Atoi(regexp.MustCompile(`packets (\d+)`).FindStringSubmatch(n.runInClientNamespace("nft", "list", "table", "arp", "switch"))[1])
		n.must(err)
		return count
	}
}

func TestRootProbesAndAnnouncementsRespectARPInspection(t *testing.T) {
	runInNetNamespace(t, func(t *testing.T, n *network) {
		const switchLimit = 15
		var neighbors rawnet.Neighbors
		defer neighbors.Close()
		a, set := newMachineAddresses(""), newAddressSet("10.0.0.10/24", 12)
		a.Announce, a.MayAnnounce, a.FindOwner = neighbors.Announce, neighbors.MayAnnounce, neighbors.FindOwner
		count, start := n.countARP(), time.Now()
		expectRate := func(when string) {
			if packets, seconds := count(), int(time.Since(start)/time.Second)+1; packets < len(set) || packets > switchLimit*seconds {
				t.Errorf("%s: %d packets within %d s", when, packets, seconds)
			}
		}
		results := make(chan error)
		for address := range set {
			go func() { _, err := a.Inspect(t.Context(), address); results <- err }()
		}
		for range set {
			n.must(<-results)
		}
		expectRate("after the probes")
		a.renew(t.Context(), time.Now().Add(time.Hour), func() map[netip.Prefix]bool { return set })
		for address := range set {
			n.waitFor("the announcement", func() bool { a.announceDue(); return !a.AwaitsAnnouncement(address) })
		}
		expectRate("after the announcements")
	})
}

// suppressNeighbors puts a bridge between the node and the client, as an EVPN has. It is in the node's
// namespace, because a bridge floods no solicitation for an address of its own namespace.
func (n *network) suppressNeighbors() {
	n.mustRun("sh", "-ec", `
		ip address flush dev eth0
		ip link set eth0 down
		ip link set eth0 name tunnel
		ip link add evpn type bridge mcast_snooping 0
		ip link add near type veth peer name eth0
		for port in near tunnel evpn; do echo 1 >/proc/sys/net/ipv6/conf/$port/disable_ipv6; done
		echo 1 >/proc/sys/net/ipv4/conf/all/arp_ignore
		ip link set near master evpn up
		ip link set tunnel master evpn up
		ip link set tunnel type bridge_slave neigh_suppress on
		ip link set evpn up
		ip address add 10.0.0.1/24 dev eth0
		ip address add fd00::1/64 dev eth0 nodad
		ip link set eth0 up`)
	n.runInClientNamespace("ip", "neighbour", "flush", "dev", "eth0")
	for _, server := range servers {
		n.waitFor("the bridge", func() bool { _, err := n.dialFromClient(server); return errors.Is(err, syscall.ECONNREFUSED) })
	}
}

func TestRootAnnouncementsPassNeighborSuppression(t *testing.T) {
	runInNetNamespace(t, func(t *testing.T, n *network) {
		n.suppressNeighbors()
		card, err := net.InterfaceByName("eth0")
		n.must(err)
		for _, text := range []string{"10.0.0.9/24", "fd00::9/64"} {
			address := netip.MustParsePrefix(text)
			n.runInClientNamespace("ip", "neighbour", "replace", address.Addr().String(), "lladdr", "02:00:00:00:00:77", "dev", "eth0", "nud", "stale")
			n.must(n.renew(newMachineAddresses(""), address))
			n.waitFor("the client knows where "+text+" is", func() bool {
				n.must(Announce("eth0", address.Addr()))
				return strings.Contains(n.runInClientNamespace("ip", "neighbour", "show", address.Addr().String(), "dev", "eth0"), card.HardwareAddr.String())
			})
		}
	})
}

func TestRootProbesPassNeighborSuppression(t *testing.T) {
	runInNetNamespace(t, func(t *testing.T, n *network) {
		n.suppressNeighbors()
		// Recent kernels flood standard probes. The rules make them behave like older ones.
		n.mustRun("nft", `table bridge old { chain flood {
			type filter hook forward priority 0
			ether daddr ff:ff:ff:ff:ff:ff arp saddr ip 0.0.0.0 drop
			ip6 saddr :: drop
		}; }`)
		findOwner := func(address string) net.HardwareAddr {
			owner, err := new(rawnet.Neighbors).FindOwner(t.Context(), "eth0", netip.MustParseAddr(address))
			n.must(err)
			return owner
		}
		// The node's kernel does not know these addresses, so only probes get responses from them.
		n.runInClientNamespace("sh", "-ec", "ip address add 10.0.0.3/24 dev eth0; ip address add fd00::3/64 dev eth0 nodad")
		var client net.HardwareAddr
		for _, address := range []string{"10.0.0.3", "fd00::3"} {
			n.waitFor("the owner of "+address, func() bool { client = findOwner(address); return client != nil })
		}
		// The bridge now responds from its cache, for an address that the client has and one that it had.
		for _, address := range []string{"10.0.0.3", "10.0.0.9"} {
			n.mustRun("ip", "neighbour", "replace", address, "lladdr", client.String(), "dev", "evpn", "nud", "noarp")
		}
		n.waitFor("the owner behind the cache", func() bool { return findOwner("10.0.0.3") != nil })
		if owner := findOwner("10.0.0.9"); owner != nil {
			t.Errorf("a stale entry of the bridge makes %s the owner", owner)
		}
	})
}

// dialFromPort connects from a fixed port of the client.
func (n *network) dialFromPort(server string, port int) (conn net.Conn, err error) {
	done := make(chan struct{})
	go func() {
		defer close(done)
		runtime.LockOSThread() // The thread exits with the goroutine.
		if err = unix.Setns(n.client, unix.CLONE_NEWNET); err == nil {
			dialer := net.Dialer{LocalAddr: &net.TCPAddr{Port: port}, Timeout: 5 * time.Second}
			conn, err = dialer.DialContext(n.t.Context(), "tcp", server)
		}
	}()
	<-done
	return conn, err
}

// Linux clients of NFS 3 and 4.0 reconnect from the same port.
func TestRootTickledClientReconnectsFromSamePort(t *testing.T) {
	runInNetNamespace(t, func(t *testing.T, n *network) {
		n.startEchoServer()
		const accept = "ct state established accept; ct state invalid drop;"
		port := 800
		for name, test := range map[string]struct {
			rules     string
			isAllowed bool
		}{
			"drops invalid packets": {accept, true},
			"requires a SYN":        {accept + " ct state new tcp flags != syn drop;", true},
			"rejects the client":    {accept + " tcp dport 2049 reject with tcp reset;", false},
		} {
			for _, server := range servers {
				port++
				// The node loses the connection without a trace, as if another one had had it.
				n.mustRun("nft", "flush ruleset; table inet old { chain in { type filter hook prerouting priority raw; notrack; }; chain out { type filter hook output priority raw; notrack; }; }")
				client, err := n.dialFromPort(server, port)
				n.must(err)
				n.must(client.SetDeadline(time.Now().Add(5 * time.Second))) // before the first keep-alive
				_, writeErr := client.Write([]byte{1})
				_, readErr := client.Read(make([]byte, 1))
				n.must(errors.Join(writeErr, readErr, n.gate.Create(t.Context(), false)))
				sockets, err := rawnet.ListSockets()
				n.must(err)
				for _, s := range sockets {
					n.must(s.Abort())
				}
				n.mustRun("nft", fmt.Sprintf("flush ruleset; table inet firewall { chain in { type filter hook input priority 0; meta l4proto != tcp accept; %s }; }", test.rules))

				local, remote := netip.MustParseAddrPort(server), netip.MustParseAddrPort(client.LocalAddr().String())
				n.must(errors.Join(rawnet.Tickle(local, remote), client.SetDeadline(time.Now().Add(5*time.Second))))
				if _, err := client.Read(make([]byte, 1)); !errors.Is(err, syscall.ECONNRESET) {
					t.Fatalf("the firewall %s: the client of %s was not reset: %v", name, server, err)
				}
				n.must(errors.Join(client.Close(), rawnet.Tickle(local, remote)))
				client, err = n.dialFromPort(server, port)
				if test.isAllowed && err != nil || !test.isAllowed && !errors.Is(err, syscall.ECONNREFUSED) {
					t.Errorf("the firewall %s: the client of %s connects again: %v", name, server, err)
				}
				if err == nil {
					t.Cleanup(func() { _ = client.Close() })
				}
			}
		}
	})
}

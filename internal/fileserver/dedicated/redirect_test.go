package dedicated

import (
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/vishvananda/netns"

	"github.com/cairn-storage/cairn/internal/testkit/disktest"
)

// host is a network namespace of the test.
type host struct {
	*testing.T
	handle netns.NsHandle
}

func newHost(t *testing.T) host {
	h := host{T: t, handle: netns.None()}
	h.enter(func() (err error) {
		h.handle, err = netns.New()
		return err
	})
	t.Cleanup(func() { _ = h.handle.Close() })
	return h
}

// enter calls do in the namespace, where its sockets and processes stay.
func (h host) enter(do func() error) {
	h.Helper()
	result := make(chan error)
	go func() {
		runtime.LockOSThread() // The thread exits with the goroutine.
		var err error
		if h.handle.IsOpen() {
			err = netns.Set(h.handle)
		}
		if err == nil {
			err = do()
		}
		result <- err
	}()
	if err := <-result; err != nil {
		h.Fatal(err)
	}
}

func (h host) path() string { return fmt.Sprintf("/proc/%d/fd/%d", os.Getpid(), h.handle) }

func (h host) run(format string, args ...any) {
	h.Helper()
	disktest.Run(h.T, "nsenter", append([]string{"--net=" + h.path()}, strings.Fields(fmt.Sprintf(format, args...))...)...)
}

// TestNativeRedirect downloads through a router whose path has a smaller MTU than both ends.
func TestNativeRedirect(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("creates network namespaces: run as root")
	}
	for name, test := range map[string]struct{ serverNet, clientNet, options string }{
		"IPv4": {"192.0.2.", "198.51.100.", "/24"},
		"IPv6": {"2001:db8:1::", "2001:db8:2::", "/64 nodad"},
	} {
		t.Run(name, func(t *testing.T) {
			server, router, client := newHost(t), newHost(t), newHost(t)
			for network, end := range map[string]host{test.serverNet: server, test.clientNet: client} {
				link := fmt.Sprint("to", int(end.handle))
				router.run("ip link add %s up type veth peer name out netns %s", link, end.path())
				router.run("ip address add %s1%s dev %s", network, test.options, link)
				end.run("ip link set out up gso_max_segs 1")
				end.run("ip address add %s2%s dev out", network, test.options)
				end.run("ip route add default via %s1", network)
			}
			router.run("ip route add %s2 dev to%d mtu lock 1280", test.clientNet, int(client.handle))
			router.run("sysctl -w net.ipv4.ip_forward=1 net.ipv6.conf.all.forwarding=1")

			const public, private, size = 2049, 12049, 1 << 20
			address := netip.MustParseAddr(test.serverNet + "2")
			var listener net.Listener
			var r *redirect
			server.enter(func() (err error) {
				if r, err = createRedirect("test", address, public, private); err == nil {
					listener, err = net.Listen("tcp", netip.AddrPortFrom(address, private).String())
				}
				return err
			})
			defer listener.Close()
			defer func() { _ = r.close() }()
			go func() {
				if conn, err := listener.Accept(); err == nil {
					_, _ = conn.Write(make([]byte, size)) // The client reports a failure.
					_ = conn.Close()
				}
			}()
			server.run("nft flush ruleset")
			client.enter(func() error {
				conn, err := net.DialTimeout("tcp", netip.AddrPortFrom(address, public).String(), 30*time.Second)
				if err != nil {
					return err
				}
				defer conn.Close()
				if err := conn.SetDeadline(time.Now().Add(30 * time.Second)); err != nil {
					return err
				}
				if _, err := io.ReadFull(conn, make([]byte, size)); err != nil {
					return err
				}
				if direct, err := net.DialTimeout("tcp", listener.Addr().String(), 300*time.Millisecond); err == nil {
					t.Errorf("the private port is open (%v)", direct.Close())
				}
				return nil
			})
		})
	}
}

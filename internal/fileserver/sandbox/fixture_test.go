package sandbox

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/chaos/nfs"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/drivertest"
	"github.com/cairn-storage/cairn/drivers/samba"
	"github.com/cairn-storage/cairn/drivers/samba/smbtest"
)

const (
	// isolatedVar is set in a test process that has its own network and mount namespaces.
	isolatedVar = "CAIRN_TEST_ISOLATED"
	patience    = time.Minute
	serverIP    = "10.9.0.10"
	serverIP6   = "fd09::10"
	nodeIP      = "10.8.0.1"
	password    = "secret"
)

func requirePrograms(t testing.TB) {
	t.Helper()
	for _, program := range []string{"ganesha.nfsd", "smbd", "ip"} {
		if _, err := exec.LookPath(program); err != nil || os.Geteuid() != 0 {
			t.Skipf("needs root and %s: apt-get install nfs-ganesha nfs-ganesha-vfs samba samba-vfs-modules libnss-wrapper iproute2", program)
		}
	}
}

// runIsolated repeats the test in a process with its own network and mount namespaces, which play
// the node. It returns false in that process.
func runIsolated(t *testing.T) bool {
	t.Helper()
	if os.Getenv(isolatedVar) != "" {
		return false
	}
	requirePrograms(t)
	t.Parallel()
	out, err := isolatedCommand(t, "-test.run=^"+t.Name()+"$", drivertest.Verbose).CombinedOutput()
	drivertest.Replay(t, out, err)
	return true
}

func isolatedCommand(t testing.TB, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(t.Context(), selfPath, append(args, "-test.timeout=4m")...)
	cmd.Env = append(os.Environ(), isolatedVar+"=1")
	cmd.SysProcAttr = &syscall.SysProcAttr{Unshareflags: syscall.CLONE_NEWNET | syscall.CLONE_NEWNS}
	return cmd
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// eventually waits until check returns nil.
func eventually(t testing.TB, check func() error) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	for err := check(); err != nil; err = check() {
		if !sleep(ctx, 20*time.Millisecond) {
			t.Fatal(err)
		}
	}
}

// ip runs commands of ip(8) in the calling thread's namespace.
func ip(commands ...string) error {
	cmd := exec.Command("ip", "-batch", "-")
	cmd.Stdin = strings.NewReader(strings.Join(commands, "\n") + "\n")
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("ip %q: %w: %s", commands, err, out)
	}
	return nil
}

// fixture is a node with the bridges br-a and br-b, and an interface "under" whose other end is
// in the namespace of a switch. The node's cluster address is on "under".
type fixture struct {
	testing.TB
	host   *Host
	config Config
	remote *namespace
	lease  atomic.Int64
	serial int
}

func newFixture(t testing.TB) *fixture {
	t.Helper()
	f := &fixture{TB: t}
	f.lease.Store(int64(patience))
	f.remote = f.newNamespace()
	must(t, ip("link set lo up", "link add br-a up type bridge", "link add br-b up type bridge",
		"link add under up type veth peer name under netns "+pathOf(f.remote), "address add "+nodeIP+"/24 dev under"))
	t.Cleanup(func() { must(t, ip("link delete br-a", "link delete br-b", "link delete under")) })
	must(t, f.remote.run(func() error { return ip("link set under up", "address add 10.8.0.2/24 dev under") }))
	f.config = newConfig(t.TempDir(), func() time.Duration { return time.Duration(f.lease.Load()) })
	f.config.Logger = slog.New(slog.NewTextHandler(t.Output(), nil))
	f.openHost()
	return f
}

func newConfig(dir string, lease func() time.Duration) Config {
	return Config{
		StateDir: dir, NFS: &NFS{Grace: 3 * time.Second}, SMB: &SMB{}, Cluster: "test", Lease: lease, Logger: slog.Default(),
		Management: []netip.Addr{netip.MustParseAddr(nodeIP)},
		Networks: []Network{
			{Name: "a", Device: "br-a"}, {Name: "b", Device: "br-b"}, {Name: "card", Device: "card"}, {Name: "management", Device: "under"},
			{Name: "overlay", Device: "under", VXLAN: &VXLAN{Peers: []netip.Addr{netip.MustParseAddr(nodeIP), netip.MustParseAddr("10.8.0.2")}}},
			{Name: "multicast", Device: "under", VXLAN: &VXLAN{Group: netip.MustParseAddr("239.1.1.1"), Port: 4790}},
		},
		Account: func(rule cairn.AccessRule) (samba.Account, error) {
			return samba.Account{Name: rule.Who, Password: string(rule.Secret.Salt)}, nil
		},
	}
}

func (f *fixture) openHost() {
	host, err := NewHost(f.config)
	must(f, err)
	f.Cleanup(func() { must(f, host.Close()) })
	f.host = host
}

func (f *fixture) newNamespace() *namespace {
	n, err := createNamespace()
	must(f, err)
	f.Cleanup(func() { must(f, n.close()) })
	must(f, n.run(func() error { return setSysctl("ipv6/conf/default/disable_ipv6", "0") }))
	return n
}

func pathOf(n *namespace) string { return fmt.Sprintf("/proc/%d/fd/%d", os.Getpid(), int(n.handle)) }

func flat(network string) cairn.Segment {
	return cairn.Segment{Physical: network, Kind: cairn.SegmentFlat}
}

func vxlan(network string, tag int64) cairn.Segment {
	return cairn.Segment{Physical: network, Kind: cairn.SegmentVXLAN, Tag: tag}
}

func newSpec(name string, segment cairn.Segment) Spec {
	return Spec{
		ID: cairn.ShareServerID(name), Hostname: name, Segment: segment, Verify: func(context.Context) error { return nil },
		Addresses: []netip.Prefix{netip.MustParsePrefix(serverIP + "/24"), netip.MustParsePrefix(serverIP6 + "/64")},
		Gateways:  []netip.Addr{netip.MustParseAddr("10.9.0.1"), netip.MustParseAddr("fd09::1")},
	}
}

func (f *fixture) start(spec Spec) *Sandbox {
	f.Helper()
	s, err := f.host.Start(f.Context(), spec)
	must(f, err)
	return s
}

// newExport returns the export of a new directory, whose file "owner" has the given content.
func (f *fixture) newExport(protocol cairn.Protocol, owner string) drivers.ExportSpec {
	f.serial++
	id := fmt.Sprintf("0198c000-0000-7000-8000-%012d", f.serial)
	spec := drivers.ExportSpec{ID: drivers.ExportID{Replica: cairn.ReplicaID(id)}, Share: cairn.ShareID(id), Root: f.TempDir(), Epoch: 1, Size: 1 << 30}
	spec.Rules = []cairn.AccessRule{{ID: "4", Kind: cairn.AccessIP, Who: "10.9.0.0/24", Level: cairn.AccessRW}, {ID: "6", Kind: cairn.AccessIP, Who: "fd09::/64", Level: cairn.AccessRW}}
	if protocol == cairn.ProtocolSMB {
		spec.Rules = []cairn.AccessRule{{ID: "u", Kind: cairn.AccessUser, Who: "alice", Level: cairn.AccessRW, Secret: cairn.Secret{Salt: []byte(password + owner)}}}
	}
	must(f, os.WriteFile(filepath.Join(spec.Root, "owner"), []byte(owner), 0o644))
	return spec
}

func (f *fixture) export(s *Sandbox, protocol cairn.Protocol, spec drivers.ExportSpec) []cairn.ExportLocation {
	f.Helper()
	at, err := s.Exporter(protocol).Export(f.Context(), spec)
	must(f, err)
	return at
}

// tenant is a client machine on a segment.
type tenant struct {
	testing.TB
	*namespace
}

func (f *fixture) newTenant(segment cairn.Segment) tenant {
	f.Helper()
	n := f.newNamespace()
	f.serial++
	switch add := fmt.Sprintf("link add client netns %s type ", pathOf(n)); segment.Physical {
	case "overlay":
		must(f, f.remote.run(func() error {
			return ip(fmt.Sprint(add, "vxlan dev under dstport 4789 remote ", nodeIP, " id ", segment.Tag))
		}))
	case "multicast":
		must(f, f.remote.run(func() error {
			return ip(fmt.Sprint(add, "vxlan dev under dstport 4790 group 239.1.1.1 id ", segment.Tag))
		}))
	case "card":
		must(f, ip("link add card up type veth peer name client netns "+pathOf(n)))
	default:
		must(f, ip(fmt.Sprintf("link add port%d up master br-%s type veth peer name client netns %s", f.serial, segment.Physical, pathOf(n))))
	}
	must(f, n.run(func() error {
		return ip("link set client up", "address add 10.9.0.2/24 dev client", "address add fd09::2/64 dev client nodad")
	}))
	return tenant{f.TB, n}
}

func newNFSClient(at cairn.ExportLocation) *nfs.Client {
	host, path, _ := strings.Cut(at.URL, ":/")
	return nfs.New(nfs.Config{Address: host + ":2049", Path: path, Name: rand.Text(), Timeout: patience})
}

// read returns the file "owner" of an export. Over SMB, it uses the password of the given owner.
func (c tenant) read(at cairn.ExportLocation, owner string) (text string, err error) {
	var data []byte
	err = c.run(func() (err error) {
		if strings.HasPrefix(at.URL, "smb:") {
			client := &smbtest.Client{User: "alice", Password: password + owner}
			defer client.Close()
			data, err = client.Read(c.Context(), at, "owner")
			return err
		}
		client := newNFSClient(at)
		defer client.Close()
		if err := client.Put(c.Context(), "written", []byte(owner)); err != nil {
			return err
		}
		data, err = client.Get(c.Context(), "owner")
		return err
	})
	return string(data), err
}

func (c tenant) expectOwner(at cairn.ExportLocation, owner string) {
	c.Helper()
	if got, err := c.read(at, owner); err != nil || got != owner {
		c.Fatalf("%s: read %q, %v; want %q", at.URL, got, err, owner)
	}
}

func (c tenant) dial(address string, timeout time.Duration) (conn net.Conn, err error) {
	err = c.run(func() (err error) {
		conn, err = net.DialTimeout("tcp", address, timeout)
		return err
	})
	return conn, err
}

// isAnswered reports whether ARP or neighbor discovery finds the address.
func (c tenant) isAnswered(address string) bool {
	c.Helper()
	must(c, c.run(func() error { return ip("neighbor flush dev client") }))
	conn, err := c.dial(net.JoinHostPort(address, "9"), 300*time.Millisecond)
	if err == nil {
		must(c, conn.Close())
	}
	var out []byte
	must(c, c.run(func() (err error) {
		out, err = exec.Command("ip", "neighbor", "show", address).Output()
		return err
	}))
	return strings.Contains(string(out), "lladdr")
}

func (c tenant) waitForAnswer(want bool) {
	c.Helper()
	eventually(c, func() error {
		if c.isAnswered(serverIP) != want || c.isAnswered(serverIP6) != want {
			return fmt.Errorf("the server's addresses are answered: %v", !want)
		}
		return nil
	})
}

func expectError(t testing.TB, err, want error, text string) {
	t.Helper()
	if !errors.Is(err, want) || !strings.Contains(err.Error(), text) {
		t.Errorf("got %v; want %v with %q", err, want, text)
	}
}

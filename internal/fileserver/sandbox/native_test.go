package sandbox

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"regexp"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/samba"
)

// TestNativeTenantsWithEqualAddresses gives each kind of segment a server with the same addresses
// and user name.
func TestNativeTenantsWithEqualAddresses(t *testing.T) {
	if runIsolated(t) {
		return
	}
	f := newFixture(t)
	segments := map[string]cairn.Segment{
		"a": flat("a"), "b": flat("b"), "card": flat("card"), "x7": vxlan("overlay", 7), "x8": vxlan("overlay", 8), "m7": vxlan("multicast", 7),
	}
	tenants, locations := make(map[string]tenant), make(map[string][]cairn.ExportLocation)
	for name, segment := range segments {
		tenants[name] = f.newTenant(segment)
		s := f.start(newSpec(name, segment))
		locations[name] = f.export(s, cairn.ProtocolNFS, f.newExport(cairn.ProtocolNFS, name))
		if name[0] == 'x' {
			locations[name] = append(locations[name], f.export(s, cairn.ProtocolSMB, f.newExport(cairn.ProtocolSMB, name))...)
		}
		must(t, s.Check(t.Context()))
	}
	for name, c := range tenants {
		for _, at := range locations[name] {
			c.expectOwner(at, name)
		}
		for other := range segments {
			if text, err := c.read(locations[other][0], other); other != name && err == nil {
				t.Errorf("%s read %q from the share of %s", name, text, other)
			}
		}
	}
	if _, err := tenants["x7"].read(locations["x7"][2], "x8"); !errors.Is(err, cairn.ErrUnauthenticated) {
		t.Errorf("login with the other tenant's password: %v", err)
	}
}

// TestNativeSharedSegment checks that a segment's device lasts as long as any of its servers.
func TestNativeSharedSegment(t *testing.T) {
	if runIsolated(t) {
		return
	}
	f := newFixture(t)
	c := f.newTenant(vxlan("overlay", 7))
	other := newSpec("other", vxlan("overlay", 7))
	other.Addresses, other.Gateways, other.MTU = []netip.Prefix{netip.MustParsePrefix("10.9.0.11/24")}, nil, 1300
	first, second := f.start(newSpec("first", other.Segment)), f.start(other)
	at := f.export(second, cairn.ProtocolNFS, f.newExport(cairn.ProtocolNFS, "second"))
	c.waitForAnswer(true)
	must(t, first.Stop(t.Context()))
	if c.isAnswered(serverIP) {
		t.Error("a stopped server answers")
	}
	c.expectOwner(at[0], "second")
	for range 3 {
		must(t, second.Stop(t.Context()))
		second = f.start(other)
	}
	eventually(t, func() error {
		if !c.isAnswered("10.9.0.11") {
			return errors.New("the restarted server does not answer")
		}
		return nil
	})
}

func TestNativeStartErrors(t *testing.T) {
	if runIsolated(t) {
		return
	}
	f := newFixture(t)
	if got := f.host.Networks()[3]; !reflect.DeepEqual(got, cairn.PhysicalNetwork{Name: "management", Kinds: []cairn.SegmentKind{cairn.SegmentVLAN}}) {
		t.Errorf("the management network is declared as %v", got)
	}
	must(t, ip("link add card link under up type macvlan", "link set br-b down"))
	f.host.config.Networks = append(f.host.config.Networks, Network{Name: "missing", Device: "br-x"})
	before := describeNode(t)
	for name, c := range map[string]struct {
		change func(*Spec)
		want   error
		text   string
	}{
		"missing bridge":        {func(s *Spec) { s.Segment = flat("missing") }, cairn.ErrNotFound, "device br-x"},
		"bridge is down":        {func(s *Spec) { s.Segment = flat("b") }, cairn.ErrUnavailable, "br-b of network b: is down"},
		"unknown network":       {func(s *Spec) { s.Segment = flat("nowhere") }, cairn.ErrNotSupported, "network nowhere"},
		"wrong kind":            {func(s *Spec) { s.Segment = flat("overlay") }, cairn.ErrNotSupported, "no flat segments"},
		"management network":    {func(s *Spec) { s.Segment = flat("management") }, cairn.ErrDenied, "management network"},
		"macvlan of management": {func(s *Spec) { s.Segment = flat("card") }, cairn.ErrDenied, "management network"},
		"large MTU":             {func(s *Spec) { s.Segment, s.MTU = vxlan("overlay", 1), 1500 }, cairn.ErrPrecondition, "at most 1450"},
		"distant gateway":       {func(s *Spec) { s.Gateways[0] = netip.MustParseAddr("10.1.1.1") }, syscall.ENETUNREACH, "gateway 10.1.1.1"},
		"not the holder":        {func(s *Spec) { s.Verify = func(context.Context) error { return cairn.ErrStale } }, cairn.ErrStale, "gate"},
		"path as ID":            {func(s *Spec) { s.ID = "../x" }, cairn.ErrInvalid, "../x"},
		"child fails":           {func(s *Spec) { s.Hostname = strings.Repeat("x", 100) }, cairn.ErrUnavailable, "host name"},
	} {
		t.Run(name, func(t *testing.T) {
			spec := newSpec("server", flat("a"))
			c.change(&spec)
			_, err := f.host.Start(t.Context(), spec)
			expectError(t, err, c.want, c.text)
		})
	}
	expectNothingLeft(t, before)
	s := f.start(newSpec("server", flat("a")))
	_, err := f.host.Start(t.Context(), newSpec("server", flat("a")))
	expectError(t, err, cairn.ErrExists, "have not exited")
	must(t, ip("link delete "+fmt.Sprintf("cairn%x", []byte(DeriveMAC("server")[1:]))))
	expectError(t, s.Check(t.Context()), cairn.ErrUnavailable, "was removed")

	for _, name := range []string{"kept", "stale"} {
		must(t, os.Mkdir(filepath.Join(f.config.StateDir, name), 0o700))
	}
	must(t, f.host.RemoveState(func(id cairn.ShareServerID) bool { return id == "kept" }))
	if left, err := fs.Glob(os.DirFS(f.config.StateDir), "*"); err != nil || fmt.Sprint(left) != "[kept server]" {
		t.Errorf("state directories: %v, %v", left, err)
	}
}

// TestNativeNodeIsHidden checks what a tenant and a daemon can see of the node.
func TestNativeNodeIsHidden(t *testing.T) {
	if runIsolated(t) {
		return
	}
	must(t, setSysctl("ipv4/ip_forward", "1"))
	f := newFixture(t)
	pool := mountNewFileSystem(t, "ext4")
	c, s := f.newTenant(vxlan("overlay", 7)), f.start(newSpec("server", vxlan("overlay", 7)))
	expectUnmountable(t, pool)
	c.expectOwner(f.export(s, cairn.ProtocolNFS, f.newExport(cairn.ProtocolNFS, "a"))[0], "a")

	listener, err := net.Listen("tcp", ":7450")
	must(t, err)
	defer listener.Close()
	for _, route := range []string{"via " + serverIP, "dev client"} {
		must(t, c.run(func() error { return ip("route replace " + nodeIP + " " + route) }))
		for _, host := range []string{nodeIP, serverIP} {
			if _, err := c.dial(host+":7450", 300*time.Millisecond); err == nil {
				t.Errorf("the tenant reaches the node's port at %s, %s", host, route)
			}
		}
	}
	proc := fmt.Sprint("/proc/", s.process.Pid())
	for _, path := range []string{f.config.StateDir, "/etc/shadow", "/root", "/sys", "/dev/loop-control"} {
		if _, err := os.Stat(proc + "/root" + path); !errors.Is(err, fs.ErrNotExist) {
			t.Errorf("%s in the sandbox: %v", path, err)
		}
	}
	if err := os.WriteFile(proc+"/root/usr/cairn-test", nil, 0o600); !errors.Is(err, syscall.EROFS) {
		t.Errorf("write to /usr: %v", errors.Join(err, os.Remove("/usr/cairn-test")))
	}
	status, err := os.ReadFile(proc + "/status")
	must(t, err)
	for _, set := range regexp.MustCompile(`Cap\w+:\t(\w+)`).FindAllSubmatch(status, -1) {
		if bits, err := strconv.ParseUint(string(set[1]), 16, 64); err != nil || bits&(1<<unix.CAP_NET_ADMIN|1<<unix.CAP_NET_RAW) != 0 {
			t.Errorf("the child can change its network: %s", set[0])
		}
	}

	// An orphan is reaped.
	must(t, exec.Command("nsenter", "--pid="+proc+"/ns/pid", "sh", "-c", "true & exec true").Run())
	eventually(t, func() error {
		paths, err := filepath.Glob(proc + "/root/proc/[0-9]*/stat")
		for _, path := range paths {
			if stat, _ := os.ReadFile(path); regexp.MustCompile(`\((sh|true)\)`).Match(stat) {
				return fmt.Errorf("not reaped: %s", stat)
			}
		}
		return err
	})
}

// mountNewFileSystem returns the mount point of a new file system on a loop device.
func mountNewFileSystem(t testing.TB, kind string) string {
	t.Helper()
	dir, image := t.TempDir(), filepath.Join(t.TempDir(), "image")
	must(t, errors.Join(os.WriteFile(image, nil, 0o600), os.Truncate(image, 128<<20)))
	if out, err := exec.Command("sh", "-c", `mkfs."$0" -q "$1" && mount -o loop "$1" "$2"`, kind, image, dir).CombinedOutput(); err != nil {
		t.Fatalf("needs %s on a loop device: %v: %s", kind, err, out)
	}
	t.Cleanup(func() { _ = unix.Unmount(dir, unix.MNT_DETACH) })
	return dir
}

// expectUnmountable unmounts a file system, and checks that no other namespace keeps it in use.
// The loop device then clears itself.
func expectUnmountable(t *testing.T, dir string) {
	t.Helper()
	var stat unix.Stat_t
	must(t, errors.Join(unix.Stat(dir, &stat), unix.Unmount(dir, 0)))
	eventually(t, func() error {
		image, _ := os.ReadFile(fmt.Sprintf("/sys/dev/block/%d:%d/loop/backing_file", unix.Major(stat.Dev), unix.Minor(stat.Dev)))
		if strings.HasPrefix(string(image), filepath.Dir(dir)) {
			return fmt.Errorf("%s is still in use", image)
		}
		return nil
	})
}

// TestNativeExports exports file systems that appear after the daemons have started.
func TestNativeExports(t *testing.T) {
	if runIsolated(t) {
		return
	}
	f := newFixture(t)
	var used atomic.Int64
	f.host.config.Used = func(drivers.ExportID) int64 { return used.Load() }
	c, s := f.newTenant(flat("a")), f.start(newSpec("server", flat("a")))
	for _, protocol := range []cairn.Protocol{cairn.ProtocolNFS, cairn.ProtocolSMB} {
		e := s.Exporter(protocol)
		exportAt := func(root string) (drivers.ExportSpec, cairn.ExportLocation) {
			spec := f.newExport(protocol, "a")
			if root != "" {
				spec.Root = root
				must(t, os.WriteFile(root+"/owner", []byte("a"), 0o644))
			}
			at := f.export(s, protocol, spec)[0]
			c.expectOwner(at, "a")
			return spec, at
		}
		// The second export outlives the first, which is on the same file system.
		first, firstAt := exportAt("")
		second, secondAt := exportAt("")
		must(t, e.Unexport(t.Context(), first.ID))
		c.expectOwner(secondAt, "a")
		if _, err := c.read(firstAt, "a"); err == nil {
			t.Errorf("%s: a removed export is served", protocol)
		}
		if specs, err := e.Exports(t.Context()); err != nil || !reflect.DeepEqual(specs, []drivers.ExportSpec{second}) {
			t.Errorf("%s: exports %+v, %v; want %+v", protocol, specs, err, second)
		}

		dir := mountNewFileSystem(t, "ext4")
		spec, _ := exportAt(dir)
		must(t, e.Unexport(t.Context(), spec.ID))
		expectUnmountable(t, dir)
		dir = mountNewFileSystem(t, "ext4")
		spec, _ = exportAt(dir)
		must(t, e.Fence(t.Context(), spec.ID.Replica, spec.Epoch+1))
		_, err := e.Export(t.Context(), spec)
		expectError(t, err, cairn.ErrStale, "epoch")
		expectUnmountable(t, dir)
		spec.Root += "/missing"
		_, err = e.Export(t.Context(), spec)
		expectError(t, err, cairn.ErrNotFound, spec.Root)

		dir = mountNewFileSystem(t, "btrfs")
		for _, name := range []string{"/one", "/two"} {
			must(t, exec.Command("btrfs", "subvolume", "create", dir+name).Run())
			exportAt(dir + name)
		}
		if protocol == cairn.ProtocolSMB {
			second.Size = 8 << 20
			f.export(s, protocol, second)
			used.Store(3 << 20)
			eventually(t, func() error { return c.run(func() error { return checkFreeSpace(t.Context(), secondAt, 5<<20) }) })
		}
	}
	must(t, s.Stop(t.Context()))
}

func checkFreeSpace(ctx context.Context, at cairn.ExportLocation, want uint64) error {
	session, share, err := samba.Connect(ctx, at.URL, "alice", password+"a", netip.Addr{})
	if err != nil {
		return err
	}
	info, err := share.Statfs(".")
	if err == nil {
		if free := info.AvailableBlockCount() * info.BlockSize(); free != want {
			err = fmt.Errorf("%d bytes are free; want %d", free, want)
		}
	}
	return errors.Join(err, session.Logoff())
}

// TestNativeHungChild stops a child with SIGSTOP.
func TestNativeHungChild(t *testing.T) {
	if runIsolated(t) {
		return
	}
	f := newFixture(t)
	c, s := f.newTenant(flat("a")), f.start(newSpec("hung", flat("a")))
	e, spec := s.Exporter(cairn.ProtocolNFS), f.newExport(cairn.ProtocolNFS, "a")
	briefly := func() context.Context {
		ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
		t.Cleanup(cancel)
		return ctx
	}
	must(t, s.process.Signal(syscall.SIGSTOP))
	eventually(t, func() error {
		if s.Check(briefly()) == nil {
			return errors.New("a stopped child passes the check")
		}
		return nil
	})
	_, err := e.Export(briefly(), spec)
	expectError(t, err, cairn.ErrTimeout, "")
	other := f.start(newSpec("other", flat("b")))
	f.newTenant(flat("b")).expectOwner(f.export(other, cairn.ProtocolNFS, f.newExport(cairn.ProtocolNFS, "b"))[0], "b")

	must(t, s.process.Signal(syscall.SIGCONT))
	f.export(s, cairn.ProtocolNFS, f.newExport(cairn.ProtocolNFS, "a"))
	if specs, err := e.Exports(t.Context()); err != nil || len(specs) != 1 {
		t.Errorf("the child ran an abandoned export: %+v, %v", specs, err)
	}

	// A fence that the child cannot apply ends the sandbox.
	must(t, s.process.Signal(syscall.SIGSTOP))
	eventually(t, func() error {
		_ = e.Fence(briefly(), spec.ID.Replica, 2) // It times out until the sandbox is gone.
		select {
		case <-s.Done():
			return e.Fence(t.Context(), spec.ID.Replica, 2)
		default:
			return errors.New("the sandbox still runs")
		}
	})
	if c.isAnswered(serverIP) {
		t.Error("the address is still answered")
	}
	must(t, errors.Join(s.Stop(t.Context()), e.Unexport(t.Context(), spec.ID)))
	_, err = e.Export(t.Context(), spec)
	expectError(t, err, cairn.ErrUnavailable, "has exited")

	must(t, other.process.Signal(syscall.SIGKILL))
	<-other.Done()
	expectError(t, other.Check(t.Context()), cairn.ErrUnavailable, "killed")
}

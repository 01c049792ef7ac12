package lio

import (
	"errors"
	"io/fs"
	"log/slog"
	"net/netip"
	"slices"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/iscsi"
)

var listen = []netip.AddrPort{netip.MustParseAddrPort("127.0.0.1:3260"), netip.MustParseAddrPort("[::1]:3260")}

func newServer(t *testing.T, files Files) (*Server, error) {
	return New(t.Context(), Config{Listen: listen, Files: files, Logger: slog.New(slog.NewTextHandler(t.Output(), nil))})
}

func newTargetConfig(hosts ...string) iscsi.TargetConfig {
	cfg := iscsi.TargetConfig{Target: iscsi.Target{Name: iscsi.Prefix + "v1"}, Disk: iscsi.Disk{Serial: "v1"}, Root: "/pool/v1/disk", Size: 1 << 20, Epoch: 1}
	for _, name := range hosts {
		cfg.Hosts = append(cfg.Hosts, iscsi.Host{Initiator: "iqn.2020-01.org.example:" + name, CHAP: cairn.AttachmentCHAP(cairn.RuleID(name), "secret")})
	}
	return cfg
}

// listTargetsAndDisks returns the paths of the existing targets and disks.
func listTargetsAndDisks(t *testing.T, files Files) (all []string) {
	t.Helper()
	for _, dir := range []string{"iscsi", "core/fileio_0", "core/fileio" + hbaSuffix, "core/iblock" + hbaSuffix} {
		names, err := files.List(dir)
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			t.Fatal(err)
		}
		for _, name := range names {
			if name != "discovery_auth" { // The kernel creates this directory itself.
				all = append(all, dir+"/"+name)
			}
		}
	}
	return all
}

func TestOpenAndShutTargets(t *testing.T) {
	k := newFakeConfigfs(t)
	s, err := newServer(t, k)
	if err != nil {
		t.Fatal(err)
	}
	writers, readers := newTargetConfig("web1"), newTargetConfig("web2")
	readers.Name, readers.ReadOnly = readers.Name+".ro", true
	for _, cfg := range []iscsi.TargetConfig{writers, readers, newTargetConfig("web1", "web3"), newTargetConfig("web3")} {
		if err := s.Open(t.Context(), cfg); err != nil {
			t.Fatal(err)
		}
		group := portalGroupPath(cfg.Name)
		hosts, err := k.List(group + "/acls")
		if err != nil || len(hosts) != len(cfg.Hosts) || k.nodes[group+"/enable"] != "1" || k.nodes[group+"/attrib/authentication"] != "1" || k.nodes[group+"/attrib/generate_node_acls"] != "0" {
			t.Errorf("admitted hosts = %v, %v; want %v", hosts, err, cfg.Hosts)
		}
		for _, host := range cfg.Hosts {
			acl := group + "/acls/" + host.Initiator
			if k.nodes[acl+"/auth/password"] != host.CHAP.Password || k.nodes[acl+"/auth/password_mutual"] != host.CHAP.TargetPassword || (k.nodes[acl+"/lun_1/write_protect"] == "1") != cfg.ReadOnly {
				t.Errorf("host %s of %s has the wrong password or access level", host.Initiator, cfg.Name)
			}
		}
	}
	if err := s.Shut(t.Context(), writers.Name); err != nil {
		t.Fatal(err)
	}
	if k.nodes["core/fileio_3260/v1"] == "" {
		t.Error("the disk was removed while the other target uses it")
	}
	moved := newTargetConfig("web1")
	moved.Root = "/elsewhere"
	if err := s.Open(t.Context(), moved); !errors.Is(err, cairn.ErrInUse) {
		t.Errorf("a second backing path for one volume: %v", err)
	}
	for range 2 {
		if err := s.Shut(t.Context(), readers.Name); err != nil {
			t.Fatal(err)
		}
	}
	if left := listTargetsAndDisks(t, k); len(left) > 0 {
		t.Errorf("left: %q", left)
	}
	k.device = true
	if err := s.Open(t.Context(), moved); err != nil || k.nodes["core/iblock_3260/v1/udev_path"] != "/elsewhere" {
		t.Errorf("a block device: %v", err)
	}
}

func TestRecoversIfStoppedAtAnyConfigfsCall(t *testing.T) {
	checkCrashAtEachCall(t, func() Files { return newFakeConfigfs(t) }, newTargetConfig().Root)
}

// checkCrashAtEachCall simulates a crash at each configfs call in turn. It checks that the next
// process removes all of Cairn's objects and leaves foreign ones alone.
func checkCrashAtEachCall(t *testing.T, files func() Files, disk string) {
	newConfig := func(hosts ...string) iscsi.TargetConfig {
		newConfig := newTargetConfig(hosts...)
		newConfig.Root = disk
		return newConfig
	}
	foreign := []string{"iscsi/iqn.2003-01.org.linux-iscsi.theirs", "core/fileio_0/theirs"}
	steps := 0
	for completed := false; !completed; steps++ {
		d := &crashingFiles{Files: files()}
		for _, dir := range append([]string{"core/fileio_0", "iscsi"}, foreign...) {
			if err := d.Mkdir(dir); err != nil && !errors.Is(err, fs.ErrExist) {
				t.Fatal(err)
			}
		}
		s, err := newServer(t, d)
		if err != nil {
			t.Fatal(err)
		}
		d.calls, d.failFrom = 0, steps+1
		err = errors.Join(s.Open(t.Context(), newConfig("web1")), s.Open(t.Context(), newConfig("web1", "web2")), s.Open(t.Context(), newConfig("web2")), s.Shut(t.Context(), newConfig().Name))
		if completed = d.calls < d.failFrom; completed != (err == nil) {
			t.Fatalf("step %d: %v", d.failFrom, err)
		}
		d.failFrom = 0
		if s, err = newServer(t, d); err != nil {
			t.Fatalf("after step %d: %v", steps, err)
		}
		if left := listTargetsAndDisks(t, d); !slices.Equal(left, foreign) {
			t.Fatalf("after step %d there are %q, want %q", steps, left, foreign)
		}
		if err := s.Open(t.Context(), newConfig("web1")); err != nil {
			t.Fatalf("after step %d: %v", steps, err)
		}
	}
	t.Logf("%d steps", steps-1)
}

func TestNewFailsWithoutKernelTarget(t *testing.T) {
	k := newFakeConfigfs(t)
	delete(k.nodes, "core")
	if _, err := newServer(t, k); !errors.Is(err, cairn.ErrNotSupported) {
		t.Errorf("a kernel without a target: %v", err)
	}
}

package lvm

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/tool"
)

// Discovery may scan only devices that are certainly local hardware. Scanning a volume that this
// machine both exports and attaches would hang, and VM disks contain the guests' own volume groups.
func TestDiscoveryScansOnlyLocalDisks(t *testing.T) {
	sys := t.TempDir()
	for _, d := range []struct {
		at     string            // path under /sys/devices
		files  map[string]string // contents of the device's sysfs files, by name
		slaves []string          // paths of the underlying devices under /sys/devices
	}{
		{at: "pci0000:00/0000:00:1f.2/ata1/host0/target0:0:0/0:0:0:0/block/sda"},
		{at: "pci0000:00/0000:00:1f.2/ata1/host0/target0:0:0/0:0:0:0/block/sda/sda1", files: map[string]string{"partition": "1"}},
		{at: "pci0000:00/0000:00:1f.2/ata2/host1/target1:0:0/1:0:0:0/block/sr0", files: map[string]string{"size": "0"}},
		{at: "pci0000:00/0000:00:03.0/virtio1/block/vda"},
		{at: "platform/host2/session1/target2:0:0/2:0:0:0/block/sdb"}, // iSCSI disk
		{at: "tcm_loop_0/tcm_loop_adapter_0/host3/target3:0:1/3:0:1:0/block/sdc"},
		{at: "rbd/0/block/rbd0"},
		{at: "virtual/block/loop0"},
		{at: "virtual/block/nbd0"},
		{at: "virtual/block/nbd0/nbd0p1", files: map[string]string{"partition": "1"}},
		{at: "virtual/block/zd0"},
		{at: "virtual/block/dm-0", files: map[string]string{"dm/uuid": "LVM-abc"}, slaves: []string{"pci0000:00/0000:00:03.0/virtio1/block/vda"}},
		{at: "virtual/block/dm-1", files: map[string]string{"dm/uuid": "CRYPT-LUKS2-x"}, slaves: []string{"pci0000:00/0000:00:03.0/virtio1/block/vda"}},
		{at: "virtual/block/dm-2", files: map[string]string{"dm/uuid": "mpath-x"}, slaves: []string{"platform/host2/session1/target2:0:0/2:0:0:0/block/sdb"}},
		// An encrypted device inside a logical volume belongs to a guest.
		{at: "virtual/block/dm-3", files: map[string]string{"dm/uuid": "CRYPT-LUKS2-y"}, slaves: []string{"virtual/block/dm-0"}},
		{at: "virtual/block/md0", slaves: []string{"pci0000:00/0000:00:1f.2/ata1/host0/target0:0:0/0:0:0:0/block/sda/sda1", "pci0000:00/0000:00:03.0/virtio1/block/vda"}},
		{at: "virtual/block/md0/md0p1", files: map[string]string{"partition": "1"}},
		{at: "virtual/block/md1", slaves: []string{"pci0000:00/0000:00:03.0/virtio1/block/vda", "virtual/block/nbd0"}},
		{at: "virtual/nvme-subsystem/nvme-subsys0/nvme0n1", files: map[string]string{"../nvme0/transport": "pcie\n"}},
		{at: "virtual/nvme-subsystem/nvme-subsys1/nvme1n1", files: map[string]string{"../nvme1/transport": "tcp\n"}},
	} {
		dir := filepath.Join(sys, "devices", d.at)
		write := func(name, text string) {
			t.Helper()
			path := filepath.Join(dir, name)
			if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
				t.Fatal(err)
			}
			if err := os.WriteFile(path, []byte(text), 0o644); err != nil {
				t.Fatal(err)
			}
		}
		link := func(to, from string) {
			t.Helper()
			if err := os.MkdirAll(filepath.Dir(from), 0o755); err != nil {
				t.Fatal(err)
			}
			if err := os.Symlink(to, from); err != nil {
				t.Fatal(err)
			}
		}
		write("size", "2048\n")
		for name, text := range d.files {
			write(name, text)
		}
		for _, slave := range d.slaves {
			link(filepath.Join(sys, "devices", slave), filepath.Join(dir, "slaves", filepath.Base(slave)))
		}
		link(dir, filepath.Join(sys, "class", "block", filepath.Base(d.at)))
	}
	got, err := listLocalDisks(sys)
	want := []string{"/dev/dm-1", "/dev/md0", "/dev/md0p1", "/dev/nvme0n1", "/dev/sda", "/dev/sda1", "/dev/vda"}
	if err != nil || !slices.Equal(got, want) {
		t.Errorf("local disks = %v, %v; want %v", got, err, want)
	}

	for group, want := range map[string][]string{"data": {"--devices", "/dev/md0", "--devices", "/dev/sda1"}, "guests": nil} {
		runner := &fakePVS{}
		o := &op{store: &store{group: group, runner: runner, disks: disks{sys: sys}}, ctx: t.Context()}
		on, err := o.disks.devicesArgsForVolumeGroup(o)
		if !slices.Equal(on, want) || errors.Is(err, cairn.ErrUnavailable) != (want == nil) {
			t.Errorf("disks of %s: %v, %v; want %v", group, on, err, want)
		}
		if _, secondErr := o.disks.devicesArgsForVolumeGroup(o); secondErr == nil && runner.calls != 1 {
			t.Errorf("the disks of %s were discovered %d times", group, runner.calls)
		}
		if !slices.Equal(runner.deviceArgs, disksToDevicesArgs(got)) {
			t.Errorf("--devices arguments = %v, want %v", runner.deviceArgs, disksToDevicesArgs(got))
		}
	}
}

// fakePVS is a Runner that returns a fixed pvs report and records its calls.
type fakePVS struct {
	Runner
	deviceArgs []string
	calls      int
}

func (p *fakePVS) Run(_ context.Context, c tool.Cmd) (tool.Result, error) {
	if !slices.Contains(c.Args, "--nolocking") {
		return tool.Result{}, context.DeadlineExceeded // A command at a prompt holds the lock of the group "root".
	}
	p.deviceArgs, p.calls = c.Args[:slices.Index(c.Args, "--config")], p.calls+1
	return tool.Result{Stdout: []byte(`{"report": [{"pv": [
		{"pv_name":"/dev/md0", "vg_name":"data"}, {"pv_name":"/dev/sda1", "vg_name":"data"}, {"pv_name":"[unknown]", "vg_name":"data"}, {"pv_name":"/dev/vda", "vg_name":"root"}, {"pv_name":"/dev/dm-1", "vg_name":""}
	]}]}`)}, nil
}

// The text is that of LVM 2.03.16 for two disks with a group each.
func TestDuplicateGroupIsNotALostDisk(t *testing.T) {
	err := messages.Diagnose(&tool.ExitError{Code: 5, Stderr: []byte(`  WARNING: VG name vg is used by VGs sNU9pY-mIZh-vJAU-2hsE-01QT-eF6E-MytiMF and kNcLmo-4v5N-ghxz-UIqW-R91E-k4Sd-aeQ0Rx.
  Fix duplicate VG names with vgrename uuid, a device filter, or system IDs.
  Multiple VGs found with the same name: skipping vg
  Use --select vg_uuid=<uuid> in place of the VG name.
`)})
	if _, hasAdvice := errors.AsType[duplicateGroupError](err); !hasAdvice || !errors.Is(err, cairn.ErrUnavailable) {
		t.Errorf("got %v, want an unavailable pool with its own advice", err)
	}
}

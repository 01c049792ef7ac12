//go:build lab

package lio

import (
	"context"
	"fmt"
	"log/slog"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/drivertest"
	"github.com/cairn-storage/cairn/drivers/iscsi"
)

const root = Configfs("/sys/kernel/config/target")

func runShell(t *testing.T, line string, args ...any) (string, error) {
	t.Helper()
	// Commands must also work during cleanup.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(t.Context()), time.Minute)
	defer cancel()
	line = fmt.Sprintf(line, args...)
	out, err := exec.CommandContext(ctx, "sh", "-c", line).CombinedOutput()
	if err != nil {
		err = fmt.Errorf("%s: %w: %s", line, err, out)
	}
	return string(out), err
}

func mustRunShell(t *testing.T, line string, args ...any) string {
	t.Helper()
	out, err := runShell(t, line, args...)
	if err != nil {
		t.Fatal(err)
	}
	return strings.TrimSpace(out)
}

type allowAllGuard struct{}

func (allowAllGuard) Check(cairn.ReplicaID, uint64) error { return nil }

// recordConfigfsObjects lists the contents of a new configfs directory of each kind, in the format
// of testdata/objects.txt.
func recordConfigfsObjects(t *testing.T, disk string) string {
	var text strings.Builder
	for _, dir := range []string{
		"core/fileio_9", "core/fileio_9/x", "iscsi", "iscsi/iqn.x", "iscsi/iqn.x/tpgt_1", "iscsi/iqn.x/tpgt_1/lun/lun_1", "iscsi/iqn.x/tpgt_1/acls/iqn.y", "iscsi/iqn.x/tpgt_1/acls/iqn.y/lun_1",
	} {
		if err := root.Mkdir(dir); err != nil && dir != "iscsi" {
			t.Fatal(err)
		}
		if configfsDirKind(dir) == "disk" {
			mustRunShell(t, "cd %s/%s; echo -n fd_dev_name=%s,fd_dev_size=1048576 >control; echo 1 >enable", root, dir, disk)
		}
		for line := range strings.Lines(mustRunShell(t, `cd %s/%s; find . -mindepth 1 -type d -printf '%%P/\n' -o -type f -printf '%%P\n' | grep -v -e statistics -e '^iqn' -e '/iqn' | LC_ALL=C sort`, root, dir)) {
			fmt.Fprintf(&text, "%s %s\n", configfsDirKind(dir), strings.TrimSpace(line))
		}
	}
	mustRunShell(t, "cd %s; rmdir iscsi/iqn.x/tpgt_1/acls/iqn.y/lun_1 iscsi/iqn.x/tpgt_1/acls/iqn.y iscsi/iqn.x/tpgt_1/lun/lun_1 iscsi/iqn.x/tpgt_1 iscsi/iqn.x core/fileio_9/x core/fileio_9", root)
	return text.String()
}

// newBackingFile loads the kernel's target modules and creates a backing file.
func newBackingFile(t *testing.T) string {
	mustRunShell(t, "modprobe -a target_core_mod target_core_file iscsi_target_mod iscsi_tcp; mountpoint -q /sys/kernel/config || mount -t configfs configfs /sys/kernel/config")
	disk := filepath.Join(t.TempDir(), "disk")
	mustRunShell(t, "truncate -s 64M %s", disk)
	return disk
}

// TestLabRecordConfigfsObjects regenerates testdata/objects.txt.
func TestLabRecordConfigfsObjects(t *testing.T) {
	if err := os.WriteFile(filepath.Join(os.Getenv("CAIRN_LAB_OUT"), "objects.txt"), []byte(recordConfigfsObjects(t, newBackingFile(t))), 0o600); err != nil {
		t.Fatal(err)
	}
}

func startInitiator(t *testing.T, name string) {
	t.Helper()
	mustRunShell(t, "echo InitiatorName=%s >/etc/iscsi/initiatorname.iscsi; mkdir -p /run/lock/iscsi; iscsid", name)
	t.Cleanup(func() { _, _ = runShell(t, "iscsiadm -m node -u; iscsiadm -k 0") })
}

func chapCredentials(spec drivers.ExportSpec) cairn.CHAP {
	rule := spec.Rules[0]
	return cairn.AttachmentCHAP(rule.ID, drivertest.VolumeSecret(rule.ID))
}

// addInitiatorNode creates an open-iscsi node record for the volume's target, and returns the
// iscsiadm command prefix that selects it.
func addInitiatorNode(t *testing.T, spec drivers.ExportSpec, at netip.AddrPort) string {
	t.Helper()
	node, chap := fmt.Sprintf("iscsiadm -m node -T %s%s -p %s", iscsi.Prefix, spec.Share, at), chapCredentials(spec)
	mustRunShell(t, "%s -o new", node)
	setSessionOption(t, node, "initial_login_retry_max", "1")
	setSessionOption(t, node, "auth.authmethod", "CHAP")
	setSessionOption(t, node, "auth.username", chap.User)
	setSessionOption(t, node, "auth.password", chap.Password)
	setSessionOption(t, node, "auth.username_in", chap.TargetUser)
	setSessionOption(t, node, "auth.password_in", chap.TargetPassword)
	return node
}

func setSessionOption(t *testing.T, node, name, value string) {
	t.Helper()
	mustRunShell(t, "%s -o update -n node.session.%s -v '%s'", node, name, value)
}

// TestLabKernelInitiator checks that the kernel's initiator can use a volume as a disk through LIO.
func TestLabKernelInitiator(t *testing.T) {
	disk := newBackingFile(t)
	if mustRunShell(t, "cut -d. -f1 /etc/debian_version") == "12" { // Other kernels have other attributes.
		objects := recordConfigfsObjects(t, disk)
		if known, err := os.ReadFile("testdata/objects.txt"); err != nil || string(known) != objects {
			t.Errorf("the simulator's configfs objects differ from this kernel's (%v):\n%s", err, objects)
		}
	}
	at := netip.MustParseAddrPort("127.0.0.1:3260")
	server, err := New(t.Context(), Config{Listen: []netip.AddrPort{at}, Logger: slog.New(slog.NewTextHandler(t.Output(), nil))})
	if err != nil {
		t.Fatal(err)
	}
	e := iscsi.NewExporter(iscsi.Config{Server: server, Portals: []netip.AddrPort{at}, Secrets: drivertest.VolumeSecret, Guard: allowAllGuard{}, Logger: slog.Default()})
	spec := drivers.ExportSpec{
		ID: drivers.ExportID{Replica: "r1"}, Share: "0198c000-0000-7000-8000-0000000000b1", Epoch: 1, Size: 64 << 20, Root: disk,
		Rules: []cairn.AccessRule{drivertest.VolumeRule("web1", cairn.AccessRW)},
	}
	export := func() {
		t.Helper()
		if _, err := e.Export(t.Context(), spec); err != nil {
			t.Fatal(err)
		}
	}
	export()
	startInitiator(t, spec.Rules[0].Initiator)
	node := addInitiatorNode(t, spec, at)
	setSessionOption(t, node, "auth.password", "wrong")
	if _, err := runShell(t, "%s --login", node); err == nil {
		t.Error("a host logs in with a wrong password")
	}
	setSessionOption(t, node, "auth.password", chapCredentials(spec).Password)
	mustRunShell(t, "%s --login", node)
	mustRunShell(t, "udevadm settle")
	device := mustRunShell(t, "readlink -f /dev/disk/by-id/wwn-0x%s", iscsi.DiskOf(spec).NAA)
	mustRunShell(t, "mkfs.ext4 -q %s; mkdir -p /run/volume; mount %s /run/volume; head -c 1M /dev/urandom >/run/volume/file; sync", device, device)
	sum := mustRunShell(t, "sha256sum </run/volume/file")

	spec.Size = 128 << 20
	mustRunShell(t, "truncate -s %d %s", spec.Size, disk)
	// Export the larger size while the file system is mounted; its I/O waits during the resize.
	export()
	mustRunShell(t, "echo more >/run/volume/more; sync; iscsiadm -m session --rescan; resize2fs %s", device)
	if size := mustRunShell(t, "blockdev --getsize64 %s", device); size != fmt.Sprint(spec.Size) {
		t.Errorf("the host sees %s bytes, want %d", size, spec.Size)
	}
	mustRunShell(t, "umount /run/volume; mount %s /run/volume", device)
	if again := mustRunShell(t, "sha256sum </run/volume/file"); again != sum {
		t.Error("the file has changed")
	}
	mustRunShell(t, "umount /run/volume; %s --logout", node)

	other := drivertest.VolumeRule("web2", cairn.AccessRW)
	spec.Rules = []cairn.AccessRule{other}
	export()
	if _, err := runShell(t, "%s --login", node); err == nil {
		t.Error("a detached host can log in")
	}
	if err := e.Unexport(t.Context(), spec.ID); err != nil {
		t.Fatal(err)
	}
	if left := mustRunShell(t, "find %s/iscsi %s/core -maxdepth 2 | grep -e %s -e %s || true", root, root, spec.Share, iscsi.Prefix); left != "" {
		t.Errorf("left: %s", left)
	}
	if _, err := runShell(t, "%s --login", node); err == nil {
		t.Error("a host can log in after Unexport")
	}
}

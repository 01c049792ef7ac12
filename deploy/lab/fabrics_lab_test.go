//go:build lab

package lab_test

import (
	"context"
	"os"
	"path"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn/chaos/local"
	"github.com/cairn-storage/cairn/deploy/lab/netlab"
	"github.com/cairn-storage/cairn/drivers/tool"
)

// newFabricOperator starts one server with OpenStack's APIs and the further sections.
func newFabricOperator(t *testing.T, sections string) *operator {
	c, err := local.New(local.Config{Dir: t.TempDir(), Executable: "cairn", PoolSize: "4GiB", Patience: 5, ExtraConfig: "[openstack]\n" + sections})
	mustSucceed(t, err)
	t.Cleanup(func() {
		mustSucceed(t, c.Close())
		if t.Failed() {
			t.Logf("the server's log:\n%s", readFile(t, c.Servers()[0].Log))
		}
	})
	mustSucceed(t, c.Start(t.Context(), 1))
	return &operator{t, c}
}

// expectRejection runs a command that must fail with the text.
func (o *operator) expectRejection(text string, args ...string) {
	o.Helper()
	out, err := o.cluster.Run(o.Context(), args...)
	if o.Logf("%v", err); err == nil || !strings.Contains(err.Error(), text) {
		o.Errorf("%v: got %s%v, want an error with %q", args, out, err, text)
	}
}

// enableWhenReady checks that the node does not serve a protocol before prepare has been called,
// and that it does afterwards.
func (o *operator) enableWhenReady(reason string, prepare func(), protocol string, values ...string) {
	o.Helper()
	o.expectRejection(reason, append([]string{"protocol", "enable", protocol}, values...)...)
	o.expectRejection("no pool serves", "volume", "create", "db", "--size", "64MiB", "--proto", protocol)
	prepare()
	mustSucceed(o.T, local.Await(o.Context(), protocol, func(ctx context.Context) (bool, error) {
		_, err := o.cluster.Run(ctx, "volume", "create", "db", "--size", "64MiB", "--proto", protocol)
		return err == nil, nil
	}))
}

// writeThroughRestartAndExtension puts a file system on the disk of the volume db, and writes to it
// through kill -9 of the server and an extension. It leaves the file system mounted.
func (o *operator) writeThroughRestartAndExtension(device string) *fileWriter {
	files, server := &fileWriter{T: o.T, dir: o.TempDir()}, o.cluster.Servers()[0]
	runCommand(o.T, "mkfs.ext4", "-q", device)
	runCommand(o.T, "mount", device, files.dir)
	files.writeFilesDuring("a restart of the server", func() error {
		if err := server.Kill(); err != nil {
			return err
		}
		return o.cluster.Revive(o.Context(), server)
	})
	files.writeFilesDuring("an extension", o.command("volume", "extend", "db", "96MiB"))
	writeFile(o.T, "/sys/block/"+filepath.Base(device)+"/device/rescan", "1")
	if size := strings.TrimSpace(runCommand(o.T, "blockdev", "--getsize64", device)); size != "100663296" {
		o.Errorf("after the extension the host sees %s bytes", size)
	}
	return files
}

func (o *operator) command(args ...string) func() error {
	return func() error { _, err := o.cluster.Run(o.Context(), args...); return err }
}

// TestLabVolumeISER uses volumes over Soft-RoCE, with the command line and with os-brick, on a node
// that serves iSCSI with the same kernel.
func TestLabVolumeISER(t *testing.T) {
	startInitiator(t)
	o := newFabricOperator(t, "[iscsi]\nserver = \"lio\"\n")
	o.enableWhenReady("no RDMA adapter", func() { netlab.SoftRoCE(t) }, "iser")
	o.expectRejection("no packet filter can fence", "volume", "create", "ha", "--size", "64MiB", "--proto", "iser", "--type", "mirrored")

	device := strings.TrimSpace(o.runCLI("volume", "attach", "db", "--here"))
	assertContains(t, runCommand(t, "iscsiadm", "-m", "session"), "iser: [")
	files := o.writeThroughRestartAndExtension(device)
	files.writeFilesDuring("a snapshot", o.command("snapshot", "create", "volume/db", "monday"))
	runCommand(t, "umount", files.dir)
	o.runCLI("volume", "detach", "db", "--here")
	if _, err := os.Stat(device); err == nil {
		t.Errorf("%s still exists after a detach", device)
	}

	image := filepath.Join(t.TempDir(), "db.raw")
	o.runCLI("volume", "export", "db", image)
	o.runCLI("volume", "import", "copy", image, "--proto", "iser")
	files.remountAndVerify(strings.TrimSpace(o.runCLI("volume", "attach", "copy", "--here")))
	runCommand(t, "umount", files.dir)
	o.runCLI("volume", "detach", "copy", "--here")

	o.checkOSBrickData(o.runOSBrick("iSER"))
}

// TestLabVolumeFibreChannel uses volumes over FCoE, with the command line and with os-brick.
func TestLabVolumeFibreChannel(t *testing.T) {
	const target = "2000020000000f00"
	startInitiator(t) // os-brick asks for its name.
	o := newFabricOperator(t, "")
	var ports []netlab.FCPort
	o.enableWhenReady("no port that can be a target", func() { ports = netlab.FCoE(t, 2) }, "fc", "ports="+target+",21:00:00:24:ff:31:4c:48")
	host := ports[1]
	attach := func(volume string) (device string) {
		url := strings.TrimSpace(o.runCLI("volume", "attach", volume, "--host", "web1", "--initiator", "0x"+host.Name))
		assertContains(t, url, "fc://"+target+"/")
		lun, err := strconv.ParseUint(path.Base(url), 10, 16)
		mustSucceed(t, err)
		mustSucceed(t, local.Await(t.Context(), "the disk", func(context.Context) (bool, error) {
			host.Scan(t, uint32(lun))
			found, err := filepath.Glob(host.DiskPattern(uint32(lun)))
			if len(found) > 0 {
				device = "/dev/" + filepath.Base(found[0])
			}
			return device != "", err
		}))
		runCommand(t, "udevadm", "settle")
		return device
	}
	removeDisk := func(device string) { writeFile(t, "/sys/block/"+filepath.Base(device)+"/device/delete", "1") }
	o.expectRejection("neither --here nor --format", "volume", "attach", "db", "--here")
	o.expectRejection("cannot copy images", "volume", "export", "db", filepath.Join(t.TempDir(), "db.raw"))

	ports[0].Enable(t)
	host.Enable(t)
	host.AwaitRejection(t, ports[0])
	host.AwaitTarget(t, ports[0])
	device := attach("db")
	files, server := o.writeThroughRestartAndExtension(device), o.cluster.Servers()[0]
	files.writeFilesDuring("a clean restart", func() error {
		if err := server.Stop(t.Context()); err != nil {
			return err
		}
		return o.cluster.Revive(t.Context(), server)
	})
	o.expectRejection("needs a pause", "snapshot", "create", "volume/db", "monday")
	runCommand(t, "umount", files.dir)

	mustSucceed(t, server.Kill())
	ports[0].Reboot(t)
	host.AwaitRejection(t, ports[0])
	mustSucceed(t, o.cluster.Revive(t.Context(), server))
	host.AwaitTarget(t, ports[0])
	device = attach("db")
	files.remountAndVerify(device)
	runCommand(t, "umount", files.dir)

	// The host keeps the disk of the detached volume.
	o.runCLI("volume", "detach", "db", "--host", "web1")
	o.runCLI("snapshot", "create", "volume/db", "monday")
	o.runCLI("volume", "create", "copy", "--from", "db")
	copied := attach("copy")
	if _, err := tool.NewMachine().Run(t.Context(), tool.Cmd{Name: "dd", Args: []string{"if=/dev/zero", "of=" + device, "bs=4k", "count=1", "oflag=direct"}}); err == nil {
		t.Error("the disk of a detached volume accepts a write")
	}
	files.remountAndVerify(copied)
	runCommand(t, "umount", files.dir)
	removeDisk(device)
	removeDisk(copied)
	o.runCLI("volume", "detach", "copy", "--host", "web1")

	// udev gives a disk no link by path unless its adapter is real. os-brick takes "virtual" for the
	// adapter's PCI address.
	writeFile(t, "/run/udev/rules.d/60-fcoe.rules", `KERNEL=="sd*", ENV{DEVTYPE}=="disk", PROGRAM="/bin/sh -c 'id=$$(basename $$(readlink /sys%p/device)); `+
		`echo $$(cat /sys/class/fc_transport/target$${id%%:*}/port_name)-lun-$${id##*:}'", SYMLINK+="disk/by-path/pci-virtual-fc-%c"`+"\n")
	runCommand(t, "udevadm", "control", "--reload")
	expectOSBrickData(t, attach(o.runOSBrick("FC")))
}

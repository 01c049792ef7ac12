//go:build lab

package lab_test

import (
	"bytes"
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/chaos/local"
	nvme "github.com/cairn-storage/cairn/internal/nvme/initiator"
	"github.com/cairn-storage/cairn/internal/nvme/kernelhost"
	"github.com/cairn-storage/cairn/rpc/attach"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

const (
	pveDisk   = "vm-100-disk-0"
	pveVolume = "vms." + pveDisk
	pvePath   = "/dev/disk/cairn/" + pveVolume
	blockSize = 4096
)

// request has the fields that CairnPlugin.pm passes for one call.
type request map[string]any

// hypervisor is the guest as a host of Proxmox or libvirt. A kernel connects a namespace only once,
// so the other host of a migration uses Cairn's own initiator.
type hypervisor struct {
	*nvmeHost
	keyring string
}

func newHypervisor(h *nvmeHost) *hypervisor {
	keyring := filepath.Join(h.TempDir(), "pve.toml")
	h.runCLI("user", "create", "pve", "--role", "member", "--project", "default", "--out", keyring)
	return &hypervisor{h, keyring}
}

func (h *hypervisor) execute(input string, args ...string) (stdout []byte, _ error) {
	ctx, cancel := context.WithTimeout(h.Context(), 5*time.Minute)
	defer cancel()
	var stderr bytes.Buffer
	cmd := exec.CommandContext(ctx, "cairn", args...)
	cmd.Stdin, cmd.Stderr = strings.NewReader(input), &stderr
	stdout, err := cmd.Output()
	if err != nil {
		return nil, fmt.Errorf("%w: %s", err, bytes.TrimSpace(stderr.Bytes()))
	}
	h.Logf("%s", &stderr)
	return stdout, nil
}

func (h *hypervisor) try(operation string, fields request) ([]byte, error) {
	all := request{
		"operation": operation, "keyring": h.keyring, "prefix": "vms", "type": "local", "protocol": "nvme",
		"nodes": []string{"lab", "pve2"}, "guestNode": "lab", "disk": pveDisk,
	}
	maps.Copy(all, fields)
	text, err := json.Marshal(all)
	mustSucceed(h.T, err)
	h.Log(operation, fields)
	return h.execute("", "proxmox", string(text))
}

func (h *hypervisor) call(operation string, fields request) []byte {
	h.Helper()
	out, err := h.try(operation, fields)
	mustSucceed(h.T, err)
	return out
}

func (h *hypervisor) expectError(want, operation string, fields request) {
	h.Helper()
	if _, err := h.try(operation, fields); err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "\n") {
		h.Fatalf("%s: got %v, want one line with %q", operation, err, want)
	} else {
		h.Log(err)
	}
}

func block(pattern byte) []byte { return bytes.Repeat([]byte{pattern}, blockSize) }

func writeBlock(device *os.File, pattern byte) error {
	_, err := device.WriteAt(block(pattern), 0)
	return errors.Join(err, device.Sync())
}

// open keeps a disk open without O_EXCL, as QEMU does.
func (h *hypervisor) open(path string) *os.File {
	h.Helper()
	device, err := os.OpenFile(path, os.O_RDWR, 0)
	mustSucceed(h.T, err)
	return device
}

func (h *hypervisor) write(path string, pattern byte) {
	h.Helper()
	device := h.open(path)
	mustSucceed(h.T, errors.Join(writeBlock(device, pattern), device.Close()))
}

func (h *hypervisor) expectBlock(path string, pattern byte) {
	h.Helper()
	if got := runCommand(h.T, "dd", "if="+path, "iflag=direct", "bs=4096", "count=1"); got != string(block(pattern)) {
		h.Fatalf("%s starts with %.4q, want the pattern %d", path, got, pattern)
	}
}

func (h *hypervisor) expectCopies(want int) {
	h.Helper()
	if list := h.runCLI("volume", "list"); strings.Count(list, "vms.copy.") != want {
		h.Fatalf("want %d copies of snapshots:\n%s", want, list)
	}
}

// otherHost is the host pve2.
type otherHost struct {
	*hypervisor
	*nvme.Host
}

func (h *hypervisor) attachOtherHost(volume string) otherHost {
	h.Helper()
	api, err := h.cluster.API()
	mustSucceed(h.T, err)
	resp, err := api.Volumes().AttachVolume(h.Context(), &pb.AttachVolumeRequest{Volume: volume, Host: "pve2", Initiator: labHostNQN, Incoming: true, ReplaysWrites: true})
	mustSucceed(h.T, err)
	_, err = api.WaitTask(h.Context(), resp.GetTask(), nil)
	mustSucceed(h.T, err)
	to := resp.GetAttachment().GetConnection().GetData()
	hostKey, err := cairn.ParseDHCHAPKey(to.GetDhchapSecret())
	mustSucceed(h.T, err)
	host := nvme.NewHost(nvme.Config{Host: to.GetHostNqn(), Subsystem: to.GetTargetNqn(), Keys: cairn.DHCHAP{HostKey: hostKey}}, to.GetTargetPortals())
	h.Cleanup(host.Close)
	return otherHost{h, host}
}

func (o otherHost) writeBlock(pattern byte) error {
	ctx, cancel := context.WithTimeout(o.Context(), 2*time.Minute)
	defer cancel()
	return o.Do(ctx, func(c *nvme.Controller) error { return c.Write(ctx, block(pattern), 0, true) })
}

func (o otherHost) expectRead(pattern byte) {
	o.Helper()
	ctx, cancel := context.WithTimeout(o.Context(), 2*time.Minute)
	defer cancel()
	got := make([]byte, blockSize)
	mustSucceed(o.T, o.Do(ctx, func(c *nvme.Controller) error { return c.Read(ctx, got, 0) }))
	if !bytes.Equal(got, block(pattern)) {
		o.Fatalf("the other host reads %.4q, want the pattern %d", got, pattern)
	}
}

// migrateAwayAndBack starts and ends with a guest that has its disk on this host, but not open.
func (h *hypervisor) migrateAwayAndBack(volume, path string, arrive, leave func()) {
	device := h.open(path)
	mustSucceed(h.T, writeBlock(device, 10))
	other := h.attachOtherHost(volume)
	mustSucceed(h.T, writeBlock(device, 11))
	other.expectRead(11)
	mustSucceed(h.T, other.writeBlock(12))
	if writeBlock(device, 99) == nil {
		h.Fatal("the source writes after the target's first write")
	}
	_ = device.Close() // It may report the failed write again.
	leave()
	h.awaitPaths(0)
	other.expectRead(12)

	arrive()
	mustSucceed(h.T, other.writeBlock(13))
	h.expectBlock(path, 13)
	h.write(path, 14)
	if err := other.writeBlock(99); err == nil {
		h.Fatal("the other host writes after this host's first write")
	}
	h.expectBlock(path, 14)
	if hosts := h.runCLI("volume", "attachments", volume); strings.Contains(hosts, "pve2") {
		h.Fatalf("the other host is still attached:\n%s", hosts)
	}
}

// TestLabProxmoxOverNVMe sends the requests of the Perl module, which TestProxmox covers.
func TestLabProxmoxOverNVMe(t *testing.T) {
	mustSucceed(t, kernelhost.Load(t.Context()))
	c, err := local.New(local.Config{Dir: t.TempDir(), Executable: "cairn", Patience: 5})
	mustSucceed(t, err)
	t.Cleanup(func() { mustSucceed(t, c.Close()) })
	mustSucceed(t, c.Start(t.Context(), 1))
	h := newHypervisor(&nvmeHost{operator: &operator{t, c}})
	h.expectError("nvme is not enabled", "check", nil)
	h.expectError("nvme is not enabled", "check", request{"previous": h.keyring})
	h.nvmeHost = newNVMeHost(h.operator, "")
	h.await("the target", func() bool { _, err := h.try("check", nil); return err == nil })

	h.call("allocate", request{"guest": "100", "size": 8 << 20})
	h.call("activate", nil)
	if device, err := filepath.EvalSymlinks(pvePath); err != nil || !kernelhost.IsDevice(device) {
		t.Fatalf("the disk is %s: %v", device, err)
	}
	h.checkSnapshotsAndSize()
	h.migrateAwayAndBack(pveVolume, pvePath, func() { h.call("activate", nil) }, func() { h.call("deactivate", nil) })
	h.checkLVMFilter()
	h.checkTemplate()
	h.awaitPaths(0)
	if links, err := os.ReadDir(filepath.Dir(pvePath)); err != nil || len(links) > 0 {
		t.Errorf("the links %v remain: %v", links, err)
	}
}

func (h *hypervisor) checkSnapshotsAndSize() {
	one, snapshotPath := request{"snapshot": "one"}, pvePath+"@one"
	device := h.open(pvePath)
	_, err := device.WriteAt(block(1), 0) // It stays in the host's cache.
	mustSucceed(h.T, err)
	h.call("snapshot", one)
	mustSucceed(h.T, writeBlock(device, 2))
	h.call("resize", request{"size": 12 << 20})
	assertContains(h.T, runCommand(h.T, "blockdev", "--getsize64", pvePath), fmt.Sprint(12<<20))
	h.expectError("in use by process", "deactivate", nil)
	mustSucceed(h.T, device.Close())

	for range 2 {
		h.call("activate", one)
	}
	h.expectCopies(1)
	h.expectBlock(snapshotPath, 1)
	assertContains(h.T, runCommand(h.T, "blockdev", "--getro", snapshotPath), "1")
	if disks := h.call("list", nil); bytes.Count(disks, []byte("vmid")) != 1 {
		h.Fatalf("Proxmox lists %s, want one disk", disks)
	}
	h.call("rollback", one)
	h.expectCopies(0)
	h.call("activate", nil)
	h.expectBlock(pvePath, 1)

	h.Log("the host reboots while it reads the snapshot")
	h.call("activate", one)
	id, err := os.Readlink(snapshotPath)
	mustSucceed(h.T, errors.Join(err, attach.Disconnect(h.Context(), strings.TrimPrefix(id, attach.StablePath(""))), os.Remove(snapshotPath)))
	h.call("delete-snapshot", one)
	h.expectCopies(0)
}

// checkLVMFilter creates a physical volume in a partition, as a guest's installer does.
func (h *hypervisor) checkLVMFilter() {
	table := make([]byte, 512)
	table[450], table[510], table[511] = 0x8e, 0x55, 0xaa
	binary.LittleEndian.PutUint32(table[454:], 2048)
	binary.LittleEndian.PutUint32(table[458:], 8192)
	mustSucceed(h.T, os.WriteFile(pvePath, table, 0))
	runCommand(h.T, "blockdev", "--rereadpt", pvePath)
	runCommand(h.T, "udevadm", "settle")
	device, err := filepath.EvalSymlinks(pvePath)
	mustSucceed(h.T, err)
	runCommand(h.T, "pvcreate", device+"p1")
	assertContains(h.T, runCommand(h.T, "pvs"), device)
	for _, usesUdev := range []int{0, 1} {
		config := fmt.Sprintf(`devices { obtain_device_list_from_udev=%d global_filter=["r|/dev/nbd.*|","r|/dev/disk/cairn-guest/|"] }`, usesUdev)
		if found := runCommand(h.T, "pvs", "--config", config); found != "" {
			h.Errorf("with %s, LVM finds:\n%s", config, found)
		}
	}
}

func (h *hypervisor) checkTemplate() {
	template, clone := request{"disk": "base-100-disk-0"}, request{"disk": "vm-101-disk-0"}
	h.write(pvePath, 20)
	h.call("template", nil)
	if stream := h.call("export", template); !bytes.HasPrefix(stream[8:], block(20)) {
		h.Fatalf("the export starts with %.12q", stream)
	}
	h.expectCopies(0)
	h.call("activate", template)
	h.call("clone", request{"disk": template["disk"], "guest": "101"})
	h.call("free", template)
	h.expectCopies(0)
	h.call("activate", clone)
	h.expectBlock("/dev/disk/cairn/vms.vm-101-disk-0", 20)
	h.call("free", clone)
}

// TestLabLibvirtHookOverNVMe calls the hook as libvirt does, which the lab lacks.
func TestLabLibvirtHookOverNVMe(t *testing.T) {
	h := newHypervisor(startNVMeCluster(t, false, local.Config{}))
	var volume struct{ ID string }
	out := h.runCLI("volume", "create", "db", "--size", "8MiB", "--type", "local", "--proto", "nvme", "--timeout", "5m", "-o", "json")
	mustSucceed(t, json.Unmarshal([]byte(out), &volume))
	path := attach.StablePath(volume.ID)
	hook := func(operations ...string) {
		for _, operation := range operations {
			definition := fmt.Sprintf("<domain><name>web</name><devices><disk><source dev='%s'/></disk></devices></domain>", path)
			_, err := h.execute(definition, "volume", "libvirt-hook", operation, "--config", h.keyring)
			mustSucceed(t, err)
		}
	}
	hook("prepare", "started")
	h.migrateAwayAndBack("db", path, func() { hook("migrate", "prepare", "started") }, func() { hook("release") })
	hook("release")
	h.awaitPaths(0)
	assertContains(t, h.runCLI("volume", "attachments", "db", "-o", "json"), "[]")
}

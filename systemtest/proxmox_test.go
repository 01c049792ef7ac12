package systemtest

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cairn-storage/cairn/chaos/local"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// TestProxmox replays the calls of Proxmox VE through the plugin, on two hosts and three servers.
// Functions such as vdisk_clone are those of PVE::Storage, in the order in which qm, pct and vzdump
// call them.
func TestProxmox(t *testing.T) {
	t.Parallel()
	for _, path := range []string{"/dev/fuse", "/dev/loop-control", "/usr/bin/qemu-io", "/usr/bin/restic"} {
		if _, err := os.Stat(path); err != nil || os.Geteuid() != 0 {
			t.Skipf("needs root and %s", path)
		}
	}
	for release, apiVersion := range map[string]int{"8": 11, "9": 15} {
		t.Run(release, func(t *testing.T) {
			t.Parallel()
			withNamespacesFor(t, syscall.CLONE_NEWNS|syscall.CLONE_NEWNET, 12*time.Minute, func(t *testing.T) {
				c := newClusterWithConfig(t, local.Config{Executable: binary, Patience: 2, ServesNVMe: true})
				c.mustSucceed(execCommand("ip", "link", "set", "lo", "up"))
				c.mustSucceed(syscall.Mount("tmpfs", "/media", "tmpfs", 0, "")) // for a repository
				c.mustSucceed(c.Start(t.Context(), 3))
				site := c.newProxmoxSite(release, apiVersion)
				a, b := site.bootHost("pve1"), site.bootHost("pve2")
				for _, step := range []struct {
					name string
					run  func()
				}{
					{"manual", a.followManual},
					{"settings", a.checkSettings},
					{"snapshots", func() { a.checkSnapshots(b) }},
					{"guest elsewhere", func() { a.checkGuestElsewhere(b) }},
					{"templates", func() { a.checkTemplates(b) }},
					{"container", a.checkContainer},
					{"special disks", a.checkSpecialDisks},
					{"transfers", a.checkTransfers},
					{"protocol", a.checkProtocol},
					{"killed export", a.checkKilledExport},
					{"ownership", a.checkOwnership},
					{"migration", func() { a.checkMigration(b) }},
					{"outages", func() { a.checkOutages(b) }},
				} {
					// After a failure, a replay is no longer at the start of the next step.
					if !t.Run(step.name, func(t *testing.T) { site.cluster = c.forSubtest(t); step.run() }) && site.source == "" {
						break
					}
				}
				site.cluster = c
			})
		})
	}
}

// readManual returns the commands in a section of the manual.
func (h *proxmoxHost) readManual(heading string) (lines []string) {
	page, err := os.ReadFile("../docs/proxmox.md")
	h.mustSucceed(err)
	_, section, _ := strings.Cut(string(page), "\n## "+heading+"\n")
	section, _, _ = strings.Cut(section, "\n## ")
	for _, block := range strings.Split(section, "```sh\n")[1:] {
		block, _, _ = strings.Cut(block, "\n```")
		lines = append(lines, strings.Split(block, "\n")...)
	}
	if len(lines) == 0 {
		h.t.Fatalf("the manual has no commands under %q", heading)
	}
	return lines
}

func (h *proxmoxHost) runManualCommand(line string) {
	switch words := strings.Fields(line); {
	case words[0] == "pvesm":
		h.must("%s", line)
	case strings.HasPrefix(line, "cairn user create"):
		h.createKeyring(words[len(words)-1], line)
	default:
		h.shell("CAIRN_CONFIG=%s %s", h.AdminFile(), line)
	}
}

// followManual leaves the storage vms, without disks.
func (h *proxmoxHost) followManual() {
	for _, line := range h.readManual("Add the storage") {
		h.runManualCommand(line)
	}
	h.expectDisks("vms")
}

// renewCredentials follows the manual, and checks that the relays' file is valid after each command.
func (h *proxmoxHost) renewCredentials(other *proxmoxHost, names *strings.Replacer) {
	for _, line := range h.readManual("Renew the credentials") {
		h.runManualCommand(names.Replace(line))
		if strings.HasPrefix(line, "pvesm status") {
			other.runManualCommand(line)
		}
		for _, host := range []*proxmoxHost{h, other} {
			host.shell("cairn volume list --config /run/cairn/proxmox/${vms}.toml")
		}
	}
}

func (h *proxmoxHost) createKeyring(file, command string) {
	h.shell("CAIRN_CONFIG=%s %s", h.AdminFile(), command)
	h.defineKeyring(file)
}

// runAsAdmin runs a command of Cairn in the project of the storage vms.
func (h *proxmoxHost) runAsAdmin(line string) {
	h.t.Helper()
	h.mustRun(nil, append(strings.Fields(h.expand(line)), "--project", "pve")...)
}

func (h *proxmoxHost) checkSettings() {
	h.createKeyring("root.toml", "cairn user create root2 --role admin --out root.toml")
	h.createKeyring("other.toml", "cairn user create other --role member --project other --out other.toml")
	h.createKeyring("reader.toml", "cairn user create reader --role reader --project pve --out reader.toml")
	h.mustRun(nil, "type", "create", "shared", "--format", "block", "--spec", "multiattach=true")
	h.expectError("pvesm add cairn bad", "--keyring")
	h.expectError("pvesm add cairn bad --keyring root.toml", "member")
	h.expectError("pvesm add cairn bad --keyring reader.toml", "")
	h.expectError("pvesm add cairn bad --keyring other.toml --cairn-type missing", "missing")
	h.expectError("pvesm add cairn bad --keyring other.toml --cairn-type shared", "multiattach")
	h.expectError("pvesm add cairn bad --keyring other.toml --cairn-prefix ${vms}", "same cairn-prefix")
	h.expectError("pvesm set vms --keyring other.toml", `project "pve"`)
	h.shell(`[ "$(ls /etc/pve/priv/storage)" = vms.cairn ]; ! grep -s PRIVATE /etc/pve/storage.cfg`)

	expectSpace := func(total, available int64) {
		h.t.Helper()
		if got := h.must("storage_info images").resultsOf("status"); int64(got[0].(float64)) != total || int64(got[1].(float64)) != available {
			h.t.Fatalf("status: %.0f, want %d bytes, of which %d are available", got, total, available)
		}
	}
	api, err := h.API()
	h.mustSucceed(err)
	capacity, err := api.Quotas().GetCapacity(h.t.Context(), &cairnv1.GetCapacityRequest{Type: "mirrored"})
	h.mustSucceed(err)
	expectSpace(capacity.GetAvailable(), capacity.GetAvailable())
	h.mustRun(nil, "quota", "set", "pve", "--volume-size", "90MiB")
	h.must("pvesm alloc vms 100 '' 8M")
	expectSpace(30<<20, 22<<20) // Each of three replicas counts.
	h.expectError("pvesm alloc vms 100 '' 23M", "quota")
	h.mustRun(nil, "quota", "set", "pve", "--volumes", "1")
	expectSpace(8<<20, 0)
	h.mustRun(nil, "quota", "set", "pve", "--volumes", "unlimited", "--volume-size", "unlimited")
	h.expectError("pvesm alloc vms 100 vm-100-disk-0 8M", "exists")
	h.expectError("pvesm alloc vms 100 vm-101-disk-0 8M", "vm-100-")
}

const guestDisk = "vms:vm-100-disk-0"

func (h *proxmoxHost) checkSnapshots(other *proxmoxHost) {
	h.ownGuest(100)
	path := h.activate(guestDisk)
	h.expectPattern(path, 0)
	stop := h.startGuest(path)
	h.shell("head -c %d /dev/zero | tr '\\0' '\\1' >%s", patternSize, path) // It stays in the host's cache.
	h.must("volume_snapshot %s one", guestDisk)
	h.expectError("volume_snapshot "+guestDisk+" one", "exists")
	h.write(path, 2)
	h.must("volume_resize %s %d 1", guestDisk, 12<<20)
	h.expectSize(path, 12<<20)
	h.expectError("volume_resize "+guestDisk+" 4096 1", "shrink")
	h.must("volume_snapshot %s two", guestDisk)
	h.write(path, 3)
	h.expectError("deactivate_volumes ["+guestDisk+"]", "in use by process")
	h.expectPattern(path, 3)
	h.must("volume_rollback_is_possible %s one", guestDisk)
	stop()

	// Both hosts still have the disk, and one has a snapshot.
	other.expectPattern(other.activate(guestDisk, "two"), 2)
	other.expectPattern(other.activate(guestDisk), 3)
	h.must("volume_snapshot_rollback %s one", guestDisk)
	other.expectPattern(other.activate(guestDisk), 1)
	h.must("volume_snapshot_rollback %s two", guestDisk)
	h.expectPattern(h.activate(guestDisk), 2)
	h.expectSize(path, 12<<20)
	h.expect("vdisk_clone "+guestDisk+" 101 one", "clone_image", "vm-101-disk-0")
	h.must("volume_snapshot_delete %s one", guestDisk)
	h.expectError("volume_rollback_is_possible "+guestDisk+" one", "")
	h.expectPattern(h.activate("vms:vm-101-disk-0"), 1)
}

func (h *proxmoxHost) checkGuestElsewhere(other *proxmoxHost) {
	const disk = "vms:vm-500-disk-0"
	h.must("vdisk_alloc vms 500 raw - 1024")
	h.must("volume_snapshot %s empty", disk)
	path := other.activate(disk)
	stop := other.startGuest(path)
	other.write(path, 1)
	h.expectError("pvesm free "+disk, "guest on node pve2") // A guest with another ID may use it.
	other.ownGuest(500)
	for _, command := range []string{"pvesm free %s", "volume_rollback_is_possible %s empty", "volume_snapshot_rollback %s empty", "vdisk_create_base %s"} {
		h.expectError(fmt.Sprintf(command, disk), "guest on node pve2")
	}
	other.expectPattern(path, 1)
	other.write(path, 2)
	stop()

	h.t.Log("the stopped guest moves here, and is destroyed")
	h.ownGuest(500)
	h.must("vdisk_free %s", disk)
}

// checkContainer follows vzdump, which neither deactivates the snapshot nor waits for the unmount.
func (h *proxmoxHost) checkContainer() {
	const disk = "vms:vm-200-disk-0"
	h.must("vdisk_alloc vms 200 raw - 32768")
	// After a failure, a killed relay would otherwise wait for the file system on its own device.
	defer func() { _ = h.command("umount", "--quiet", "backup", "root").Run() }()
	h.shell("mkfs.ext4 -q -O mmp %s; mkdir root backup; mount %[1]s root; echo before >root/file", h.activate(disk))
	h.expect("volume_snapshot_needs_fsfreeze "+disk, "volume_snapshot_needs_fsfreeze", "1")
	for range 2 {
		h.shell("echo before >root/file; fsfreeze -f root")
		h.must("volume_snapshot %s vzdump", disk)
		h.shell("fsfreeze -u root; echo after >root/file; sync root/file")
		h.shell("e2fsck -fn %s; mount -o ro,noload %[1]s backup; grep before backup/file; umount -l -d backup", h.activate(disk, "vzdump"))
		h.must("volume_snapshot_delete %s vzdump", disk)
	}
	h.expectError("vdisk_free "+disk, "in use")
	h.shell("grep after root/file; umount root")
	h.must("deactivate_volumes [%s]", disk)
	h.must("vdisk_free %s", disk)
}

func (h *proxmoxHost) checkTransfers() {
	path := h.activate(guestDisk)
	h.shell("head -c 3M /dev/urandom | dd of=%s bs=64K seek=100 conv=fsync", path)
	h.must("pvesm export %s raw+size stream", guestDisk)
	h.expectError("pvesm import "+guestDisk+" raw+size stream", "exists")
	h.expect("pvesm import "+guestDisk+" raw+size stream --allow-rename 1", "volume_import", "vms:vm-100-disk-1")
	h.must("pvesm import vms:base-400-disk-0 raw+size stream")
	h.shell("cmp %s %s; cmp %[1]s %[3]s", path, h.activate("vms:vm-100-disk-1"), h.activate("vms:base-400-disk-0"))
	h.shell("truncate -s -1 stream")
	h.expectError("pvesm import vms:vm-400-disk-1 raw+size stream", "the stream ends")
	h.shell("rm stream")
	h.must("pvesm export %s raw+size stream --snapshot two", guestDisk)
	h.shell("[ ! -L %s@two ]", path)
	h.shell("tail -c +9 stream | cmp - %s", h.activate(guestDisk, "two"))
	h.must("pvesm free vms:vm-100-disk-1")
	h.must("pvesm free vms:base-400-disk-0")
	h.expectDisks("vms", "vm-100-disk-0")
}

// checkProtocol covers what needs no NVMe driver in the kernel. TestLabProxmoxOverNVMe has the rest.
func (h *proxmoxHost) checkProtocol() {
	expectProtocol := func(disk, want string) {
		h.t.Helper()
		var volume cairnv1.Share
		if h.mustRun(&volume, "volume", "show", h.expand("${fast}."+disk), "--project", "pve"); volume.GetProtocol() != want {
			h.t.Errorf("%s is served over %s, want %s", disk, volume.GetProtocol(), want)
		}
	}
	h.expectError("pvesm add cairn bad --keyring pve.toml --cairn-protocol iscsi", "want nbd or nvme")
	h.must("pvesm add cairn fast --keyring pve.toml --cairn-protocol nvme")
	h.expectError("pvesm set fast --cairn-protocol NVMe", "want nbd or nvme")
	h.must("pvesm alloc fast 700 '' 1M")
	expectProtocol("vm-700-disk-0", "nvme")

	// The stream ends within a sector, after a chunk of other data.
	h.shell(`head -c 1048676 /dev/urandom >data; { printf '\144\0\020\0\0\0\0\0'; cat data; } >stream; truncate -s 1049088 data`)
	h.must("pvesm import fast:base-700-disk-1 raw+size stream")
	expectProtocol("base-700-disk-1", "nvme")
	h.must("pvesm set fast --cairn-protocol nbd")
	h.expect("vdisk_clone fast:base-700-disk-1 701 -", "clone_image", "vm-701-disk-0")
	h.shell("cmp data %s; rm data stream", h.activate("fast:vm-701-disk-0"))
	for _, disk := range []string{"vm-700-disk-0", "vm-701-disk-0", "base-700-disk-1"} {
		h.must("pvesm free fast:%s", disk)
	}
	h.must("pvesm remove fast")
}

func (h *proxmoxHost) checkKilledExport() {
	const disk = "vms:vm-600-disk-0"
	h.must("vdisk_alloc vms 600 raw - 4096")
	path := h.must("path %s", disk).resultsOf("path")[0].(string)
	status := h.must("storage_info images")
	isAttached := func() bool {
		return h.shell("CAIRN_CONFIG=%s cairn volume attachments ${vms}.vm-600-disk-0 --project pve -o name 2>/dev/null", h.AdminFile()) != ""
	}
	// The export blocks, because nothing reads more than its header.
	startExport := func() (kill func()) {
		export := h.command("bash", "-ec", `mkfifo pipe; cairn proxmox "$0" >pipe & exec 3<pipe; rm pipe
			head -c 8 <&3 | wc -c | grep 8; cat; kill -KILL $!; ! wait $!`,
			h.expand(`{"operation":"export","keyring":"/etc/pve/priv/storage/vms.cairn","prefix":"${vms}","disk":"vm-600-disk-0"}`))
		return h.startUntilStopped(export)
	}
	kill := startExport()
	if h.replay("status during an export", status.calls); !isAttached() {
		h.t.Fatal("the status has detached a running export")
	}
	kill()
	h.waitUntil(syncTimeout, "a status poll to deactivate the disk", func(context.Context) (bool, error) {
		h.replay("status after a killed export", status.calls)
		return h.shell("readlink %s || true", path) == "" && !isAttached(), nil
	})

	h.t.Log("a guest starts during the export, but has not opened its disk yet")
	kill = startExport()
	h.activate(disk)
	kill()
	h.must("storage_info images")
	h.expectPattern(path, 0)
	h.must("vdisk_free %s", disk)
}

// checkOwnership puts the disks of two storages and a foreign volume into one project.
func (h *proxmoxHost) checkOwnership() {
	h.runAsAdmin("volume create vm-100-disk-0 --size 1MiB")
	h.must("pvesm add cairn second --keyring pve.toml")
	h.expectDisks("second")
	h.must("pvesm free second:vm-100-disk-0")
	h.must("pvesm alloc second 100 '' 1M")
	h.must("pvesm remove second")
	h.must("pvesm add cairn again --keyring pve.toml --cairn-prefix ${second}")
	h.runAsAdmin("volume attach ${second}.vm-100-disk-0 --host backup")
	h.expectError("pvesm free again:vm-100-disk-0", "backup")
	h.runAsAdmin("volume detach ${second}.vm-100-disk-0 --host backup")
	h.must("pvesm free again:vm-100-disk-0")
	h.must("pvesm remove again")
	h.runAsAdmin("volume show vm-100-disk-0")
	h.expectDisks("vms", "vm-100-disk-0")
}

func (h *proxmoxHost) expectFenced(path string) {
	h.t.Helper()
	h.shell("! qemu-io -f raw -t none -c 'write -P 99 0 4096' -c flush %s", path)
}

func (h *proxmoxHost) checkMigration(target *proxmoxHost) {
	path := h.activate(guestDisk)
	stop := h.startGuest(path)
	h.t.Log("a migration that fails")
	target.expectPattern(target.activate(guestDisk), 2)
	h.write(path, 7)
	h.activate(guestDisk) // A backup does this to a running guest.
	target.must("deactivate_volumes [%s]", guestDisk)
	h.write(path, 8)

	h.t.Log("a start on another machine that has this host's name")
	name := target.shell("hostname")
	target.shell("hostname %s; echo twin >/run/machine-id; mount --bind /run/machine-id /etc/machine-id", h.shell("hostname"))
	target.expectError("activate_volumes ["+guestDisk+"] -", "another machine with the name")
	target.must("deactivate_volumes [%s]", guestDisk)
	target.shell("hostname %s; umount /etc/machine-id", name)
	h.write(path, 8)

	h.t.Log("one that succeeds, although the credentials are renewed meanwhile")
	target.activate(guestDisk)
	h.renewCredentials(target, strings.NewReplacer())
	h.write(path, 9)
	target.expectPattern(path, 9)
	target.write(path, 10)
	h.expectFenced(path)
	stop()
	h.must("deactivate_volumes [%s]", guestDisk)
	target.expectPattern(path, 10)

	h.t.Log("the guest moves while it is stopped, and first writes while it migrates back")
	h.activate(guestDisk)
	stop = h.startGuest(path)
	target.activate(guestDisk)
	h.write(path, 11)
	stop()
	target.expectPattern(path, 11)
	target.write(path, 12)
	h.must("deactivate_volumes [%s]", guestDisk)
}

// checkOutages starts with the guest on the other host.
func (h *proxmoxHost) checkOutages(other *proxmoxHost) {
	h.t.Log("the guest's host fails")
	for range 2 {
		h.must("vdisk_alloc vms 500 raw - 1024")
	}
	h.must("volume_snapshot vms:vm-500-disk-0 empty")
	other.ownGuest(500)
	other.write(other.activate("vms:vm-500-disk-0"), 1)
	other.write(other.activate("vms:vm-500-disk-1"), 1)
	other.cutPower()
	h.shell("install -D /dev/null /etc/pve/offline/pve2")
	h.must("volume_snapshot_rollback vms:vm-500-disk-0 empty")
	h.expectPattern(h.activate("vms:vm-500-disk-0"), 0)
	h.must("pvesm free vms:vm-500-disk-0")
	h.must("pvesm free vms:vm-500-disk-1")
	path := h.activate(guestDisk)
	h.expectPattern(path, 12)
	h.write(path, 13)

	h.t.Log("servers hang")
	leader := h.leaderServer()
	for _, s := range h.Servers() {
		if s != leader {
			h.mustSucceed(s.Signal(syscall.SIGSTOP))
			h.must("storage_info images")
			break
		}
	}
	for _, s := range h.Servers() {
		h.mustSucceed(s.Signal(syscall.SIGSTOP))
	}
	status := h.expectError("storage_info images", "")
	// The program itself hangs when it reads this keyring.
	h.shell("cd /etc/pve/priv/storage; mv vms.cairn saved; mkfifo vms.cairn")
	stuck := h.replay("status with a silent /etc/pve", status.calls)
	h.shell("cd /etc/pve/priv/storage; mv saved vms.cairn")
	if status.seconds() > 2 || stuck.seconds() > 2 || !strings.Contains(stuck.err(), "no response") {
		h.t.Errorf("the status took %.2f s, and %.2f s to return %q", status.seconds(), stuck.seconds(), stuck.err())
	}
	h.expectError("vdisk_list vms", "")
	h.expectError("vdisk_free "+guestDisk, "")

	h.t.Log("all machines lose power, and the host is back first")
	for _, s := range h.Servers() {
		h.mustSucceed(s.Kill())
		h.mustSucceed(s.ChangeBootID())
	}
	h.cutPower()
	h = h.bootHost("pve1")
	started := make(chan error)
	go func() {
		failures := []error{h.command("sh", "-c", "until [ -d /run/cairn/proxmox ]; do sleep 0.1; done; sleep 5").Run()}
		for _, s := range h.Servers() {
			failures = append(failures, s.Start())
		}
		started <- errors.Join(failures...)
	}()
	h.activate(guestDisk)
	h.mustSucceed(<-started)
	h.expectPattern(path, 13)
	h.write(path, 14)

	h.t.Log("the relay follows a failover with credentials that are newer than it, and without /etc/pve")
	h.renewCredentials(h, strings.NewReplacer("create pve-2", "create pve-3", "delete pve", "delete pve-2", "renewed.toml", "third.toml"))
	h.shell("mount -t tmpfs tmpfs /etc/pve")
	var volume cairnv1.Share
	h.waitUntil(syncTimeout, "a healthy volume", func(context.Context) (bool, error) {
		h.mustRun(&volume, "volume", "show", h.expand("${vms}.vm-100-disk-0"), "--project", "pve")
		return !slices.ContainsFunc(volume.GetReplicas(), func(r *cairnv1.Replica) bool { return r.GetState() == "out_of_sync" }), nil
	})
	h.mustSucceed(h.Server(volume.GetReplicas()[0].GetNode()).Kill())
	h.expectPattern(path, 14)
	h.shell("umount /etc/pve")

	h.t.Log("two backups while a node is down")
	for range 2 {
		h.must("volume_snapshot %s vzdump", guestDisk)
		h.must("volume_snapshot_delete %s vzdump", guestDisk)
		h.must("vdisk_alloc vms 100 raw vm-100-fleece-0 1024")
		h.must("vdisk_free vms:vm-100-fleece-0")
	}
	h.must("pvesm free %s", guestDisk)
	h.expectDisks("vms")
}

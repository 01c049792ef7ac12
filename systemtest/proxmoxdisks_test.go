package systemtest

import "strings"

func (h *proxmoxHost) checkTemplates(other *proxmoxHost) {
	other.activate("vms:vm-101-disk-0")
	h.expect("rename_volume vms:vm-101-disk-0 102", "rename_volume", "vms:vm-102-disk-0")
	other.activate("vms:vm-102-disk-0")
	other.shell("[ ! -L /dev/disk/cairn/${vms}.vm-101-disk-0 ]")
	other.must("deactivate_volumes [vms:vm-102-disk-0]")
	h.expectError("rename_volume vms:vm-102-disk-0 100 vm-100-disk-0", "")
	h.write(h.activate("vms:vm-102-disk-0"), 4)
	h.expect("vdisk_create_base vms:vm-102-disk-0", "create_base", "base-102-disk-0")
	const template = "vms:base-102-disk-0"
	h.expect("volume_has_feature clone "+template, "volume_has_feature", "1")
	h.runAsAdmin("snapshot create volume/${vms}.base-102-disk-0 before-restore-20270105-1200")
	other.expectError("vdisk_clone "+template+" 100", "restored")
	h.runAsAdmin("snapshot delete volume/${vms}.base-102-disk-0 template --yes")
	other.expect("vdisk_clone "+template+" 100", "clone_image", "vm-100-disk-1")
	clone := other.activate("vms:vm-100-disk-1")
	other.expectPattern(clone, 4)
	other.write(clone, 5)
	for _, host := range []*proxmoxHost{h, other} {
		path := host.activate(template)
		host.expectPattern(path, 4)
		host.shell("[ $(blockdev --getro %s) = 1 ]", path)
	}
	h.must("pvesm free %s", template)
	other.expectPattern(clone, 5)

	// The other host still has a link with the name of a disk that is created again.
	h.must("pvesm free vms:vm-100-disk-1")
	h.must("pvesm alloc vms 100 '' 4M")
	other.expectPattern(other.activate("vms:vm-100-disk-1"), 0)
	other.must("pvesm free vms:vm-100-disk-1")
	h.expectDisks("vms", "vm-100-disk-0")
}

func (h *proxmoxHost) checkSpecialDisks() {
	// Proxmox obtains the path of a cloud-init disk before it finds that the disk is missing.
	early := h.must("path vms:vm-300-cloudinit").resultsOf("path")[0].(string)
	h.expectError("activate_volumes [vms:vm-300-cloudinit]", "")
	h.expectError("volume_size_info vms:vm-300-cloudinit", "")
	for _, disk := range []struct {
		name string
		kib  int
	}{{"cloudinit", 4096}, {"disk-0", 128}, {"disk-1", 528}, {"state-Before_update-2", 1524 << 10}, {"fleece-0", 1025}} {
		h.must("vdisk_alloc vms 300 raw vm-300-%s %d", disk.name, disk.kib)
		path := h.activate("vms:vm-300-" + disk.name)
		h.expectSize(path, disk.kib<<10)
		if h.write(path, 6); disk.name == "cloudinit" {
			h.expectPattern(early, 6)
		}
		h.must("vdisk_free vms:vm-300-%s", disk.name)
	}
	h.mustRun(nil, "repository", "add", "offsite", "/media/offsite")
	h.mustRun(nil, "project", "set", "pve", "--backup-schedule", "1d", "--backup-to", "offsite", "--backup-keep", "1")
	// The next backup uses the name again.
	if o := h.must("vdisk_alloc vms 300 raw vm-300-fleece-0 1025"); !strings.Contains(o.stderr, "never expire") {
		h.t.Errorf("no warning about the backups of a fleecing disk: %q", o.stderr)
	}
	h.mustRun(nil, "project", "set", "pve", "--backup-schedule", "never")
	h.must("vdisk_free vms:vm-300-fleece-0")
	h.must("deactivate_volumes [vms:vm-300-fleece-0]")
	if bin := h.runCLI("volume", "list", "--deleted", "--project", "pve").stdout; !strings.Contains(bin, "vm-300-disk-0") || strings.Contains(bin, "fleece") {
		h.t.Errorf("the recycle bin has:\n%s", bin)
	}
}

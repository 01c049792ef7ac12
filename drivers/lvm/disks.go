package lvm

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/calls"
	"github.com/cairn-storage/cairn/drivers/tool"
)

// disks tracks the physical volumes of the volume group. Every command lists them with --devices.
// Otherwise LVM would scan all block devices, find the volume groups of guests, and hang on a
// volume that this machine both serves and uses.
type disks struct {
	configured []string // disks that the operator configured
	sys        string   // mount point of sysfs

	mu         sync.Mutex
	discovered []string
}

// dropDiscoveredDisks clears the cached list of discovered disks. It reports whether the next
// command will repeat the discovery, which is false if the operator configured the disks.
func (d *disks) dropDiscoveredDisks() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.discovered = nil
	return len(d.configured) == 0
}

// devicesArgsForVolumeGroup returns the --devices arguments for the volume group, discovering its
// disks if necessary.
func (d *disks) devicesArgsForVolumeGroup(o *op) ([]string, error) {
	paths, err := d.listPaths(o)
	return disksToDevicesArgs(paths), err
}

// ListDisks returns the paths of the volume group's disks. Each of them can slow the pool down,
// because LVM writes its metadata to all.
func (p *store) ListDisks(ctx context.Context) ([]string, error) {
	return calls.Do(ctx, &p.calls, "list the disks", func() ([]string, error) {
		paths, err := p.disks.listPaths(&op{store: p, ctx: ctx})
		return slices.Clone(paths), err
	})
}

func (d *disks) listPaths(o *op) ([]string, error) {
	if len(d.configured) > 0 {
		return d.configured, nil
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if len(d.discovered) == 0 {
		found, err := d.discoverGroupDisks(o)
		if err != nil {
			return nil, err
		}
		d.discovered = found
	}
	return d.discovered, nil
}

func disksToDevicesArgs(disks []string) []string {
	var args []string
	for _, disk := range disks {
		args = append(args, "--devices", disk)
	}
	return args
}

// discoverGroupDisks asks LVM which of the local disks belong to the volume group.
func (d *disks) discoverGroupDisks(o *op) ([]string, error) {
	local, err := listLocalDisks(d.sys)
	if err != nil {
		return nil, err
	}
	var parsed struct {
		Report []struct {
			Rows []struct {
				Disk  string `json:"pv_name"`
				Group string `json:"vg_name"`
			} `json:"pv"`
		} `json:"report"`
	}
	if len(local) > 0 {
		// pvs would wait for the lock of every volume group of the machine.
		out, err := o.runTool(tool.Cmd{Name: "pvs", Args: slices.Concat(disksToDevicesArgs(local), asJSON, []string{"--nolocking", "-o", "pv_name,vg_name"})})
		if err != nil {
			return nil, fmt.Errorf("disks: %w", err)
		}
		if err := json.Unmarshal(out, &parsed); err != nil {
			return nil, fmt.Errorf("disks: pvs: want a report as JSON, not %.100q: %w", out, errors.Join(err, cairn.ErrCorrupt))
		}
	}
	var found []string
	for _, report := range parsed.Report {
		for _, row := range report.Rows {
			// pvs lists a missing disk as "[unknown]". It is skipped here, and lvs reports it as
			// missing.
			if row.Group == o.group && filepath.IsAbs(row.Disk) {
				found = append(found, row.Disk)
			}
		}
	}
	if len(found) == 0 {
		return nil, fmt.Errorf("volume group %s: %w local to this machine; if it is on other disks, list them in pool.lvm.disks", o.group, errNoGroup)
	}
	return found, nil
}

// LocalDisks returns the paths of this machine's own disks and partitions. None is a user's volume.
func LocalDisks() ([]string, error) { return listLocalDisks("/sys") }

// listLocalDisks returns the disks and partitions that are local hardware, as opposed to devices
// served by this or another machine. It reads only sysfs.
func listLocalDisks(sys string) ([]string, error) {
	class := filepath.Join(sys, "class", "block")
	entries, err := os.ReadDir(class)
	if err != nil {
		return nil, fmt.Errorf("disks: %w", err)
	}
	var local []string
	for _, entry := range entries {
		if size, err := os.ReadFile(filepath.Join(class, entry.Name(), "size")); err != nil || strings.TrimSpace(string(size)) == "0" {
			continue // The device has disappeared or has no medium.
		}
		if isLocalDevice(filepath.Join(class, entry.Name())) {
			local = append(local, "/dev/"+entry.Name())
		}
	}
	return local, nil
}

// remotePathParts are substrings of a sysfs device path that show that the device is not local
// hardware, but an iSCSI session, a loopback target or network storage.
var remotePathParts = []string{"/session", "/tcm_loop", "/pseudo", "/rbd/", "/nvme-fabrics/"}

// isLocalDevice reports whether a block device is local hardware, or is built only from local
// hardware. It returns false if it cannot tell.
func isLocalDevice(device string) bool {
	sysPath, err := filepath.EvalSymlinks(device)
	if err != nil {
		return false
	}
	if !strings.Contains(sysPath, "/devices/virtual/") {
		return !slices.ContainsFunc(remotePathParts, func(part string) bool { return strings.Contains(sysPath, part) })
	}
	if _, err := os.Stat(filepath.Join(sysPath, "partition")); err == nil {
		return isLocalDevice(filepath.Dir(sysPath))
	}
	if strings.Contains(sysPath, "/nvme-subsystem/") {
		return isLocalNVMe(filepath.Dir(sysPath))
	}
	if uuid, err := os.ReadFile(filepath.Join(sysPath, "dm", "uuid")); err == nil && !isCryptOrMultipath(string(uuid)) {
		return false // The device is not a disk, but for example a logical volume.
	}
	below, err := os.ReadDir(filepath.Join(sysPath, "slaves"))
	if err != nil || len(below) == 0 {
		return false // The device is virtual, such as a loop device, an NBD client or a zvol.
	}
	return !slices.ContainsFunc(below, func(e os.DirEntry) bool { return !isLocalDevice(filepath.Join(sysPath, "slaves", e.Name())) })
}

// isCryptOrMultipath reports whether a device-mapper UUID belongs to an encryption or multipath
// layer, as opposed to a volume with user data.
func isCryptOrMultipath(uuid string) bool {
	return strings.HasPrefix(uuid, "CRYPT-") || strings.Contains(uuid, "mpath-")
}

// isLocalNVMe reports whether all controllers of an NVMe subsystem are attached by PCIe.
func isLocalNVMe(subsystem string) bool {
	paths, err := filepath.Glob(filepath.Join(subsystem, "nvme*", "transport"))
	return err == nil && len(paths) > 0 && !slices.ContainsFunc(paths, func(path string) bool {
		transport, err := os.ReadFile(path)
		return err != nil || strings.TrimSpace(string(transport)) != "pcie"
	})
}

package lvm

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/tool"
)

// dropUnavailableCapabilities removes the capabilities that need a kernel module or a tool which
// this machine lacks, and adds a warning for each cause.
func (o *op) dropUnavailableCapabilities(info drivers.Info) drivers.Info {
	if o.lacksSnapshotModule() {
		info.Lacks = append(info.Lacks, cairn.CapSnapshot, cairn.CapClone, cairn.CapRevert, cairn.CapReplicate, cairn.CapExchange)
		info.Notes = append(info.Notes, formatWarning("no snapshots, clones or replicas: the kernel module dm-snapshot is not loaded; run: modprobe dm-snapshot"))
	}
	if o.isThick() {
		return info
	}
	// Other errors, such as a timeout, do not prove that the tool is unusable.
	if err := o.checkThinDelta(); errors.Is(err, cairn.ErrNotSupported) {
		info.Lacks = append(info.Lacks, cairn.CapReplicate, cairn.CapExchange)
		info.Notes = append(info.Notes, formatWarning("no replicas or moves: %s", strings.TrimSuffix(err.Error(), ": "+cairn.ErrNotSupported.Error())))
	}
	return info
}

// lacksSnapshotModule reports whether dm-snapshot is certainly not in the kernel. "lvcreate -s"
// requires the module even for thin snapshots. sysfs lists the module even if it is built in,
// because it has parameters.
func (s *store) lacksSnapshotModule() bool {
	_, err := os.Stat(filepath.Join(s.disks.sys, "module", "dm_snapshot"))
	return errors.Is(err, fs.ErrNotExist)
}

// loadSnapshotModule loads dm-snapshot at startup, as LVM would for the first snapshot. It fails
// under a systemd unit that forbids loading modules, and Info then warns.
func (o *op) loadSnapshotModule() {
	if !o.lacksSnapshotModule() {
		return
	}
	if _, err := o.runner.Run(o.ctx, tool.Cmd{Name: "modprobe", Args: []string{"dm-snapshot"}}); err != nil {
		o.log.Warn("lvm: cannot load the kernel module dm-snapshot", "pool", o.poolID, "error", err)
	}
}

// faultyThinDelta matches the output of thin_delta -V for the faulty versions 1.0.0 to 1.0.5.
// Version 1.0.0 wrongly prints "thin_delta 0.9.0". The real version 0.9.0 prints only "0.9.0" and
// does not match.
var faultyThinDelta = regexp.MustCompile(`^(thin_delta 0\.9\.0|(thin_delta )?1\.0\.[0-5])($|\D)`)

// checkThinDelta returns cairn.ErrNotSupported if thin_delta is missing or can report changed
// blocks as equal. Only success is cached, so an upgrade takes effect without a restart.
func (o *op) checkThinDelta() error {
	if o.hasThinDelta.Load() {
		return nil
	}
	out, err := o.runTool(tool.Cmd{Name: "thin_delta", Args: []string{"-V"}})
	version := strings.TrimSpace(string(out))
	switch {
	case errors.Is(err, cairn.ErrNotSupported):
		return fmt.Errorf("thin_delta is not installed; run: apt-get install thin-provisioning-tools: %w", cairn.ErrNotSupported)
	case err != nil:
		return err
	case faultyThinDelta.MatchString(version):
		return fmt.Errorf("thin_delta 1.0.0 to 1.0.5 can miss changed blocks; upgrade thin-provisioning-tools to 1.0.6 or later: %w", cairn.ErrNotSupported)
	}
	o.hasThinDelta.Store(true)
	return nil
}

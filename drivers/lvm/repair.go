package lvm

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/tool"
)

// stuckPoolPattern matches LVM's error for a thin pool that is blocked by a half-created volume. A
// killed command created the volume in the kernel, but did not record that in LVM's metadata. LVM
// retries the creation before every other change to the pool, and fails each time.
var stuckPoolPattern = regexp.MustCompile(`already contains? thin device with device_id ([0-9]+)`)

// orphanedCOWPattern matches LVM's error after a command was killed between creating the
// copy-on-write device of a thick snapshot and recording the snapshot. LVM then cannot create a
// snapshot of that name.
var orphanedCOWPattern = regexp.MustCompile(`create ioctl on (\S+-cow) \S+ failed: Device or resource busy`)

// recoverAfterRestart repairs the state left by the previous process. It resumes devices that
// killed commands left suspended, and deactivates snapshots that are no longer being read.
func (o *op) recoverAfterRestart() error {
	all, err := o.listVolumes() // LVM waits here for any modifying command that is still running.
	if err != nil {
		return err
	}
	volumes, snapshots, err := o.listActiveVolumes(all)
	if err != nil {
		return err
	}
	anySuspended := isSuspended("/dev/mapper/" + o.poolDeviceMapperName("-tpool"))
	for _, v := range volumes {
		anySuspended = anySuspended || isSuspended(v.Path)
	}
	if anySuspended {
		if err := o.resumeDevices(volumes); err != nil {
			return o.repairAfterKilledCommand(err)
		}
	}
	if o.isThick() { // Thick snapshots are activated together with their origin.
		o.reactivateSnapshotOrigins(all)
		return nil
	}
	if len(snapshots) == 0 {
		return nil
	}
	for _, v := range snapshots {
		if err := o.unmountSnapshot(v.Name); err != nil {
			return err
		}
	}
	err = o.runLVM("lvchange", append([]string{"-a", "n"}, o.lvPaths(snapshots)...)...)
	if errors.Is(err, cairn.ErrInUse) {
		return nil // Some of the snapshots are still in use, so leave them active.
	}
	return err
}

// listActiveVolumes returns the managed replicas and snapshots that are active.
func (o *op) listActiveVolumes(all listing) (replicas, snapshots []volume, err error) {
	for _, v := range all.volumes {
		isActive, err := v.isActive()
		switch {
		case err != nil:
			return nil, nil, err
		case !isActive || v.Pool != o.thin || len(v.tags) == 0:
		case v.tags["snapshot"] != "":
			snapshots = append(snapshots, v)
		default:
			replicas = append(replicas, v)
		}
	}
	return replicas, snapshots, nil
}

func (o *op) lvPaths(volumes []volume) []string {
	var paths []string
	for _, v := range volumes {
		paths = append(paths, o.lvPath(v.Name))
	}
	return paths
}

// resumeDevices resumes devices that a killed command left suspended. Other devices are unaffected.
func (o *op) resumeDevices(volumes []volume) error {
	if len(volumes) == 0 {
		return nil
	}
	o.log.Warn("lvm: a command was killed; resuming the volumes that it may have left suspended", "pool", o.poolID)
	return o.runLVMWithoutRepair("lvchange", append([]string{"--refresh"}, o.lvPaths(volumes)...)...)
}

// repairAfterKilledCommand inspects the error of an LVM command. If this command or an earlier one
// was killed, it repairs the damage. It returns the error to report.
func (o *op) repairAfterKilledCommand(cmdErr error) error {
	exit, ok := errors.AsType[*tool.ExitError](cmdErr)
	if !ok {
		return cmdErr
	}
	if match := stuckPoolPattern.FindSubmatch(exit.Stderr); match != nil {
		return o.unblockThinPool(cmdErr, string(match[1]))
	}
	if match := orphanedCOWPattern.FindSubmatch(exit.Stderr); match != nil {
		c := tool.Cmd{Name: "dmsetup", Args: []string{"remove", string(match[1])}, Steady: true}
		err := o.runModifyingStep(c.String(), func() error {
			_, err := o.runTool(c)
			return err
		})
		return errors.Join(fmt.Errorf("%w; removed that device, which a killed command had left; try again: %w", cmdErr, cairn.ErrUnavailable), err)
	}
	if exit.Code >= 0 {
		return cmdErr
	}
	all, err := o.listVolumes()
	if err != nil {
		return errors.Join(cmdErr, err)
	}
	volumes, _, err := o.listActiveVolumes(all)
	if err == nil {
		err = o.resumeDevices(volumes)
	}
	return errors.Join(fmt.Errorf("%w: %w", cmdErr, cairn.ErrUnknownOutcome), err)
}

// unblockThinPool removes a half-created volume that makes all changes to the thin pool fail.
// thinID is the volume's device ID. If the volume was ever complete, it is left for the operator to
// handle.
func (o *op) unblockThinPool(cmdErr error, thinID string) error {
	all, err := o.listVolumes()
	if err != nil {
		return errors.Join(cmdErr, err)
	}
	at := slices.IndexFunc(all.volumes, func(v volume) bool { return v.Pool == o.thin && strconv.FormatInt(int64(v.Thin), 10) == thinID })
	if at < 0 || all.volumes[at].tags["state"] != stateCreating {
		return cmdErr
	}
	incomplete := all.volumes[at].Name
	o.log.Warn("lvm: removing an incomplete volume that a killed command left and that blocks the thin pool", "pool", o.poolID, "volume", incomplete)
	if err := o.sendThinPoolMessage("delete " + thinID); err != nil {
		return errors.Join(cmdErr, err)
	}
	if err := o.runLVMWithoutRepair("lvremove", "-f", o.lvPath(incomplete)); err != nil {
		return errors.Join(cmdErr, err)
	}
	return fmt.Errorf("%w; the incomplete volume that blocked it is removed now, so try again: %w", cmdErr, cairn.ErrUnavailable)
}

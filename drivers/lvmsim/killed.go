package lvmsim

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"syscall"

	"github.com/cairn-storage/cairn/drivers/tool"
)

// Moment is a point during lvcreate at which the command can be killed.
type Moment int

// Points at which lvcreate can be killed. Whole means that it runs to completion.
const (
	Whole Moment = iota
	// BeforeCut kills lvcreate after it has added the volume to LVM's metadata, but before the
	// kernel has created it. LVM creates the volume at its next change to the thin pool.
	BeforeCut
	// BeforeValid kills lvcreate after the kernel has created the volume, but before LVM has
	// recorded the creation. If the volume is a snapshot, all later changes to the thin pool fail.
	BeforeValid
)

// KillNext kills the next lvcreate at the given point. If it creates a snapshot, the origin volume
// stays suspended. Until lvchange --refresh resumes the origin, every other modifying command fails
// as not simulated. Unlike a real suspended device, the volume's file does not block I/O.
func (l *LVM) KillNext(at Moment) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.faults.kill = at
}

// simulateKilledCreate leaves the new volume's origin suspended, and returns the error of a command
// killed by SIGKILL.
func simulateKilledCreate(c tool.Cmd, created *volume) error {
	if created.origin != nil {
		created.origin.suspended = true
	}
	err := tool.NewExitError(c, -1, nil, nil)
	err.Signal = syscall.SIGKILL
	return err
}

// checkNotSuspended rejects commands that would hang on a suspended volume.
func (l *LVM) checkNotSuspended(run *call) error {
	for _, v := range l.volumes {
		if v.suspended && !run.isReadOnly() && len(run.options["--refresh"]) == 0 {
			return notSimulatedError("%s while %s is suspended", run.cmd, v.name)
		}
	}
	return nil
}

// refreshVolume resumes a suspended volume. For any other active volume, LVM first applies the
// pending changes to the thin pool, and then suspends and resumes the volume.
func (l *LVM) refreshVolume(run *call, v *volume) error {
	switch {
	case v.isPool():
		return notSimulatedError("%s", run.cmd)
	case v.suspended:
		v.suspended = false
		run.printWarning("Attempted to decrement suspended device counter below zero.")
	case v.active:
		return l.completeKilledLVCreate(fmt.Sprintf("Failed to suspend %s/%s.", l.group.Name, v.name))
	}
	return nil
}

// completeKilledLVCreate completes the thin pool changes that a killed command left unfinished. If
// that is impossible, it returns LVM's error message with the given lines appended.
func (l *LVM) completeKilledLVCreate(why ...string) error {
	for _, v := range l.volumes {
		switch {
		case v.killedAt == BeforeValid && v.origin == nil:
			v.killedAt = Whole
		case v.killedAt == BeforeCut:
			file, err := l.createBackingFile(v.size, v.origin)
			if err := errors.Join(err, os.Remove(v.file)); err != nil {
				return err
			}
			v.file, v.killedAt = file, Whole
		case v.killedAt == BeforeValid:
			return newCommandError(append([]string{
				"device-mapper: message ioctl on  (253:0) failed: File exists",
				fmt.Sprintf("Failed to process message \"create_snap %d %d\".", v.thinID, v.origin.thinID),
				fmt.Sprintf("Thin pool %s (253:0) already contain thin device with device_id %d.", l.poolDeviceMapperName("-tpool"), v.thinID),
				fmt.Sprintf("Manual intervention may be required to remove device dev_id=%d in thin pool metadata.", v.thinID),
				fmt.Sprintf("Optionally new thin volume with device_id=%d can be manually added into a volume group.", v.thinID),
				"WARNING: When uncertain how to do this, contact support!",
			}, why...)...)
		}
	}
	return nil
}

// deleteThinDevice simulates dmsetup message POOL 0 "delete ID", which removes a volume from the
// kernel's thin pool.
func (l *LVM) deleteThinDevice(run *call, reject func(string) error) error {
	at := slices.IndexFunc(l.volumes, func(v *volume) bool { return fmt.Sprintf("delete %d", v.thinID) == run.args[3] })
	switch {
	case !strings.HasPrefix(run.args[3], "delete "):
		return notSimulatedError("%s", run.cmd)
	case at < 0:
		return reject("No data available")
	case l.volumes[at].active:
		return reject("Device or resource busy")
	case l.volumes[at].killedAt != BeforeValid:
		return notSimulatedError("%s of a volume that LVM considers complete", run.cmd)
	}
	l.volumes[at].killedAt = BeforeCut
	return nil
}

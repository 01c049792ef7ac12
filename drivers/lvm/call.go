package lvm

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"syscall"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/calls"
	"github.com/cairn-storage/cairn/drivers/tool"
)

// op holds the context and the replica ID of one driver call.
type op struct {
	*store
	ctx context.Context
	id  cairn.ReplicaID
	// isNonblocking makes commands fail with errLocked instead of waiting for LVM's locks.
	isNonblocking bool
}

// runWithReplicaLock runs f, which may modify the replica, under the replica's lock.
func runWithReplicaLock[T any](ctx context.Context, p *store, id cairn.ReplicaID, what string, f func(*op) (T, error)) (T, error) {
	return calls.Change(ctx, &p.calls, id, what, func() (T, error) { return f(&op{store: p, ctx: ctx, id: id}) })
}

// runWithReplicaLockNoResult is like runWithReplicaLock for a function that returns only an error.
func runWithReplicaLockNoResult(ctx context.Context, p *store, id cairn.ReplicaID, what string, f func(*op) error) error {
	_, err := runWithReplicaLock(ctx, p, id, what, func(o *op) (struct{}, error) { return struct{}{}, f(o) })
	return err
}

// runReadOnlyCall runs the read-only function f. An empty ID stands for the pool itself.
func runReadOnlyCall[T any](ctx context.Context, p *store, id cairn.ReplicaID, what string, f func(*op) (T, error)) (T, error) {
	return calls.Inspect(ctx, &p.calls, id, what, func() (T, error) { return f(&op{store: p, ctx: ctx, id: id}) })
}

// lvPath returns the "group/name" path by which LVM's tools identify a logical volume.
func (p *store) lvPath(name string) string { return p.group + "/" + name }

// runModifyingStep runs one step that modifies the storage. All modifications go through it. It
// returns without running the step if the context is done.
func (o *op) runModifyingStep(name string, change func() error) error {
	if err := o.ctx.Err(); err != nil {
		return err
	}
	return o.step(name, change)
}

// runLVM runs a modifying LVM command. If the failure shows damage from a killed command, runLVM
// repairs it so that the next call can succeed.
func (o *op) runLVM(name string, args ...string) error {
	return o.repairAfterKilledCommand(o.runLVMWithoutRepair(name, args...))
}

// runLVMWithoutRepair runs a modifying LVM command. The command is never killed, because that would
// leave devices suspended and their users hanging. The next LVM command waits for it, because LVM
// locks its metadata.
func (o *op) runLVMWithoutRepair(name string, args ...string) error {
	_, err := o.runLVMForWarnings(name, args...)
	return err
}

// runLVMForWarnings is like runLVMWithoutRepair, but returns the stderr of a command that succeeds.
func (o *op) runLVMForWarnings(name string, args ...string) (warnings []byte, err error) {
	if err := o.checkChangeIsSafe(name, args); err != nil {
		return nil, err
	}
	deviceArgs, err := o.disks.devicesArgsForVolumeGroup(o)
	if err != nil {
		return nil, err
	}
	// LVM would copy the volume group's metadata to /etc/lvm/archive for every sync point.
	args = addSetting(args, "backup/archive=0")
	c := tool.Cmd{Name: name, Args: slices.Concat(deviceArgs, o.addLockSetting(args)), Steady: true}
	err = o.runModifyingStep(c.String(), func() error {
		result, err := o.runner.Run(o.ctx, c)
		warnings = result.Stderr
		return messages.Diagnose(err)
	})
	return warnings, err
}

func (o *op) addLockSetting(args []string) []string {
	if !o.isNonblocking {
		return args
	}
	return addSetting(args, "global/wait_for_locks=0")
}

// addSetting extends an existing --config option, because LVM accepts only one.
func addSetting(args []string, setting string) []string {
	at := slices.Index(args, "--config")
	if at < 0 {
		return slices.Concat([]string{"--config", setting}, args)
	}
	args = slices.Clone(args)
	args[at+1] += " " + setting
	return args
}

// runTool runs a command and maps known error messages to sentinel errors.
func (o *op) runTool(c tool.Cmd) ([]byte, error) {
	result, err := o.runner.Run(o.ctx, c)
	return result.Stdout, messages.Diagnose(err)
}

// checkName returns an error unless name is valid as a single LVM name.
func checkName(what, name string) error {
	return cairn.CheckName(what, strings.ReplaceAll(name, "+", "-"))
}

// Errors that runTool derives from the messages of the tools.
var (
	// errVolumeNotFound means that LVM reports no such logical volume.
	errVolumeNotFound = errors.New("is not in the volume group")
	// errNoGroup means that none of the disks that LVM may read belongs to the volume group.
	errNoGroup = fmt.Errorf("not found on any disk: %w", cairn.ErrUnavailable)
	// errResizeDenied means that the process lacks the capability that the kernel requires to
	// extend a mounted ext4.
	errResizeDenied = fmt.Errorf("the server needs the capability CAP_SYS_RESOURCE for this: %w", cairn.ErrDenied)
	errMetadataFull = fmt.Errorf("the metadata area of the volume group is full; delete snapshots, or move volumes to another group: %w", cairn.ErrNoSpace)
	errWriteFailed  = fmt.Errorf("a disk has failed a write: %w", cairn.ErrUnavailable)
	errLocked       = fmt.Errorf("another LVM command holds the lock: %w", syscall.EAGAIN)
	errNoTarget     = fmt.Errorf("a kernel module is not loaded; run: modprobe -a dm-snapshot dm-thin-pool: %w", cairn.ErrUnavailable)
	errOriginActive = errors.New("another program has activated the volume")
	// errThinIDsExhausted means that LVM has assigned maxThinID.
	errThinIDsExhausted = fmt.Errorf("LVM has no device IDs left in this thin pool; move its volumes to a new one: %w", cairn.ErrNoSpace)
)

// writeFailure captures the disk that has failed a write of LVM's metadata.
var writeFailure = regexp.MustCompile(`Error writing device (\S+) at \d+`)

// messages maps known messages of LVM 2.03 in the C locale to errors, the most specific first. Any
// other message remains a plain error and never counts as "not found" or as success.
var messages = tool.Messages{
	{regexp.MustCompile(`flock failed: Resource temporarily unavailable`), errLocked},
	{regexp.MustCompile(`Volume group "[^"]*" not found`), errNoGroup},
	{regexp.MustCompile(`Multiple VGs found with the same name`), duplicateGroupError{}},
	{regexp.MustCompile(`(?i)while PVs are missing|is missing PVs|Couldn't find device with uuid`), cairn.ErrUnavailable},
	{regexp.MustCompile(`^device-mapper: message ioctl on \S+ +failed: Device or resource busy`), cairn.ErrInUse},
	{regexp.MustCompile(`Permission denied to resize filesystem`), errResizeDenied},
	{regexp.MustCompile(`Required device-mapper target\(s\) not detected`), errNoTarget},
	{regexp.MustCompile(`exceeds maximum metadata size|too large for circular buffer`), errMetadataFull},
	{regexp.MustCompile(`(?i)permission denied|operation not permitted`), cairn.ErrDenied},
	{regexp.MustCompile(`Logical volume \S+ (in use|is used by another device)|contains a filesystem in use`), cairn.ErrInUse},
	{regexp.MustCompile(`already exists in volume group`), cairn.ErrExists},
	{regexp.MustCompile(`Names (starting|including) "[^"]*" are reserved|invalid characters|name "[^"]*" is too long|is invalid`), cairn.ErrInvalid},
	{regexp.MustCompile(`(?i)free space in (thin )?pool \S+ reached threshold|insufficient (suitable )?(free|allocatable) (space|extents)|No space left on device`), cairn.ErrNoSpace},
	{writeFailure, errWriteFailed},
	{regexp.MustCompile(`origin volumes can be resized only while inactive`), errOriginActive},
	{regexp.MustCompile(`Cannot find free device_id`), errThinIDsExhausted},
	{regexp.MustCompile(`Failed to find logical volume|Logical volume \S+ not found in volume group|Existing logical volume "[^"]*" not found|Snapshot origin LV \S+ not found`), errVolumeNotFound},
}

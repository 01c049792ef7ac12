package lvm

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/calls"
	"github.com/cairn-storage/cairn/drivers/tool"
)

// op is one call on the pool: its context, and the replica that it is about.
type op struct {
	*store
	ctx context.Context
	id  cairn.ReplicaID
}

// call runs f, which may change the replica.
func call[T any](ctx context.Context, p *store, id cairn.ReplicaID, what string, f func(*op) (T, error)) (T, error) {
	return calls.Change(ctx, &p.calls, id, what, func() (T, error) { return f(&op{store: p, ctx: ctx, id: id}) })
}

// change is call for what returns no value.
func change(ctx context.Context, p *store, id cairn.ReplicaID, what string, f func(*op) error) error {
	_, err := call(ctx, p, id, what, func(o *op) (struct{}, error) { return struct{}{}, f(o) })
	return err
}

// look runs f, which only looks. The ID "" is the pool itself.
func look[T any](ctx context.Context, p *store, id cairn.ReplicaID, what string, f func(*op) (T, error)) (T, error) {
	return calls.Look(ctx, &p.calls, id, what, func() (T, error) { return f(&op{store: p, ctx: ctx, id: id}) })
}

// path is how the tools name a logical volume.
func (p *store) path(name string) string { return p.group + "/" + name }

// do is the only way to change the storage. A call whose context has ended takes no further step.
func (o *op) do(name string, change func() error) error {
	if err := o.ctx.Err(); err != nil {
		return err
	}
	return o.step(name, change)
}

// change runs a tool of LVM that changes something. If the thin pool is stuck it is mended, for the next call.
func (o *op) change(name string, args ...string) error { return o.mend(o.tool(name, args...)) }

// tool runs a tool of LVM that changes something. One that was killed would leave devices suspended, with everybody who uses them. Whoever looks
// next waits for it, for LVM locks its metadata.
func (o *op) tool(name string, args ...string) error {
	on, err := o.disks.of(o)
	if err != nil {
		return err
	}
	c := tool.Cmd{Name: name, Args: slices.Concat(on, withoutArchive(args)), Steady: true}
	return o.do(c.String(), func() error {
		_, err := o.run(c)
		return err
	})
}

// withoutArchive keeps LVM from copying all metadata of the volume group to /etc/lvm/archive, which it
// would do for every sync point. LVM accepts --config only once.
func withoutArchive(args []string) []string {
	const setting = "backup/archive=0"
	at := slices.Index(args, "--config")
	if at < 0 {
		return slices.Concat([]string{"--config", setting}, args)
	}
	args = slices.Clone(args)
	args[at+1] += " " + setting
	return args
}

// run runs a tool and gives its failure the meaning that its message has.
func (o *op) run(c tool.Cmd) ([]byte, error) {
	result, err := o.runner.Run(o.ctx, c)
	return result.Stdout, messages.Diagnose(err)
}

// checkName refuses what is not one name of LVM.
func checkName(what, name string) error {
	return cairn.CheckName(what, strings.ReplaceAll(name, "+", "-"))
}

// What callers within this package look for.
var (
	// errGone: the tool says that there is no such logical volume.
	errGone = errors.New("is not in the volume group")
	// errNoGroup: none of the disks that LVM may read has the volume group.
	errNoGroup = fmt.Errorf("no disk has it: %w", cairn.ErrUnavailable)
	// errExtend: the kernel extends an ext4 in use only for who may exceed quotas.
	errExtend       = fmt.Errorf("the server needs the capability CAP_SYS_RESOURCE for this: %w", cairn.ErrDenied)
	errMetadataFull = fmt.Errorf("the metadata area of the volume group is full; delete snapshots, or move volumes to another group: %w", cairn.ErrNoSpace)
	errNoTarget     = fmt.Errorf("a kernel module is not loaded; run: modprobe -a dm-snapshot dm-thin-pool: %w", cairn.ErrUnavailable)
	// errNumbers: see lastNumber.
	errNumbers = fmt.Errorf("LVM has no number left for a volume of this thin pool; move its volumes to a new one: %w", cairn.ErrNoSpace)
)

// messages are the texts of LVM 2.03 in the C locale that this package knows, the more telling first. Whatever else a tool says is an
// error of its own: it is neither absence nor success.
var messages = tool.Messages{
	{regexp.MustCompile(`Volume group "[^"]*" not found`), errNoGroup},
	{regexp.MustCompile(`(?i)while PVs are missing|is missing PVs|Couldn't find device with uuid`), cairn.ErrUnavailable},
	{regexp.MustCompile(`^device-mapper: message ioctl on \S+ +failed: Device or resource busy`), cairn.ErrInUse},
	{regexp.MustCompile(`Permission denied to resize filesystem`), errExtend},
	{regexp.MustCompile(`Required device-mapper target\(s\) not detected`), errNoTarget},
	{regexp.MustCompile(`exceeds maximum metadata size|too large for circular buffer`), errMetadataFull},
	{regexp.MustCompile(`(?i)permission denied|operation not permitted`), cairn.ErrDenied},
	{regexp.MustCompile(`Logical volume \S+ (in use|is used by another device)|contains a filesystem in use`), cairn.ErrInUse},
	{regexp.MustCompile(`already exists in volume group`), cairn.ErrExists},
	{regexp.MustCompile(`Names (starting|including) "[^"]*" are reserved|invalid characters|name "[^"]*" is too long|is invalid`), cairn.ErrInvalid},
	{regexp.MustCompile(`(?i)free space in (thin )?pool \S+ reached threshold|insufficient (suitable )?(free|allocatable) (space|extents)|No space left on device`), cairn.ErrNoSpace},
	{regexp.MustCompile(`Cannot find free device_id`), errNumbers},
	{regexp.MustCompile(`Failed to find logical volume|Logical volume \S+ not found in volume group|Existing logical volume "[^"]*" not found|Snapshot origin LV \S+ not found`), errGone},
}

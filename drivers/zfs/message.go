package zfs

import (
	"errors"
	"fmt"
	"regexp"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/tool"
)

// Errors that this package handles internally. Some wrap a sentinel error of package cairn, which
// callers see if the error is passed on.
var (
	// errNoDataset means that zfs reports no such dataset. zfs also reports this error for every
	// dataset of a zpool that is not imported. It is therefore converted to cairn.ErrNotFound only
	// after the pool's dataset has been read successfully.
	errNoDataset = errors.New("dataset does not exist")
	// errNotImported means that the kernel knows no zpool of that name.
	errNotImported = fmt.Errorf("no such pool, or ZFS is not loaded: %w", cairn.ErrUnavailable)
	// errTooSmall means that a limit is below the space in use.
	errTooSmall = fmt.Errorf("size is below the space in use: %w", cairn.ErrDataLoss)
	// errNotRemounted means that a property was set but could not be applied to the existing mount.
	errNotRemounted = fmt.Errorf("property is set, but the existing mount was not updated: %w", cairn.ErrInUse)
	// errStreamRejected is EINVAL from a resumable receive, for which zfs blames the kernel's version.
	errStreamRejected = errors.New("ZFS has rejected the stream")
	// errStreamOverQuota means that a stream exceeds a quota or the refquota.
	errStreamOverQuota = fmt.Errorf("%w", cairn.ErrNoSpace)
	// errRenamed means that one of a replica's datasets was renamed while the replica was being
	// read.
	errRenamed = errors.New("changed while it was being read")
	// errAlreadyPresent and errNotPresent mean that a hold, bookmark or mount already exists, or
	// does not exist.
	errAlreadyPresent = errors.New("already exists")
	errNotPresent     = errors.New("does not exist")
)

// messages maps error texts of OpenZFS 2.1 and 2.2 in the C locale to errors, the most specific
// first. Any other text remains an unclassified error, which means neither absence nor success.
var messages = tool.Messages{
	// Pool availability and permissions.
	{regexp.MustCompile(`^cat: /proc/spl/kstat/zfs/[^/]*/state: No such file or directory`), errNotImported},
	{regexp.MustCompile(`pool I/O is currently suspended`), cairn.ErrUnavailable},
	{regexp.MustCompile(`(?m)^cannot open '[^']*': (no such pool|pool is unavailable)`), cairn.ErrUnavailable},
	{regexp.MustCompile(`one or more devices is currently unavailable`), cairn.ErrUnavailable},
	{regexp.MustCompile(`ZFS modules (are not loaded|cannot be auto-loaded)|Unable to open /dev/zfs`), cairn.ErrUnavailable},
	{regexp.MustCompile(`(?i)permission denied|must be run as root`), cairn.ErrDenied},
	// Errors of zfs send and zfs receive.
	{regexp.MustCompile(`contains partially-complete state from "zfs receive -s"`), cairn.ErrPrecondition},
	{regexp.MustCompile(`has been modified\s+since most recent snapshot`), cairn.ErrPrecondition},
	{regexp.MustCompile(`most recent snapshot of .+ does not\s+match incremental source`), cairn.ErrPrecondition},
	{regexp.MustCompile(`space quota exceeded`), errStreamOverQuota},
	{regexp.MustCompile(`cannot resume send: .*(no longer exists|no longer the same snapshot)`), cairn.ErrNotFound},
	{regexp.MustCompile(`cannot resume send: .*(resume token is corrupt|unsupported)`), cairn.ErrInvalid},
	{regexp.MustCompile(`destination '[^']*' exists\s+must specify -F`), cairn.ErrExists},
	{regexp.MustCompile(`destination '[^']*' does not exist`), cairn.ErrPrecondition},
	{regexp.MustCompile(`invalid (backup )?stream|stream is not a valid`), cairn.ErrInvalid},
	{regexp.MustCompile(`kernel modules must be upgraded to receive this stream`), errStreamRejected},
	// Errors about mounts that are in use.
	{regexp.MustCompile(`property may be set but unable to remount filesystem`), errNotRemounted},
	// Dependencies between datasets and snapshots.
	{regexp.MustCompile(`(file system|filesystem|volume|snapshot) has (dependent clones|children)`), cairn.ErrInUse},
	{regexp.MustCompile(`(dataset|pool|target|device) is busy|pool or dataset is busy`), cairn.ErrInUse},
	{regexp.MustCompile(`more recent snapshots or bookmarks exist`), cairn.ErrPrecondition},
	// Errors about holds, bookmarks and mounts.
	{regexp.MustCompile(`tag already exists on this dataset|bookmark exists|filesystem already mounted`), errAlreadyPresent},
	{regexp.MustCompile(`no such tag on this dataset`), errNotPresent},
	// Errors about space and quotas.
	{regexp.MustCompile(`size is less than current used or reserved space`), errTooSmall},
	{regexp.MustCompile(`(?i)out of space|size is greater than available space|no space left on device|quota exceeded`), cairn.ErrNoSpace},
	// Errors about names, property values and encryption keys.
	{regexp.MustCompile(`dataset already exists`), cairn.ErrExists},
	{regexp.MustCompile(`name is too long|invalid character|bad property list|invalid property|must be one of|bad numeric value|must be power of 2`), cairn.ErrInvalid},
	{regexp.MustCompile(`(?i)key load error|incorrect key|encryption key not loaded|key must be loaded|key is not loaded`), cairn.ErrUnavailable},
	{regexp.MustCompile(`(?m)^cannot (open|create) '[^']*': (dataset|no such pool|parent) does not exist|could not find any snapshots to destroy|^bookmark '[^']*' does not exist`), errNoDataset},
}

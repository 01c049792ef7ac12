package btrfs

import (
	"regexp"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/tool"
)

// messages maps error texts of btrfs-progs 6.2 to errors, the most specific first. No text proves
// that a subvolume is absent; the driver asks the kernel instead. Any other text remains an
// unclassified error.
var messages = tool.Messages{
	// Errors of btrfs send and btrfs receive.
	{regexp.MustCompile(`cannot find parent subvolume|parent subvol is not reachable`), cairn.ErrPrecondition},
	{regexp.MustCompile(`unexpected header`), cairn.ErrInvalid},
	// A long path fails with ENAMETOOLONG (36), or with ENOMEM (12) on older kernels.
	{regexp.MustCompile(`send ioctl failed with -(36|12)`), errPathTooLong},
	{regexp.MustCompile(`stream (requires|version) .*(newer|not supported)`), cairn.ErrUpgrade},
	// File system errors.
	{regexp.MustCompile(`(?i)not a btrfs filesystem`), cairn.ErrUnavailable},
	{regexp.MustCompile(`quotas? not enabled`), cairn.ErrPrecondition},
	{regexp.MustCompile(`No space left on device|Disk quota exceeded`), cairn.ErrNoSpace},
	{regexp.MustCompile(`Read-only file system`), cairn.ErrUnavailable},
	{regexp.MustCompile(`Permission denied|Operation not permitted`), cairn.ErrDenied},
	// Conflicts with existing objects.
	{regexp.MustCompile(`target path already exists|File exists`), cairn.ErrExists},
	{regexp.MustCompile(`destroy subvolume/snapshot: Directory not empty|Device or resource busy`), cairn.ErrInUse},
}

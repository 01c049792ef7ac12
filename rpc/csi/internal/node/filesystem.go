package node

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/disk"
	"github.com/cairn-storage/cairn/drivers/tool"
	"github.com/cairn-storage/cairn/internal/xfs"
	"github.com/cairn-storage/cairn/rpc/csi/internal/plugin"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// blankLength is how many bytes at each end of a new volume must be zero. The signatures of file
// systems, partition tables, RAID and encryption all lie there.
const blankLength = 1 << 20

// superblock is what the first bytes of a device say about its file system.
type superblock struct {
	fileSystem string // "" if there is no complete ext4 or XFS
	size       int64
}

// parseSuperblock reads struct xfs_dsb or struct ext4_super_block. It replaces blkid, whose exit
// code is the same for an empty device and an unreadable one.
func parseSuperblock(head []byte) superblock {
	if len(head) < 2048 {
		return superblock{}
	}
	const xfsInProgress = 126 // mkfs.xfs clears this byte last. mke2fs writes its superblock last.
	if bytes.HasPrefix(head, []byte("XFSB")) && head[xfsInProgress] == 0 {
		return superblock{plugin.XFS, int64(binary.BigEndian.Uint32(head[4:])) * int64(binary.BigEndian.Uint64(head[8:]))}
	}
	ext := head[1024:]
	if binary.LittleEndian.Uint16(ext[0x38:]) != 0xEF53 {
		return superblock{}
	}
	blocks := int64(binary.LittleEndian.Uint32(ext[0x4:])) | int64(binary.LittleEndian.Uint32(ext[0x150:]))<<32
	return superblock{plugin.Ext4, blocks << (10 + binary.LittleEndian.Uint32(ext[0x18:]))}
}

// needsFormat decides whether a device gets a new file system. state is the volume's
// plugin.StateKey. It returns an error if the device can be neither mounted nor safely formatted.
func needsFormat(device blockDevice, state string) (bool, error) {
	isBlank := !slices.ContainsFunc(slices.Concat(device.head, device.tail), func(b byte) bool { return b != 0 })
	switch {
	case parseSuperblock(device.head).fileSystem != "":
		return false, nil
	case state == plugin.StateFormatting, state == plugin.StateNew && isBlank:
		return true, nil
	case isBlank:
		return false, fmt.Errorf("has no file system, and is not known to be new; if it has no data, set its metadata %s=%s with cairn volume set: %w",
			plugin.StateKey, plugin.StateNew, cairn.ErrPrecondition)
	}
	return false, fmt.Errorf("contains data, but no ext4 or xfs; it is not formatted; use volume mode Block, or repair it: %w", cairn.ErrPrecondition)
}

// mkfs fixes the features to those of Linux 5.10, whatever the tools' defaults are.
func mkfs(ctx context.Context, fileSystem, device string) error {
	if fileSystem == plugin.XFS {
		options, err := xfs.CompatibleOptions(ctx, tool.NewMachine())
		if err != nil {
			return err
		}
		return run(ctx, tool.Cmd{Name: "mkfs.xfs", Args: append(options,
			"-f", "-q", "-K", "-m", "crc=1,finobt=1,reflink=1,bigtime=1,inobtcount=1,rmapbt=0", "-i", "sparse=1", device,
		)})
	}
	return run(ctx, tool.Cmd{Name: "mkfs.ext4", Args: []string{
		"-F", "-q", "-b", "4096", "-I", "256", "-i", "16384", "-m", "0", "-E", "nodiscard", "-O",
		"none,has_journal,ext_attr,resize_inode,dir_index,filetype,extent,64bit,flex_bg,sparse_super,large_file,huge_file,dir_nlink,extra_isize,metadata_csum", device,
	}})
}

func run(ctx context.Context, cmd tool.Cmd) error {
	plugin.Step(ctx, "running %s", cmd.Name)
	_, err := tool.NewMachine().Run(ctx, cmd)
	return err
}

// setState changes the volume's plugin.StateKey. An empty state removes it.
func (s *Service) setState(ctx context.Context, volume *pb.Share, state string) error {
	update := &pb.UpdateShareRequest{Share: volume.GetId(), SetMetadata: map[string]string{plugin.StateKey: state}}
	if state == "" {
		update = &pb.UpdateShareRequest{Share: volume.GetId(), RemoveMetadata: []string{plugin.StateKey}}
	}
	_, err := s.Cluster.API().Shares().UpdateShare(ctx, update)
	return err
}

// formatIfNew returns the superblock of a device, after formatting it if the volume is new. The
// volume is no longer marked as new afterwards.
func (s *Service) formatIfNew(ctx context.Context, volume *pb.Share, device blockDevice, fileSystem string) (superblock, error) {
	state, found := volume.GetMetadata()[plugin.StateKey], parseSuperblock(device.head)
	format, err := needsFormat(device, state)
	switch {
	case format && device.isReadOnly:
		err = fmt.Errorf("is empty and read-only; create the claim from a snapshot or another claim: %w", cairn.ErrPrecondition)
	case format && device.size < plugin.MinExt4Size:
		err = fmt.Errorf("is too small for a file system with a journal; extend it to %s: %w", cairn.FormatSize(plugin.MinExt4Size), cairn.ErrPrecondition)
	}
	if err != nil {
		return found, fmt.Errorf("volume %s: %w", volume.GetName(), err)
	}
	if format {
		found = superblock{cmp.Or(fileSystem, plugin.Ext4), device.size}
		if err := s.setState(ctx, volume, plugin.StateFormatting); err != nil {
			return found, err
		}
		if err := mkfs(ctx, found.fileSystem, device.path); err != nil {
			return found, err
		}
	}
	if state == plugin.StateNew || state == plugin.StateFormatting {
		err = s.setState(ctx, volume, "")
	}
	return found, err
}

// mountDevice formats, checks, mounts and grows the file system of a volume.
func (s *Service) mountDevice(ctx context.Context, r stageRequest, volume *pb.Share, path string) error {
	if err := disk.CheckUnused(path); err != nil {
		return explainInUse(volume.GetId(), err)
	}
	device, err := s.probeDevice(ctx, path, blankLength)
	if err != nil {
		return err
	}
	found, err := s.formatIfNew(ctx, volume, device, r.FileSystem)
	switch {
	case err != nil:
		return err
	case r.FileSystem != "" && r.FileSystem != found.fileSystem:
		return fmt.Errorf("volume %s: contains %s, but %s is requested; correct the class or the persistent volume: %w",
			volume.GetName(), found.fileSystem, r.FileSystem, cairn.ErrPrecondition)
	}
	options := slices.Clone(r.MountFlags)
	if found.fileSystem == plugin.XFS {
		options = append(options, "nouuid") // A clone has the UUID of its source.
	}
	if device.isReadOnly || r.IsReadOnly || slices.Contains(r.MountFlags, "ro") {
		err := mountWith(ctx, path, r.path, found.fileSystem, append(options, "ro")...)
		if errors.Is(err, unix.EROFS) {
			return fmt.Errorf("volume %s: its journal must be replayed; set its metadata %s=%s with cairn volume set, and delete its pods: %w",
				volume.GetName(), plugin.StateKey, plugin.StateRestored, cairn.ErrPrecondition)
		}
		return err
	}
	isSmaller := found.size < device.size
	if found.fileSystem == plugin.Ext4 {
		growNow := isSmaller && !canGrowMountedExt4()
		if err := checkExt4(ctx, path, growNow); err != nil {
			return err
		}
		isSmaller = isSmaller && !growNow
	}
	if err := mountWith(ctx, path, r.path, found.fileSystem, options...); err != nil || !isSmaller {
		return err
	}
	if err := growFileSystem(ctx, found.fileSystem, path, r.path); err != nil {
		return errors.Join(err, unix.Unmount(r.path, unix.UMOUNT_NOFOLLOW)) // A repeated call must not find the work done.
	}
	return nil
}

// checkExt4 replays the journal and makes the repairs that are safe. If grow is set, it also grows
// the unmounted file system, which needs a full check.
func checkExt4(ctx context.Context, device string, grow bool) error {
	args := []string{"-p", device}
	if grow {
		args = []string{"-p", "-f", device}
	}
	err := run(ctx, tool.Cmd{Name: "e2fsck", Args: args})
	if exit, ok := errors.AsType[*tool.ExitError](err); ok && exit.Code > 0 && exit.Code < 4 { // Errors were corrected.
		err = nil
	} else if ok {
		return fmt.Errorf("%w; take a snapshot, then run e2fsck on %s by hand", err, device)
	}
	if err != nil || !grow {
		return err
	}
	return run(ctx, tool.Cmd{Name: "resize2fs", Args: []string{device}, Steady: true})
}

// canGrowMountedExt4 reports whether this process has the capability for that. Growing a mounted
// file system is preferable, because the journal makes it safe against a crash.
func canGrowMountedExt4() bool {
	var sets [2]unix.CapUserData
	err := unix.Capget(&unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}, &sets[0])
	return err == nil && sets[0].Effective&(1<<unix.CAP_SYS_RESOURCE) != 0
}

// growFileSystem grows a mounted file system to the size of its device. It can be repeated.
func growFileSystem(ctx context.Context, fileSystem, device, mountPoint string) error {
	if fileSystem == plugin.XFS {
		return run(ctx, tool.Cmd{Name: "xfs_growfs", Args: []string{"-d", mountPoint}})
	}
	err := run(ctx, tool.Cmd{Name: "resize2fs", Args: []string{device}})
	if err != nil && !canGrowMountedExt4() {
		return fmt.Errorf("ext4 cannot grow while it is mounted, because this node lacks CAP_SYS_RESOURCE; restart the pod: %w", cairn.ErrPrecondition)
	}
	return err
}

package diskimage

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
)

// signatureSpan covers the signatures at the start of a disk or partition. That of Btrfs is last.
const signatureSpan = 68 << 10

// DetectSectorSize returns the logical sector size that the image's data needs, or 0 if the data
// does not show one. No format that qemu-img reads records another size than 512.
func (i *Image) DetectSectorSize(ctx context.Context) (int64, error) {
	size, err := detectSectorSize(i.Size, func(offset int64) ([]byte, error) { return i.readSignatures(ctx, offset) })
	if err != nil {
		return 0, fmt.Errorf("image %s: detect its sector size: %w", i.label, err)
	}
	return size, nil
}

// detectSectorSize inspects a disk. read returns the signatureSpan bytes at an offset.
func detectSectorSize(diskSize int64, read func(offset int64) ([]byte, error)) (int64, error) {
	start, err := read(0)
	if err != nil {
		return 0, err
	}
	partitions, _ := parseMBR(start)
	var matches []int64
	for _, sector := range []int64{cairn.DefaultSectorSize, cairn.LargeSectorSize} {
		if isMatch, err := matchesPartitions(start, partitions, sector, read); err != nil {
			return 0, err
		} else if isMatch {
			matches = append(matches, sector)
		}
	}
	switch {
	case len(matches) == 1:
		return matches[0], nil
	case len(matches) > 1: // A hybrid image has a table for each size.
		return 0, nil
	case needsSmallSectors(start), slices.ContainsFunc(partitions, func(p partition) bool {
		return !p.isProtective && p.end*cairn.LargeSectorSize > diskSize && p.end*cairn.DefaultSectorSize <= diskSize
	}):
		return cairn.DefaultSectorSize, nil
	}
	return 0, nil
}

// partition is an entry of an MBR, in sectors.
type partition struct {
	start, end   int64
	isProtective bool // The disk has a GPT.
}

// parseMBR returns the primary partitions of a disk, and whether it has an MBR.
func parseMBR(start []byte) (all []partition, ok bool) {
	const gptProtective = 0xee
	if !hasSignature(start, 510, "\x55\xaa") {
		return nil, false
	}
	for entry := 446; entry < 510; entry += 16 {
		if start[entry]&0x7f != 0 {
			return nil, false // These bytes are boot code, not a partition table.
		}
		if kind, first := start[entry+4], int64(littleEndian32At(start, entry+8)); kind != 0 {
			all = append(all, partition{first, first + int64(littleEndian32At(start, entry+12)), kind == gptProtective})
		}
	}
	return all, true
}

// matchesPartitions reports whether the partition table leads to data with that sector size. The
// header of a GPT is in sector 1. An MBR has no such clue, so a partition must start with known data.
func matchesPartitions(start []byte, partitions []partition, sector int64, read func(int64) ([]byte, error)) (bool, error) {
	if slices.ContainsFunc(partitions, func(p partition) bool { return p.isProtective }) {
		return hasSignature(start, int(sector), gptMagic), nil
	}
	for _, p := range partitions {
		if p.start == 0 { // It is the same for both sizes.
			continue
		}
		if data, err := read(p.start * sector); err != nil || hasKnownContent(data) {
			return err == nil, err
		}
	}
	return false, nil
}

const gptMagic = "EFI PART"

func hasSignature(data []byte, at int, signature string) bool {
	return bytes.HasPrefix(data[at:], []byte(signature))
}

// hasKnownContent reports whether a partition has a file system, LUKS, LVM or Linux's RAID.
func hasKnownContent(data []byte) bool {
	return isExt(data) || isXFS(data) || isFATOrNTFS(data) || hasSignature(data, 3, "EXFAT   ") || hasSignature(data, 64<<10+64, "_BHRfS_M") ||
		hasSignature(data, 0, "LUKS\xba\xbe") || hasSignature(data, 512, "LABELONE") || hasSignature(data, 4096, "\xfc\x4e\x2b\xa9")
}

// needsSmallSectors reports whether a disk has a file system that cannot be mounted on 4096-byte
// sectors. Linux mounts the opposite case.
func needsSmallSectors(data []byte) bool {
	const extLogBlockSize, xfsSectorSize, fatSectorSize = 1024 + 24, 102, 11
	return isExt(data) && littleEndian32At(data, extLogBlockSize) < 2 || // in units of 1 KiB
		isXFS(data) && bigEndian32At(data, xfsSectorSize)>>16 < cairn.LargeSectorSize ||
		isFATOrNTFS(data) && littleEndian16At(data, fatSectorSize) < cairn.LargeSectorSize
}

// isExt also checks the revision, because the signature has only two bytes.
func isExt(data []byte) bool {
	return hasSignature(data, 1024+56, "\x53\xef") && littleEndian32At(data, 1024+76) <= 1
}

func isXFS(data []byte) bool { return hasSignature(data, 0, "XFSB") }

func isFATOrNTFS(data []byte) bool {
	return hasSignature(data, 3, "NTFS    ") || hasSignature(data, 54, "FAT1") || hasSignature(data, 82, "FAT32   ")
}

// readSignatures returns signatureSpan bytes of the disk, with zeros after its end.
func (i *Image) readSignatures(ctx context.Context, offset int64) ([]byte, error) {
	data, file := make([]byte, signatureSpan), i.file
	if offset >= i.Size {
		return data, nil
	}
	if i.Format != Raw {
		fd, err := unix.MemfdCreate("sectors", unix.MFD_CLOEXEC)
		if err != nil {
			return nil, err
		}
		file = os.NewFile(uintptr(fd), "sectors")
		defer file.Close()
		path, err := descriptorPath(file)
		if err != nil {
			return nil, err
		}
		window := fmt.Sprintf("driver=raw,offset=%d,size=%d,%s", offset, min(signatureSpan, i.Size-offset), i.nestedQEMUOptions("file."))
		if _, err := i.runQemuImg(ctx, "", "convert", "-O", "raw", "--image-opts", window, path); err != nil {
			return nil, err
		}
		offset = 0
	}
	if _, err := file.ReadAt(data, offset); err != nil && !errors.Is(err, io.EOF) {
		return nil, err
	}
	return data, nil
}

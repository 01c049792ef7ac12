package diskimage

import (
	"fmt"
	"math"
)

// findRawTruncation returns why a raw disk is shorter than it should be, or "". A raw disk has no
// record of its length, except in its partition table or file system.
func findRawTruncation(l *layout) (string, error) {
	head := make([]byte, signatureSpan)
	if copy(head, l.read(0, uint64(min(l.size, signatureSpan)))); l.err != nil {
		return "", l.err
	}
	// The superblock of an earlier file system can outlast the partitioning of a disk.
	content, end := "partition table", endOfPartitions(head)
	if end == 0 {
		content, end = endOfFileSystem(head)
	}
	if end <= uint64(l.size) {
		return "", nil
	}
	return fmt.Sprintf("its %s describes %d bytes, but it has %d", content, end, l.size), nil
}

// endOfPartitions returns 0 for a disk without partitions.
func endOfPartitions(head []byte) (end uint64) {
	partitions, ok := parseMBR(head)
	if !ok {
		return 0
	}
	for _, p := range partitions {
		if !p.isProtective {
			end = max(end, uint64(p.end)*SectorSize)
		}
	}
	for _, sector := range []int{512, 4096} {
		if hasSignature(head, sector, gptMagic) {
			backup := min(littleEndian64At(head, sector+32), math.MaxInt64/4096)
			end = max(end, (backup+1)*uint64(sector))
		}
	}
	return end
}

// endOfFileSystem returns the kind and size of the file system that fills a disk, or 0.
func endOfFileSystem(head []byte) (kind string, end uint64) {
	blocks := func(count, size uint64) uint64 {
		if size < SectorSize || size > 64<<10 || size&(size-1) != 0 || count > math.MaxInt64/size {
			return 0 // The signature is a coincidence.
		}
		return count * size
	}
	const ext, iso, btrfs = 1 << 10, 32 << 10, 64 << 10
	switch {
	case isXFS(head): // struct xfs_dsb
		return "XFS file system", blocks(bigEndian64At(head, 8), bigEndian32At(head, 4))
	case hasSignature(head, 3, "EXFAT   "):
		return "exFAT file system", blocks(littleEndian64At(head, 72), 1<<head[108])
	case hasSignature(head, 3, "NTFS    "):
		return "NTFS file system", blocks(littleEndian64At(head, 40), littleEndian16At(head, 11))
	case isExt(head): // struct ext4_super_block
		const has64BitCounts = 0x80
		count := littleEndian32At(head, ext+4)
		if littleEndian32At(head, ext+96)&has64BitCounts != 0 {
			count |= littleEndian32At(head, ext+336) << 32
		}
		return "ext file system", blocks(count, 1024<<littleEndian32At(head, ext+24))
	case hasSignature(head, iso, "\x01CD001"): // ECMA-119 8.4
		return "ISO 9660 file system", blocks(littleEndian32At(head, iso+80), littleEndian16At(head, iso+128))
	case hasSignature(head, btrfs+64, "_BHRfS_M"): // dev_item.total_bytes, because the file system can have more disks
		return "btrfs file system", littleEndian64At(head, btrfs+209)
	}
	return "", 0
}

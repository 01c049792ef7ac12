package diskimage

import "bytes"

// checkVHD checks that a VHD image is complete, which means that it ends with a footer. QEMU itself
// checks the blocks of a dynamic VHD.
func (l *layout) checkVHD() {
	const magic, fixed, differencing = "conectix", 2, 4
	footer := l.read(uint64(max(l.size-SectorSize, 0)), SectorSize)
	if !bytes.HasPrefix(footer, []byte(magic)) {
		l.recordTruncationError()
		return
	}
	switch bigEndian32At(footer, 60) {
	case differencing: // Reject an image with a parent: QEMU would read the parent's blocks as zeros.
		l.recordError(errNeedsBackingFile())
	case fixed:
		l.isFixedVHD = true
		l.requireRangeInFile(SectorSize, bigEndian64At(footer, 48))
		// Reject a fixed VHD whose disk content is itself a VHD image. QEMU would mistake the
		// metadata of the nested image for that of the outer one.
		if bytes.HasPrefix(l.read(0, SectorSize), []byte(magic)) {
			l.recordError(invalidf("is a fixed VHD that contains another VHD; remove its last 512 bytes and pass --format raw"))
		}
	default:
		if !bytes.HasPrefix(l.read(0, SectorSize), []byte(magic)) {
			l.recordCorruptionError("header")
		}
	}
}

// GUIDs from the [MS-VHDX] specification, in their on-disk byte order.
const (
	vhdxBAT        = "\x66\x77\xc2\x2d\x23\xf6\x00\x42\x9d\x64\x11\x5e\x9b\xfd\x4a\x08"
	vhdxMetadata   = "\x06\xa2\x7c\x8b\x90\x47\x9a\x4b\xb8\xfe\x57\x5f\x05\x0f\x88\x6e"
	vhdxParameters = "\x37\x67\xa1\xca\x36\xfa\x43\x4d\xb3\xb6\x33\xf0\xaa\x44\xe7\x6b"
)

// checkVHDX checks that the regions of a VHDX image lie within the file. QEMU itself checks the
// data blocks, provided that the block allocation table is complete.
func (l *layout) checkVHDX() {
	const tableSize, maxEntries, hasParent = 64 << 10, 2047, 2
	// Treat a partial last sector as truncation, which QEMU would hide by rounding the length up.
	if l.size%SectorSize != 0 {
		l.recordTruncationError()
	}
	var bat []byte
	var blockSize uint64
	regions := l.read(192<<10, tableSize)
	for i := range int(min(littleEndian32At(regions, 8), maxEntries)) {
		region := regions[16+32*i:]
		offset, length := littleEndian64At(region, 16), littleEndian32At(region, 24)
		l.requireRangeInFile(offset, length)
		switch string(region[:16]) {
		case vhdxBAT:
			bat = l.readTable(offset, length)
		case vhdxMetadata:
			items := l.read(offset, tableSize)
			for j := range int(min(littleEndian16At(items, 10), maxEntries)) {
				if item := items[32+32*j:]; string(item[:16]) == vhdxParameters {
					parameters := l.read(offset+littleEndian32At(item, 16), 8)
					if blockSize = littleEndian32At(parameters, 0); littleEndian32At(parameters, 4)&hasParent != 0 {
						l.recordError(errNeedsBackingFile())
					}
				}
			}
		}
	}
	for at := 0; at+8 <= len(bat); at += 8 {
		if block := littleEndian64At(bat, at) &^ (1<<20 - 1); block != 0 {
			l.end = max(l.end, int64(min(block+blockSize, uint64(l.size))))
		}
	}
}

package diskimage

import "bytes"

// checkVPC checks that a VHD image is complete. Every VHD ends with a footer; QEMU checks the
// blocks of a dynamic one.
func (l *layout) checkVPC() {
	const magic, fixed, differencing = "conectix", 2, 4
	footer := l.read(uint64(max(l.size-SectorSize, 0)), SectorSize)
	if !bytes.HasPrefix(footer, []byte(magic)) {
		l.failTruncated()
		return
	}
	switch be32(footer, 60) {
	case differencing: // QEMU would read the parent's blocks as zeros.
		l.recordError(errNeedsParent())
	case fixed:
		l.isFixedVHD = true
		l.requireRange(SectorSize, be64(footer, 48))
		if bytes.HasPrefix(l.read(0, SectorSize), []byte(magic)) { // QEMU would use the inner VHD's footer.
			l.recordError(invalidf("is a fixed VHD that contains another VHD; remove its last 512 bytes and pass --format raw"))
		}
	default:
		if !bytes.HasPrefix(l.read(0, SectorSize), []byte(magic)) {
			l.failDamaged("header")
		}
	}
}

// GUIDs from the [MS-VHDX] specification, in their on-disk byte order.
const (
	vhdxBAT        = "\x66\x77\xc2\x2d\x23\xf6\x00\x42\x9d\x64\x11\x5e\x9b\xfd\x4a\x08"
	vhdxMetadata   = "\x06\xa2\x7c\x8b\x90\x47\x9a\x4b\xb8\xfe\x57\x5f\x05\x0f\x88\x6e"
	vhdxParameters = "\x37\x67\xa1\xca\x36\xfa\x43\x4d\xb3\xb6\x33\xf0\xaa\x44\xe7\x6b"
)

// checkVHDX checks the regions of a VHDX. QEMU checks its blocks, if their table is complete.
func (l *layout) checkVHDX() {
	const tableSize, maxEntries, hasParent = 64 << 10, 2047, 2
	if l.size%SectorSize != 0 { // QEMU would round the length up to a sector.
		l.failTruncated()
	}
	var bat []byte
	var blockSize uint64
	regions := l.read(192<<10, tableSize)
	for i := range int(min(le32(regions, 8), maxEntries)) {
		region := regions[16+32*i:]
		offset, length := le64(region, 16), le32(region, 24)
		l.requireRange(offset, length)
		switch string(region[:16]) {
		case vhdxBAT:
			bat = l.readTable(offset, length)
		case vhdxMetadata:
			items := l.read(offset, tableSize)
			for j := range int(min(le16(items, 10), maxEntries)) {
				if item := items[32+32*j:]; string(item[:16]) == vhdxParameters {
					parameters := l.read(offset+le32(item, 16), 8)
					if blockSize = le32(parameters, 0); le32(parameters, 4)&hasParent != 0 {
						l.recordError(errNeedsParent())
					}
				}
			}
		}
	}
	for at := 0; at+8 <= len(bat); at += 8 {
		if block := le64(bat, at) &^ (1<<20 - 1); block != 0 {
			l.end = max(l.end, int64(min(block+blockSize, uint64(l.size))))
		}
	}
}

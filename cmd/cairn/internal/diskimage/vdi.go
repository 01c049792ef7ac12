package diskimage

// checkVDI checks an image of VirtualBox. Its allocated blocks follow each other without gaps.
func (l *layout) checkVDI() {
	const dynamic, static = 1, 2
	header := l.read(0, SectorSize)
	if kind := le32(header, 0x4c); kind != dynamic && kind != static {
		l.recordError(errNeedsBackingFile())
	}
	blockMap, data := le32(header, 0x154), le32(header, 0x158)
	blockSize, blocks, allocated := le32(header, 0x178), le32(header, 0x180), le32(header, 0x184)
	l.requireRangeInFile(blockMap, 4*blocks)
	l.requireRangeInFile(data, allocated*blockSize)
}

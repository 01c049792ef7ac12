package diskimage

// checkVDI checks an image of VirtualBox. Its allocated blocks follow each other without gaps.
func (l *layout) checkVDI() {
	const dynamic, static = 1, 2
	header := l.read(0, SectorSize)
	if kind := littleEndian32At(header, 0x4c); kind != dynamic && kind != static {
		l.recordError(errNeedsBackingFile())
	}
	blockMap, data := littleEndian32At(header, 0x154), littleEndian32At(header, 0x158)
	blockSize, blocks, allocated := littleEndian32At(header, 0x178), littleEndian32At(header, 0x180), littleEndian32At(header, 0x184)
	l.requireRangeInFile(blockMap, 4*blocks)
	l.requireRangeInFile(data, allocated*blockSize)
}

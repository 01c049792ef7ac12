package diskimage

import (
	"bytes"
	"cmp"
	"io"
	"math"
	"os"
	"regexp"
	"strings"
)

// Fields of a sparse extent, from VMware's Virtual Disk Format 5.0.
const (
	vmdkMagic     = "KDMV"
	vmdkInFooter  = math.MaxUint64 // grain directory offset that means "see the footer"
	vmdkHasMarker = 1 << 17
)

// checkVMDK accepts only single-file VMDK images. For a multi-file image, QEMU would open any file
// that the descriptor names.
func (l *layout) checkVMDK() {
	if magic := l.read(0, 4); l.err == nil && string(magic) != vmdkMagic {
		l.recordError(errMultiFileVMDK())
	}
	header := l.read(0, SectorSize)
	if littleEndian64At(header, 12) == 0 {
		l.recordError(errMultiFileVMDK())
	}
	l.checkVMDKDescriptor(l.readTable(littleEndian64At(header, 28)*SectorSize, min(littleEndian64At(header, 36), 2048)*SectorSize))
	if l.err == nil && littleEndian64At(header, 56) == vmdkInFooter {
		header = l.read(uint64(l.size)-2*SectorSize, 2*SectorSize)
		if !bytes.HasPrefix(header, []byte(vmdkMagic)) {
			l.recordTruncationError()
		}
	}
	capacity, grain, entries := littleEndian64At(header, 12), littleEndian64At(header, 20), littleEndian32At(header, 44)
	if grain == 0 || grain > 1<<21 || entries == 0 || entries > 512 || capacity > 1<<54 {
		l.recordCorruptionError("header")
	}
	if l.err != nil {
		return
	}
	l.requireRangeInFile(0, littleEndian64At(header, 64)*SectorSize)
	var last, lastLength uint64 // sector and length of the last grain in the file
	directory := l.readTable(littleEndian64At(header, 56)*SectorSize, (capacity+grain*entries-1)/(grain*entries)*4)
	for i := 0; i < len(directory)/4 && l.err == nil; i++ {
		if littleEndian32At(directory, 4*i) == 0 {
			continue
		}
		table := l.readTable(littleEndian32At(directory, 4*i)*SectorSize, entries*4)
		for j := range len(table) / 4 {
			guest := (uint64(i)*entries + uint64(j)) * grain
			// The value 1 marks a grain of zeros.
			if sector := littleEndian32At(table, 4*j); sector > max(last, 1) && guest < capacity {
				last, lastLength = sector, min(grain, capacity-guest)*SectorSize
			}
		}
	}
	if last != 0 && littleEndian32At(header, 8)&vmdkHasMarker != 0 {
		lastLength = 12 + littleEndian32At(l.read(last*SectorSize, 12), 8)
	}
	l.requireRangeInFile(last*SectorSize, lastLength)
}

func (l *layout) checkVMDKDescriptor(descriptor []byte) {
	value := func(key string) string {
		if match := regexp.MustCompile(`(?m)^\s*` + key + `\s*=\s*"?(\w+)`).FindSubmatch(descriptor); match != nil {
			return strings.ToLower(string(match[1]))
		}
		return ""
	}
	if parent := value("parentCID"); parent != "" && parent != "ffffffff" {
		l.recordError(errNeedsBackingFile())
	}
	if kind := value("createType"); kind != "monolithicsparse" && kind != "streamoptimized" {
		l.recordError(errMultiFileVMDK())
	}
}

// setVMDKExtentFileName replaces the file name in a VMDK's embedded descriptor, which still has the
// name under which the file was created.
func setVMDKExtentFileName(file *os.File, from, to string) error {
	header, err := readFileHeader(file)
	if err != nil || len(header) < SectorSize {
		return cmp.Or(err, io.ErrUnexpectedEOF)
	}
	offset, old := int64(littleEndian64At(header, 28))*SectorSize, make([]byte, min(littleEndian64At(header, 36), 2048)*SectorSize)
	if _, err := file.ReadAt(old, offset); err != nil {
		return err
	}
	descriptor := make([]byte, len(old)) // The descriptor's text is padded with zeros to its original length.
	copy(descriptor, bytes.Replace(old, []byte(`SPARSE "`+from+`"`), []byte(`SPARSE "`+to+`"`), 1))
	_, err = file.WriteAt(descriptor, offset)
	return err
}

func errMultiFileVMDK() error {
	return invalidf("is a part of a VMDK that consists of several files; convert it to a single file with qemu-img convert first")
}

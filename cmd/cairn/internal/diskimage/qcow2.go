package diskimage

import (
	"compress/flate"
	"io"
	"math/bits"

	"github.com/klauspost/compress/zstd"
)

// Fields of qcow2, from docs/interop/qcow2.txt of QEMU.
const (
	qcowDataFile   = 1 << 2 // bits of the header's incompatible features field
	qcowZstd       = 1 << 3
	qcowExtendedL2 = 1 << 4

	qcowOffset     = 1<<56 - 1<<9 // masks for table entries
	qcowCompressed = 1 << 62
	qcowZero       = 1
)

type qcow2 struct {
	*layout
	clusterBits, cluster, diskSize, features uint64
}

func (l *layout) checkQCOW2() {
	header := l.read(0, 104)
	q := qcow2{layout: l, clusterBits: bigEndian32At(header, 20), diskSize: bigEndian64At(header, 24)}
	if bigEndian32At(header, 4) >= 3 {
		q.features = bigEndian64At(header, 72)
	}
	switch {
	case bigEndian64At(header, 8) != 0:
		l.recordError(errNeedsBackingFile())
	case q.features&qcowDataFile != 0:
		l.recordError(invalidf("needs an external data file; convert it to a single file with qemu-img convert first"))
	case bigEndian32At(header, 32) != 0:
		l.recordError(invalidf("is encrypted; decrypt it with qemu-img convert first"))
	case q.clusterBits < 9 || q.clusterBits > 21:
		l.recordCorruptionError("cluster size")
	}
	if l.err != nil {
		return
	}
	q.cluster = 1 << q.clusterBits
	refcounts := l.readTable(bigEndian64At(header, 48), bigEndian32At(header, 56)*q.cluster)
	for at := 0; at < len(refcounts); at += 8 {
		if block := bigEndian64At(refcounts, at) & qcowOffset; block != 0 {
			l.requireRangeInFile(block, q.cluster)
		}
	}
	l1 := l.readTable(bigEndian64At(header, 40), bigEndian32At(header, 36)*8)
	for i := 0; i < len(l1)/8 && l.err == nil; i++ {
		// Skip unaligned L2 tables, which qemu-img itself rejects.
		if l2 := bigEndian64At(l1, 8*i) & qcowOffset; l2 != 0 && l2%q.cluster == 0 {
			q.checkL2Table(uint64(i), l.readTable(l2, q.cluster))
		}
	}
}

func (q qcow2) checkL2Table(index uint64, table []byte) {
	width := 8
	if q.features&qcowExtendedL2 != 0 {
		width = 16
	}
	entries := len(table) / width
	for i := 0; i < entries && q.err == nil; i++ {
		entry, guest := bigEndian64At(table, i*width), (index*uint64(entries)+uint64(i))*q.cluster
		if guest >= q.diskSize {
			return
		}
		used := min(q.cluster, q.diskSize-guest)
		// With extended L2 entries, the file needs to hold the cluster only up to its last
		// allocated subcluster (of 32).
		if width == 16 {
			used = min(used, uint64(bits.Len64(bigEndian32At(table, i*width+12)))*q.cluster/32)
		}
		switch {
		case entry&qcowCompressed != 0:
			q.checkCompressedCluster(entry)
		case entry&qcowOffset != 0 && entry&qcowZero == 0 && used > 0:
			q.requireRangeInFile(entry&qcowOffset, used)
		}
	}
}

// checkCompressedCluster checks that a compressed qcow2 cluster is not truncated. The recorded
// length is rounded up to sectors, so it may exceed the end of even a complete file. In that case
// the check decompresses the cluster.
func (q qcow2) checkCompressedCluster(entry uint64) {
	shift := 62 - (q.clusterBits - 8)
	offset := entry & (1<<shift - 1)
	length := (entry&(qcowCompressed-1)>>shift+1)*SectorSize - offset%SectorSize
	if q.requireRangeInFile(offset, 1); q.err != nil || offset+length <= uint64(q.size) {
		q.requireRangeInFile(offset, length)
		return
	}
	rest := io.NewSectionReader(q.file, int64(offset), q.size-int64(offset))
	var content io.Reader = flate.NewReader(rest)
	if q.features&qcowZstd != 0 {
		decoder, err := zstd.NewReader(rest, zstd.WithDecoderConcurrency(1))
		if err != nil {
			q.recordError(err)
			return
		}
		defer decoder.Close()
		content = decoder
	}
	if _, err := io.CopyN(io.Discard, content, int64(q.cluster)); err != nil {
		q.recordTruncationError()
	}
	q.end = q.size
}

package diskimage

import (
	"compress/flate"
	"io"
	"math/bits"

	"github.com/klauspost/compress/zstd"
)

// Fields of qcow2, from docs/interop/qcow2.txt of QEMU.
const (
	qcowDirty      = 1 << 0 // bits of the header's incompatible features field
	qcowDataFile   = 1 << 2
	qcowZstd       = 1 << 3
	qcowExtendedL2 = 1 << 4

	qcowOffset     = 1<<56 - 1<<9 // masks for table entries
	qcowCompressed = 1 << 62
	qcowZero       = 1

	qcowSubclusters = 32
	qcowMaxL1       = 32 << 20 // QEMU's limit, in bytes
	// qcowMaxWindow bounds the memory for a zstd cluster. It is twice the largest cluster.
	qcowMaxWindow = 4 << 20
)

type qcow2 struct {
	*layout
	header                                   []byte
	clusterBits, cluster, diskSize, features uint64
	// checksAlignment is false if qemu-img will read the image, and report such damage itself.
	checksAlignment bool
}

// qcowCluster is a cluster of the disk that has data.
type qcowCluster struct {
	guest, length uint64 // the range of the disk
	entry         uint64
	allocated     uint32 // one bit for each subcluster that has data
}

// openQCOW2 reads the header, and records an error if the image is not self-contained.
func (l *layout) openQCOW2() qcow2 {
	header := l.read(0, 104)
	q := qcow2{layout: l, header: header, clusterBits: bigEndian32At(header, 20), diskSize: bigEndian64At(header, 24)}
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
	default:
		q.cluster = 1 << q.clusterBits
	}
	return q
}

func (l *layout) checkQCOW2() {
	q := l.openQCOW2()
	refcounts := l.readTable(bigEndian64At(q.header, 48), bigEndian32At(q.header, 56)*q.cluster)
	for at := 0; at < len(refcounts); at += 8 {
		if block := bigEndian64At(refcounts, at) & qcowOffset; block != 0 {
			l.requireRangeInFile(block, q.cluster)
		}
	}
	q.walk(func(c qcowCluster) {
		if c.entry&qcowCompressed != 0 {
			q.checkCompressedCluster(c)
			return
		}
		// The file needs to hold the cluster only up to its last allocated subcluster.
		q.requireRangeInFile(c.entry&qcowOffset, min(c.length, uint64(bits.Len32(c.allocated))*q.cluster/qcowSubclusters))
	})
}

func (q qcow2) entrySize() uint64 {
	if q.features&qcowExtendedL2 != 0 {
		return 16
	}
	return 8
}

// walk visits the clusters that have data, until the first error.
func (q qcow2) walk(visit func(qcowCluster)) {
	size := bigEndian32At(q.header, 36) * 8
	if size > qcowMaxL1 {
		q.recordCorruptionError("table size")
	}
	l1 := q.readTable(bigEndian64At(q.header, 40), size)
	span := q.cluster / q.entrySize() * q.cluster // bytes of the disk that one L2 table maps
	if q.err == nil && q.diskSize > 0 && (q.diskSize-1)/span >= uint64(len(l1)/8) {
		q.recordCorruptionError("table size")
	}
	for i := uint64(0); q.err == nil && i < uint64(len(l1)/8); i++ {
		switch l2 := bigEndian64At(l1, int(8*i)) & qcowOffset; {
		case l2%q.cluster != 0 && q.checksAlignment:
			q.recordCorruptionError("table offset")
		case l2%q.cluster == 0 && l2 != 0:
			q.walkL2Table(min(i, q.diskSize/span+1)*span, q.readTable(l2, q.cluster), visit)
		}
	}
}

func (q qcow2) walkL2Table(guest uint64, table []byte, visit func(qcowCluster)) {
	for at := 0; q.err == nil && at < len(table) && guest < q.diskSize; at, guest = at+int(q.entrySize()), guest+q.cluster {
		c := qcowCluster{guest: guest, length: min(q.cluster, q.diskSize-guest), entry: bigEndian64At(table, at), allocated: 1<<qcowSubclusters - 1}
		if q.features&qcowExtendedL2 != 0 {
			c.allocated = uint32(bigEndian32At(table, at+12))
		}
		switch offset := c.entry & qcowOffset; {
		case c.entry&qcowCompressed != 0:
			visit(c)
		case offset%q.cluster != 0 && q.checksAlignment:
			q.recordCorruptionError("cluster offset")
		case offset != 0 && c.entry&qcowZero == 0 && c.allocated != 0:
			visit(c)
		}
	}
}

// compressedRange returns where a compressed cluster is stored. The length is rounded up to
// sectors, so it may exceed the end of even a complete file.
func (q qcow2) compressedRange(c qcowCluster) (offset, length uint64) {
	shift := 62 - (q.clusterBits - 8)
	offset = c.entry & (1<<shift - 1)
	return offset, (c.entry&(qcowCompressed-1)>>shift+1)*SectorSize - offset%SectorSize
}

// checkCompressedCluster checks that a compressed cluster is not truncated.
func (q qcow2) checkCompressedCluster(c qcowCluster) {
	offset, length := q.compressedRange(c)
	if q.requireRangeInFile(offset, 1); q.err != nil || offset+length <= uint64(q.size) {
		q.requireRangeInFile(offset, length)
		return
	}
	if q.decompress(c, make([]byte, q.cluster)) != nil {
		q.recordTruncationError()
	}
	q.end = q.size
}

// decompress fills data, which has the size of a cluster.
func (q qcow2) decompress(c qcowCluster, data []byte) error {
	offset, length := q.compressedRange(c)
	stored := io.NewSectionReader(q.file, int64(offset), int64(length))
	if q.features&qcowZstd == 0 {
		_, err := io.ReadFull(flate.NewReader(stored), data)
		return err
	}
	decoder, err := zstd.NewReader(stored, zstd.WithDecoderConcurrency(1), zstd.WithDecoderMaxWindow(qcowMaxWindow))
	if err != nil {
		return err
	}
	defer decoder.Close()
	_, err = io.ReadFull(decoder, data)
	return err
}

// readCluster returns the disk's content in a cluster. The result uses the buffer, which has the
// size of a cluster.
func (q qcow2) readCluster(c qcowCluster, buffer []byte) []byte {
	if c.entry&qcowCompressed != 0 {
		if q.decompress(c, buffer) != nil {
			q.recordCorruptionError("compressed data")
		}
		return buffer[:c.length]
	}
	size := q.cluster / qcowSubclusters
	stored := q.read(c.entry&qcowOffset, min(c.length, uint64(bits.Len32(c.allocated))*size))
	clear(buffer)
	for at := uint64(0); at < uint64(len(stored)); at += size {
		if c.allocated&(1<<(at/size)) != 0 {
			copy(buffer[at:at+size], stored[at:])
		}
	}
	return buffer[:c.length]
}

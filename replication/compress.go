package replication

import (
	"github.com/klauspost/compress/zstd"
)

// Compression is the algorithm that a node applies to outgoing streams, if the receiver supports
// it.
type Compression string

// Compression algorithms. The zero value means no compression.
const (
	CompressNone Compression = "none"
	CompressZstd Compression = "zstd"
)

// maxDecompressedBytes limits the decompressed size of a chunk. Each chunk is compressed
// independently, which compresses a few percent worse than a single zstd stream. In return, no data
// waits in the compressor, each chunk can be verified alone, and neither side retains a window.
// Apart from the chunks in flight, a stream needs at most twice this much memory, whatever the
// sender sends.
const maxDecompressedBytes = 4 << 20

// newCompressor returns an encoder that concurrent streams can share.
func newCompressor() *zstd.Encoder {
	encoder, err := zstd.NewWriter(nil, zstd.WithEncoderLevel(zstd.SpeedFastest), zstd.WithWindowSize(chunkBytes))
	if err != nil {
		panic(err) // The options are constant, so this cannot fail.
	}
	return encoder
}

// newDecompressor returns a decoder that rejects chunks larger than maxDecompressedBytes.
func newDecompressor() *zstd.Decoder {
	decoder, err := zstd.NewReader(nil, zstd.WithDecoderMaxMemory(maxDecompressedBytes), zstd.WithDecoderLowmem(true))
	if err != nil {
		panic(err) // The options are constant, so this cannot fail.
	}
	return decoder
}

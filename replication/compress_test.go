package replication

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"io"
	"net"
	"runtime"
	"sync/atomic"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors/replica"
	peerv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/peer/v1"
)

// Data must arrive unchanged, and compressible data must use fewer bytes on the wire if compression
// is enabled.
func TestCompressionShrinksStreamAndPreservesData(t *testing.T) {
	l := newTestCluster(t)
	same := bytes.Repeat([]byte("what is written here is written often; "), 100_000)
	for name, c := range map[string]struct {
		compression Compression
		data        []byte
		maxPercent  int // bounds on the wire bytes, as a percentage of the data
		minPercent  int
	}{
		"none":                      {CompressNone, same, 110, 100},
		"no compression by default": {"", same, 110, 100},
		"zstd":                      {CompressZstd, same, 10, 0},
		"noise":                     {CompressZstd, randomBytes(len(same)), 110, 100},
		"little":                    {CompressZstd, []byte("x"), 1 << 30, 0},
	} {
		t.Run(name, func(t *testing.T) {
			listener, err := net.Listen("tcp", "127.0.0.1:0")
			must(t, err)
			h := l.startServerOn(listener, "n1", newBytesSource(c.data), ServerConfig{Compression: c.compression})
			var left atomic.Int64
			left.Store(1 << 40)
			counted := &testServer{dial: func(ctx context.Context) (net.Conn, error) {
				conn, err := h.dial(ctx)
				return &limitedConn{conn, &left}, err
			}}
			var got streamRecorder
			_, err = l.newClient("n2", "n1", counted).Pull(t.Context(), "n1", defaultPullRequest(), got.readAll)
			if must(t, err); !got.complete || !bytes.Equal(got.data, c.data) {
				t.Errorf("complete = %t, received %d of %d bytes", got.complete, len(got.data), len(c.data))
			}
			used := int(1<<40 - left.Load())
			if used > c.maxPercent*len(c.data)/100 || used < c.minPercent*len(c.data)/100 {
				t.Errorf("%d bytes on the wire for %d bytes of data", used, len(c.data))
			}
		})
	}
}

// A client that announces neither zstd nor XXH64 must get uncompressed chunks and a SHA-256
// checksum.
func TestOlderNodeGetsUncompressedStreamWithSHA256(t *testing.T) {
	l := newTestCluster(t)
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	h := l.startServerOn(listener, "n1", newBytesSource([]byte("plain")), ServerConfig{Compression: CompressZstd})
	conn, err := l.newDialer("n2", map[cairn.NodeID]*testServer{"n1": h})(t.Context(), "n1")
	must(t, err)
	stream, err := peerv1.NewReplicationServiceClient(conn).Pull(t.Context(), pullRequestToPB(defaultPullRequest()))
	must(t, err)
	offer, err := stream.Recv()
	must(t, err)
	chunk, err := stream.Recv()
	must(t, err)
	end, err := stream.Recv()
	must(t, err)
	sum := sha256.Sum256([]byte("plain"))
	if offer.GetOffer().GetZstd() || string(chunk.GetChunk()) != "plain" || !bytes.Equal(end.GetEnd().GetSha256(), sum[:]) {
		t.Errorf("%v, %v, %v", offer, chunk, end)
	}
}

// A malformed compressed chunk, or one that expands beyond the limit, must be rejected as corrupt.
func TestCorruptCompressedChunkIsRejected(t *testing.T) {
	compressor := newCompressor()
	good := compressor.EncodeAll([]byte("good"), nil)
	for name, chunk := range map[string][]byte{
		"not zstd": []byte("good"),
		"cut":      good[:len(good)-1],
		"nothing":  compressor.EncodeAll(nil, nil),
		"empty":    {},
		"bomb":     compressor.EncodeAll(make([]byte, 64<<20), nil),
	} {
		messages := xxh64Stream("good", "good")
		messages[0].GetOffer().Zstd = true
		messages[1], messages[2] = chunkMessage(good), chunkMessage(chunk)
		in := &streamReader{cancel: func(error) {}, stall: NewClient(nil, 0).stall, decompressor: newDecompressor()}
		var cancel context.CancelFunc
		in.ctx, cancel = context.WithCancel(t.Context())
		defer cancel()
		offer, err := in.startPullAndReadHeader(func() (receiver, error) { return &fakeStream{ctx: in.ctx, messages: messages}, nil })
		must(t, err)
		err = in.deliverToConsumer(offer, func(_ replica.Offer, r io.Reader) error {
			_, err := io.Copy(io.Discard, r)
			return err
		})
		if !errors.Is(err, cairn.ErrCorrupt) {
			t.Errorf("%s: %v", name, err)
		}
	}
}

// This test measures the heap in the middle of a compressed stream, when both sides have allocated
// all their buffers.
func TestCompressedStreamMemoryIsBounded(t *testing.T) {
	const limit, all = 64 << 20, 256 << 20
	l := newTestCluster(t)
	// Repeating one random block gives incompressible data, because chunks are compressed
	// independently.
	block := randomBytes(chunkBytes)
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	h := l.startServerOn(listener, "n1", newSourceFromSendFunc(func(_ context.Context, w io.Writer) error {
		for range all / len(block) {
			if _, err := w.Write(block); err != nil {
				return err
			}
		}
		return nil
	}), ServerConfig{Compression: CompressZstd})
	heap := func() int64 {
		runtime.GC()
		var stats runtime.MemStats
		runtime.ReadMemStats(&stats)
		return int64(stats.HeapAlloc)
	}
	before := heap()
	_, err = l.newClient("n2", "n1", h).Pull(t.Context(), "n1", defaultPullRequest(), func(_ replica.Offer, r io.Reader) error {
		if _, err := io.CopyN(io.Discard, r, all/2); err != nil {
			return err
		}
		if more := heap() - before; more > limit {
			t.Errorf("%d MiB for both sides of a stream, want less than %d", more>>20, limit>>20)
		}
		_, err := io.Copy(io.Discard, r)
		return err
	})
	must(t, err)
}

package replication

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"hash"
	"io"
	"slices"
	"sync"
	"time"

	"github.com/klauspost/compress/zstd"
	"google.golang.org/grpc/mem"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors/replica"
	peerv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/peer/v1"
)

// receiver is the receiving end of a Pull stream. RecvMsg takes a *streamMessage, and returns
// io.EOF once the call has succeeded.
type receiver interface {
	RecvMsg(any) error
}

// streamReader reads one snapshot stream. Read returns io.EOF only after it has returned and
// verified all data that was sent.
type streamReader struct {
	ctx    context.Context // context of the gRPC call
	cancel context.CancelCauseFunc
	stall  time.Duration
	stream receiver
	// decompressor is nil if compression was not requested.
	decompressor *zstd.Decoder

	// mu is held during Read. A Read may still be running after the storage driver's receive
	// command has exited.
	mu     sync.Mutex
	unread *mem.Reader // unread part of the current chunk
	sum    hash.Hash   // checksum of the bytes read so far
	size   int64
	err    error // why the stream ended; io.EOF if it is complete
	zstd   bool  // the chunks are compressed
	xxh64  bool  // whether the checksum is XXH64 instead of SHA-256
	// compressed and plain hold the current chunk of a compressed stream, before and after
	// decompression.
	compressed, plain []byte
}

// errAbandoned ends a stream that the consumer has stopped reading.
var errAbandoned = errors.New("stream: abandoned by the receiver")

// startPullAndReadHeader starts the Pull RPC and waits for the stream's header, which is called the
// offer.
func (in *streamReader) startPullAndReadHeader(call func() (receiver, error)) (replica.Offer, error) {
	timer := in.startStallTimer()
	defer timer.Stop()
	stream, err := call()
	if err != nil {
		return replica.Offer{}, convertRPCError(in.ctx, err)
	}
	in.stream, in.unread = stream, new(mem.Reader)
	var first streamMessage
	err = stream.RecvMsg(&first)
	switch offer := first.message.GetOffer(); {
	case err != nil && err != io.EOF:
		return replica.Offer{}, convertRPCError(in.ctx, err)
	case offer == nil:
		return replica.Offer{}, corruptStreamError("begins without an offer")
	case offer.GetZstd() && in.decompressor == nil:
		return replica.Offer{}, corruptStreamError("is compressed, although compression was not requested")
	case offer.GetSnapshot() != "":
		in.zstd, in.xxh64 = offer.GetZstd(), offer.GetXxh64()
		in.sum = newChecksum(in.xxh64)
		return offerFromPB(offer), nil
	default:
		return offerFromPB(offer), in.expectEOF()
	}
}

// deliverToConsumer passes the stream to the consume callback, and combines the callback's error
// with the stream's. It succeeds only if the callback read nothing, or read the entire stream and
// the checksum matched.
func (in *streamReader) deliverToConsumer(offer replica.Offer, consume func(replica.Offer, io.Reader) error) error {
	err := consume(offer, in)
	if err != nil {
		in.cancel(errAbandoned)
	}
	in.mu.Lock()
	defer in.mu.Unlock()
	if err == nil && in.err == nil && in.size > 0 && in.unread.Remaining() == 0 {
		// The consumer may have read all data without reaching io.EOF, so receive the trailer now.
		in.receiveNextChunk()
	}
	streamErr := in.err
	if streamErr == io.EOF || errors.Is(streamErr, errAbandoned) {
		streamErr = nil
	}
	unverified := in.err == nil && in.size > 0
	_ = in.unread.Close() // Release the buffers of unread data.
	if in.err == nil {
		in.err = errAbandoned // Fail any Read that comes after this.
	}
	switch {
	case streamErr != nil && err != nil && !errors.Is(err, streamErr):
		return fmt.Errorf("%w (%v)", streamErr, err)
	case streamErr != nil:
		return streamErr
	case err == nil && unverified:
		return fmt.Errorf("snapshot %s: was accepted before its stream was verified: %w", offer.Snapshot, cairn.ErrCorrupt)
	}
	return err
}

// Read implements io.Reader.
func (in *streamReader) Read(p []byte) (int, error) {
	in.mu.Lock()
	defer in.mu.Unlock()
	for in.unread.Remaining() == 0 && in.err == nil && len(p) > 0 {
		in.receiveNextChunk()
	}
	if in.unread.Remaining() == 0 {
		return 0, in.err
	}
	n, _ := in.unread.Read(p) // The chunk is not empty, so this cannot fail.
	in.sum.Write(p[:n])
	in.size += int64(n)
	return n, nil
}

// receiveNextChunk receives the next chunk or the trailer, and records any error in in.err.
func (in *streamReader) receiveNextChunk() {
	message, err := in.receiveMessage()
	switch {
	case err == io.EOF:
		in.err = corruptStreamError("ended too early")
		return
	case err != nil:
		in.err = in.wrapStreamInterruption(err)
		return
	case message.chunk != nil:
		in.err = in.setCurrentChunk(message.chunk)
		return
	}
	if end, ok := message.message.GetPart().(*peerv1.PullResponse_End); ok {
		in.err = in.verifyTrailer(end.End)
	} else {
		in.err = corruptStreamError("has an unexpected message between its chunks")
	}
}

// setCurrentChunk makes chunk the current chunk, decompressing it if necessary.
func (in *streamReader) setCurrentChunk(chunk *mem.Reader) error {
	if in.zstd {
		in.compressed = slices.Grow(in.compressed[:0], chunk.Remaining())[:chunk.Remaining()]
		_, _ = chunk.Read(in.compressed)
		var err error
		if in.plain, err = in.decompressor.DecodeAll(in.compressed, in.plain[:0]); err != nil {
			return corruptStreamError("has a chunk that cannot be decompressed: " + err.Error())
		}
		chunk = newBytesReader(in.plain)
	}
	if chunk.Remaining() == 0 {
		return corruptStreamError("has an empty chunk")
	}
	in.unread = chunk
	return nil
}

// verifyTrailer compares the received size and checksum with the sender's. It returns io.EOF if
// they match.
func (in *streamReader) verifyTrailer(end *peerv1.PullEnd) error {
	sum := end.GetSha256()
	if in.xxh64 {
		sum = end.GetXxh64()
	}
	switch {
	case end.GetSize() != in.size:
		return corruptStreamError(fmt.Sprintf("has %d bytes, and the sender sent %d", in.size, end.GetSize()))
	case !bytes.Equal(sum, in.sum.Sum(nil)):
		return corruptStreamError(fmt.Sprintf("checksum mismatch after %d bytes", in.size))
	}
	if err := in.expectEOF(); err != nil {
		return err
	}
	// failpoint: verified
	return io.EOF
}

// expectEOF checks that the call succeeded and sent no further message.
func (in *streamReader) expectEOF() error {
	switch _, err := in.receiveMessage(); {
	case err == io.EOF:
		return nil
	case err != nil:
		return in.wrapStreamInterruption(err)
	}
	return corruptStreamError("continues after its trailer")
}

// receiveMessage waits for the next message, for at most the stall timeout.
func (in *streamReader) receiveMessage() (message streamMessage, err error) {
	timer := in.startStallTimer()
	defer timer.Stop()
	err = in.stream.RecvMsg(&message)
	return message, err
}

// startStallTimer returns a timer that cancels the call after the stall timeout.
func (in *streamReader) startStallTimer() *time.Timer {
	return time.AfterFunc(in.stall, func() {
		in.cancel(fmt.Errorf("stream: no data received for %s: %w", in.stall, cairn.ErrTimeout))
	})
}

// wrapStreamInterruption returns the error for a stream that the sender, the network or this node
// interrupted.
func (in *streamReader) wrapStreamInterruption(err error) error {
	err = convertRPCError(in.ctx, err)
	if in.ctx.Err() != nil {
		return err
	}
	return fmt.Errorf("stream: interrupted after %d bytes: %v: %w", in.size, err, cairn.ErrUnavailable)
}

func corruptStreamError(what string) error {
	return fmt.Errorf("stream: %s: %w", what, cairn.ErrCorrupt)
}

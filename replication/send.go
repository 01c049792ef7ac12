package replication

import (
	"context"
	"fmt"
	"hash"
	"time"

	"github.com/klauspost/compress/zstd"
	"google.golang.org/grpc/mem"

	"github.com/cairn-storage/cairn"
	peerv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/peer/v1"
)

const (
	// chunkBytes is the maximum payload of one message.
	chunkBytes = 256 << 10
	// flushInterval is the time after which a write flushes a partial chunk, so that the receiver
	// can tell a slow source from a stalled one.
	flushInterval = time.Second
)

// sender is the sending end of a Pull stream. Each message is a PullResponse or a chunk.
type sender interface {
	SendMsg(any) error
}

// streamWriter splits a snapshot stream into gRPC messages. It delays the stream's header (the
// offer) until the first message. If the source fails before writing anything, the call therefore
// fails without a header.
//
// A separate goroutine sends the messages. A blocked gRPC Send returns only when its call ends, so
// the handler must stay free to end the call when the receiver stalls.
type streamWriter struct {
	ctx        context.Context
	offer      *peerv1.PullResponse // stream header; nil once it has been sent
	messages   chan any
	done       chan struct{} // closed when sendLoop has returned
	rate       *limiter
	stall      time.Duration
	compressor *zstd.Encoder // nil without compression
	buffers    *bufferPool

	chunk   *[]byte // buffer being filled; nil if no data is buffered
	flushed time.Time
	xxh64   bool // whether the checksum is XXH64 instead of SHA-256
	sum     hash.Hash
	size    int64
}

// sendLoop sends messages until o.messages is closed or the call ends.
func (o *streamWriter) sendLoop(stream sender, cancel context.CancelCauseFunc) {
	defer close(o.done)
	for {
		select {
		case <-o.ctx.Done():
			return
		case message, more := <-o.messages:
			if !more {
				return
			}
			if err := stream.SendMsg(message); err != nil {
				cancel(fmt.Errorf("send to standby: %w: %w", err, cairn.ErrUnavailable))
				return
			}
		}
	}
}

// Write implements io.Writer. It is not safe for concurrent use, and does not retain p.
func (o *streamWriter) Write(p []byte) (int, error) {
	written := 0
	for limit := o.rate.maxChunkSize(chunkBytes); len(p) > 0; {
		if o.chunk == nil {
			o.chunk = o.buffers.Get(0)
		}
		n := min(len(p), limit-len(*o.chunk))
		*o.chunk = append(*o.chunk, p[:n]...)
		written, p = written+n, p[n:]
		if len(*o.chunk) < limit && time.Since(o.flushed) < flushInterval {
			continue
		}
		if err := o.flush(); err != nil {
			return written, err
		}
	}
	return written, nil
}

// flush sends the buffered data, if any, as one chunk.
func (o *streamWriter) flush() error {
	if o.chunk == nil {
		return nil
	}
	data := o.chunk
	o.chunk = nil
	o.sum.Write(*data)
	o.size += int64(len(*data))
	var out mem.Buffer
	if o.compressor != nil {
		out = mem.SliceBuffer(o.compressor.EncodeAll(*data, nil))
		o.buffers.Put(data)
	} else {
		out = mem.NewBuffer(data, o.buffers)
	}
	if err := o.rate.wait(o.ctx, out.Len()); err != nil {
		return err
	}
	o.flushed = time.Now()
	return o.enqueueMessage(chunk{out})
}

// sendTrailerAndWait sends the trailer, and waits until gRPC has accepted all messages.
func (o *streamWriter) sendTrailerAndWait() error {
	if err := o.flush(); err != nil {
		return err
	}
	if err := o.enqueueMessage(newTrailerMessage(o.xxh64, o.sum.Sum(nil), o.size)); err != nil {
		return err
	}
	close(o.messages)
	return o.withStallTimer(func(stalled <-chan time.Time) error {
		select {
		case <-o.done:
			return context.Cause(o.ctx)
		case <-stalled:
			return o.stallError()
		}
	})
}

// enqueueMessage passes a message to sendLoop. It first passes the stream's header (the offer), if
// that is still unsent.
func (o *streamWriter) enqueueMessage(message any) error {
	if offer := o.offer; offer != nil {
		o.offer = nil
		if err := o.enqueueMessage(offer); err != nil {
			return err
		}
	}
	return o.withStallTimer(func(stalled <-chan time.Time) error {
		select {
		case o.messages <- message:
			return nil
		case <-o.ctx.Done():
			return context.Cause(o.ctx)
		case <-stalled:
			return o.stallError()
		}
	})
}

func (o *streamWriter) withStallTimer(wait func(stalled <-chan time.Time) error) error {
	timer := time.NewTimer(o.stall)
	defer timer.Stop()
	return wait(timer.C)
}

func (o *streamWriter) stallError() error {
	return fmt.Errorf("standby: has read nothing for %s: %w", o.stall, cairn.ErrTimeout)
}

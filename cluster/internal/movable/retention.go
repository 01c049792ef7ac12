package movable

import (
	"math/bits"
	"slices"
	"sync"
)

const (
	frameBits = 18 // A frame has at most 256 KiB.
	// maxRetained exceeds what the kernels buffer. Only an end that writes without reading the
	// acknowledgements reaches it, as Raft does with a snapshot. It then forgets the oldest bytes.
	maxRetained = 32 << 20
)

// bufferPool has a pool for each power of two.
type bufferPool [frameBits + 1]sync.Pool

func (p *bufferPool) get(size int) *[]byte {
	class := bits.Len(uint(size - 1))
	buffer, _ := p[class].Get().(*[]byte)
	if buffer == nil {
		buffer = new(make([]byte, 1<<class))
	}
	*buffer = (*buffer)[:size]
	return buffer
}

func (p *bufferPool) put(buffer *[]byte) { p[bits.Len(uint(cap(*buffer)-1))].Put(buffer) }

// retention holds the bytes from start to end of a stream, as frames with room for their headers.
type retention struct {
	buffers    *bufferPool
	frames     []*[]byte
	start, end uint64
}

func payloadSize(frame *[]byte) uint64 { return uint64(len(*frame) - headerSize) }

// add retains as much of p as fits one frame, and returns its length.
func (r *retention) add(p []byte) int {
	if r.end-r.start > maxRetained {
		r.release(r.end - maxRetained)
	}
	frame := r.buffers.get(min(headerSize+len(p), 1<<frameBits))
	r.frames, r.end = append(r.frames, frame), r.end+payloadSize(frame)
	return copy((*frame)[headerSize:], p)
}

// release drops the frames that end at or before the offset.
func (r *retention) release(offset uint64) {
	count := 0
	for ; count < len(r.frames) && r.start+payloadSize(r.frames[count]) <= offset; count++ {
		r.start += payloadSize(r.frames[count])
		r.buffers.put(r.frames[count])
	}
	r.frames = slices.Delete(r.frames, 0, count)
}

// frameFrom returns the rest of the frame that has the offset, or nil. The room for its header may
// overlap the bytes before the offset, which the peer has.
func (r *retention) frameFrom(offset uint64) []byte {
	start := r.end
	for _, frame := range slices.Backward(r.frames) {
		if start -= payloadSize(frame); start <= offset && offset < r.end {
			return (*frame)[offset-start:]
		}
	}
	return nil
}

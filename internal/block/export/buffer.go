package export

import (
	"math/bits"
	"runtime"
	"sync"
	"sync/atomic"
)

const (
	// headroom and tailroom are the space around a buffer's data for the rest of a reply, so that one
	// write sends all of it.
	headroom, tailroom = 32, 32
	// minBufferSize is the data capacity of the smallest size class.
	minBufferSize = 4 << 10
	// sizeClasses is the number of buffer sizes. The largest holds MaxPayload bytes.
	sizeClasses = 14
)

// Buffer holds the payload of a read or write request.
type Buffer struct {
	bytes []byte // headroom, data and tailroom
	// Length is the size of the data. A user may lower it, and raise it again.
	Length int
}

// Data returns the payload.
func (b *Buffer) Data() []byte { return b.bytes[headroom : headroom+b.Length] }

// WithHeader copies header into the headroom and returns the header followed by the data. Its
// capacity includes the tailroom.
func (b *Buffer) WithHeader(header []byte) []byte {
	start := headroom - len(header)
	copy(b.bytes[start:], header)
	return b.bytes[start : headroom+b.Length]
}

// Buffers recycles buffers. Each pool holds buffers twice as large as those of the previous pool.
type Buffers struct {
	pools [sizeClasses]sync.Pool
	// allocated is the size of all buffers that the garbage collector has not freed.
	allocated atomic.Int64
}

func sizeClass(length int) int { return bits.Len(uint(max(length, 1)-1) / minBufferSize) }

// BufferSize returns the capacity of a buffer for that much data.
func BufferSize(length int) int64 { return minBufferSize << sizeClass(length) }

// Get returns a buffer with arbitrary contents.
func (b *Buffers) Get(length int) *Buffer {
	pool := sizeClass(length)
	if used, ok := b.pools[pool].Get().(*Buffer); ok {
		used.Length = length
		return used
	}
	size := int64(minBufferSize) << pool
	created := &Buffer{bytes: make([]byte, headroom+size+tailroom), Length: length}
	b.allocated.Add(size)
	runtime.AddCleanup(created, func(size int64) { b.allocated.Add(-size) }, size)
	return created
}

// Put keeps a buffer for reuse, unless all buffers together exceed NodeMemory. Without that limit,
// clients could fill the pool of every size class in turn.
func (b *Buffers) Put(used *Buffer) {
	if b.allocated.Load() <= NodeMemory {
		b.pools[sizeClass(len(used.bytes)-headroom-tailroom)].Put(used)
	}
}

package nbd

import (
	"math/bits"
	"runtime"
	"sync"
	"sync/atomic"
)

const (
	// headroom is the space before a buffer's data for the reply header, so that one write sends
	// both.
	headroom = 32
	// minBufferSize is the data capacity of the smallest size class.
	minBufferSize = 4 << 10
	// sizeClasses is the number of buffer sizes. The largest holds maxPayload bytes.
	sizeClasses = 14
)

// buffer holds the payload of a read or write request.
type buffer struct {
	bytes  []byte // headroom followed by the data
	length int
}

func (b *buffer) data() []byte { return b.bytes[headroom : headroom+b.length] }

// withHeader copies header into the headroom and returns the header followed by the data.
func (b *buffer) withHeader(header []byte) []byte {
	start := headroom - len(header)
	copy(b.bytes[start:], header)
	return b.bytes[start : headroom+b.length]
}

// buffers recycles buffers. Each pool holds buffers twice as large as those of the previous pool.
type buffers struct {
	pools [sizeClasses]sync.Pool
	// allocated is the size of all buffers that the garbage collector has not freed.
	allocated atomic.Int64
}

func sizeClass(length int) int { return bits.Len(uint(max(length, 1)-1) / minBufferSize) }

func (b *buffers) get(length int) *buffer {
	pool := sizeClass(length)
	if used, ok := b.pools[pool].Get().(*buffer); ok {
		used.length = length
		return used
	}
	size := int64(minBufferSize) << pool
	created := &buffer{bytes: make([]byte, headroom+size), length: length}
	b.allocated.Add(size)
	runtime.AddCleanup(created, func(size int64) { b.allocated.Add(-size) }, size)
	return created
}

// put keeps a buffer for reuse, unless all buffers together exceed nodeMemory. Without that limit,
// clients could fill the pool of every size class in turn.
func (b *buffers) put(used *buffer) {
	if b.allocated.Load() <= nodeMemory {
		b.pools[sizeClass(len(used.bytes)-headroom)].Put(used)
	}
}

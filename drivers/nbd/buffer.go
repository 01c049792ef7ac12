package nbd

import (
	"math/bits"
	"runtime"
	"sync"
	"sync/atomic"
)

const (
	// headroom is space in front of the data of a buffer, for the header of an answer: both are sent at once.
	headroom = 32
	// smallest is the data of the smallest buffers.
	smallest = 4 << 10
	// sizes of buffers there are: the largest holds maxPayload.
	sizes = 14
)

// buffer holds what a client writes or reads.
type buffer struct {
	bytes  []byte // headroom and data
	length int
}

func (b *buffer) data() []byte { return b.bytes[headroom : headroom+b.length] }

// with returns the data with a header in front of it.
func (b *buffer) with(header []byte) []byte {
	start := headroom - len(header)
	copy(b.bytes[start:], header)
	return b.bytes[start : headroom+b.length]
}

// buffers are used again; each pool has those of twice the size of the one before.
type buffers struct {
	pools [sizes]sync.Pool
	// allocated is the size of all buffers that the garbage collector has not freed.
	allocated atomic.Int64
}

func poolOf(length int) int { return bits.Len(uint(max(length, 1)-1) / smallest) }

func (b *buffers) get(length int) *buffer {
	pool := poolOf(length)
	if used, ok := b.pools[pool].Get().(*buffer); ok {
		used.length = length
		return used
	}
	size := int64(smallest) << pool
	created := &buffer{bytes: make([]byte, headroom+size), length: length}
	b.allocated.Add(size)
	runtime.AddCleanup(created, func(size int64) { b.allocated.Add(-size) }, size)
	return created
}

// put keeps a buffer for reuse, within a limit: clients could otherwise fill one pool after another.
func (b *buffers) put(used *buffer) {
	if b.allocated.Load() <= nodeMemory {
		b.pools[poolOf(len(used.bytes)-headroom)].Put(used)
	}
}

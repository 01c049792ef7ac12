package admission

import (
	"sync"
	"sync/atomic"

	"google.golang.org/grpc/mem"
)

// These constants limit the memory of responses that a client has not read. The limit on concurrent
// calls does not cover them, because a call ends as soon as its response is queued.
const (
	maxUnsentBytes = 128 << 20 // limit of unsent response bytes per user
	memoryPerCall  = 4 << 10   // bytes that gRPC retains per call besides the response
)

// unsentBudget tracks the unsent response bytes of one connection, which count against its user's
// budget.
type unsentBudget struct {
	userTotal *atomic.Int64

	mu       sync.Mutex
	bytes    int64
	isClosed bool
}

// add adjusts the count of unsent bytes and reports whether the user is still within the budget.
func (u *unsentBudget) add(bytes int64) bool {
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.isClosed {
		return true
	}
	u.bytes += bytes
	return u.userTotal.Add(bytes) <= maxUnsentBytes
}

// close subtracts the connection's unsent bytes from its user's total. gRPC never frees the buffers
// of a failed connection, so they would otherwise count forever.
func (u *unsentBudget) close() {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.userTotal.Add(-u.bytes)
	u.bytes, u.isClosed = 0, true
}

// userResponse tells the codec which connection a response is for.
type userResponse struct {
	message any
	conn    *userConn
}

// Marshal implements encoding.CodecV2. If the user has too many unsent response bytes, it closes
// the connection. Returning an error instead would wrongly report that the call failed.
func (c codec) Marshal(v any) (mem.BufferSlice, error) {
	response, ok := v.(userResponse)
	if !ok {
		return c.CodecV2.Marshal(v)
	}
	data, err := c.CodecV2.Marshal(response.message)
	if err != nil {
		return nil, err
	}
	marker := &sentMarker{conn: response.conn, bytes: int64(data.Len()) + memoryPerCall, empty: c.empty}
	if !response.conn.unsent.add(marker.bytes) {
		_ = response.conn.limited.Close() // gRPC sees the error on its next read
	}
	return append(data, mem.NewBuffer(&marker.empty, marker)), nil
}

// sentMarker detects when gRPC has written or dropped a response. The codec appends an empty buffer
// to the response, with the sentMarker as its mem.BufferPool. gRPC calls Put when it frees the
// response.
type sentMarker struct {
	mem.NopBufferPool
	conn  *userConn
	bytes int64
	empty []byte
}

// Put implements mem.BufferPool.
func (m *sentMarker) Put(*[]byte) { m.conn.unsent.add(-m.bytes) }

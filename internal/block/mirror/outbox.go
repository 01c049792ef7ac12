package mirror

import (
	"io"
	"sync"
	"sync/atomic"
)

// minSharedPayload is the size from which a write is copied once for all links, outside the primary's lock.
const minSharedPayload = 128 << 10

// outbox has the messages that a link has not sent yet.
type outbox struct {
	encoded   []byte
	lastStart int // of the last message in encoded
	inserts   []insert
	size      int // including the inserts
}

// insert is a payload that belongs before an offset of the encoded messages.
type insert struct {
	offset int
	*sharedPayload
}

func (b *outbox) add(m *message) {
	if b.size > 0 {
		b.encoded[b.lastStart+flagsOffset] |= flagMore
	}
	b.lastStart, b.size = len(b.encoded), b.size+messageHeaderSize+len(m.payload)
	if m.shared == nil {
		b.encoded = m.appendTo(b.encoded)
		return
	}
	m.shared.users.Add(1)
	b.encoded = m.appendHeader(b.encoded)
	b.inserts = append(b.inserts, insert{len(b.encoded), m.shared})
}

func (b *outbox) writeTo(w io.Writer) (err error) {
	write := func(p []byte) {
		if err == nil && len(p) > 0 {
			_, err = w.Write(p)
		}
	}
	start := 0
	for _, i := range b.inserts {
		write(b.encoded[start:i.offset])
		write(i.data)
		start = i.offset
	}
	write(b.encoded[start:])
	return err
}

func (b *outbox) reset() {
	for _, i := range b.inserts {
		i.release()
	}
	*b = outbox{encoded: b.encoded[:0]}
}

// sharedPayload is a copy of a host's data, which a link may send after the request has returned.
type sharedPayload struct {
	data  []byte
	users atomic.Int32
	pool  *sync.Pool
}

func (s *sharedPayload) release() {
	if s.users.Add(-1) == 0 {
		s.pool.Put(s)
	}
}

// sharePayload prepares a large write for its broadcast. The caller calls release after that.
func (p *Primary) sharePayload(m *message) (release func()) {
	if len(m.payload) < p.r.cfg.minSharedPayload {
		return func() {}
	}
	if m.shared, _ = p.payloads.Get().(*sharedPayload); m.shared == nil {
		m.shared = &sharedPayload{pool: &p.payloads}
	}
	m.shared.data = append(m.shared.data[:0], m.payload...)
	m.shared.users.Store(1)
	return m.shared.release
}

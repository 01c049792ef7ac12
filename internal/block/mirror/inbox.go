package mirror

import (
	"bufio"
	"sync"
)

const (
	// maxBatchSize is the number of bytes at which a mirror stops reading a batch.
	maxBatchSize = 256 << 10
	// A mirror stops reading ahead after maxAheadBatches or maxAheadSize bytes.
	maxAheadBatches = 256
	maxAheadSize    = 8 << 20
)

// inbox divides the primary's messages into batches.
//
// The primary sends each write as it arrives, so most batches have one message. That is fastest
// while writes only reach the page cache. If they wait for the disk, the inbox reads ahead, and
// joins all that has arrived meanwhile into one batch.
type inbox struct {
	in      *bufio.Reader
	parcels sync.Pool    // of *parcel, so that an idle stream holds no large buffer
	ahead   chan *parcel // not nil while another goroutine may read from in
	reader  sync.WaitGroup
	current []*parcel
	batch   []message
}

// parcel is messages that the primary has sent together.
type parcel struct {
	messages []message
	buf      []byte
	err      error
}

// endsBatch reports whether a message may be slow, or depend on earlier changes.
func (m *message) endsBatch() bool {
	return !m.isChange() && m.kind != kindFlush && m.kind != kindBookmark
}

func (p *parcel) endsBatch() bool { return p.err != nil || p.messages[len(p.messages)-1].endsBatch() }

func (b *inbox) read() *parcel {
	if _, err := b.in.Peek(1); err != nil {
		return &parcel{err: err}
	}
	p, _ := b.parcels.Get().(*parcel)
	if p == nil {
		p = new(parcel)
	}
	for {
		var m message
		m, p.buf, p.err = readMessage(b.in, p.buf)
		if p.messages = append(p.messages, m); p.endsBatch() || m.flags&flagMore == 0 || len(p.buf) >= maxBatchSize {
			return p
		}
	}
}

// readAhead reads the next messages in the background. Closing the connection ends that.
func (b *inbox) readAhead() {
	if b.ahead != nil {
		return
	}
	ahead := make(chan *parcel, maxAheadBatches)
	b.ahead = ahead
	b.reader.Go(func() {
		defer close(ahead)
		for n, size, isLast := 0, 0, false; n < maxAheadBatches && size < maxAheadSize && !isLast; n++ {
			p := b.read()
			size, isLast = size+len(p.buf), p.endsBatch()
			ahead <- p
		}
	})
}

// next returns the next batch, which is valid until the next call.
func (b *inbox) next() ([]message, error) {
	b.recycle()
	for b.ahead != nil {
		p := b.takeAhead(len(b.current) == 0)
		if p == nil {
			break
		}
		b.current = append(b.current, p)
	}
	if len(b.current) == 0 {
		b.current = append(b.current, b.read())
	}
	for _, p := range b.current {
		if p.err != nil {
			return nil, p.err
		}
		b.batch = append(b.batch, p.messages...)
	}
	return b.batch, nil
}

// takeAhead returns a parcel that was read ahead, or nil.
func (b *inbox) takeAhead(mayWait bool) (p *parcel) {
	if mayWait {
		p = <-b.ahead
	} else {
		select {
		case p = <-b.ahead:
		default:
			return nil
		}
	}
	if p == nil {
		b.ahead = nil
	}
	return p
}

func (b *inbox) recycle() {
	// Reuse only one parcel of a batch. Otherwise hundreds could each grow to the largest write.
	if len(b.current) > 0 {
		p := b.current[0]
		clear(p.messages)
		p.messages, p.buf = p.messages[:0], p.buf[:0]
		b.parcels.Put(p)
	}
	clear(b.current)
	clear(b.batch)
	b.current, b.batch = b.current[:0], b.batch[:0]
}

package mirror

import (
	"bufio"
	"bytes"
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block"
)

func TestMirrorEndsMalformedStream(t *testing.T) {
	const size = 16 * blockSize
	encode := func(m message) []byte { return m.appendTo(nil) }
	whole := drivers.Range{End: size}
	for name, c := range map[string]struct {
		data []byte
		// isFirst is set if the data replaces the hello.
		isFirst bool
		want    string // in the error that the other side or the caller of Accept gets
	}{
		"silence":           {nil, true, "timeout"},
		"other protocol":    {bytes.Repeat([]byte("GET / HTTP/1.1\r\n"), 4), true, "mirror protocol"},
		"no hello":          {encode(message{kind: kindFlush}), true, "starts with message 4"},
		"malformed hello":   {encode(message{kind: kindHello, payload: []byte("{")}), true, "starts with message 1"},
		"old term":          {encode(message{kind: kindHello, payload: []byte(`{"Term":0}`)}), true, "term 0 has been replaced"},
		"unknown kind":      {encode(message{kind: 99}), false, "message 99 is unknown"},
		"huge payload":      {bytes.Repeat([]byte{0xff}, messageHeaderSize), false, "connection lost"},
		"short write":       {encode(message{kind: kindWrite, Range: whole, payload: []byte("x")}), false, "has 1 bytes"},
		"negative offset":   {encode(message{kind: kindZero, Range: drivers.Range{Start: -blockSize, End: blockSize}}), false, "a change from"},
		"beyond the end":    {encode(message{kind: kindZero, Range: drivers.Range{End: size + 1}}), false, "a change from"},
		"reversed range":    {encode(message{kind: kindZero, Range: drivers.Range{Start: blockSize}}), false, "a change from"},
		"hash past the end": {encode(message{kind: kindHash, payload: block.EncodeRanges(nil, []drivers.Range{{End: 2 * size}})}), false, "cannot hash"},
		"too many hashes":   {encode(message{kind: kindHash, payload: block.EncodeRanges(nil, slices.Repeat([]drivers.Range{whole}, 17))}), false, "cannot hash"},
	} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, 2, size/blockSize, func(t *testing.T, w *world, a, b, _ *node) {
				w.markDown(b) // The primary leaves it alone meanwhile.
				w.pass(time.Second)
				before, host, term := slices.Clone(b.data.cache), b.running, w.term
				client, server := connect(a.running, host)
				w.mu.Unlock()
				accepted := make(chan error, 1)
				go func() { accepted <- Accept(w.ctx, server, host) }()
				s := &stream{conn: client, in: bufio.NewReader(client)}
				var err error
				if !c.isFirst {
					err = s.greet(hello{Replica: b.id, Term: term})
				}
				if c.data != nil && err == nil {
					_, err = client.Write(c.data)
				}
				if err == nil {
					_, err = s.read()
				}
				client.Close()
				err = errors.Join(err, <-accepted)
				w.mu.Lock()
				if err == nil || !strings.Contains(err.Error(), c.want) || !slices.Equal(b.data.cache, before) {
					t.Errorf("got %v, want %q and unchanged data", err, c.want)
				}
				b.isUp = true
				w.publish()
			})
		})
	}
}

func TestPrimaryEjectsMirrorThatSendsNonsense(t *testing.T) {
	for name, data := range map[string][]byte{
		"unknown kind":          (&message{kind: 99}).appendTo(nil),
		"reply without request": (&message{kind: kindReply}).appendTo(nil),
		"early acknowledgement": (&message{kind: kindFlushed, seq: 1 << 40}).appendTo(nil),
		"huge payload":          bytes.Repeat([]byte{0xff}, messageHeaderSize),
	} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, 2, 16, func(t *testing.T, w *world, a, b, _ *node) {
				b.running.conns[0].other.deliver(data, 0)
				w.pass(20 * time.Millisecond)
				if s := statusOf(a.running.primary, b); s.IsMember || !errors.Is(s.Err, cairn.ErrInvalid) {
					t.Errorf("the mirror's status is %+v", s)
				}
			})
		})
	}
}

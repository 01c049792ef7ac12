package nbd

import (
	"io"
	"net"

	"github.com/cairn-storage/cairn/internal/block/export"
	"github.com/cairn-storage/cairn/internal/socket"
	"github.com/cairn-storage/cairn/internal/tlsbatch"
)

const (
	batchSize    = tlsbatch.Size
	minBatchSize = tlsbatch.MinSize
	// maxRecordData is the most plaintext in one TLS record.
	maxRecordData = 16 << 10
)

// batchConn is the transport beneath TLS. It sends and receives the records of a large message in
// batches. It owns no buffer, and passes all other traffic through.
type batchConn struct {
	*socket.Conn
	out tlsbatch.Conn
	// beforeRead, if set, runs before each read from the socket. crypto/tls does not reveal whether
	// it has buffered further requests, so only the transport knows when the reader may block.
	beforeRead func()

	// Only the connection's reader uses these fields. They are zero outside readBatched.
	missing int    // plaintext bytes that the message still lacks
	in      []byte // buffer for received records
	unread  []byte // part of in that crypto/tls has not read yet
}

func newBatchConn(conn net.Conn) *batchConn {
	s := socket.New(conn)
	return &batchConn{Conn: s, out: tlsbatch.Conn{Conn: s}}
}

func (b *batchConn) Write(record []byte) (int, error) { return b.out.Write(record) }

// readBatched fills p from r, which is TLS on top of b, and receives the records into scratch.
func (b *batchConn) readBatched(r io.Reader, p, scratch []byte) error {
	b.in = scratch
	defer func() { b.missing, b.in, b.unread = 0, nil, nil }()
	for b.missing = len(p); b.missing > 0; {
		n, err := r.Read(p[len(p)-b.missing:])
		if b.missing -= n; err != nil && b.missing > 0 {
			return err
		}
	}
	return nil
}

func (b *batchConn) Read(p []byte) (int, error) {
	if len(b.unread) == 0 {
		if b.beforeRead != nil {
			b.beforeRead()
		}
		// crypto/tls reads only if it holds less than one record, and ciphertext is longer than its
		// plaintext. So at least this many more bytes belong to the message. A batch that includes
		// no others is consumed before readBatched gives up its buffer.
		due := b.missing - maxRecordData
		if due < minBatchSize {
			return b.Conn.Read(p)
		}
		// Wait for at most half, so that decryption overlaps with the arrival of the rest.
		if err := b.WaitForBytes(min(due/2, len(b.in))); err != nil {
			return 0, err
		}
		n, err := b.Conn.Read(b.in[:min(due, len(b.in))])
		if n == 0 {
			return 0, err
		}
		b.unread = b.in[:n]
	}
	n := copy(p, b.unread)
	b.unread = b.unread[n:]
	return n, nil
}

// reserveBatchBuffer returns a buffer for the TLS records of a message of the given length. It
// returns nil if batching does not pay, or if the memory budget is exhausted.
func (c *connection) reserveBatchBuffer(length int) *export.Buffer {
	if !c.encrypted || length < minBatchSize || !c.volume.Memory.TryReserve(batchSize) {
		return nil
	}
	return c.buffers.Get(batchSize)
}

func (c *connection) releaseBatchBuffer(scratch *export.Buffer) {
	c.buffers.Put(scratch)
	c.volume.Memory.Release(batchSize)
}

// sendCachedData sends the start of a large read reply's data extent, as far as the page cache
// holds it, and returns the number of bytes sent. flags belong to the extent's last chunk.
//
// It reads in pieces, and only while it holds the send lock. So the data is still in the CPU's
// cache when it is encrypted, and other reads do not compete for CPUs with the one being sent.
func (c *connection) sendCachedData(q request, offset uint64, length int, flags uint16) (sent int) {
	if !c.encrypted || length <= batchSize || !c.structured || q.flags&flagDF != 0 {
		return 0
	}
	// Probe the last block, so that a read that needs the disk does not wait for the lock first.
	const probeSize = 4096
	if !c.readCachedData(make([]byte, probeSize), offset+uint64(length)-probeSize) {
		return 0
	}
	c.sending.Lock()
	defer c.sending.Unlock()
	piece := c.buffers.Get(batchSize) // The request's reservation covers it.
	defer c.buffers.Put(piece)
	for sent < length {
		at := offset + uint64(sent)
		if piece.Length = min(batchSize, length-sent); !c.readCachedData(piece.Data(), at) {
			break
		}
		pieceFlags := uint16(0)
		if sent += piece.Length; sent == length {
			pieceFlags = flags
		}
		c.sendRepliesLocked(piece.WithHeader(c.appendDataHeader(nil, q, at, uint32(piece.Length), pieceFlags)))
	}
	return sent
}

// readCachedData fills p from the page cache if the client may still be served, and reports whether
// it did.
func (c *connection) readCachedData(p []byte, offset uint64) bool {
	return c.ctx.Err() == nil && c.volume.TryRead(p, int64(offset))
}

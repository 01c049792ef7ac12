// Package tlsbatch sends the TLS records of a large message with few system calls. crypto/tls makes
// one call for each record of 16 KiB, and each call may wake the peer.
package tlsbatch

import (
	"io"
	"net"
	"sync"
)

const (
	// Size is the most ciphertext that one system call transfers. It fits the CPU's cache.
	Size = 256 << 10
	// MinSize is the least data for which batching pays for its extra copy.
	MinSize = 64 << 10
)

// Conn is the transport beneath TLS. It owns no buffer, and passes all traffic through unless Send
// is running.
type Conn struct {
	net.Conn

	// mu guards out, because crypto/tls also writes while it reads, such as for a key update.
	mu  sync.Mutex
	out []byte // unsent records; nil outside Send
}

// Send writes p to w, which is TLS on top of c, and collects the records in scratch. It has sent all
// records when it returns. Calls must not overlap.
func (c *Conn) Send(w io.Writer, p, scratch []byte) error {
	c.mu.Lock()
	c.out = scratch[:0]
	c.mu.Unlock()

	_, err := w.Write(p)

	c.mu.Lock()
	defer c.mu.Unlock()
	if err == nil {
		_, err = c.Conn.Write(c.out)
	}
	c.out = nil
	return err
}

func (c *Conn) Write(record []byte) (int, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.out == nil {
		return c.Conn.Write(record)
	}
	if len(c.out)+len(record) > cap(c.out) {
		if _, err := c.Conn.Write(c.out); err != nil {
			return 0, err
		}
		c.out = c.out[:0]
	}
	c.out = append(c.out, record...)
	return len(record), nil
}

package socket

import (
	"os"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
)

const (
	// A connection is busy after busyReads reads in a row that have each waited less than busyWait.
	busyReads = 32
	busyWait  = 2 * time.Millisecond
	// Go preempts a goroutine that has not yielded for 10 ms, and its monitor then wakes about fifty
	// times. A reader that only blocks in system calls would cause that all the time.
	yieldInterval = 4 * time.Millisecond
	// bufferSize is what one system call may read ahead. crypto/tls asks for one record at a time.
	bufferSize = 128 << 10
)

// Threads limits how many connections block at the same time. Each holds one of Go's processors, and
// the poller serves many connections better. The zero value is ready to use.
type Threads struct{ used atomic.Int64 }

func (t *Threads) tryAcquire() bool {
	if t == nil || t.used.Add(1) <= int64(runtime.GOMAXPROCS(0)/2) {
		return true
	}
	t.release()
	return false
}

func (t *Threads) release() {
	if t != nil {
		t.used.Add(-1)
	}
}

// reader is the state of Conn.Read.
type reader struct {
	mu         sync.Mutex // held during a read
	quickReads int
	yieldedAt  time.Time
	// Only a connection that holds one of its Threads has a buffer, which bounds the memory.
	buffer, unread []byte
}

func (c *Conn) Read(p []byte) (int, error) {
	c.reader.mu.Lock()
	defer c.reader.mu.Unlock()
	for len(c.reader.unread) == 0 {
		t, mayBlock, err := c.current(&c.readDeadline)
		if err != nil {
			return 0, err
		}
		var n int
		if file, isBlocking := t.(*os.File); isBlocking {
			n, err = c.readBlocking(file, p)
		} else if mayBlock {
			n, err = c.readAndMeasure(t, p)
		} else {
			n, err = t.Read(p)
		}
		if n > 0 || err == nil {
			return n, err
		}
		if err := c.handleError(t, err); err != nil {
			return 0, err
		}
	}
	return c.reader.takeUnread(p), nil
}

func (r *reader) takeUnread(p []byte) int {
	n := copy(p, r.unread)
	r.unread = r.unread[n:]
	return n
}

func (c *Conn) readBlocking(file *os.File, p []byte) (int, error) {
	r := &c.reader
	if now := time.Now(); now.Sub(r.yieldedAt) > yieldInterval {
		r.yieldedAt = now
		runtime.Gosched()
	}
	if r.buffer == nil {
		n, err := file.Read(p)
		if n == len(p) && c.threads != nil {
			r.buffer = make([]byte, bufferSize)
		}
		return n, err
	}
	n, err := file.Read(r.buffer)
	r.unread = r.buffer[:n]
	return r.takeUnread(p), err
}

// readAndMeasure reads through the poller, and starts to block if the connection is busy.
func (c *Conn) readAndMeasure(t transport, p []byte) (int, error) {
	r, start := &c.reader, time.Now()
	r.buffer, r.unread = nil, nil
	n, err := t.Read(p)
	if r.quickReads++; time.Since(start) > busyWait {
		r.quickReads = 0
	}
	if err == nil && (c.threads == nil || r.quickReads >= busyReads) {
		r.quickReads = 0
		c.startBlocking()
	}
	return n, err
}

// WaitForBytes blocks until size bytes have arrived, but at most for 10 ms. A read would wake up for
// every packet instead, which costs CPU time on both ends of a local connection.
func (c *Conn) WaitForBytes(size int) error {
	c.mu.Lock()
	file := c.blocking
	c.mu.Unlock()
	if file == nil {
		return nil
	}
	if err := withFD(file, func(fd int) error {
		if err := unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_RCVLOWAT, size); err != nil {
			return err
		}
		// An interrupted wait only makes the next read shorter.
		_, _ = unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}, int(blockingTimeout.Milliseconds()))
		return unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_RCVLOWAT, 1)
	}); err != nil {
		return c.handleError(file, err)
	}
	return nil
}

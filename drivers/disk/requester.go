package disk

import (
	"bufio"
	"io"
	"net"
	"sync"
	"syscall"

	"github.com/cairn-storage/cairn/drivers/nbd/client"
)

// requester sends concurrent NBD requests to a relay, as the kernel's NBD driver does. Requests
// have no deadline: they wait for as long as the relay searches for the server.
type requester struct {
	conn    net.Conn
	sending sync.Mutex // serializes writes to conn

	mu      sync.Mutex
	cookie  uint64
	pending map[uint64]pendingRequest // nil once the connection has failed
}

type pendingRequest struct {
	into []byte // receives the data of a read
	done chan<- syscall.Errno
}

func newRequester(conn net.Conn) *requester {
	r := &requester{conn: conn, pending: make(map[uint64]pendingRequest)}
	go r.receiveReplies()
	return r
}

// roundTrip sends a request and waits for its reply. data is the payload of a write, or the buffer
// of a read.
func (r *requester) roundTrip(q client.Request, data []byte) syscall.Errno {
	done := make(chan syscall.Errno, 1)
	request := pendingRequest{done: done}
	if q.Command == client.Read {
		request.into, data = data, nil
	}
	r.mu.Lock()
	if r.pending == nil {
		r.mu.Unlock()
		return syscall.EIO
	}
	r.cookie++
	q.Cookie, r.pending[r.cookie] = r.cookie, request
	r.mu.Unlock()

	r.sending.Lock()
	if writeRequest(r.conn, &exchange{Request: q, data: data}, false) != nil {
		r.conn.Close() // receiveReplies then fails every pending request.
	}
	r.sending.Unlock()
	return <-done
}

func (r *requester) receiveReplies() {
	defer r.failPending()
	in := bufio.NewReaderSize(r.conn, 64<<10)
	for {
		reply, err := readReply(in)
		if err != nil {
			return
		}
		r.mu.Lock()
		request, ok := r.pending[reply.Cookie]
		r.mu.Unlock()
		if !ok {
			return
		}
		if reply.Error == 0 {
			if _, err := io.ReadFull(in, request.into); err != nil {
				return
			}
		}
		r.mu.Lock()
		delete(r.pending, reply.Cookie)
		r.mu.Unlock()
		request.done <- syscall.Errno(reply.Error) // NBD uses Linux's error numbers.
	}
}

func (r *requester) failPending() {
	r.conn.Close()
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, request := range r.pending {
		request.done <- syscall.EIO
	}
	r.pending = nil
}

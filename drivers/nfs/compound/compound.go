// Package compound is a minimal NFSv4.0 client. It sends one COMPOUND call (RFC 7530) at a time as
// the superuser (AUTH_SYS). Probe looks up a directory as a mounting client would.
//
// Callers encode their own operations. The package keeps no client state, and retries only when the
// server asks for it.
package compound

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"syscall"
)

// Status is the status of a COMPOUND, which is that of its last executed operation.
type Status uint32

// Statuses that need special handling. All others are failures.
const (
	OK    Status = 0
	Delay Status = 10008 // NFS4ERR_DELAY: the client should retry
)

// maxReply is the maximum size of a reply in bytes.
const maxReply = 1 << 20

// Conn is a connection to an NFS server. It supports one call at a time.
type Conn struct {
	conn net.Conn
	xid  uint32
}

// Dial connects to the server at host:port. It uses a privileged source port if the process may,
// because many servers accept no other. host must be an IP address. If it is a local one, the
// connection also originates from it.
func Dial(ctx context.Context, address string) (*Conn, error) {
	const lowest, highest, tries = 665, 1023, 20 // the port range of the kernel's NFS client
	var err error
	for range tries {
		var conn net.Conn
		dialer := net.Dialer{LocalAddr: &net.TCPAddr{Port: lowest + rand.IntN(highest-lowest+1)}, Control: reuseAddress}
		if conn, err = dialer.DialContext(ctx, "tcp", address); err == nil {
			return &Conn{conn: conn}, nil
		}
		if errors.Is(err, syscall.EACCES) || errors.Is(err, syscall.EPERM) {
			if conn, err = new(net.Dialer).DialContext(ctx, "tcp", address); err == nil {
				return &Conn{conn: conn}, nil
			}
		}
		if !errors.Is(err, syscall.EADDRINUSE) && !errors.Is(err, syscall.EADDRNOTAVAIL) {
			break
		}
	}
	return nil, err
}

// reuseAddress lets a socket bind the port of a closed connection. Each would otherwise block one of
// the few privileged ports for a minute.
func reuseAddress(_, _ string, raw syscall.RawConn) error {
	var err error
	controlErr := raw.Control(func(fd uintptr) { err = syscall.SetsockoptInt(int(fd), syscall.SOL_SOCKET, syscall.SO_REUSEADDR, 1) })
	return errors.Join(controlErr, err)
}

// Close closes the connection.
func (c *Conn) Close() error { return c.conn.Close() }

// Call sends a COMPOUND and returns the result of its last operation. All other operations must
// return only a status. A status other than OK is that of the failed operation, after which the
// server executed no more.
func (c *Conn) Call(ctx context.Context, ops ...*Args) (result []byte, status Status, err error) {
	defer context.AfterFunc(ctx, func() { _ = c.conn.Close() })()
	c.xid++
	if _, err := c.conn.Write(c.encodeRequest(ops)); err != nil {
		return nil, 0, errors.Join(err, ctx.Err())
	}
	reply, err := c.readReply()
	if err != nil {
		return nil, 0, errors.Join(err, ctx.Err())
	}
	// The reply has the overall status, an empty tag and the result count, then an opcode and a
	// status for each operation.
	const headerSize, opSize = 3 * 4, 2 * 4
	if len(reply) < headerSize {
		return nil, 0, fmt.Errorf("COMPOUND reply is too short: %d bytes", len(reply))
	}
	if status = Status(binary.BigEndian.Uint32(reply)); status != OK {
		return nil, status, nil
	}
	if len(reply) < headerSize+opSize*len(ops) {
		return nil, 0, fmt.Errorf("reply to a COMPOUND of %d operations is too short: %d bytes", len(ops), len(reply))
	}
	return reply[headerSize+opSize*len(ops):], OK, nil
}

const lastFragment = 1 << 31 // marks the last fragment of a message; requests have only one

func (c *Conn) encodeRequest(ops []*Args) []byte {
	const call, rpcVersion, program, version, compound, authSys = 0, 2, 100003, 4, 1, 1
	superuser := new(Args).U32(0).Opaque("").U32(0).U32(0).U32(0)
	m := new(Args).U32(c.xid).U32(call).U32(rpcVersion).U32(program).U32(version).U32(compound)
	m.U32(authSys).Opaque(string(superuser.data)).U32(0).U32(0) // credentials, then an empty verifier
	m.Opaque("").U32(0).U32(uint32(len(ops)))
	for _, op := range ops {
		m.Raw(op.data)
	}
	return append(binary.BigEndian.AppendUint32(nil, lastFragment|uint32(len(m.data))), m.data...)
}

// readReply reads one RPC message and returns its result.
func (c *Conn) readReply() ([]byte, error) {
	var message []byte
	for more := true; more; {
		var head [4]byte
		if _, err := io.ReadFull(c.conn, head[:]); err != nil {
			return nil, err
		}
		size := binary.BigEndian.Uint32(head[:])
		more, size = size&lastFragment == 0, size&^lastFragment
		if int(size)+len(message) > maxReply {
			return nil, fmt.Errorf("reply is larger than %d bytes", maxReply)
		}
		fragment := make([]byte, size)
		if _, err := io.ReadFull(c.conn, fragment); err != nil {
			return nil, err
		}
		message = append(message, fragment...)
	}
	// Expect the call's XID, an accepted reply, an empty verifier and a success status.
	const reply, accepted, none, success = 1, 0, 0, 0
	want := new(Args).U32(c.xid).U32(reply).U32(accepted).U32(none).U32(0).U32(success).data
	if !bytes.HasPrefix(message, want) {
		return nil, fmt.Errorf("unexpected RPC reply %.48x", message)
	}
	return message[len(want):], nil
}

// Args is an operation with its arguments, encoded as XDR (RFC 4506).
type Args struct{ data []byte }

// Op starts encoding the operation with the given opcode.
func Op(number uint32) *Args { return new(Args).U32(number) }

// Raw appends data without encoding it. Its length must be a multiple of four.
func (a *Args) Raw(data []byte) *Args { a.data = append(a.data, data...); return a }

// U32 appends a 32-bit integer.
func (a *Args) U32(n uint32) *Args { a.data = binary.BigEndian.AppendUint32(a.data, n); return a }

// U64 appends a 64-bit integer.
func (a *Args) U64(n uint64) *Args { a.data = binary.BigEndian.AppendUint64(a.data, n); return a }

// Opaque appends a length-prefixed, padded byte string.
func (a *Args) Opaque(text string) *Args {
	return a.U32(uint32(len(text))).Raw([]byte(text)).Raw(make([]byte, (4-len(text)%4)%4))
}

// Bytes returns the encoding, for callers that have their own transport.
func (a *Args) Bytes() []byte { return a.data }

// Package nfs lets a chaos run use NFS shares on a machine without kernel NFS support. It provides
// a small in-process NFSv4.0 client that verifies that writes are stable, and the mount table
// through which Ganesha finds btrfs subvolumes.
//
// The libnfs tools are unsuitable as a client: nfs-cp sends a COMMIT on close, ignores the result,
// and exits with 0 (utils/nfs-cp.c, free_file_context, since 4.0.0).
package nfs

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/cairn-storage/cairn/drivers/nfs/compound"
)

// Operations, statuses and arguments of RFC 7530.
const (
	opClose, opOpen, opOpenConfirm, opRead, opReaddir, opSetClientID, opSetClientIDConfirm, opWrite = 4, 18, 20, 25, 26, 35, 36, 38

	opGetFH, opPutFH = 10, 22

	statusGrace compound.Status = 10013

	accessWrite   = 2
	denyNothing   = 0
	openCreate    = 1
	unchecked     = 0 // create the file, or open it if it exists
	claimNull     = 0
	confirmOpen   = 2
	modeBit       = 1 << (33 - 32) // bit in the second word of the attribute bitmap
	fileSync      = 2              // data and metadata are stable before the reply
	stateBytes    = 16
	verifierBytes = 8
)

const (
	chunkSize  = 64 << 10
	retryDelay = 100 * time.Millisecond // wait after NFS4ERR_DELAY or NFS4ERR_GRACE
)

// Config specifies the share to connect to and the client's identity.
type Config struct {
	Address string        // host:port of the server
	Path    string        // export path of the share
	Name    string        // unique name of the client
	Timeout time.Duration // limit for each call, which could otherwise block forever
}

// Client reads and writes files in a share's root directory. It reuses its connection until an
// error occurs. It is not safe for concurrent use.
type Client struct {
	config Config
	path   []string
	conn   *compound.Conn // nil while disconnected; the next call connects
	id     []byte         // client ID assigned by the server
	// boots counts the connections made so far. On each connection, the client presents itself to
	// the server as freshly rebooted.
	boots uint64
	seqID uint32 // sequence ID for OPEN and CLOSE on this connection
}

// New returns a client. It does not connect until the first call.
func New(cfg Config) *Client {
	return &Client{config: cfg, path: strings.Split(strings.Trim(cfg.Path, "/"), "/")}
}

// Close closes the connection.
func (c *Client) Close() {
	if c.conn != nil {
		_ = c.conn.Close() // No call is in flight.
		c.conn = nil
	}
}

// Put writes a whole file and returns nil only if the server reports all of it as stable
// (FILE_SYNC). It waits while the server is in its grace period. It does not retry an interrupted
// call, which may have taken effect.
func (c *Client) Put(ctx context.Context, name string, content []byte) error {
	return c.runWithRetry(ctx, "write of "+name, func(ctx context.Context) error {
		state, err := c.createAndOpen(ctx, name)
		if err != nil {
			return err
		}
		for at := 0; at < len(content); at += chunkSize {
			if err := c.writeChunk(ctx, name, state, at, content[at:min(at+chunkSize, len(content))]); err != nil {
				return err
			}
		}
		_, err = c.callCompound(ctx, c.opsOnFile(name, compound.Op(opClose).U32(c.seqID).Raw(state)))
		c.seqID++
		return err
	})
}

func (c *Client) writeChunk(ctx context.Context, name string, state []byte, at int, data []byte) error {
	reply, err := c.callCompound(ctx, c.opsOnFile(name, compound.Op(opWrite).Raw(state).U64(uint64(at)).U32(fileSync).Opaque(string(data))))
	if err != nil {
		return err
	}
	in := decoder{reply, nil}
	if count, committed := in.readUint32(), in.readUint32(); in.err != nil || int(count) != len(data) || committed != fileSync {
		return fmt.Errorf("%d of %d bytes are written, committed: %d: %w", count, len(data), committed, errors.Join(in.err, ErrAnswer))
	}
	return nil
}

// createAndOpen creates a file and opens it for writing.
func (c *Client) createAndOpen(ctx context.Context, name string) (state []byte, err error) {
	open := compound.Op(opOpen).U32(c.seqID).U32(accessWrite).U32(denyNothing).Raw(c.id).Opaque(c.config.Name)
	open.U32(openCreate).U32(unchecked).U32(2).U32(0).U32(modeBit).U32(4).U32(0o644) // Set only the mode attribute.
	open.U32(claimNull).Opaque(name)
	reply, err := c.callCompound(ctx, append(compound.Walk(c.path...), open))
	c.seqID++
	if err != nil {
		return nil, err
	}
	in := decoder{reply, nil}
	state = in.readBytes(stateBytes)
	in.readBytes(4 + 8 + 8) // Skip the directory's change info.
	if in.readUint32()&confirmOpen == 0 || in.err != nil {
		return state, in.err
	}
	reply, err = c.callCompound(ctx, c.opsOnFile(name, compound.Op(opOpenConfirm).Raw(state).U32(c.seqID)))
	c.seqID++
	in = decoder{reply, err}
	return in.readBytes(stateBytes), in.err
}

// Get reads a whole file.
func (c *Client) Get(ctx context.Context, name string) (content []byte, err error) {
	err = c.runWithRetry(ctx, "read of "+name, func(ctx context.Context) error {
		content = nil
		for {
			reply, err := c.callCompound(ctx, c.opsOnFile(name, compound.Op(opRead).Raw(make([]byte, stateBytes)).U64(uint64(len(content))).U32(chunkSize)))
			in := decoder{reply, err}
			end := in.readUint32() != 0
			data := in.readOpaque()
			if in.err != nil {
				return in.err
			}
			if content = append(content, data...); end || len(data) == 0 {
				return nil
			}
		}
	})
	return content, err
}

// List returns the names of everything in the share's root.
func (c *Client) List(ctx context.Context) (names []string, err error) {
	err = c.runWithRetry(ctx, "list", func(ctx context.Context) error {
		names = nil
		cookie, verifier := uint64(0), make([]byte, verifierBytes)
		for {
			// Request no attributes.
			list := compound.Op(opReaddir).U64(cookie).Raw(verifier).U32(chunkSize).U32(chunkSize).U32(0)
			reply, err := c.callCompound(ctx, append(compound.Walk(c.path...), list))
			in := decoder{reply, err}
			verifier = in.readBytes(verifierBytes)
			for in.readUint32() != 0 {
				cookie = in.readUint64()
				names = append(names, string(in.readOpaque()))
				in.readBytes(4 * int(in.readUint32()))
				in.readOpaque()
			}
			if end := in.readUint32() != 0; in.err != nil || end {
				return in.err
			}
		}
	})
	return names, err
}

// RootHandle returns the file handle of the share's root, which a mount keeps for its lifetime.
func (c *Client) RootHandle(ctx context.Context) (handle []byte, err error) {
	err = c.runWithRetry(ctx, "lookup", func(ctx context.Context) error {
		reply, err := c.callCompound(ctx, append(compound.Walk(c.path...), compound.Op(opGetFH)))
		in := decoder{reply, err}
		handle = in.readOpaque()
		return in.err
	})
	return handle, err
}

// CheckHandle returns ErrAnswer if the server rejects a file handle.
func (c *Client) CheckHandle(ctx context.Context, handle []byte) error {
	return c.runWithRetry(ctx, "file handle", func(ctx context.Context) error {
		_, err := c.callCompound(ctx, []*compound.Args{compound.Op(opPutFH).Opaque(string(handle))})
		return err
	})
}

// opsOnFile returns the NFS operations that look up the named file and then apply op to it.
func (c *Client) opsOnFile(name string, op *compound.Args) []*compound.Args {
	return append(compound.Walk(append(c.path[:len(c.path):len(c.path)], name)...), op)
}

// errRetryLater means that the server did not execute the request and wants the client to retry.
var errRetryLater = errors.New("the server asks the client to retry later")

// runWithRetry connects if necessary and calls do, retrying while the server returns errRetryLater.
// After any failure it closes the connection, which abandons the client's state on the server.
func (c *Client) runWithRetry(ctx context.Context, what string, do func(ctx context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, c.config.Timeout)
	defer cancel()
	for {
		err := c.connect(ctx)
		if err == nil {
			err = do(ctx)
		}
		if err == nil {
			return nil
		}
		c.Close()
		if !errors.Is(err, errRetryLater) || !sleepBeforeRetry(ctx) {
			return fmt.Errorf("nfs: %s at %s: %w", what, c.config.Address, err)
		}
	}
}

// connect opens a connection if there is none, and registers with the server as a newly booted
// client.
func (c *Client) connect(ctx context.Context) (err error) {
	if c.conn != nil {
		return nil
	}
	if c.conn, err = compound.Dial(ctx, c.config.Address); err != nil {
		return err
	}
	c.boots, c.seqID = c.boots+1, 0
	setClientID := compound.Op(opSetClientID).U64(c.boots).Opaque(c.config.Name)
	setClientID.U32(0x40000000).Opaque("tcp").Opaque("0.0.0.0.0.0").U32(1) // The client has no callback address.
	reply, err := c.callCompound(ctx, []*compound.Args{setClientID})
	in := decoder{reply, err}
	c.id = in.readBytes(8)
	confirm := in.readBytes(verifierBytes)
	if in.err != nil {
		return in.err
	}
	_, err = c.callCompound(ctx, []*compound.Args{compound.Op(opSetClientIDConfirm).Raw(c.id).Raw(confirm)})
	return err
}

func (c *Client) callCompound(ctx context.Context, ops []*compound.Args) ([]byte, error) {
	reply, status, err := c.conn.Call(ctx, ops...)
	switch {
	case err != nil:
		return nil, err
	case status == compound.Delay || status == statusGrace:
		return nil, fmt.Errorf("NFSv4 status %d: %w", status, errRetryLater)
	case status != compound.OK:
		return nil, fmt.Errorf("NFSv4 status %d: %w", status, ErrAnswer)
	}
	return reply, nil
}

func sleepBeforeRetry(ctx context.Context) bool {
	timer := time.NewTimer(retryDelay)
	defer timer.Stop()
	select {
	case <-ctx.Done():
		return false
	case <-timer.C:
		return true
	}
}

// ErrAnswer means that the server rejected a request or sent a malformed reply. Any other error can
// be retried.
var ErrAnswer = errors.New("the server's reply is an error or malformed")

// decoder parses an XDR reply (RFC 4506). After the first error it returns zero values.
type decoder struct {
	rest []byte
	err  error
}

func (d *decoder) readBytes(n int) []byte {
	if d.err == nil && (n < 0 || n > len(d.rest)) {
		d.err = fmt.Errorf("reply is truncated: %d bytes of %d: %w", len(d.rest), n, ErrAnswer)
	}
	if d.err != nil {
		return nil
	}
	taken := d.rest[:n]
	d.rest = d.rest[n:]
	return taken
}

func (d *decoder) readUint32() uint32 {
	if data := d.readBytes(4); data != nil {
		return binary.BigEndian.Uint32(data)
	}
	return 0
}

func (d *decoder) readUint64() uint64 { return uint64(d.readUint32())<<32 | uint64(d.readUint32()) }

func (d *decoder) readOpaque() []byte {
	size := int(d.readUint32())
	data := d.readBytes(size)
	d.readBytes((4 - size%4) % 4)
	return data
}

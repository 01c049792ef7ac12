// Package nbdbridge offers a volume over NVMe/TCP to qemu-img, which has no driver for it, as an
// NBD export on the loopback interface.
package nbdbridge

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"net"
	"sync"
	"syscall"
	"time"

	"github.com/cairn-storage/cairn"
	nbd "github.com/cairn-storage/cairn/drivers/nbd/client"
	"github.com/cairn-storage/cairn/internal/nvme/initiator"
	"github.com/cairn-storage/cairn/internal/nvme/wire"
)

const (
	// handshakeTimeout limits the first connection to the volume, and a local client's handshake.
	handshakeTimeout = 10 * time.Second
	// attemptTimeout is when a silent path is replaced, and requestTimeout when a request fails. A
	// flush may have to write gigabytes.
	attemptTimeout = time.Minute
	requestTimeout = 30 * time.Minute
	// maxPayload limits an NBD read or write, and one NVMe command that writes zeroes.
	maxPayload = 32 << 20
)

// Bridge executes the requests of local programs, one at a time.
type Bridge struct {
	// Export is the secret name of the export, because any local user can reach the port.
	Export string

	listener  net.Listener
	namespace initiator.Namespace
	cancel    context.CancelFunc
	running   sync.WaitGroup

	mu   sync.Mutex
	host *initiator.Host
	err  error // of the first request that has failed
}

// Open connects to a volume, and listens for local programs.
func Open(ctx context.Context, config initiator.Config, portals []string) (_ *Bridge, err error) {
	b := &Bridge{Export: rand.Text(), host: initiator.NewHost(config, portals)}
	connecting, cancel := context.WithTimeout(ctx, handshakeTimeout)
	defer cancel()
	if err = b.host.Do(connecting, func(c *initiator.Controller) (err error) {
		if b.namespace, err = c.Namespace(connecting); err == nil {
			err = c.Read(connecting, make([]byte, b.namespace.SectorSize), 0) // Any node describes it.
		}
		return err
	}); err != nil {
		b.host.Close()
		return nil, cmp.Or(ctx.Err(), fmt.Errorf("cannot use the NVMe port %s: %v; check the firewalls in between: %w", portals[0], firstCause(err), cairn.ErrPrecondition))
	}
	if b.listener, err = net.Listen("tcp", "127.0.0.1:0"); err != nil {
		b.host.Close()
		return nil, fmt.Errorf("local port for the volume: %w", err)
	}
	ctx, b.cancel = context.WithCancel(ctx)
	b.running.Go(func() {
		defer func() { _ = b.listener.Close() }()
		for {
			conn, err := b.listener.Accept()
			if err != nil {
				return
			}
			b.running.Go(func() { b.serve(ctx, conn) })
		}
	})
	return b, nil
}

// firstCause reduces the errors of all paths to one line.
func firstCause(err error) error {
	if all, ok := err.(interface{ Unwrap() []error }); ok {
		return all.Unwrap()[0]
	}
	return err
}

// Port returns the port on 127.0.0.1.
func (b *Bridge) Port() int { return b.listener.Addr().(*net.TCPAddr).Port }

// Write writes for this process, and returns once the data is durable.
func (b *Bridge) Write(ctx context.Context, data []byte, offset int64) error {
	if err := b.execute(ctx, nbd.Request{Command: nbd.Write, Offset: uint64(offset), Length: uint32(len(data))}, data); err != nil {
		return err
	}
	return b.execute(ctx, nbd.Request{Command: nbd.Flush}, nil)
}

// Close closes all connections. It returns an error if any request has failed, because qemu-img
// ignores that of its last flush.
func (b *Bridge) Close() error {
	_ = b.listener.Close()
	b.cancel()
	b.running.Wait()
	b.host.Close()
	if status, _ := errors.AsType[wire.Status](b.err); status&^wire.DoNotRetry == wire.CapacityExceeded {
		return fmt.Errorf("the volume's pool is full; an operator can see: cairn pool list: %w", cairn.ErrCapacity)
	} else if b.err != nil {
		return fmt.Errorf("a request to the volume has failed: %v: %w", firstCause(b.err), cairn.ErrPrecondition)
	}
	return nil
}

// serve records no error of the connection, which the local program reports itself.
func (b *Bridge) serve(ctx context.Context, conn net.Conn) {
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })()
	if b.negotiate(conn) != nil {
		return
	}
	var buffer []byte
	for header := make([]byte, nbd.RequestSize); ; {
		if _, err := io.ReadFull(conn, header); err != nil {
			return
		}
		q, err := nbd.ParseRequest(header)
		hasData := q.Command == nbd.Read || q.Command == nbd.Write
		if err != nil || q.Command == nbd.Disconnect || hasData && q.Length > maxPayload {
			return
		}
		var data []byte
		if hasData {
			if len(buffer) < int(q.Length) {
				buffer = make([]byte, q.Length)
			}
			data = buffer[:q.Length]
		}
		if q.Command == nbd.Write {
			if _, err := io.ReadFull(conn, data); err != nil {
				return
			}
		}
		reply := nbd.Reply{Cookie: q.Cookie}
		if b.execute(ctx, q, data) != nil {
			reply.Error = uint32(syscall.EIO)
		}
		if q.Command != nbd.Read || reply.Error != 0 {
			data = nil
		}
		if _, err := (&net.Buffers{reply.Append(nil), data}).WriteTo(conn); err != nil {
			return
		}
	}
}

// execute repeats the whole request on another path if necessary, which is harmless because no
// other request runs. After a loss of earlier writes, the cluster rejects this host.
func (b *Bridge) execute(ctx context.Context, q nbd.Request, data []byte) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.err != nil {
		return b.err
	}
	if b.err = b.validate(q); b.err != nil {
		return b.err
	}
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	b.err = b.host.Do(ctx, func(c *initiator.Controller) error {
		step := int64(c.MaxTransfer)
		if q.Command == nbd.WriteZeroes {
			step = maxPayload
		}
		for done, length := int64(0), int64(q.Length); ; done += step {
			if err := executePart(ctx, c, q, data, done, min(step, length-done)); err != nil || done+step >= length {
				return err
			}
		}
	})
	return b.err
}

// validate rejects what the initiator would take for the failure of a path.
func (b *Bridge) validate(q nbd.Request) error {
	hasRange, sector := q.Command == nbd.Read || q.Command == nbd.Write || q.Command == nbd.WriteZeroes, uint64(b.namespace.SectorSize)
	if q.Command == nbd.Flush || hasRange && q.Length > 0 && q.Offset%sector == 0 && uint64(q.Length)%sector == 0 && q.Offset < uint64(b.namespace.Size) {
		return nil
	}
	return fmt.Errorf("NBD command %d for %d bytes at %d: %w", q.Command, q.Length, q.Offset, cairn.ErrInvalid)
}

func executePart(ctx context.Context, c *initiator.Controller, q nbd.Request, data []byte, start, length int64) error {
	ctx, cancel := context.WithTimeout(ctx, attemptTimeout)
	defer cancel()
	switch offset := int64(q.Offset) + start; q.Command {
	case nbd.Read:
		return c.Read(ctx, data[start:][:length], offset)
	case nbd.Write:
		return c.Write(ctx, data[start:][:length], offset, false)
	case nbd.WriteZeroes:
		return c.Zero(ctx, offset, length)
	}
	return c.Flush(ctx)
}

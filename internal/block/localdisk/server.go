package localdisk

import (
	"bufio"
	"context"
	"errors"
	"io"
	"log/slog"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/nbd/client"
)

const (
	// retryInterval is how often a waiting request checks whether the node has its lease again.
	retryInterval = 100 * time.Millisecond
	flagNoHole    = 1 << 1
)

// replicaFile is the local replica, opened read-only.
type replicaFile interface {
	io.ReaderAt
	io.Closer
}

// server executes the kernel's NBD requests on a primary. Unlike package nbd, it cannot disconnect
// its client to make it retry, so it holds the requests that it must not answer.
type server struct {
	primary  drivers.Primary
	file     replicaFile
	mayServe func() bool
	logger   *slog.Logger

	isLive  atomic.Bool // until it is set, reads return zeros and all else fails
	pending atomic.Int64
	sending sync.Mutex

	mu     sync.Mutex
	ctx    context.Context // done while requests are interrupted
	cancel context.CancelFunc
}

func newServer(spec drivers.ExportSpec, file replicaFile, guard drivers.Guard, logger *slog.Logger) *server {
	s := &server{
		primary: spec.Primary, file: file, logger: logger.With("volume", spec.Share),
		mayServe: func() bool { return guard.Check(spec.ID.Replica, spec.Epoch) == nil },
	}
	s.resume()
	return s
}

func (s *server) IsBusy() bool { return s.pending.Load() > 0 }

func (s *server) Interrupt() (resume func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.cancel()
	return s.resume
}

func (s *server) resume() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.ctx, s.cancel = context.WithCancel(context.Background())
}

// serve starts the kernel's requests until it disconnects. The device's queue limits their number.
func (s *server) serve(kernel net.Conn) {
	in := bufio.NewReaderSize(kernel, 16<<10)
	for {
		var header [client.RequestSize]byte
		if _, err := io.ReadFull(in, header[:]); err != nil {
			return
		}
		q, err := client.ParseRequest(header[:])
		if err != nil || q.Command == client.Disconnect {
			return
		}
		var data []byte
		if q.Command == client.Read || q.Command == client.Write {
			data = make([]byte, q.Length)
		}
		if q.Command == client.Write {
			if _, err := io.ReadFull(in, data); err != nil {
				return
			}
		}
		s.mu.Lock()
		ctx := s.ctx
		s.mu.Unlock()
		s.pending.Add(1)
		go func() {
			err := s.executeWhenPossible(ctx, q, data)
			s.pending.Add(-1)
			s.reply(kernel, q, data, err)
		}()
	}
}

func (s *server) reply(kernel net.Conn, q client.Request, data []byte, failure error) {
	reply := client.Reply{Cookie: q.Cookie}
	if failure != nil {
		reply.Error = uint32(unix.EIO)
	}
	message := net.Buffers{reply.Append(nil)}
	if failure == nil && q.Command == client.Read {
		message = append(message, data)
	}
	s.sending.Lock()
	defer s.sending.Unlock()
	_, _ = message.WriteTo(kernel) // This fails only once the device is gone.
}

// executeWhenPossible fails only after an interruption, or if no replica can read a block.
func (s *server) executeWhenPossible(ctx context.Context, q client.Request, data []byte) error {
	if !s.isLive.Load() {
		if q.Command == client.Read {
			return nil
		}
		return cairn.ErrUnavailable
	}
	for ctx.Err() == nil {
		err := s.execute(ctx, q, data)
		if err == nil {
			return nil
		}
		if ctx.Err() == nil && !errors.Is(err, cairn.ErrStale) {
			s.logger.Error("I/O error on a synchronous volume was returned to a host", "command", q.Command, "offset", q.Offset, "error", err)
			return err
		}
		select {
		case <-time.After(retryInterval):
		case <-ctx.Done():
		}
	}
	return ctx.Err()
}

func (s *server) checkMayServe() error {
	if !s.mayServe() {
		return cairn.ErrStale
	}
	return nil
}

func (s *server) execute(ctx context.Context, q client.Request, data []byte) error {
	err := s.checkMayServe()
	if err != nil {
		return err
	}
	r := drivers.Range{Start: int64(q.Offset), End: int64(q.Offset) + int64(q.Length)}
	switch q.Command {
	case client.Read:
		return s.read(ctx, r, data)
	case client.Flush:
		return s.primary.Flush(ctx)
	case client.Write:
		err = s.primary.Write(ctx, data, r.Start)
	case client.Trim, client.WriteZeroes:
		err = s.primary.Zero(ctx, r, q.Flags&flagNoHole == 0)
	default:
		return cairn.ErrNotSupported
	}
	if err == nil && q.Flags&client.FlagFUA != 0 {
		err = s.primary.Flush(ctx)
	}
	return err
}

// read checks the lease last, because it may expire while the read waits.
func (s *server) read(ctx context.Context, r drivers.Range, data []byte) error {
	var readErr error
	err := s.primary.View(ctx, r, func() error {
		_, readErr = s.file.ReadAt(data, r.Start)
		return nil
	})
	if err == nil && readErr != nil {
		if err = s.primary.Repair(ctx, data, r.Start); err != nil {
			err = errors.Join(readErr, err)
		}
	}
	if stale := s.checkMayServe(); stale != nil {
		return stale
	}
	return err
}

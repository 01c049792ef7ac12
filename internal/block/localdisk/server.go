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
	"github.com/cairn-storage/cairn/drivers/nbd/client"
	"github.com/cairn-storage/cairn/internal/block"
	"github.com/cairn-storage/cairn/internal/block/hostio"
	"github.com/cairn-storage/cairn/internal/block/ratelimit"
)

// retryInterval is how often a waiting request checks whether the node has its lease again.
const retryInterval = 100 * time.Millisecond

// server passes the kernel's NBD requests to a volume. Unlike package nbd, it cannot disconnect
// its client to make it retry, so it holds the requests that it must not answer.
type server struct {
	executor hostio.Executor
	logger   *slog.Logger
	// hasFreeTrims exempts trims and zeros from the rate limit. A loop device starts no other request
	// during one, and the node itself trims all free space after each mount.
	hasFreeTrims bool

	isLive     atomic.Bool // until it is set, reads return zeros and all else fails
	isDraining atomic.Bool // once it is set, a request that this node may not serve fails
	pending    atomic.Int64
	sending    sync.Mutex

	mu     sync.Mutex
	ctx    context.Context // done while requests are interrupted
	cancel context.CancelFunc
}

func newServer(device block.Device, mayServe func() bool, logger *slog.Logger) *server {
	s := &server{logger: logger, executor: hostio.Executor{Device: device, MayServe: mayServe, Limiter: ratelimit.New()}}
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
	var zeros zeroRuns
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
		if !s.hasFreeTrims && s.executor.Limiter.IsLimiting() && zeros.continues(q, data) {
			q.Flags |= hostio.FlagAdmitted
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
	if s.hasFreeTrims && (q.Command == client.Trim || q.Command == client.WriteZeroes) {
		q.Flags |= hostio.FlagAdmitted
	}
	if err := s.executor.Admit(ctx, &q); err != nil { // The repetitions below are not charged.
		return err
	}
	for ctx.Err() == nil {
		err := s.executor.Execute(ctx, q, data)
		if err == nil {
			return nil
		}
		if ctx.Err() == nil && !errors.Is(err, cairn.ErrStale) {
			s.logger.Error("I/O error on a volume was returned to a host", "command", q.Command, "offset", q.Offset, "error", err)
			return err
		}
		if s.isDraining.Load() {
			return err
		}
		select {
		case <-time.After(retryInterval):
		case <-ctx.Done():
		}
	}
	return ctx.Err()
}

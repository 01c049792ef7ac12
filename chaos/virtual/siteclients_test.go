package virtual

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/cairn-storage/cairn"
	nbdclient "github.com/cairn-storage/cairn/drivers/nbd/client"
)

const siteWriteInterval = scale * 200 * time.Millisecond

// siteShare is a volume or share of a site. It has a client on each server, which reaches that server
// whatever has failed. Each client counts in a block of its own, and reads both before each write.
// So a second writer, a stale replica and a lost write all show as a counter that is too low.
type siteShare struct {
	*site
	id           cairn.ShareID
	isVolume     bool
	firstPrimary string

	mu                    sync.Mutex
	started, acknowledged [2]int       // the counters, by server
	lastWrite             [2]time.Time // when each server last acknowledged one
	lastServed            time.Time    // the later of these
	longestPause          time.Duration
}

func (s *siteShare) replicaOn(node string) cairn.ReplicaID {
	return cairn.ReplicaID(s.id) + cairn.ReplicaID("-on-"+node)
}

// blockClient reads and durably writes the counters.
type blockClient struct {
	read, write func(data []byte, offset int) error
	close       func()
}

// connect returns nil unless the process serves the share.
func (s *siteShare) connect(p *process) *blockClient {
	if !s.isVolume {
		return s.mount(p)
	}
	conn := p.openVolume(s.id)
	if conn == nil {
		return nil
	}
	return &blockClient{
		read: func(data []byte, offset int) error {
			return conn.roundTrip(nbdclient.Request{Command: nbdclient.Read, Offset: uint64(offset)}, data)
		},
		write: func(data []byte, offset int) error {
			return conn.roundTrip(nbdclient.Request{Command: nbdclient.Write, Flags: nbdclient.FlagFUA, Offset: uint64(offset)}, data)
		},
		close: func() { _ = conn.Close() },
	}
}

func (s *siteShare) mount(p *process) *blockClient {
	use := func(do func(context.Context, mountedPrimary) error) error {
		spec, isServed := p.exporter.writableExport(s.id)
		if !isServed || spec.Primary == nil {
			return errNotExported
		}
		ctx, cancel := context.WithTimeout(p.ctx, scale*10*time.Second)
		defer cancel()
		if err := do(ctx, spec.Primary.(mountedPrimary)); err != nil || !p.dead.Load() {
			return err
		}
		return errDead
	}
	return &blockClient{
		read: func(data []byte, offset int) error {
			return use(func(ctx context.Context, device mountedPrimary) error { return device.Read(ctx, data, int64(offset)) })
		},
		write: func(data []byte, offset int) error {
			return use(func(ctx context.Context, device mountedPrimary) error { return writeDurably(ctx, device, data, offset) })
		},
		close: func() {},
	}
}

// runClient keeps one server busy until the users stop.
func (s *siteShare) runClient(server int) {
	for s.sleep(siteWriteInterval) {
		s.users.mu.Lock()
		p := s.machines[server].process
		s.users.mu.Unlock()
		if p == nil {
			continue
		}
		if c := s.connect(p); c != nil {
			for s.verifyAndWrite(c, server) == nil && s.sleep(siteWriteInterval) {
			}
			c.close()
		}
	}
}

func (s *siteShare) verifyAndWrite(c *blockClient, server int) error {
	s.mu.Lock()
	required := s.acknowledged
	s.mu.Unlock()
	blocks := make([]byte, 2*blockSize)
	if err := c.read(blocks, recordsStart); err != nil {
		return err
	}
	s.mu.Lock()
	for i := range required {
		var n int
		if _, err := fmt.Sscanf(string(blocks[i*blockSize:][:recordSize]), "volume-%d", &n); n < required[i] || n > s.started[i] || err != nil && blocks[i*blockSize] != 0 {
			s.history.addViolation("wrong data: %s: %s returns %q, but %s has acknowledged %d", s.id, s.machines[server].name, blocks[i*blockSize:][:recordSize], s.machines[i].name, required[i])
			s.mu.Unlock()
			return cairn.ErrCorrupt
		}
	}
	s.started[server]++
	counter := s.started[server]
	s.mu.Unlock()
	block := make([]byte, blockSize)
	copy(block, recordText(counter)+"\n")
	if err := c.write(block, recordsStart+server*blockSize); err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.lastServed.IsZero() {
		s.longestPause = max(s.longestPause, time.Since(s.lastServed))
	}
	s.acknowledged[server], s.lastWrite[server], s.lastServed = counter, time.Now(), time.Now()
	return nil
}

// takePause returns the longest time without a write since the last call, beyond the clients' interval.
func (s *siteShare) takePause() time.Duration {
	s.mu.Lock()
	defer s.mu.Unlock()
	longest := max(s.longestPause, time.Since(s.lastServed))
	s.longestPause = 0
	return max(0, longest-siteWriteInterval)
}

// currentServer returns the server that has just acknowledged a write, or "".
func (s *siteShare) currentServer() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	for i, at := range s.lastWrite {
		if at.Equal(s.lastServed) && time.Since(at) < 3*siteWriteInterval {
			return s.machines[i].name
		}
	}
	return ""
}

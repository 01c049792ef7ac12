package local

import (
	"context"
	"fmt"
	"strconv"
	"sync"
	"time"

	"github.com/google/uuid"

	"github.com/cairn-storage/cairn/rpc/client"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// Failover describes how the cluster recovered from the loss of its leader.
type Failover struct {
	Old, New *Server
	// Took is the time from the kill until the first write sent after it was acknowledged.
	Took     time.Duration
	Attempts int // number of failed writes before the first success
}

const (
	// attemptTimeout limits one write attempt. The retry uses the same idempotency token.
	attemptTimeout = 500 * time.Millisecond
	attemptPause   = 5 * time.Millisecond
	// failoverTimeout is how long a cluster may reject writes before it counts as broken.
	failoverTimeout = 30 * time.Second
)

// KillLeader kills the leader with SIGKILL and writes share metadata through every surviving server
// until one write commits. Retries reuse their idempotency token. It then checks that the write is
// readable and that the term has increased.
func (c *Cluster) KillLeader(ctx context.Context, share string) (Failover, error) {
	ctx, cancel := context.WithTimeout(ctx, failoverTimeout)
	defer cancel()
	old, err := c.Leader(ctx)
	if err != nil {
		return Failover{}, err
	}
	before, err := c.Status(ctx, old)
	if err != nil {
		return Failover{}, err
	}
	writers, err := c.newWriters(ctx, share, old)
	if err != nil {
		return Failover{}, err
	}
	killed := time.Now()
	if err := old.Kill(); err != nil {
		return Failover{}, err
	}
	first, attempts := awaitFirstWrite(ctx, writers)
	result := Failover{Old: old, Took: first.at.Sub(killed), Attempts: attempts}
	if first.server == nil {
		return result, fmt.Errorf("no write was committed in %s after the leader was killed; the last error: %w", failoverTimeout, first.err)
	}
	result.New, err = c.Leader(ctx)
	if err != nil {
		return result, err
	}
	return result, c.checkWriteVisibleInNewTerm(ctx, first, share, before.GetTerm())
}

// writer updates share metadata through one server.
type writer struct {
	server *Server
	api    *client.Client
	share  string
	value  string // metadata value to write
}

// newWriters returns a writer for every running server except the leader. Each writer has already
// written once, so that the measurement excludes connection setup.
func (c *Cluster) newWriters(ctx context.Context, share string, leader *Server) ([]writer, error) {
	var writers []writer
	for i, s := range c.runningServers() {
		if s == leader {
			continue
		}
		api, err := c.API(s)
		if err != nil {
			return nil, err
		}
		w := writer{s, api, share, "warm"}
		if err := w.updateMetadata(ctx, uuid.NewString()); err != nil {
			return nil, fmt.Errorf("write through %s before the kill: %w", s.Name, err)
		}
		w.value = strconv.Itoa(i) + "-" + uuid.NewString()
		writers = append(writers, w)
	}
	return writers, nil
}

// metadataKey returns the metadata key that this writer sets.
func (w writer) metadataKey() string { return "failover-" + w.server.Name }

func (w writer) updateMetadata(ctx context.Context, token string) error {
	_, err := w.api.Shares().UpdateShare(ctx, &cairnv1.UpdateShareRequest{
		Mutation: &cairnv1.Mutation{Token: token}, Share: w.share, SetMetadata: map[string]string{w.metadataKey(): w.value},
	})
	return err
}

// committedWrite is the first write that committed after the leader was killed. Its server field is
// nil if no write committed.
type committedWrite struct {
	writer
	at  time.Time
	err error
}

// awaitFirstWrite runs all writers until one succeeds. It returns that write and the total number
// of failed attempts.
func awaitFirstWrite(ctx context.Context, writers []writer) (committedWrite, int) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var mu sync.Mutex
	var group sync.WaitGroup
	var first committedWrite
	attempts := 0
	for _, w := range writers {
		group.Go(func() {
			token := uuid.NewString()
			for ctx.Err() == nil {
				attempt, done := context.WithTimeout(ctx, attemptTimeout)
				err := w.updateMetadata(attempt, token)
				done()
				at := time.Now()
				mu.Lock()
				switch {
				case err == nil && first.server == nil:
					first = committedWrite{writer: w, at: at}
					cancel()
				case err != nil && ctx.Err() == nil:
					attempts, first.err = attempts+1, err
				}
				mu.Unlock()
				Pause(ctx, attemptPause)
			}
		})
	}
	group.Wait()
	return first, attempts
}

// Pause sleeps for d or until ctx is done.
func Pause(ctx context.Context, d time.Duration) {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-ctx.Done():
	case <-timer.C:
	}
}

// checkWriteVisibleInNewTerm checks that a linearizable read on every surviving server returns the
// write, and that the term is above oldTerm.
func (c *Cluster) checkWriteVisibleInNewTerm(ctx context.Context, w committedWrite, share string, oldTerm uint64) error {
	for _, s := range c.runningServers() {
		api, err := c.API(s)
		if err != nil {
			return err
		}
		resp, err := api.Shares().GetShare(ctx, &cairnv1.GetShareRequest{Share: share})
		if err != nil {
			return fmt.Errorf("read through %s after the failover: %w", s.Name, err)
		}
		if got := resp.GetShare().GetMetadata()[w.metadataKey()]; got != w.value {
			return fmt.Errorf("%s does not have the write that %s has acknowledged: %q, want %q", s.Name, w.server.Name, got, w.value)
		}
		status, err := c.Status(ctx, s)
		if err != nil {
			return err
		}
		if status.GetTerm() <= oldTerm {
			return fmt.Errorf("%s is still in term %d of the leader that was killed", s.Name, oldTerm)
		}
	}
	return nil
}

package replica

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// Pools clone and send a snapshot without verifying it. A clone of a synchronous volume that gets
// only one copy could not repair that later, so the copy is verified before the clone is present.

const opVerifyClone Op = "verify the clone"

// isVerifiable reports whether checksums or other replicas can verify a replica's snapshot.
func isVerifiable(v *fsm.View, source *cairn.Replica, id cairn.SnapshotID) bool {
	snap := v.Snapshot(id)
	return source != nil && v.MirrorSet(source.Share) != nil && (snap == nil || !snap.Diverged) && v.CommandVersion() >= fsm.ChecksumsVersion
}

// isUnverifiedClone reports whether opVerifyClone must precede all other steps. It has succeeded
// earlier if the replica is open or exported, or was reported present.
func (s *subject) isUnverifiedClone(results *stepResults) bool {
	row := s.want.Replica
	isNew := row.Want.Presence == cairn.Present && row.Have.Presence != cairn.Present && !s.isFrozenForRecovery()
	if !isNew || row.Want.Source == "" || s.want.Copied || !s.have.isReady() {
		return false
	}
	if results.hasSucceeded(opVerifyClone) || len(s.have.Exports) > 0 || s.findMirrorVolume(s.id) != nil {
		return false
	}
	return isVerifiable(s.view, s.view.Replica(row.Want.SourceReplica), row.Want.Source) &&
		!slices.ContainsFunc(s.want.Standbys, func(r *cairn.Replica) bool { return s.view.CloneSource(r) != nil })
}

func (s *subject) verifyClone(ctx context.Context) error {
	want := s.want.Replica.Want
	source, err := s.findOpenSource(want.SourceReplica)
	if err != nil {
		return err
	}
	primary := s.findPrimary(want.SourceReplica)
	if err = source.RepairClone(ctx, s.id, want.Source, primary); errors.Is(err, cairn.ErrCorrupt) && primary == nil {
		err = fmt.Errorf("promote the source's replica %s, so that its other replicas supply the data: %w", want.SourceReplica, err)
	}
	return err
}

func (a *Actor) findOpenSource(id cairn.ReplicaID) (*mirrorVolume, error) {
	if volume := a.findMirrorVolume(id); volume != nil {
		return volume, nil
	}
	return nil, fmt.Errorf("source replica %s: is not open yet: %w", id, cairn.ErrBusy)
}

// verifySnapshot checks a local replica's own copy of a snapshot, before the pool sends it.
func (a *Actor) verifySnapshot(ctx context.Context, id cairn.ReplicaID, snapshot cairn.SnapshotID) error {
	source, err := a.findOpenSource(id)
	if err != nil {
		return err
	}
	return source.VerifySnapshot(ctx, snapshot)
}

// trickleInterval is well below the time after which a receiver aborts a silent stream.
const trickleInterval = 5 * time.Second

// sendVerified holds back a stream until verify has succeeded.
func sendVerified(ctx context.Context, w io.Writer, send SendFunc, verify func(context.Context) error) error {
	group, ctx := errgroup.WithContext(ctx)
	verified := make(chan struct{})
	group.Go(func() error {
		if err := verify(ctx); err != nil {
			return fmt.Errorf("verify: %w", err)
		}
		close(verified)
		return nil
	})
	group.Go(func() error {
		out := bufio.NewWriterSize(trickleWriter{ctx, w, verified}, 16<<10) // enough to trickle for a day
		if err := send(ctx, out); err != nil {
			return err
		}
		return out.Flush()
	})
	return group.Wait()
}

// trickleWriter passes on single bytes until it is released, because streams have no keepalive
// message. It completes no write before that.
type trickleWriter struct {
	ctx      context.Context
	to       io.Writer
	released <-chan struct{}
}

func (w trickleWriter) Write(p []byte) (sent int, err error) {
	for err == nil {
		select {
		case <-w.released:
			n, err := w.to.Write(p[sent:])
			return sent + n, err
		case <-w.ctx.Done():
			err = context.Cause(w.ctx)
		case <-time.After(trickleInterval):
			if sent+1 < len(p) {
				_, err = w.to.Write(p[sent : sent+1])
				sent++
			}
		}
	}
	return sent, err
}

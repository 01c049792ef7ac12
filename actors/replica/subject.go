package replica

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/fsm"
)

// subject is the replica that an attempt works on: its wanted state and its last observed state.
// The parts of an attempt share it. Only the attempt's loop replaces have.
type subject struct {
	*Actor
	id     cairn.ReplicaID
	view   *fsm.View
	want   *Want
	have   *Have // nil if the last observation failed
	looked error // why it failed
}

func (a *Actor) newSubject(view *fsm.View, row *cairn.Replica) *subject {
	return &subject{Actor: a, id: row.ID, view: view, want: gather(view, row)}
}

func (s *subject) pool() drivers.Pool { return s.pools()[s.want.Replica.Pool] }

// deadline is how long the step may take. Of a call that is cut off the outcome is unknown; the next look tells.
func (s *subject) deadline(op Op) time.Duration {
	switch op {
	case OpCreate:
		if !s.have.Info.Thick {
			return s.cfg.StepTimeout
		}
	case OpUnexport, OpRelease, OpTune:
		return s.cfg.StepTimeout
	}
	size := s.want.Replica.Want.Size
	if s.have.Object != nil {
		size = max(size, s.have.Object.Size)
	}
	seconds := min(size/slowestCopy, int64(longestCopy/time.Second))
	return s.cfg.StepTimeout + time.Duration(seconds)*time.Second
}

func (s *subject) createSpec() drivers.CreateSpec {
	row, share := s.want.Replica, s.want.Share
	return drivers.CreateSpec{
		ID: row.ID, Epoch: s.epoch(), Size: row.Want.Size, Format: share.Format, Specs: s.want.Specs, Label: string(share.Project) + "/" + share.Name,
	}
}

// abandon discards a partly received stream, if there is one.
func (s *subject) abandon(ctx context.Context, receiver drivers.Receiver) error {
	if err := receiver.Abandon(ctx, s.id, s.want.Replica.Epoch); !errors.Is(err, cairn.ErrNotFound) {
		return err
	}
	return nil
}

func (a *Actor) propose(ctx context.Context, c fsm.Command) error {
	ctx, cancel := context.WithTimeout(ctx, a.cfg.StepTimeout)
	defer cancel()
	meta := fsm.Meta{At: a.cfg.Now().UnixNano(), Actor: "node/" + string(a.cfg.Node)}
	result, err := a.cfg.Applier.Apply(ctx, meta, c)
	return cmp.Or(err, result.Err)
}

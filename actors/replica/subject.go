package replica

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/block/volume"
)

// subject is the replica being reconciled, with its desired and last observed state. All components
// of one attempt share it, but only the attempt's main loop may replace the have field.
type subject struct {
	*Actor
	id         cairn.ReplicaID
	view       *fsm.View
	want       *Want
	have       *observation // Last observation, or nil if it failed.
	observeErr error        // Error of the last observation.
}

func (a *Actor) newReconcileSubject(view *fsm.View, row *cairn.Replica) *subject {
	return &subject{Actor: a, id: row.ID, view: view, want: buildDesiredState(view, row)}
}

func (s *subject) pool() drivers.Pool { return s.pools()[s.want.Replica.Pool] }

// ref names the replica for a change of its storage object in an epoch.
func (s *subject) ref(epoch uint64) volume.Ref {
	ref := volume.Ref{Pool: s.pool(), ID: s.id, Epoch: epoch}
	if s.want.isMirrored {
		ref.Layout = volume.Mirrored
	} else if mayHaveMetadata(s.view, s.want.Replica) {
		ref.Layout = volume.Leftover
	}
	return ref
}

// stepTimeout returns how long the operation may take. The outcome of a call that times out is
// unknown until the next observation.
func (s *subject) stepTimeout(op Op) time.Duration {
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
	seconds := min(size/minCopyRate, int64(maxCopyDuration/time.Second))
	return s.cfg.StepTimeout + time.Duration(seconds)*time.Second
}

func (s *subject) buildCreateSpec() drivers.CreateSpec {
	row, share := s.want.Replica, s.want.Share
	format := share.Format
	if share.IsOnVolume || row.Want.IsConversionTarget {
		format = cairn.FormatBlock
	}
	return drivers.CreateSpec{
		ID: row.ID, Epoch: s.driverEpoch(), Size: row.Want.Size, Format: format, Specs: s.want.Specs, Label: s.formatLabel(),
		Exclusive: isExclusive(s.view, share) || row.Want.IsConversionTarget,
	}
}

// discardPartialStream discards a partly received stream, if there is one.
func (s *subject) discardPartialStream(ctx context.Context, receiver drivers.Receiver) error {
	if err := receiver.Abandon(ctx, s.id, s.want.Replica.Epoch); !errors.Is(err, cairn.ErrNotFound) {
		return err
	}
	return nil
}

func (a *Actor) propose(ctx context.Context, c fsm.Command) error {
	ctx, cancel := context.WithTimeout(ctx, a.cfg.StepTimeout)
	defer cancel()
	result, err := a.cfg.Applier.Apply(ctx, a.commandMeta(), c)
	return cmp.Or(err, result.Err)
}

func (a *Actor) commandMeta() fsm.Meta {
	return fsm.Meta{At: a.cfg.Now().UnixNano(), Actor: "node/" + string(a.cfg.Node)}
}

// nodeName returns the node's name for messages, or its ID if the node is unknown.
func (s *subject) nodeName(id cairn.NodeID) string {
	if node := s.view.Node(id); node != nil {
		return node.Name
	}
	return string(id)
}

package replica

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"syscall"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// isCorruptionError reports whether a read failed because the stored data is damaged. File systems
// with checksums return an error instead of wrong bytes.
func isCorruptionError(err error) bool {
	return errors.Is(err, syscall.EIO) || errors.Is(err, syscall.EBADMSG) || errors.Is(err, syscall.EUCLEAN) || errors.Is(err, cairn.ErrCorrupt)
}

// isDamagedSnapshot reports whether a file of a snapshot is corrupt or missing.
func isDamagedSnapshot(err error) bool {
	return isCorruptionError(err) || errors.Is(err, fs.ErrNotExist)
}

// explainRevertError adds the cause and the remedy if a revert has found its snapshot damaged.
func (s *subject) explainRevertError(err error) error {
	if !isDamagedSnapshot(err) {
		return err
	}
	remedy := "use another snapshot or a backup"
	if len(s.want.Standbys) > 0 {
		remedy = "promote another replica, and revert again"
	}
	return fmt.Errorf("the snapshot is damaged on node %s (%s): %w", s.view.Node(s.cfg.Node).Name, remedy, err)
}

// explainCloneError adds the remedy if the only replica that clones has found its source damaged.
func (s *subject) explainCloneError(err error) error {
	want := s.want.Replica.Want
	isProven := errors.Is(err, cairn.ErrCorrupt)
	if !isProven && (!isDamagedSnapshot(err) || !isVerifiable(s.view, s.view.Replica(want.SourceReplica), want.Source)) {
		return err
	}
	remedy := "use another snapshot or a backup"
	for i := range s.view.InstancesOf(want.Source) {
		if i.Replica != want.SourceReplica && i.Have == cairn.Present {
			remedy = "delete the clone, promote another replica of the source, and clone again"
		}
	}
	err = fmt.Errorf("the snapshot is damaged on node %s (%s): %w", s.view.Node(s.cfg.Node).Name, remedy, err)
	if !isProven {
		return err
	}
	return s.blockClone(err)
}

// blockClone gives the error of a damaged source a permanent code, which ends the wait for the clone,
// unless a mirror has a source of its own and can continue it.
func (s *subject) blockClone(err error) error {
	if slices.ContainsFunc(s.want.Standbys, func(r *cairn.Replica) bool { return s.view.CloneSource(r) != nil }) {
		return err
	}
	return faultError{cairn.Fault{Code: cairn.FaultDataLoss, Message: err.Error()}}
}

// describeCorruption describes the corruption that a drill found on the standby, or returns "".
func (d *drillRun) describeCorruption(result Drill, err error) string {
	switch {
	case isCorruptionError(d.readErr):
		return fmt.Sprintf("a drill could not read sync point %s: %v", result.Snapshot, d.readErr)
	case err != nil || result.Content.SHA256 == result.Source.SHA256:
		return ""
	case d.object.LeftOut != "":
		// The standby is known to omit some of the active replica's data, which explains the
		// difference. It is not corrupt: a new copy would omit the same data.
		return ""
	}
	return fmt.Sprintf("a drill found that sync point %s differs from the one on the active replica", result.Snapshot)
}

// markStandbyCorrupt records in the cluster state that the standby is corrupt, even if the drill's
// caller has cancelled.
func (d *drillRun) markStandbyCorrupt(ctx context.Context, finding string) error {
	row := d.standby
	err := d.Actor.propose(context.WithoutCancel(ctx), &fsm.MarkCorrupt{Node: row.Node, Replica: row.ID, Epoch: row.Epoch, Finding: finding})
	if err != nil {
		return fmt.Errorf("%s, but the standby could not be marked (%v); do not promote it: %w", finding, err, cairn.ErrCorrupt)
	}
	return nil
}

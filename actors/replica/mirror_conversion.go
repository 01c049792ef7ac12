package replica

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/block/volume"
)

// A replica is never open for mirroring while an exporter writes to it directly. A retype therefore
// suspends the export, opens or closes the replica, and exports it again.

const opSuspend Op = "suspend the export"

// suspender is implemented by exporters that can release a volume's device and keep its clients.
// They list a suspended export without its Root, until the next call of Export.
type suspender interface {
	Suspend(ctx context.Context, id drivers.ExportID) error
}

// planSuspended plans an operation, but first suspends the replica's export. The hosts of attached
// snapshots must reconnect.
func (s *subject) planSuspended(op Op) []Step {
	if steps := slices.DeleteFunc(planUnexportAll(s.have), func(step Step) bool { return step.Snapshot == "" }); len(steps) > 0 && s.want.Share.IsVolume() {
		return steps
	}
	if spec, isServed := s.have.findExport(""); isServed && spec.Root != "" {
		return []Step{{Op: opSuspend}}
	}
	return []Step{{Op: op}}
}

// planOpening plans to open the replica. Without new metadata, the first primary of a converted
// volume would announce a loss. That step needs space, so it precedes the pause.
func (m *syncStrategy) planOpening() []Step {
	isFirst := m.isFirstPrimary()
	hasFailed := m.results.failed[stepKey{opResetMetadata, ""}] != nil || m.results.failed[stepKey{opOpenMirror, ""}] != nil
	switch {
	case isFirst && hasFailed && m.set.MinCopies == 1:
		// No mirror can take over before the rescan, so hosts may write directly until the next pass.
		direct := *m.want
		direct.isMirrored = false
		return planExports(&direct, m.have)
	case isFirst && !m.results.hasSucceeded(opResetMetadata):
		return []Step{{Op: opResetMetadata}}
	}
	return m.planSuspended(opOpenMirror)
}

func (s *subject) isFirstPrimary() bool {
	return isRewritten(s.view, s.id) && s.view.MirrorSet(s.want.Share.ID).IsConverting()
}

// withMetadataRemoval adds the removal of a formerly synchronous replica's metadata to a plan. A
// report without a fault proves that it has succeeded.
func (a *asyncStrategy) withMetadataRemoval(steps []Step) []Step {
	row := a.want.Replica
	switch {
	case row.Settled() || !mayHaveMetadata(a.view, row) || a.results.hasSucceeded(opDeleteMetadata):
		return steps
	case a.have.ReplayErr != nil: // A forced promotion would need the log.
		return steps
	case row.Role == cairn.RoleActive: // Hosts may be waiting for the export.
		return append(steps, Step{Op: opDeleteMetadata})
	}
	return slices.Insert(steps, 0, Step{Op: opDeleteMetadata})
}

func mayHaveMetadata(view *fsm.View, row *cairn.Replica) bool {
	return row.Want.IsConversionTarget || view.EndedMirrorSet(row.Share) != nil || row.Have.History.IsConverted || row.Want.Adopt == string(row.ID) && view.Share(row.Share).IsVolume()
}

// performConversionStep performs the steps that both strategies have.
func (s *subject) performConversionStep(ctx context.Context, step Step) error {
	switch step.Op {
	case opCloseMirror:
		return s.closeMirrorVolume(ctx, s.id)
	case opDeleteMetadata:
		if err := volume.DeleteMetadata(ctx, s.pool(), s.id); err != nil {
			return err
		}
		return s.removeLossFlag(s.id)
	}
	s.updatePrimary(s.id) // Requests must not wait for the mirrors of an ended set.
	spec, _ := s.have.findExport("")
	table := s.exportTables()[s.want.Share.Protocol]
	if exporter, ok := table.exporter.(suspender); ok {
		err := exporter.Suspend(ctx, spec.ID)
		if err == nil {
			spec.Root, spec.Primary = "", nil
			table.setEntry(spec.ID, &spec)
			return nil
		}
		s.cfg.Logger.Warn("cannot keep the hosts connected during the retype; they must reconnect", "replica", s.id, "error", err)
	}
	return table.unexport(ctx, spec.ID)
}

// discardAsyncStream discards what a mirror had partly received as an asynchronous standby.
func (m *syncStrategy) discardAsyncStream(ctx context.Context) error {
	receiver, ok := m.pool().(drivers.Receiver)
	if !ok || !m.needsSyncPoint() {
		return nil
	}
	switch _, snapshot, err := receiver.Partial(ctx, m.id); {
	case errors.Is(err, cairn.ErrNotFound), err == nil && snapshot == "":
		return nil
	case err != nil:
		return fmt.Errorf("check for a partial stream: %w", err)
	}
	return m.discardPartialStream(ctx, receiver)
}

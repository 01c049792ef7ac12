package replica

import (
	"context"
	"fmt"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

// publisher exports the replica and its snapshots, and remembers the outcome for the report.
type publisher struct {
	*subject
	locations map[cairn.SnapshotID][]cairn.ExportLocation // Locations of the exports created in this attempt.
	// ruleErr is the error with which the exporter rejected the newest access rules.
	ruleErr error
	// rejectedRules lists the access rules that the exporter rejected. It may be empty although
	// ruleErr is set. In that case, all rules that were never accepted count as rejected.
	rejectedRules []cairn.RuleID
}

func newPublisher(s *subject) *publisher {
	return &publisher{subject: s, locations: make(map[cairn.SnapshotID][]cairn.ExportLocation)}
}

// applyExportStep performs an OpExport or OpUnexport step.
func (p *publisher) applyExportStep(ctx context.Context, s Step) error {
	table := p.exportTables()[p.want.Share.Protocol]
	if table == nil {
		return fmt.Errorf("this node does not serve %s; the state of that protocol on the node has the cause: %w", p.want.Share.Protocol, cairn.ErrNotSupported)
	}
	opener, opens := p.pool().(drivers.SnapshotOpener)
	opens = opens && s.Snapshot != "" && !p.want.Share.IsOnVolume
	if s.Op == OpUnexport {
		if err := table.unexport(ctx, drivers.ExportID{Replica: p.id, Snapshot: s.Snapshot}); err != nil || !opens {
			return err
		}
		return opener.CloseSnapshot(ctx, p.id, s.Snapshot)
	}
	if server, ok := table.exporter.(drivers.PrimaryServer); s.Export.Primary != nil && (!ok || !server.ServesPrimary()) {
		return fmt.Errorf("this node cannot serve synchronous volumes over %s: %w", p.want.Share.Protocol, cairn.ErrNotSupported)
	}
	if opens {
		if err := opener.OpenSnapshot(ctx, p.id, s.Snapshot); err != nil {
			return err
		}
	}
	locations, err := p.exportWithRules(ctx, table, s)
	if err == nil {
		p.locations[s.Snapshot] = locations
	} else if s.Export.Standby {
		return fmt.Errorf("clients cannot read this standby now: %w", err)
	}
	return err
}

func (p *publisher) applyExportStepWithTimeout(ctx context.Context, s Step) error {
	ctx, cancel := context.WithTimeout(ctx, p.stepTimeout(s.Op))
	defer cancel()
	return p.applyExportStep(ctx, s)
}

// hasUnpublishedExport reports whether this attempt created an export whose locations are not yet
// in the cluster state. The next sync point is postponed until they are, because it is slow and
// pauses writes. Otherwise, when many shares fail over together, the last share would wait for the
// sync points of all the others.
func (p *publisher) hasUnpublishedExport() bool {
	return len(p.locations[""]) > 0 && !p.want.hasPublishedLocations()
}

// exportLocations returns the locations of an export, or nil if the export does not exist. The
// before argument has those of the cluster state. They are outdated if the report of an earlier
// attempt was lost, or is not in this attempt's view yet.
func (p *publisher) exportLocations(snapshot cairn.SnapshotID, before []cairn.ExportLocation) []cairn.ExportLocation {
	spec, ok := p.have.findExport(snapshot)
	if !ok {
		return nil
	}
	if locations, ok := p.locations[snapshot]; ok {
		return locations
	}
	if last := p.exportTables()[p.want.Share.Protocol].lastLocations(spec.ID); len(last) > 0 && len(before) > 0 {
		return last
	}
	return before
}

// replicaLocations returns the locations at which clients reach the replica in its current role. A
// standby is reached through its sync points, which all share the same locations.
func (p *publisher) replicaLocations(before []cairn.ExportLocation) (at []cairn.ExportLocation) {
	if p.want.Replica.Role == cairn.RoleActive {
		return p.exportLocations("", before)
	}
	if !p.want.hasPublishedLocations() {
		before = nil
	}
	for _, spec := range p.have.Exports {
		if spec.Standby && len(at) == 0 {
			at = p.exportLocations(spec.ID.Snapshot, before)
		}
	}
	return at
}

// hasUnreportedRuleResults reports whether the exporter has applied or rejected access rule changes
// that the state machine does not know about yet.
func (p *publisher) hasUnreportedRuleResults() bool {
	switch w := p.want; {
	case p.ruleErr != nil && len(p.rejectedRules) == 0:
		return w.InFlight
	case p.ruleErr != nil:
		// w.Unproven holds the rules never accepted so far. If it is longer than p.rejectedRules,
		// the exporter has now accepted a rule that it rejected before.
		return w.InFlight || w.Denying || len(w.Unproven) > len(p.rejectedRules)
	default:
		return w.InFlight || w.Refused || w.Denying
	}
}

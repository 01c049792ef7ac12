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
	locations map[cairn.SnapshotID][]cairn.ExportLocation // of the exports of this attempt
	refused   error                                       // why the exporter rejected the newest rules
	// without lists the rejected rules. If it is empty, all unproven rules count as rejected.
	without []cairn.RuleID
}

func newPublisher(s *subject) *publisher {
	return &publisher{subject: s, locations: make(map[cairn.SnapshotID][]cairn.ExportLocation)}
}

// serve calls the exporter.
func (p *publisher) serve(ctx context.Context, s Step) error {
	table := p.served[p.want.Share.Protocol]
	if table == nil {
		return fmt.Errorf("this node has no exporter for %s: %w", p.want.Share.Protocol, cairn.ErrNotSupported)
	}
	opener, opens := p.pool().(drivers.SnapshotOpener)
	opens = opens && s.Snapshot != ""
	if s.Op == OpUnexport {
		if err := table.unexport(ctx, drivers.ExportID{Replica: p.id, Snapshot: s.Snapshot}); err != nil || !opens {
			return err
		}
		return opener.CloseSnapshot(ctx, p.id, s.Snapshot)
	}
	if opens {
		if err := opener.OpenSnapshot(ctx, p.id, s.Snapshot); err != nil {
			return err
		}
	}
	locations, err := p.grant(ctx, table, s)
	if err == nil {
		p.locations[s.Snapshot] = locations
	} else if s.Export.Standby {
		return fmt.Errorf("clients cannot read this standby now: %w", err)
	}
	return err
}

func (p *publisher) serveInTime(ctx context.Context, s Step) error {
	ctx, cancel := context.WithTimeout(ctx, p.deadline(s.Op))
	defer cancel()
	return p.serve(ctx, s)
}

// untold reports whether this pass has made an export that clients do not know of yet. Telling them comes before a sync point,
// which takes a while and holds writers: of many shares that fail over together, the last would wait for all the others' cuts.
func (p *publisher) untold() bool {
	return len(p.locations[""]) > 0 && !p.want.told()
}

// locationsOf is where the export made in this pass is, or the one of before if it is served still.
func (p *publisher) locationsOf(snapshot cairn.SnapshotID, before []cairn.ExportLocation) []cairn.ExportLocation {
	if _, ok := p.have.export(snapshot); !ok {
		return nil
	}
	if locations, ok := p.locations[snapshot]; ok {
		return locations
	}
	return before
}

// shownAt is where the replica is served in its role: a standby by its sync points, which are all at one place.
func (p *publisher) shownAt(before []cairn.ExportLocation) (at []cairn.ExportLocation) {
	if p.want.Replica.Role == cairn.RoleActive {
		return p.locationsOf("", before)
	}
	if !p.want.told() {
		before = nil
	}
	for _, spec := range p.have.Served {
		if spec.Standby && len(at) == 0 {
			at = p.locationsOf(spec.ID.Snapshot, before)
		}
	}
	return at
}

// rulesAnswered reports whether the state machine learns something about access rules from this pass.
func (p *publisher) rulesAnswered(failure error) bool {
	switch w := p.want; {
	case failure != nil: // what is not served enforces nothing
		return false
	case p.refused != nil && len(p.without) == 0:
		return w.InFlight
	case p.refused != nil:
		return w.InFlight || w.Denying || len(w.Unproven) > len(p.without) // some that were refused are not any more
	default:
		return w.InFlight || w.Refused || w.Denying
	}
}

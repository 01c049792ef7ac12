package share

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors"
	"github.com/cairn-storage/cairn/fsm"
)

// The actions of imports and exports.
const (
	ExpireLease Action = "expire lease"
	Import      Action = "import" // a long step
)

// importPoll is how often a running import checks this node's view for the client's progress.
const importPoll = 50 * time.Millisecond

// planLeases fails the imports and exports whose clients have disappeared.
func (p *planner) planLeases() {
	for _, task := range p.view.LeasesOf(p.share) {
		if due := time.Unix(0, task.Deadline); due.After(p.Now) {
			p.planAgainAt(due)
		} else {
			p.propose(ExpireLease, &fsm.ExpireLease{Node: p.Node, Task: task.ID})
		}
	}
}

// importSteps returns the long step of an import whose empty volume exists.
func importSteps(view *fsm.View, share *cairn.Share) []Step {
	if task := view.Importing(share.ID); task != nil && task.Step != cairn.StepCreating {
		return []Step{{Action: Import, Task: task.ID}}
	}
	return nil
}

// ReceiveFunc opens a local volume, calls wait while clients write to it, and flushes it. It
// returns the first sector, or an error if any write since the opening may be lost.
type ReceiveFunc func(ctx context.Context, id cairn.ReplicaID, wait func(context.Context) error) (sector []byte, err error)

// Importer returns the Worker for Import. One call spans the client's writes from the first to the
// last. A call that finds them started cannot know whether they survived, and fails the import.
func (a *Actor) Importer(receive ReceiveFunc) Worker {
	return func(ctx context.Context, view *fsm.View, share *cairn.Share, step Step) (actors.Outcome, error) {
		report := fsm.AdvanceImport{Node: a.Node, Task: step.Task, Replica: share.Active, Step: cairn.StepOpening}
		if view.Importing(share.ID).Step != cairn.StepOpening {
			report.Fault = cairn.Fault{Code: cairn.FaultNodeDown, Message: "the volume's node was interrupted, and may have lost data"}
			return actors.Outcome{}, a.reportImport(ctx, report)
		}
		isOpen := false
		sector, err := receive(ctx, share.Active, func(ctx context.Context) error {
			isOpen = true
			if err := a.reportImport(ctx, report); err != nil {
				return err
			}
			// failpoint: import-opened
			return a.awaitData(ctx, share.ID)
		})
		switch {
		case err != nil && (!isOpen || ctx.Err() != nil):
			return actors.Outcome{}, fmt.Errorf("import: %w", err)
		case errors.Is(err, cairn.ErrNoSpace):
			report.Fault = cairn.Fault{Code: cairn.FaultNoSpace, Message: "the pool could not store the image: " + err.Error()}
		case err != nil:
			report.Fault = cairn.Fault{Code: cairn.FaultUnknown, Message: "the pool could not store the image: " + err.Error()}
		}
		// failpoint: import-flushed
		report.Step, report.Bootable = cairn.StepFinishing, isBootSector(sector)
		return actors.Outcome{}, a.reportImport(ctx, report)
	}
}

// awaitData returns when the client has reported that the data is complete, and can no longer write.
func (a *Actor) awaitData(ctx context.Context, id cairn.ShareID) error {
	for {
		view := a.Viewer.View()
		if task := view.Importing(id); task != nil && task.Step == cairn.StepFinishing && view.Rule(cairn.RuleID(task.Subject)) == nil {
			return nil
		}
		if err := a.pause(ctx, importPoll); err != nil {
			return err
		}
	}
}

// reportImport repeats a proposal until it is decided, so that a change of leader does not fail the
// import. A rejection means that an earlier attempt was committed, or that the task has ended.
func (a *Actor) reportImport(ctx context.Context, report fsm.AdvanceImport) error {
	for {
		if rejected, err := a.propose(ctx, &report); err == nil && !errors.Is(rejected, cairn.ErrUnavailable) {
			return nil
		}
		if err := a.pause(ctx, time.Second); err != nil {
			return err
		}
	}
}

func (a *Actor) pause(ctx context.Context, d time.Duration) error {
	select {
	case <-time.After(d * time.Duration(max(1, a.Patience))):
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// isBootSector looks for the signature and for code before it. A disk with only a partition table
// has the signature, too.
func isBootSector(sector []byte) bool {
	const code, signature = 440, 510
	return len(sector) >= 512 && sector[signature] == 0x55 && sector[signature+1] == 0xaa && len(bytes.Trim(sector[:code], "\x00")) > 0
}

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

// The actions for volume imports and exports.
const (
	ExpireLease Action = "expire lease"
	Import      Action = "import" // Import is the long-running step that receives a volume's data from a client.
)

// importPollInterval is how often a running import polls the local view for the client's progress.
const importPollInterval = 50 * time.Millisecond

// planLeaseExpiry plans to fail the imports and exports whose clients have stopped renewing their
// leases, and to end an overdue wait for standbys.
func (p *planner) planLeaseExpiry() {
	tasks := p.view.ImportsAndExportsOf(p.share)
	if task := p.view.RunningRevert(p.share.ID); fsm.IsReplicating(task) {
		tasks = append(tasks, task)
	}
	for _, task := range tasks {
		if due := time.Unix(0, task.Deadline); due.After(p.Now) {
			p.replanAt(due)
		} else {
			p.addStep(ExpireLease, &fsm.ExpireLease{Node: p.Node, Task: task.ID})
		}
	}
}

// importSteps returns the long step of the share's import, once the empty volume has been created.
func importSteps(view *fsm.View, share *cairn.Share) []Step {
	if task := view.RunningImport(share.ID); task != nil && task.Step != cairn.StepCreating && !fsm.IsReplicating(task) {
		return []Step{{Action: Import, Task: task.ID}}
	}
	return nil
}

// ReceiveFunc opens a local volume, calls wait while clients write to the volume, and then flushes
// it. It returns the volume's first sector, or an error if any write since the open may have been
// lost.
type ReceiveFunc func(ctx context.Context, id cairn.ReplicaID, wait func(context.Context) error) (sector []byte, err error)

// Importer returns the Worker for the Import action. A single call of the Worker must span all of
// the client's writes. If the Worker finds that the writes have already started, it cannot know
// whether they survived, so it fails the import.
func (a *Actor) Importer(receive ReceiveFunc) Worker {
	return func(ctx context.Context, view *fsm.View, share *cairn.Share, step Step) (actors.Outcome, error) {
		report := fsm.AdvanceImport{Node: a.Node, Task: step.Task, Replica: share.Active, Step: cairn.StepOpening}
		if view.RunningImport(share.ID).Step != cairn.StepOpening {
			report.Fault = cairn.Fault{Code: cairn.FaultNodeDown, Message: "the volume's node was interrupted, and may have lost data"}
			return actors.Outcome{}, a.proposeImportProgress(ctx, report)
		}
		isOpen := false
		sector, err := receive(ctx, share.Active, func(ctx context.Context) error {
			isOpen = true
			if err := a.proposeImportProgress(ctx, report); err != nil {
				return err
			}
			// failpoint: import-opened
			return a.waitForImportData(ctx, share.ID)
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
		return actors.Outcome{}, a.proposeImportProgress(ctx, report)
	}
}

// waitForImportData blocks until the client has reported that the data is complete and its
// attachment has been removed.
func (a *Actor) waitForImportData(ctx context.Context, id cairn.ShareID) error {
	for {
		view := a.Viewer.View()
		if task := view.RunningImport(id); task != nil && task.Step == cairn.StepFinishing && view.Rule(cairn.RuleID(task.Subject)) == nil {
			return nil
		}
		if err := a.sleepScaled(ctx, importPollInterval); err != nil {
			return err
		}
	}
}

// proposeImportProgress retries the proposal until it is applied or rejected, so that a leader
// change does not fail the import. A rejection means that an earlier attempt was committed or that
// the task has finished.
func (a *Actor) proposeImportProgress(ctx context.Context, report fsm.AdvanceImport) error {
	for {
		if rejected, err := a.propose(ctx, &report); err == nil && !errors.Is(rejected, cairn.ErrUnavailable) {
			return nil
		}
		if err := a.sleepScaled(ctx, time.Second); err != nil {
			return err
		}
	}
}

// sleepScaled sleeps for d times the timeout scale, or until ctx is cancelled.
func (a *Actor) sleepScaled(ctx context.Context, d time.Duration) error {
	select {
	case <-time.After(d * time.Duration(max(1, a.Patience))):
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// isBootSector reports whether the sector has the MBR signature and boot code. The signature alone
// is not enough, because every disk with a partition table has it.
func isBootSector(sector []byte) bool {
	const code, signature = 440, 510
	return len(sector) >= 512 && sector[signature] == 0x55 && sector[signature+1] == 0xaa && len(bytes.Trim(sector[:code], "\x00")) > 0
}

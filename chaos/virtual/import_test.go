package virtual

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/fsm"
)

const (
	importPrefix = "imported-"
	importLease  = scale * cairn.TransferLease
)

// receiveImport implements share.ReceiveFunc. The pool has no devices, so there is nothing to
// flush.
func (p *process) receiveImport(ctx context.Context, id cairn.ReplicaID, wait func(context.Context) error) ([]byte, error) {
	return nil, p.core.Locker.RestoreInto(ctx, id, func(ctx context.Context, _ drivers.Object) error { return wait(ctx) })
}

// importVolumes imports volumes and abandons every third import. It checks that each available
// volume is complete.
func (u *users) importVolumes() {
	if err := u.applyCommandWithRetry(&fsm.CreateType{Type: cairn.ShareType{Name: "disk", Format: cairn.FormatBlock}}); err != nil && u.ctx.Err() == nil {
		u.history.addViolation("type for imports: %v", err)
	}
	for n := 1; u.sleepRandom(scale * 30 * time.Second); n++ {
		host, id := u.randomProcess(), cairn.ShareID(fmt.Sprint(importPrefix, n))
		if host == nil {
			continue
		}
		task := cairn.TaskID(u.newToken())
		err := u.applyCommandWithRetry(&fsm.StartImport{
			Create: fsm.CreateFencedShare{Create: fsm.CreateShare{
				Share: cairn.Share{
					ID: id, Project: cairn.DefaultProject, Name: string(id), Format: cairn.FormatBlock, Protocol: cairn.ProtocolNBD, Type: "disk", Size: 1 << 30,
				},
				Replicas: []fsm.Placement{{ID: firstReplicaID(id), Pool: cairn.MakePoolID(host.self, "tank")}},
			}},
			Lease: fsm.Lease{Task: task, Rule: cairn.RuleID(u.newToken()), Secret: cairn.HashSecret([]byte{1}, "s"), Duration: int64(importLease)},
		})
		if err != nil {
			u.logEvent("import rejected", "import of volume %s on %s: %v", id, host.name, err)
			continue
		}
		state := u.uploadVolumeImage(id, task, n%3 == 0)
		u.logEvent("import "+string(state), "import of volume %s on %s: %s", id, host.name, state)
		if state != cairn.TaskSucceeded {
			continue // The cluster deletes the volume of a failed import.
		}
		u.mu.Lock()
		lines, readErr := u.readReplicaContents(&cairn.Replica{ID: firstReplicaID(id), Node: host.self}, "")
		u.mu.Unlock()
		if got := strings.Count(lines, "\n"); readErr == nil && got != transferChunks {
			u.history.addViolation("volume %s was imported, and has %d of its %d lines", id, got, transferChunks)
		}
		// If the deletion fails, checkImportsLeaveNoVolumes reports the remaining volume.
		_ = u.applyCommandWithRetry(&fsm.DeleteShare{ID: id})
	}
}

// uploadVolumeImage simulates a client that uploads a disk image into a volume, and returns the
// import task's final state. If the server restarts, the client reconnects without noticing that
// its earlier writes are lost.
func (u *users) uploadVolumeImage(id cairn.ShareID, task cairn.TaskID, abandons bool) cairn.TaskState {
	var server *process
	for sent := 0; u.sleepRandom(scale * 3 * time.Second); {
		p := u.randomProcess()
		if p == nil {
			continue
		}
		ctx, cancel := context.WithTimeout(u.ctx, scale*time.Second)
		view, err := p.member.ReadView(ctx)
		cancel()
		if err != nil {
			continue
		}
		switch row := view.TaskByID(task); {
		case row == nil: // The cluster was restored from an older backup.
			return cairn.TaskFailed
		case !row.Running():
			return row.State
		case abandons && sent > 1:
			continue
		case row.Step == cairn.StepTransferring && sent < transferChunks && u.writeImageChunk(id, &server):
			sent++
		}
		// Ignore the error, because the next iteration reads the task's state again.
		_ = u.applyCommandWithRetry(&fsm.RenewLease{Task: task, Duration: int64(importLease), Complete: sent == transferChunks})
	}
	return cairn.TaskRunning
}

func (u *users) writeImageChunk(id cairn.ShareID, server **process) bool {
	u.mu.Lock()
	defer u.mu.Unlock()
	return slices.ContainsFunc(u.runningMachines(), func(m *machine) bool {
		return m.process.volumeExporter.write(id, "data", func(spec drivers.ExportSpec) {
			if *server != m.process {
				*server, m.store.objects[spec.ID.Replica].lines = m.process, "data\n"
			}
		}) == nil
	})
}

// checkImportsLeaveNoVolumes checks that every import ends, and that failed or abandoned imports
// leave no volume.
func (t *nemesis) checkImportsLeaveNoVolumes() {
	var earlier []cairn.ShareID
	for s := range t.machines[0].process.member.View().Shares("") {
		if strings.HasPrefix(string(s.ID), importPrefix) {
			earlier = append(earlier, s.ID)
		}
	}
	t.waitFor("nothing is left of imports", scale*5*time.Minute, func() bool {
		view := t.machines[0].process.member.View()
		return !slices.ContainsFunc(earlier, func(id cairn.ShareID) bool { return view.Share(id) != nil })
	})
}

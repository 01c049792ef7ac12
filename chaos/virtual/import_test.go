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

// receive implements share.ReceiveFunc. The pool has no devices, so there is nothing to flush.
func (p *process) receive(ctx context.Context, id cairn.ReplicaID, wait func(context.Context) error) ([]byte, error) {
	return nil, p.visitor().RestoreInto(ctx, id, func(ctx context.Context, _ drivers.Object) error { return wait(ctx) })
}

// importVolumes imports volumes, and abandons every third one. An available volume must be complete.
func (u *users) importVolumes() {
	if err := u.insist(&fsm.CreateType{Type: cairn.ShareType{Name: "disk", Format: cairn.FormatBlock}}); err != nil && u.ctx.Err() == nil {
		u.history.accuse("type for imports: %v", err)
	}
	for n := 1; u.pause(scale * 30 * time.Second); n++ {
		home, id := u.any(), cairn.ShareID(fmt.Sprint(importPrefix, n))
		if home == nil {
			continue
		}
		task := cairn.TaskID(u.token())
		err := u.insist(&fsm.StartImport{
			Create: fsm.CreateFencedShare{Create: fsm.CreateShare{
				Share: cairn.Share{
					ID: id, Project: cairn.DefaultProject, Name: string(id), Format: cairn.FormatBlock, Protocol: cairn.ProtocolNBD, Type: "disk", Size: 1 << 30,
				},
				Replicas: []fsm.Placement{{ID: copyOf(id), Pool: cairn.MakePoolID(home.self, "tank")}},
			}},
			Lease: fsm.Lease{Task: task, Rule: cairn.RuleID(u.token()), Secret: cairn.HashSecret([]byte{1}, "s"), Duration: int64(importLease)},
		})
		if err != nil {
			u.note("import rejected", "import of volume %s on %s: %v", id, home.name, err)
			continue
		}
		state := u.sendImage(id, task, n%3 == 0)
		u.note("import "+string(state), "import of volume %s on %s: %s", id, home.name, state)
		if state != cairn.TaskSucceeded {
			continue // the cluster deletes the volume
		}
		u.mu.Lock()
		lines, unread := u.contents(&cairn.Replica{ID: copyOf(id), Node: home.self}, "")
		u.mu.Unlock()
		if got := strings.Count(lines, "\n"); unread == nil && got != readings {
			u.history.accuse("volume %s was imported, and has %d of its %d lines", id, got, readings)
		}
		_ = u.insist(&fsm.DeleteShare{ID: id}) // checkImports looks for what is left
	}
}

// sendImage is a client that reconnects without noticing that a restarted server has lost its
// writes. It returns how the task ended.
func (u *users) sendImage(id cairn.ShareID, task cairn.TaskID, abandons bool) cairn.TaskState {
	var server *process
	for sent := 0; u.pause(scale * 3 * time.Second); {
		p := u.any()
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
		case row == nil: // the cluster was restored from an older backup
			return cairn.TaskFailed
		case !row.Running():
			return row.State
		case abandons && sent > 1:
			continue
		case row.Step == cairn.StepTransferring && sent < readings && u.writeImage(id, &server):
			sent++
		}
		_ = u.insist(&fsm.RenewLease{Task: task, Duration: int64(importLease), Complete: sent == readings}) // the next read shows the result
	}
	return cairn.TaskRunning
}

func (u *users) writeImage(id cairn.ShareID, server **process) bool {
	u.mu.Lock()
	defer u.mu.Unlock()
	return slices.ContainsFunc(u.up(), func(m *machine) bool {
		return m.process.disks.write(id, "data", func(spec drivers.ExportSpec) {
			if *server != m.process {
				*server, m.shelf.objects[spec.ID.Replica].lines = m.process, "data\n"
			}
		}) == nil
	})
}

// checkImports: every import ends, and a failed or abandoned one leaves no volume.
func (t *trouble) checkImports() {
	var earlier []cairn.ShareID
	for s := range t.machines[0].process.member.View().Shares("") {
		if strings.HasPrefix(string(s.ID), importPrefix) {
			earlier = append(earlier, s.ID)
		}
	}
	t.wait("nothing is left of imports", scale*5*time.Minute, func() bool {
		view := t.machines[0].process.member.View()
		return !slices.ContainsFunc(earlier, func(id cairn.ShareID) bool { return view.Share(id) != nil })
	})
}

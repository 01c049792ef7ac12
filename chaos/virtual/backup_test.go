package virtual

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors/replica"
	"github.com/cairn-storage/cairn/actors/saver"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/fsm"
)

// vault is a repository outside the cluster. It stands for restic, which is a process and so cannot run in virtual time: as there, a backup is in it when
// it is whole, and not before. Who backs up, when, and of which snapshot, and who fills a share, is the product's.
type vault struct {
	mu    sync.Mutex
	saved []saved
}

type saved struct {
	saver.Backup
	share   cairn.ShareID
	lines   string
	task    cairn.TaskID
	node    string
	planned bool
}

// hourlyBackup is the plan of all shares.
var hourlyBackup = cairn.BackupPlan{When: "1h", Keep: "3", Repository: "offsite"}

// readings is how many parts a backup is read in, or written in, with time between them for anything to happen.
const readings = 5

// backups are what a process makes of the vault. It implements saver.Copier.
type backups struct{ *process }

func (p *process) visitor() *replica.Visitor {
	return &replica.Visitor{Actor: p.actor, Wake: p.runtime.Wake}
}

// Made implements saver.Copier.
func (b backups) Made(_ context.Context, _ string, share cairn.ShareID) (made []saver.Backup, err error) {
	if b.dead.Load() {
		return nil, errDead
	}
	for _, one := range b.world.vault.of(share) {
		if one.planned {
			made = append(made, one.Backup)
		}
	}
	return made, nil
}

// Recover implements saver.Copier.
func (b backups) Recover(_ context.Context, job saver.Job) (cairn.BackupResult, error) {
	if b.dead.Load() {
		return cairn.BackupResult{}, errDead
	}
	for _, one := range b.world.vault.of(job.Share.ID) {
		if one.task == job.Task {
			return cairn.BackupResult{ID: one.ID, At: one.At}, nil
		}
	}
	return cairn.BackupResult{}, nil
}

// Save implements saver.Copier. What was acknowledged before has to be in the backup, unless a failover came in between.
func (b backups) Save(ctx context.Context, job saver.Job) (result cairn.BackupResult, err error) {
	w, began, share := b.world, time.Now(), job.Share.ID
	id, one, epoch := job.Share.Active, saved{share: share, task: job.Task, node: b.name, planned: job.Planned}, uint64(0)
	err = b.visitor().Read(ctx, id, func(frozen replica.Frozen) error {
		for n := range readings {
			time.Sleep(w.some(scale * time.Second))
			c, err := b.pool.read(id, cairn.SnapshotID(strings.TrimPrefix(frozen.Root, "@")))
			if err != nil {
				return err
			}
			one.lines += c.lines[len(c.lines)*n/readings : len(c.lines)*(n+1)/readings]
			epoch = c.epoch
		}
		one.Backup = saver.Backup{ID: w.token(), At: frozen.At.UnixNano()}
		return nil
	})
	w.note("backup", "%s is backed up on %s: %v", share, b.name, err)
	if err != nil {
		return result, err
	}
	has := strings.Split(one.lines, "\n")
	for _, l := range w.history.acknowledged(share) {
		if l.epoch == epoch && l.at.Before(began) && !slices.Contains(has, l.text) {
			w.history.accuse("backup %s of share %s from epoch %d lacks line %s, which was acknowledged in that epoch and before it", one.ID, share, epoch, l.text)
		}
	}
	w.vault.mu.Lock()
	defer w.vault.mu.Unlock()
	if b.dead.Load() {
		return result, errDead
	}
	if slices.ContainsFunc(w.vault.saved, func(old saved) bool { return old.task == one.task && old.node == one.node }) {
		w.history.accuse("node %s has created a second backup for task %s", b.name, job.Task)
	}
	w.vault.saved = append(w.vault.saved, one)
	return cairn.BackupResult{ID: one.ID, At: one.At}, nil
}

// Remove implements saver.Copier.
func (b backups) Remove(_ context.Context, _ string, made []saver.Backup) error {
	v := &b.world.vault
	v.mu.Lock()
	defer v.mu.Unlock()
	if b.dead.Load() {
		return errDead
	}
	v.saved = slices.DeleteFunc(v.saved, func(one saved) bool { return slices.Contains(made, one.Backup) })
	return nil
}

// of lists the backups of a share, or all.
func (v *vault) of(share cairn.ShareID) (found []saved) {
	v.mu.Lock()
	defer v.mu.Unlock()
	for _, one := range v.saved {
		if share == "" || one.share == share {
			found = append(found, one)
		}
	}
	return found
}

// read returns a snapshot, unless the process is dead.
func (p *pool) read(id cairn.ReplicaID, snapshot cairn.SnapshotID) (cut, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.process.dead.Load() {
		return cut{}, errDead
	}
	if o := p.objects[id]; o != nil && o.cuts[snapshot].order > 0 {
		return o.cuts[snapshot], nil
	}
	return cut{}, fmt.Errorf("snapshot %s of replica %s: %w", snapshot, id, cairn.ErrNotFound)
}

// requestBackups starts backup tasks, and cancels some. One that succeeds has its backup in the vault.
func (u *users) requestBackups() {
	for u.pause(scale * 60 * time.Second) {
		start := &fsm.StartBackup{Share: u.shares[u.pick(len(u.shares))], Task: cairn.TaskID(u.token()), Repository: "offsite"}
		if u.insist(start) != nil {
			continue
		}
		task := u.await(start.Share, start.Task)
		isResult := func(one saved) bool { return one.ID == task.Result && one.task == task.ID }
		if task.State == cairn.TaskSucceeded && !slices.ContainsFunc(u.vault.of(start.Share), isResult) {
			u.history.accuse("task %s has succeeded, and its backup %s does not exist", task.ID, task.Result)
		}
	}
}

// await returns the task when it has ended; sometimes it cancels it first.
func (u *users) await(share cairn.ShareID, id cairn.TaskID) *cairn.Task {
	if u.pick(5) == 0 && u.pause(scale*2*time.Second) {
		_ = u.insist(&fsm.StopTask{Share: share, Task: id}) // it may have ended
	}
	for u.pause(scale * time.Second) {
		if p := u.any(); p != nil {
			if task := p.member.View().TaskByID(id); task != nil && !task.Running() {
				u.note(fmt.Sprint(task.Kind, " task ", task.State), "task %s of %s, after %d attempts: %s", id, share, task.Attempts, task.Fault.Message)
				return task
			}
		}
	}
	return &cairn.Task{}
}

// restoreBackups creates shares from backups. One whose task succeeds is complete, whatever has died meanwhile.
func (u *users) restoreBackups() {
	for n := 1; u.pause(scale * 30 * time.Second); n++ {
		all, home := u.vault.of(""), u.any()
		if len(all) == 0 || home == nil {
			continue
		}
		from, id := all[u.pick(len(all))], cairn.ShareID(fmt.Sprint("restored-", n))
		start := &fsm.StartRestore{Task: cairn.TaskID(u.token()), Repository: "offsite", Backup: from.ID, Size: 1 << 30}
		start.Create.Create = fsm.CreateShare{Share: cairn.Share{
			ID: id, Project: cairn.DefaultProject, Name: string(id), Format: cairn.FormatFiles, Protocol: cairn.ProtocolWebDAV, Type: "single", Size: 1 << 30, Pinned: true,
		}, Replicas: []fsm.Placement{{ID: copyOf(id), Pool: cairn.MakePoolID(home.self, "tank")}}}
		if u.insist(start) != nil || u.await(id, start.Task).State != cairn.TaskSucceeded {
			continue // checkBackups looks for what is left
		}
		for u.pause(scale * time.Second) {
			u.mu.Lock()
			lines, unread := u.contents(&cairn.Replica{ID: copyOf(id), Node: home.self}, "")
			u.mu.Unlock()
			if unread != nil {
				continue // its node is down
			}
			if lines != from.lines {
				u.history.accuse("share %s was made of backup %s, and has %d bytes of its %d", id, from.ID, len(lines), len(from.lines))
			}
			break
		}
		_ = u.insist(&fsm.DeleteShare{ID: id, Snapshots: true})
	}
}

func copyOf(share cairn.ShareID) cairn.ReplicaID { return cairn.ReplicaID(share + "-r1") }

// Restore implements saver.Copier. It appends, so that data of an earlier attempt would show.
func (b backups) Restore(ctx context.Context, job saver.Job) ([]string, error) {
	all := b.world.vault.of("")
	at := slices.IndexFunc(all, func(one saved) bool { return one.ID == job.Backup })
	if at < 0 {
		return nil, fmt.Errorf("backup %s: %w", job.Backup, cairn.ErrNotFound)
	}
	lines := all[at].lines
	return nil, b.visitor().RestoreInto(ctx, job.Share.Active, func(ctx context.Context, found drivers.Object) error {
		for n := range readings {
			time.Sleep(b.world.some(scale * time.Second))
			if _, isServed := b.exporter.writable(job.Share.ID); isServed {
				b.world.history.accuse("share %s is served during its restore", job.Share.ID)
			}
			if err := b.pool.change(ctx, found.ID, found.Epoch, func(o *object) error {
				o.lines += lines[len(lines)*n/readings : len(lines)*(n+1)/readings]
				return nil
			}); err != nil {
				return err
			}
		}
		return nil
	})
}

// insist asks with a token until somebody decides.
func (u *users) insist(c fsm.Command) error {
	meta := u.meta()
	for meta.Token = u.token(); u.pause(scale * 100 * time.Millisecond); {
		p := u.any()
		if p == nil {
			continue
		}
		ctx, cancel := context.WithTimeout(u.ctx, scale*3*time.Second)
		result, err := p.member.Apply(ctx, meta, c)
		cancel()
		if err == nil && !p.dead.Load() && !errors.Is(result.Err, cairn.ErrUnavailable) {
			return result.Err
		}
	}
	return u.ctx.Err()
}

// checkBackups: plans are followed, and no crash has left a snapshot that was there to be read, or a share that was being restored.
func (t *trouble) checkBackups() {
	for _, share := range slices.Concat(t.shares, t.turns) {
		t.wait("a backup of "+string(share), scale*2*time.Minute, func() bool {
			return slices.ContainsFunc(t.vault.of(share), func(one saved) bool { return one.planned && time.Since(time.Unix(0, one.At)) < 2*time.Hour })
		})
	}
	t.wait("nothing is left of backups", scale*5*time.Minute, func() bool {
		restored := 0
		for s := range t.machines[0].process.member.View().Shares("") {
			if strings.HasPrefix(string(s.ID), "restored-") {
				restored++
			}
		}
		return restored <= 1 && !slices.ContainsFunc(t.machines, (*machine).hasFrozen)
	})
}

func (m *machine) hasFrozen() bool {
	m.shelf.mu.Lock()
	defer m.shelf.mu.Unlock()
	for _, o := range m.shelf.objects {
		for id := range o.cuts {
			if strings.HasPrefix(string(id), "frozen-") {
				return true
			}
		}
	}
	return false
}

package virtual

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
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

// fakeRepository replaces restic, which is a separate process and cannot run in virtual time. As
// with restic, a backup appears only when it is complete. The product's code still decides which
// node backs up or restores which snapshot, and when.
type fakeRepository struct {
	mu      sync.Mutex
	backups []savedBackup
}

type savedBackup struct {
	saver.Backup
	share   cairn.ShareID
	source  *cairn.Share
	lines   string
	task    cairn.TaskID
	node    string
	planned bool
}

// hourlyBackup is the backup plan of all shares.
var hourlyBackup = cairn.BackupPlan{When: "1h", Keep: "3", Repository: "offsite"}

// transferChunks is the number of chunks in a backup, restore or import. Faults can occur between
// chunks.
const transferChunks = 5

// backupCopier implements saver.Copier for one process on top of the fake repository.
type backupCopier struct{ *process }

// Made implements saver.Copier.
func (b backupCopier) Made(_ context.Context, _ string, share cairn.ShareID) (made []saver.Backup, err error) {
	if b.dead.Load() {
		return nil, errDead
	}
	for _, backup := range b.world.repository.listBackups(share) {
		if backup.planned {
			made = append(made, backup.Backup)
		}
	}
	return made, nil
}

// Recover implements saver.Copier.
func (b backupCopier) Recover(_ context.Context, job saver.Job) (cairn.BackupResult, error) {
	if b.dead.Load() {
		return cairn.BackupResult{}, errDead
	}
	for _, backup := range b.world.repository.listBackups(job.Share.ID) {
		if backup.task == job.Task {
			return cairn.BackupResult{ID: backup.ID, At: backup.At}, nil
		}
	}
	return cairn.BackupResult{}, nil
}

// Save implements saver.Copier by backing up a share to the fake repository. It checks that the
// backup contains all writes acknowledged before the backup began, unless a failover or a
// restore of the machine occurred in between.
func (b backupCopier) Save(ctx context.Context, job saver.Job) (result cairn.BackupResult, err error) {
	w, began, share := b.world, time.Now(), job.Share.ID
	id, backup, epoch := job.Share.Active, savedBackup{share: share, source: job.Share, task: job.Task, node: b.name, planned: job.Planned}, uint64(0)
	err = b.core.Locker.Read(ctx, id, func(frozen replica.TempSnapshot) error {
		for n := range transferChunks {
			time.Sleep(w.randomDuration(scale * time.Second))
			c, err := b.pool.readSnapshot(id, frozen.Root)
			if err != nil {
				return err
			}
			backup.lines += c.lines[len(c.lines)*n/transferChunks : len(c.lines)*(n+1)/transferChunks]
			epoch = c.epoch
		}
		backup.Backup = saver.Backup{ID: w.newToken(), At: frozen.At.UnixNano()}
		return nil
	})
	w.logEvent("backup", "%s is backed up on %s: %v", share, b.name, err)
	if err != nil {
		return result, err
	}
	has := strings.Split(backup.lines, "\n")
	for _, l := range w.history.acknowledgedLines(share) {
		if l.epoch == epoch && l.at.Before(began) && !l.isRolledBack && !slices.Contains(has, l.text) {
			w.history.addViolation("backup %s of share %s from epoch %d lacks line %s, which was acknowledged in that epoch and before it", backup.ID, share, epoch, l.text)
		}
	}
	w.repository.mu.Lock()
	defer w.repository.mu.Unlock()
	if b.dead.Load() {
		return result, errDead
	}
	if slices.ContainsFunc(w.repository.backups, func(old savedBackup) bool { return old.task == backup.task && old.node == backup.node }) {
		w.history.addViolation("node %s has created a second backup for task %s", b.name, job.Task)
	}
	w.repository.backups = append(w.repository.backups, backup)
	return cairn.BackupResult{ID: backup.ID, At: backup.At}, nil
}

// Remove implements saver.Copier.
func (b backupCopier) Remove(_ context.Context, _ string, made []saver.Backup) error {
	v := &b.world.repository
	v.mu.Lock()
	defer v.mu.Unlock()
	if b.dead.Load() {
		return errDead
	}
	v.backups = slices.DeleteFunc(v.backups, func(backup savedBackup) bool { return slices.Contains(made, backup.Backup) })
	return nil
}

// listBackups returns the backups of a share, or all backups if share is empty.
func (v *fakeRepository) listBackups(share cairn.ShareID) (found []savedBackup) {
	v.mu.Lock()
	defer v.mu.Unlock()
	for _, backup := range v.backups {
		if share == "" || backup.share == share {
			found = append(found, backup)
		}
	}
	return found
}

// readSnapshot returns a snapshot, or errDead if the process has crashed.
func (p *pool) readSnapshot(id cairn.ReplicaID, root string) (storedSnapshot, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.process.dead.Load() {
		return storedSnapshot{}, errDead
	}
	if filepath.Ext(root) == mountSuffix {
		lines, err := os.ReadFile(filepath.Join(root, recordsFile))
		return storedSnapshot{lines: string(lines)}, err
	}
	for snapshot, c := range cmp.Or(p.objects[id], &object{}).snapshots {
		if root == cmp.Or(c.file, "@"+string(snapshot)) {
			return c, nil
		}
	}
	return storedSnapshot{}, fmt.Errorf("snapshot %s of replica %s: %w", root, id, cairn.ErrNotFound)
}

// requestBackups starts backup tasks and cancels some. It checks that each successful task has a
// backup in the repository.
func (u *users) requestBackups() {
	for u.sleepRandom(scale * 60 * time.Second) {
		start := &fsm.StartBackup{Share: u.shares[u.randomInt(len(u.shares))], Task: cairn.TaskID(u.newToken()), Repository: "offsite"}
		if u.applyCommandWithRetry(start) != nil {
			continue
		}
		task := u.awaitOrCancelTask(start.Share, start.Task)
		isResult := func(backup savedBackup) bool { return backup.ID == task.Result && backup.task == task.ID }
		if task.State == cairn.TaskSucceeded && !slices.ContainsFunc(u.repository.listBackups(start.Share), isResult) {
			u.history.addViolation("task %s has succeeded, and its backup %s does not exist", task.ID, task.Result)
		}
	}
}

// awaitOrCancelTask waits for a task to end and returns it. One time in five it cancels the task
// first.
func (u *users) awaitOrCancelTask(share cairn.ShareID, id cairn.TaskID) *cairn.Task {
	if u.randomInt(5) == 0 && u.sleepRandom(scale*2*time.Second) {
		_ = u.applyCommandWithRetry(&fsm.StopTask{Share: share, Task: id}) // The task may already have ended.
	}
	for u.sleepRandom(scale * time.Second) {
		if p := u.randomProcess(); p != nil {
			if task := p.member.View().TaskByID(id); task != nil && !task.Running() {
				u.logEvent(fmt.Sprint(task.Kind, " task ", task.State), "task %s of %s, after %d attempts: %s", id, share, task.Attempts, task.Fault.Message)
				return task
			}
		}
	}
	return &cairn.Task{}
}

// restoreBackups restores backups into new shares. It checks that each successful restore is
// complete, despite any crashes.
func (u *users) restoreBackups() {
	for n := 1; u.sleepRandom(scale * 30 * time.Second); n++ {
		all, host := u.repository.listBackups(""), u.randomProcess()
		if len(all) == 0 || host == nil {
			continue
		}
		from, id := all[u.randomInt(len(all))], cairn.ShareID(fmt.Sprint("restored-", n))
		start := &fsm.StartRestore{Task: cairn.TaskID(u.newToken()), Repository: "offsite", Backup: from.ID, Size: 1 << 30}
		start.Create.Create = fsm.CreateShare{Share: cairn.Share{
			ID: id, Project: cairn.DefaultProject, Name: string(id), Format: cairn.FormatFiles, Protocol: cairn.ProtocolWebDAV, Type: "single", Size: 1 << 30, Pinned: true,
		}, Replicas: []fsm.Placement{{ID: firstReplicaID(id), Pool: cairn.MakePoolID(host.self, "tank")}}}
		if u.applyCommandWithRetry(start) != nil || u.awaitOrCancelTask(id, start.Task).State != cairn.TaskSucceeded {
			continue // If the failed restore leaves a partial share, checkBackupsRunAndCleanUp reports it.
		}
		for u.sleepRandom(scale * time.Second) {
			u.mu.Lock()
			lines, readErr := u.readReplicaContents(&cairn.Replica{ID: firstReplicaID(id), Node: host.self}, "")
			u.mu.Unlock()
			if readErr != nil {
				continue // The share's node is down.
			}
			if lines != from.lines {
				u.history.addViolation("share %s was made of backup %s, and has %d bytes of its %d", id, from.ID, len(lines), len(from.lines))
			}
			break
		}
		_ = u.applyCommandWithRetry(&fsm.DeleteShare{ID: id, Snapshots: true})
	}
}

func firstReplicaID(share cairn.ShareID) cairn.ReplicaID { return cairn.ReplicaID(share + "-r1") }

// Restore implements saver.Copier. It appends the backup to the replica instead of overwriting it,
// so that the test notices data that an earlier attempt left behind.
func (b backupCopier) Restore(ctx context.Context, job saver.Job) ([]string, error) {
	all := b.world.repository.listBackups("")
	at := slices.IndexFunc(all, func(backup savedBackup) bool { return backup.ID == job.Backup })
	if at < 0 {
		return nil, fmt.Errorf("backup %s: %w", job.Backup, cairn.ErrNotFound)
	}
	lines := all[at].lines
	return nil, b.core.Locker.RestoreInto(ctx, job.Share.Active, func(ctx context.Context, found drivers.Object) error {
		if filepath.Ext(found.Root) == mountSuffix {
			return b.restoreMounted(ctx, found.Root, lines)
		} else if found.Root != noFile {
			return b.restoreVolume(ctx, found, imageOf(lines))
		}
		for n := range transferChunks {
			time.Sleep(b.world.randomDuration(scale * time.Second))
			if _, isServed := b.exporter.writableExport(job.Share.ID); isServed {
				b.world.history.addViolation("share %s is served during its restore", job.Share.ID)
			}
			if err := b.pool.updateReplica(ctx, found.ID, found.Epoch, func(o *object) error {
				o.lines += lines[len(lines)*n/transferChunks : len(lines)*(n+1)/transferChunks]
				return nil
			}); err != nil {
				return err
			}
		}
		return nil
	})
}

// restoreVolume writes through the primary of a synchronous volume, as package backup does.
func (b backupCopier) restoreVolume(ctx context.Context, found drivers.Object, image []byte) error {
	write := func(to io.WriterAt) error {
		for half := range 2 {
			at := half * len(image) / 2
			if err := b.pool.modifyWithRandomFaults(ctx, func() error { return nil }); err != nil {
				return err
			}
			if _, err := to.WriteAt(image[at:][:len(image)/2], int64(recordsStart+at)); err != nil {
				return err
			}
			time.Sleep(b.world.randomDuration(scale * time.Second))
		}
		return nil
	}
	if isMirrored, err := b.core.Locker.WriteMirrored(ctx, found.ID, write); isMirrored {
		return err
	}
	file, err := os.OpenFile(found.Root, os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	return errors.Join(write(file), file.Close())
}

// applyCommandWithRetry submits a command to random nodes, with one idempotency token, until it
// gets a definite result.
func (u *users) applyCommandWithRetry(c fsm.Command) error {
	meta := u.newCommandMeta()
	for meta.Token = u.newToken(); u.sleepRandom(scale * 100 * time.Millisecond); {
		p := u.randomProcess()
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

// checkBackupsRunAndCleanUp checks that scheduled backups run, and that crashes have left no
// temporary snapshots or partly restored shares.
func (t *nemesis) checkBackupsRunAndCleanUp() {
	for _, share := range slices.Concat(t.shares, t.roundRobinShares) {
		t.waitFor("a backup of "+string(share), scale*2*time.Minute, func() bool {
			return slices.ContainsFunc(t.repository.listBackups(share), func(backup savedBackup) bool {
				return backup.planned && time.Since(time.Unix(0, backup.At)) < 2*time.Hour
			})
		})
	}
	t.waitFor("nothing is left of backups", scale*5*time.Minute, func() bool {
		restored := 0
		for s := range t.machines[0].process.member.View().Shares("") {
			if strings.HasPrefix(string(s.ID), "restored-") {
				restored++
			}
		}
		return restored <= 1 && !slices.ContainsFunc(t.machines, (*machine).hasTemporarySnapshot)
	})
}

func (m *machine) hasTemporarySnapshot() bool {
	m.store.mu.Lock()
	defer m.store.mu.Unlock()
	for _, o := range m.store.objects {
		for id := range o.snapshots {
			if strings.HasPrefix(string(id), "frozen-") {
				return true
			}
		}
	}
	return false
}

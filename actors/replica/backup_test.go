package replica

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors/saver"
	"github.com/cairn-storage/cairn/actors/share"
	"github.com/cairn-storage/cairn/backup"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/tool"
	"github.com/cairn-storage/cairn/fsm"
)

// openTestRepository returns the restic repository in dir. If there is none, it copies the empty
// one from package backup's test data.
func openTestRepository(t *testing.T, dir string) *backup.Repository {
	t.Helper()
	r := &backup.Repository{Name: "offsite", Node: "n1", Location: filepath.Join(dir, "repository"), PasswordFile: filepath.Join(dir, "password"), Cache: filepath.Join(dir, "cache")}
	if _, err := os.Stat(r.Location); err == nil {
		return r
	}
	if _, err := tool.Find("restic"); err != nil {
		t.Skip("needs restic: apt-get install restic")
	}
	mustSucceed(t, os.WriteFile(r.PasswordFile, []byte("secret\n"), 0o600))
	mustSucceed(t, os.CopyFS(r.Location, os.DirFS("../../backup/testdata/repository")))
	return r
}

// runBackupSteps runs the backup and restore steps of all shares, and the replica actors, until the
// state stops changing.
func (h *scheduleFixture) runBackupSteps() error {
	if h.repository == nil {
		return nil
	}
	shares := &share.Actor{Node: node1, Viewer: h.testState, Applier: faultyApplier{h.testState, h.faults}, Now: h.cfg.Now, NewID: func() string {
		h.minted++
		return fmt.Sprint("id-", h.minted)
	}}
	store := &backup.Store{Node: "n1", Repositories: map[string]backup.Repository{"offsite": *h.repository}, Replicas: faultyReplicas{h}}
	saver.RegisterWorkers(shares, faultyStore{store, h.faults}, nil)
	for range 20 {
		before := h.View().Digest()
		for s := range h.View().Shares("") {
			if _, err := shares.LongStepActor().Reconcile(h.Context(), string(s.ID)); err != nil {
				return err
			}
		}
		if err := h.convergeAllReplicas(); err != nil || h.View().Digest() == before {
			return err
		}
	}
	return errors.New("the long steps never end")
}

// faultyStore adds crash points around the repository calls that touch no replica.
type faultyStore struct {
	*backup.Store
	faults *faultInjector
}

func (s faultyStore) Made(ctx context.Context, repository string, of cairn.ShareID) ([]saver.Backup, error) {
	return callWithFaults(ctx, s.faults, "list backups", func() ([]saver.Backup, error) { return s.Store.Made(ctx, repository, of) })
}

func (s faultyStore) Remove(ctx context.Context, repository string, made []saver.Backup) error {
	return runWithFaults(ctx, s.faults, "delete backups", func() error { return s.Store.Remove(ctx, repository, made) })
}

// faultyReplicas adds crash points around restic's access to replicas. A client writes while restic
// reads.
type faultyReplicas struct{ *scheduleFixture }

func (r faultyReplicas) ReadSnapshot(ctx context.Context, id cairn.ReplicaID, read func(time.Time, string, int64) error) error {
	return r.newLocker().ReadSnapshot(ctx, id, func(at time.Time, root string, size int64) error {
		r.clock = r.clock.Add(time.Second)
		r.writeCurrentTime()
		return runWithFaults(ctx, r.faults, "back up", func() error { return read(at, root, size) })
	})
}

func (r faultyReplicas) RestoreInto(ctx context.Context, id cairn.ReplicaID, write func(context.Context, drivers.Object) error) error {
	return r.newLocker().RestoreInto(ctx, id, func(ctx context.Context, object drivers.Object) error {
		if left := r.dumpState(); strings.Contains(left, "served "+string(id)) {
			return fmt.Errorf("the replica is exported during its restore:\n%s", left)
		}
		partial := filepath.Join(object.Root, fmt.Sprint("partial-", r.View().Task("s-c").Attempts))
		if err := os.WriteFile(partial, nil, 0o600); err != nil {
			return err
		}
		return runWithFaults(ctx, r.faults, "restore", func() error { return errors.Join(os.Remove(partial), write(ctx, object)) })
	})
}

// checkBackups returns an error unless there is exactly one backup for each of the hours, and the
// newest contains the share's data as of its time.
func (h *scheduleFixture) checkBackups(hours ...int) error {
	all, err := h.repository.List(h.Context())
	if err != nil {
		return err
	}
	var got []int
	for _, one := range all {
		got = append(got, one.At.Hour())
	}
	if !slices.Equal(got, hours) {
		return fmt.Errorf("there are backups of the hours %v, want %v", got, hours)
	}
	newest, dir := all[len(all)-1], h.TempDir()
	if err := h.repository.RestoreFiles(h.Context(), newest.ID, dir); err != nil {
		return err
	}
	var want string
	for _, at := range h.changed {
		if !at.After(newest.At) {
			want = at.Format(clockLayout)
		}
	}
	data, err := os.ReadFile(filepath.Join(dir, "x"))
	if err == nil && string(data) != want {
		err = fmt.Errorf("the backup of %s has %q, want %q", newest.At.Format(clockLayout), data, want)
	}
	return err
}

// TestCrashSweepOfScheduledBackup crashes the process during an hour in which one scheduled backup
// is created and another expires. Each retained hour must end up with one point-in-time backup, and
// nothing may be left on the pool.
func TestCrashSweepOfScheduledBackup(t *testing.T) {
	t.Parallel()
	plan := &fsm.PlanBackups{Share: "s-a", Plan: cairn.BackupPlan{When: "1h", Keep: "2", Repository: "offsite"}}
	before := t.TempDir() // This directory receives the repository's state after the first two hours.
	first := newScheduleFixture(t, plan)
	first.repository = openTestRepository(t, before)
	for range 2 {
		_, err := first.runNextHour(0)
		mustSucceed(t, err)
	}
	mustSucceed(t, first.checkBackups(1, 2))
	untouched := newScheduleFixture(t, plan).dumpState()
	play := func(at int) (points int, err error) {
		h, dir := newScheduleFixture(t, plan), t.TempDir()
		defer func() { _ = h.pool.Close() }()
		mustSucceed(t, os.CopyFS(dir, os.DirFS(before)))
		h.repository, h.clock = openTestRepository(t, dir), first.clock
		points, err = h.runNextHour(at)
		err = errors.Join(err, h.checkBackups(2, 3))
		h.writePoolFile("r-a/data/x", "manual")
		h.writePoolFile("r-b/data/x", "manual")
		if left := h.dumpState(); err == nil && left != untouched {
			err = fmt.Errorf("left is\n%s\nwant\n%s", left, untouched)
		}
		return points, err
	}
	points, err := play(0)
	mustSucceed(t, err)
	sweepCrashPoints(t, points, 12, func(at int) error { _, err := play(at); return err })
}

// TestCrashSweepOfRequestedBackup crashes the process during a requested backup. The task must
// succeed and create exactly one backup.
func TestCrashSweepOfRequestedBackup(t *testing.T) {
	t.Parallel()
	play := func(at int) (points int, err error) {
		h := newScheduleFixture(t)
		defer func() { _ = h.pool.Close() }()
		h.repository = openTestRepository(t, t.TempDir())
		h.mustApply(t, &fsm.StartBackup{Share: "s-a", Task: "t", Repository: "offsite"})
		if points, err = h.runNextHour(at); err != nil {
			return 0, err
		}
		all, err := h.repository.List(t.Context())
		if task := h.View().TaskByID("t"); err == nil && (len(all) != 1 || task.State != cairn.TaskSucceeded || task.Result != all[0].ID) {
			err = fmt.Errorf("task %+v, backups %+v", task, all)
		}
		if left := describeObjects(t, h.pool); strings.Contains(left, tempSnapshotPrefix) {
			err = fmt.Errorf("left on the pool: %s", left)
		}
		return points, err
	}
	points, err := play(0)
	mustSucceed(t, err)
	sweepCrashPoints(t, points, 12, func(at int) error { _, err := play(at); return err })
}

// TestCrashSweepOfBackupRestore crashes the process during a restore that uses extra space. The
// share must end up exported with its final size and the backup's data, and without files from an
// earlier attempt.
func TestCrashSweepOfBackupRestore(t *testing.T) {
	t.Parallel()
	repository, from := openTestRepository(t, t.TempDir()), t.TempDir()
	mustSucceed(t, os.WriteFile(filepath.Join(from, "x"), []byte("saved"), 0o600))
	saved, err := repository.SaveFiles(t.Context(), backup.Backup{At: time.Unix(1e9, 0)}, from)
	mustSucceed(t, err)
	play := func(at int) (points int, left string, err error) {
		h := newScheduleFixture(t)
		defer func() { _ = h.pool.Close() }()
		h.repository = repository
		h.mustApply(t, &fsm.StartRestore{Create: fsm.CreateFencedShare{Create: *newCreateShareCommand("c")}, Task: "t", Repository: "offsite", Backup: saved.ID, Size: 32 * mib})
		points, err = h.runNextHour(at)
		return points, h.dumpState(), err
	}
	points, complete, err := play(0)
	mustSucceed(t, err)
	for _, want := range []string{`r-c/data/x "saved"`, fmt.Sprint("served r-c  size=", 32*mib), "task restore succeeded"} {
		if !strings.Contains(complete, want) {
			t.Fatalf("without a crash, %q is missing in\n%s", want, complete)
		}
	}
	sweepCrashPoints(t, points, 12, func(at int) error {
		_, left, err := play(at)
		if err == nil && left != complete {
			err = fmt.Errorf("left is\n%s\nwant\n%s", left, complete)
		}
		return err
	})
}

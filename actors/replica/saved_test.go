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

// repositoryIn is the repository of restic in a directory, which makes it if there is none: as the tests of package backup do.
func repositoryIn(t *testing.T, dir string) *backup.Repository {
	t.Helper()
	r := &backup.Repository{Name: "offsite", Node: "n1", Location: filepath.Join(dir, "repository"), PasswordFile: filepath.Join(dir, "password"), Cache: filepath.Join(dir, "cache")}
	if _, err := os.Stat(r.Location); err == nil {
		return r
	}
	if _, err := tool.Find("restic"); err != nil {
		t.Skip("needs restic: apt-get install restic")
	}
	ok(t, os.WriteFile(r.PasswordFile, []byte("secret\n"), 0o600))
	ok(t, os.CopyFS(r.Location, os.DirFS("../../backup/testdata/repository")))
	return r
}

// save runs the long steps of all shares, and the replica actors, until none changes anything.
func (h *hourly) save() error {
	if h.repository == nil {
		return nil
	}
	shares := &share.Actor{Node: node1, Viewer: h.state, Applier: riggedApplier{h.state, h.rig}, Now: h.cfg.Now, NewID: func() string {
		h.minted++
		return fmt.Sprint("id-", h.minted)
	}}
	store := &backup.Store{Node: "n1", Repositories: map[string]backup.Repository{"offsite": *h.repository}, Replicas: riggedReplicas{h}}
	saver.Register(shares, riggedStore{store, h.rig}, nil)
	for range 20 {
		before := h.View().Digest()
		for s := range h.View().Shares("") {
			if _, err := shares.Work().Reconcile(h.Context(), string(s.ID)); err != nil {
				return err
			}
		}
		if err := h.settleAll(); err != nil || h.View().Digest() == before {
			return err
		}
	}
	return errors.New("the long steps never end")
}

// riggedStore has crash points around the calls that touch no replica.
type riggedStore struct {
	*backup.Store
	rig *rig
}

func (s riggedStore) Made(ctx context.Context, repository string, of cairn.ShareID) ([]saver.Backup, error) {
	return rigged(ctx, s.rig, "list backups", func() ([]saver.Backup, error) { return s.Store.Made(ctx, repository, of) })
}

func (s riggedStore) Remove(ctx context.Context, repository string, made []saver.Backup) error {
	return riggedCall(ctx, s.rig, "delete backups", func() error { return s.Store.Remove(ctx, repository, made) })
}

// riggedReplicas has crash points around restic. Clients write while it reads.
type riggedReplicas struct{ *hourly }

func (r riggedReplicas) ReadSnapshot(ctx context.Context, id cairn.ReplicaID, read func(time.Time, string, int64) error) error {
	return r.visitor().ReadSnapshot(ctx, id, func(at time.Time, root string, size int64) error {
		r.clock = r.clock.Add(time.Second)
		r.change()
		return riggedCall(ctx, r.rig, "back up", func() error { return read(at, root, size) })
	})
}

func (r riggedReplicas) RestoreInto(ctx context.Context, id cairn.ReplicaID, write func(context.Context, drivers.Object) error) error {
	return r.visitor().RestoreInto(ctx, id, func(ctx context.Context, object drivers.Object) error {
		if left := r.observe(); strings.Contains(left, "served "+string(id)) {
			return fmt.Errorf("is served during its restore:\n%s", left)
		}
		partial := filepath.Join(object.Root, fmt.Sprint("partial-", r.View().Task("s-c").Attempts))
		if err := os.WriteFile(partial, nil, 0o600); err != nil {
			return err
		}
		return riggedCall(ctx, r.rig, "restore", func() error { return errors.Join(os.Remove(partial), write(ctx, object)) })
	})
}

// isSaved returns an error unless there is one backup for each of these hours, and the newest has what the share had at its time.
func (h *hourly) isSaved(hours ...int) error {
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

// TestCrashBackup ends the process at points of an hour in which a backup is made by plan, and another one expires. In the end there is one for each hour that is
// to be kept, of one moment, and nothing on the pool tells of it.
func TestCrashBackup(t *testing.T) {
	t.Parallel()
	plan := &fsm.PlanBackups{Share: "s-a", Plan: cairn.BackupPlan{When: "1h", Keep: "2", Repository: "offsite"}}
	before := t.TempDir() // the repository after two hours
	first := newHourly(t, plan)
	first.repository = repositoryIn(t, before)
	for range 2 {
		_, err := first.hour(0)
		ok(t, err)
	}
	ok(t, first.isSaved(1, 2))
	untouched := newHourly(t, plan).observe()
	play := func(at int) (points int, err error) {
		h, dir := newHourly(t, plan), t.TempDir()
		defer func() { _ = h.pool.Close() }()
		ok(t, os.CopyFS(dir, os.DirFS(before)))
		h.repository, h.clock = repositoryIn(t, dir), first.clock
		points, err = h.hour(at)
		err = errors.Join(err, h.isSaved(2, 3))
		h.write("r-a/data/x", "manual")
		h.write("r-b/data/x", "manual")
		if left := h.observe(); err == nil && left != untouched {
			err = fmt.Errorf("left is\n%s\nwant\n%s", left, untouched)
		}
		return points, err
	}
	points, err := play(0)
	ok(t, err)
	sweep(t, points, 12, func(at int) error { _, err := play(at); return err })
}

// TestCrashBackupTask ends the process at points of a requested backup. The task succeeds, and its
// result is the only backup.
func TestCrashBackupTask(t *testing.T) {
	t.Parallel()
	play := func(at int) (points int, err error) {
		h := newHourly(t)
		defer func() { _ = h.pool.Close() }()
		h.repository = repositoryIn(t, t.TempDir())
		h.must(t, &fsm.StartBackup{Share: "s-a", Task: "t", Repository: "offsite"})
		if points, err = h.hour(at); err != nil {
			return 0, err
		}
		all, err := h.repository.List(t.Context())
		if task := h.View().TaskByID("t"); err == nil && (len(all) != 1 || task.State != cairn.TaskSucceeded || task.Result != all[0].ID) {
			err = fmt.Errorf("task %+v, backups %+v", task, all)
		}
		if left := objects(t, h.pool); strings.Contains(left, frozenPrefix) {
			err = fmt.Errorf("left on the pool: %s", left)
		}
		return points, err
	}
	points, err := play(0)
	ok(t, err)
	sweep(t, points, 12, func(at int) error { _, err := play(at); return err })
}

// TestCrashRestore ends the process at points of a restore with extra space. In the end the share is
// served with its final size and the data of the backup, and with nothing of an earlier attempt.
func TestCrashRestore(t *testing.T) {
	t.Parallel()
	repository, from := repositoryIn(t, t.TempDir()), t.TempDir()
	ok(t, os.WriteFile(filepath.Join(from, "x"), []byte("saved"), 0o600))
	saved, err := repository.SaveFiles(t.Context(), backup.Backup{At: time.Unix(1e9, 0)}, from)
	ok(t, err)
	play := func(at int) (points int, left string, err error) {
		h := newHourly(t)
		defer func() { _ = h.pool.Close() }()
		h.repository = repository
		h.must(t, &fsm.StartRestore{Create: fsm.CreateFencedShare{Create: *createShare("c")}, Task: "t", Repository: "offsite", Backup: saved.ID, Size: 32 * mib})
		points, err = h.hour(at)
		return points, h.observe(), err
	}
	points, complete, err := play(0)
	ok(t, err)
	for _, want := range []string{`r-c/data/x "saved"`, fmt.Sprint("served r-c  size=", 32*mib), "task restore succeeded"} {
		if !strings.Contains(complete, want) {
			t.Fatalf("without a crash, %q is missing in\n%s", want, complete)
		}
	}
	sweep(t, points, 12, func(at int) error {
		_, left, err := play(at)
		if err == nil && left != complete {
			err = fmt.Errorf("left is\n%s\nwant\n%s", left, complete)
		}
		return err
	})
}

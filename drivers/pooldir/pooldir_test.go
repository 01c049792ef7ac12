package pooldir_test

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/pooldir"
)

type mark struct {
	Format int             `json:"format"`
	ID     cairn.ReplicaID `json:"id"`
}

func TestReadMarkRejectsCorruptAndUnknownFormats(t *testing.T) {
	tests := []struct {
		name, text string
		want       error
	}{
		{"ours", `{"format":1,"id":"r1"}`, nil},
		{"newer format with another schema", `{"format":3,"id":["r1"]}`, cairn.ErrUpgrade},
		{"another schema", `{"format":1,"id":["r1"]}`, cairn.ErrCorrupt},
		{"cut off", `{"format":1,`, cairn.ErrCorrupt},
		{"without format", `{"id":"r1"}`, cairn.ErrUpgrade},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			dir := t.TempDir()
			must(t, os.WriteFile(filepath.Join(dir, pooldir.ReplicaFile), []byte(tt.text), 0o600))
			m, err := pooldir.ReadMark[mark](dir)
			if !errors.Is(err, tt.want) || err == nil && m.ID != "r1" {
				t.Errorf("ReadMark: %v, %v; want %v", m, err, tt.want)
			}
		})
	}
	if _, err := pooldir.ReadMark[mark](t.TempDir()); !errors.Is(err, pooldir.ErrNoMark) {
		t.Errorf("ReadMark() of a missing mark = %v", err)
	}
}

func TestCandidatesListsOnlyOwnReplicas(t *testing.T) {
	pool := t.TempDir()
	if _, err := pooldir.Candidates(pool, "p1"); !errors.Is(err, cairn.ErrUnavailable) {
		t.Errorf("Candidates() of a directory that is not a pool = %v", err)
	}
	writeMark(t, filepath.Join(pool, pooldir.PoolFile), pooldir.PoolMark{Format: pooldir.Format, Pool: "p1"})
	for dir, id := range map[string]cairn.ReplicaID{"placed": "placed", "copy": "placed", "both": "both", pooldir.Work + "/both": "both", pooldir.Work + "/half": "half"} {
		must(t, os.MkdirAll(filepath.Join(pool, dir), 0o700))
		writeMark(t, filepath.Join(pool, dir, pooldir.ReplicaFile), mark{pooldir.Format, id})
	}
	must(t, os.Mkdir(filepath.Join(pool, "somebody's"), 0o700))
	got, err := pooldir.Candidates(pool, "p1")
	if want := []cairn.ReplicaID{"both", "half", "placed"}; err != nil || !slices.Equal(got, want) {
		t.Errorf("Candidates: %v, %v; want %v", got, err, want)
	}
	if _, err := pooldir.Candidates(pool, "p2"); !errors.Is(err, cairn.ErrPrecondition) {
		t.Errorf("Candidates of another pool: %v", err)
	}
}

func TestRenameRejectsExistingName(t *testing.T) {
	pool := t.TempDir()
	a, b := filepath.Join(pool, "a"), filepath.Join(pool, "b")
	must(t, errors.Join(os.Mkdir(a, 0o700), os.Mkdir(b, 0o700)))
	if err := pooldir.Rename(a, b); !errors.Is(err, drivers.ErrForeign) {
		t.Errorf("Rename() onto an existing empty directory = %v", err)
	}
	must(t, os.Remove(b))
	must(t, pooldir.Rename(a, b))
}

func writeMark[M any](t *testing.T, file string, m M) {
	t.Helper()
	must(t, pooldir.Write(file, m))
	must(t, pooldir.Replace(file))
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// TestUnlockWithDuplicatedDescriptor checks that a pool can be locked again immediately, even if a
// forked child still holds the descriptor.
func TestUnlockWithDuplicatedDescriptor(t *testing.T) {
	path := t.TempDir()
	dir, err := pooldir.Lock(path)
	if err != nil {
		t.Fatal(err)
	}
	child, err := unix.FcntlInt(dir.Fd(), unix.F_DUPFD_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer unix.Close(child)
	if other, err := pooldir.Lock(path); !errors.Is(err, cairn.ErrInUse) {
		t.Errorf("Lock() of a locked pool = %v, %v; want an error", other, err)
	}
	if err := pooldir.Unlock(dir); err != nil {
		t.Fatal(err)
	}
	again, err := pooldir.Lock(path)
	if err != nil {
		t.Fatal(err)
	}
	if err := pooldir.Unlock(again); err != nil {
		t.Error(err)
	}
}

func TestLockOutlastsChildOfKilledServer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		path := t.TempDir()
		child, err := pooldir.Lock(path)
		if err != nil {
			t.Fatal(err)
		}
		time.AfterFunc(time.Second, func() { child.Close() })
		dir, err := pooldir.Lock(path)
		if err != nil {
			t.Fatal(err)
		}
		dir.Close()
	})
}

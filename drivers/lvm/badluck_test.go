package lvm_test

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/lvm"
	"github.com/cairn-storage/cairn/drivers/lvmsim"
	"github.com/cairn-storage/cairn/drivers/tool"
)

// luck is a pool with the volume r1, whose snapshot is s1.
type luck struct {
	*testing.T
	m   machine
	sim *lvmsim.LVM
	p   *lvm.Pool
}

func newLuck(t *testing.T) luck {
	t.Helper()
	m, _, remove := simulate(t, gib)
	t.Cleanup(remove)
	p, err := lvm.Open(t.Context(), storage{m}.config(nil))
	must(t, err)
	_, err = p.Create(t.Context(), drivers.CreateSpec{ID: "r1", Epoch: 1, Size: gib, Format: cairn.FormatBlock})
	must(t, err)
	_, err = p.CreateSnapshot(t.Context(), "r1", 1, "s1")
	must(t, err)
	return luck{t, m, m.Runner.(*lvmsim.LVM), p}
}

func (l luck) is(what string, err, want error, text string) {
	l.Helper()
	if !errors.Is(err, want) || err != nil && !strings.Contains(err.Error(), text) {
		l.Errorf("%s: %v; want %v with %q in it", what, err, want, text)
	}
}

// LVM changes the metadata also while disks are missing, on the others: then not even the tag of an epoch may be touched.
func TestMissingDisk(t *testing.T) {
	l := newLuck(t)
	putBack := l.sim.Pull(l.m.disk)
	_, err := l.p.Stat(t.Context(), "r1")
	l.is("Stat", err, cairn.ErrUnavailable, "")
	l.is("Delete", l.p.Delete(t.Context(), "r1", 2), cairn.ErrUnavailable, "")
	l.is("DeleteSnapshot", l.p.DeleteSnapshot(t.Context(), "r1", 2, "s1"), cairn.ErrUnavailable, "")
	_, err = lvm.Open(t.Context(), storage{l.m}.config(nil))
	l.is("Open", err, cairn.ErrUnavailable, "")
	putBack()
	if object, err := l.p.Stat(t.Context(), "r1"); err != nil || object.Epoch != 1 || len(object.Snapshots) != 1 {
		t.Errorf("Stat when the disk is back: %+v, %v", object, err)
	}
}

func TestRemovedByHand(t *testing.T) {
	l := newLuck(t)
	_, err := l.m.run("lvremove", "-f", "data/r1")
	must(t, err)
	_, err = l.p.Stat(t.Context(), "r1")
	l.is("Stat of what has a snapshot left", err, cairn.ErrPrecondition, "data/r1+s1 has its snapshot")
	if all, err := l.p.List(t.Context()); err != nil || len(all) > 0 {
		t.Errorf("List: %+v, %v; want that the others can be looked at", all, err)
	}
	_, err = l.m.run("lvremove", "-f", "data/r1+s1")
	must(t, err)
	_, err = l.p.Stat(t.Context(), "r1")
	l.is("Stat", err, cairn.ErrNotFound, "")
}

// A thin pool that is not the one that it was is never taken for a new one.
func TestAnotherPool(t *testing.T) {
	l := newLuck(t)
	config := storage{l.m}.config(nil)
	config.PoolID = "node-2/tank"
	_, err := lvm.Open(t.Context(), config)
	l.is("Open of another node's pool", err, cairn.ErrPrecondition, "belongs to pool node-1/tank")
	_, err = l.m.run("lvchange", "--deltag", "cairn.pool="+string(poolID), "data/pool")
	must(t, err)
	config.PoolID, config.MustExist = poolID, true
	_, err = lvm.Open(t.Context(), config)
	l.is("Open of a pool without its mark", err, cairn.ErrUnavailable, "no mark")
	_, err = l.p.Stat(t.Context(), "r1")
	l.is("Stat", err, cairn.ErrUnavailable, "no mark")
	config.ThinPool, config.MustExist = "other", false
	_, err = lvm.Open(t.Context(), config)
	l.is("Open of what is not there", err, cairn.ErrUnavailable, "lvcreate --type thin-pool")
}

func TestInUse(t *testing.T) {
	l := newLuck(t)
	must(t, l.p.OpenSnapshot(t.Context(), "r1", "s1"))
	for _, use := range []lvmsim.Use{lvmsim.Open, lvmsim.Mounted, lvmsim.Stacked} {
		leave, err := l.sim.Occupy("r1+s1", use)
		must(t, err)
		l.is("DeleteSnapshot while it is "+string(use), l.p.DeleteSnapshot(t.Context(), "r1", 1, "s1"), cairn.ErrInUse, "r1+s1")
		leave()
	}
}

// Volume groups, disks and texts that nobody has seen are neither absence nor success.
func TestUnknownText(t *testing.T) {
	l := newLuck(t)
	for text, want := range map[string]error{
		"Something that nobody has seen.":                 nil,
		"Cannot find free device_id.":                     cairn.ErrNoSpace,
		"/dev/sdb: open failed: Permission denied":        cairn.ErrDenied,
		`Cannot change VG data while PVs are missing.`:    cairn.ErrUnavailable,
		"Cannot process volume group data for some cause": nil,
	} {
		l.sim.FailNext(text)
		_, err := l.p.Stat(t.Context(), "r1")
		if err == nil || errors.Is(err, cairn.ErrNotFound) || want != nil && !errors.Is(err, want) || !strings.Contains(err.Error(), text) {
			t.Errorf("after %q: %v; want %v", text, err, want)
		}
	}
}

// Something may kill a tool that cuts a snapshot: users of the volume would hang for ever, LVM would cut the snapshot at some later time, and at
// the worst moment nothing can be made in the thin pool any more.
func TestKilledTool(t *testing.T) {
	for name, at := range map[string]lvmsim.Moment{"before the cut": lvmsim.BeforeCut, "before LVM knows of it": lvmsim.BeforeValid} {
		t.Run(name, func(t *testing.T) {
			l := newLuck(t)
			l.sim.KillNext(at)
			_, err := l.p.CreateSnapshot(t.Context(), "r1", 1, "s2")
			l.is("CreateSnapshot that is killed", err, cairn.ErrUnknownOutcome, "killed")
			object, err := l.p.Stat(t.Context(), "r1")
			must(t, err)
			for _, snap := range object.Snapshots {
				if snap.Ready != (snap.ID == "s1") {
					t.Errorf("snapshot %s is ready: %t", snap.ID, snap.Ready)
				}
			}
			must(t, fill(object.Root, 5)) // which is in the snapshot that is cut next
			for range 2 {
				if _, err = l.p.CreateSnapshot(t.Context(), "r1", 1, "s2"); err == nil {
					break
				}
				l.is("CreateSnapshot in a thin pool that is stuck", err, cairn.ErrUnavailable, "try again")
			}
			must(t, err)
			must(t, l.p.Revert(t.Context(), "r1", 1, "s2"))
			object, err = l.p.Stat(t.Context(), "r1")
			must(t, err)
			got := make([]byte, 5)
			f, err := os.Open(object.Root)
			must(t, err)
			_, err = f.Read(got)
			if must(t, errors.Join(err, f.Close())); string(got) != "xxxxx" {
				t.Errorf("the snapshot holds %q, which is of an earlier time", got)
			}
		})
	}
}

func TestHangingTool(t *testing.T) {
	l := newLuck(t)
	release := l.sim.Hang()
	ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	_, err := l.p.Stat(ctx, "r1")
	l.is("Stat", err, cairn.ErrTimeout, "")
	release()
	_, err = l.p.Stat(t.Context(), "r1")
	must(t, err)
}

// Every tool of LVM is told which disks it may read, and no guest's volume group is ever named.
func TestNamesItsDisks(t *testing.T) {
	l := newLuck(t)
	seen := &watcher{Runner: l.m.Runner}
	m := l.m
	m.Runner = seen
	p, err := lvm.Open(t.Context(), storage{m}.config(nil))
	must(t, err)
	must(t, p.Revert(t.Context(), "r1", 1, "s1"))
	must(t, p.Resize(t.Context(), "r1", 1, 2*gib))
	must(t, p.OpenSnapshot(t.Context(), "r1", "s1"))
	must(t, p.CloseSnapshot(t.Context(), "r1", "s1"))
	must(t, p.DeleteSnapshot(t.Context(), "r1", 1, "s1"))
	must(t, p.Delete(t.Context(), "r1", 1))
	for _, c := range seen.ran {
		if c.Name == "modprobe" {
			continue
		}
		if c.Steady && !strings.Contains(c.String(), "--config backup/archive=0") {
			t.Errorf("%s archives the metadata", c)
		}
		if len(c.Args) < 2 || c.Args[0] != "--devices" || c.Args[1] != m.disk {
			t.Errorf("%s does not begin with its disks", c)
		}
		if changes := c.Name != "lvs"; changes != c.Steady {
			t.Errorf("%s: may be killed: %t", c, !c.Steady)
		}
	}
}

type watcher struct {
	lvm.Runner
	ran []tool.Cmd
}

func (w *watcher) Run(ctx context.Context, c tool.Cmd) (tool.Result, error) {
	w.ran = append(w.ran, c)
	return w.Runner.Run(ctx, c)
}

// A snapshot has a device while somebody needs it, and no longer.
func TestSnapshotDevice(t *testing.T) {
	l := newLuck(t)
	object, err := l.p.Stat(t.Context(), "r1")
	must(t, err)
	device := object.Snapshots[0].Root
	there := func(want bool, when string) {
		t.Helper()
		if _, err := os.Stat(device); (err == nil) != want {
			t.Errorf("%s %s: %v; want it there: %t", filepath.Base(device), when, err, want)
		}
	}
	there(false, "after it was cut")
	must(t, l.p.OpenSnapshot(t.Context(), "r1", "s1"))
	there(true, "while it is open")
	must(t, l.p.Send(t.Context(), "r1", drivers.SendSpec{Snapshot: "s1"}, &strings.Builder{}))
	there(true, "after it was sent, too")
	must(t, l.p.CloseSnapshot(t.Context(), "r1", "s1"))
	there(false, "after it was closed")
	must(t, l.p.OpenSnapshot(t.Context(), "r1", "s1"))
	_, err = lvm.Open(t.Context(), storage{l.m}.config(nil))
	must(t, err)
	there(false, "after a restart")
}

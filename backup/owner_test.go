package backup

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

func flipByte(file string) error {
	data, err := os.ReadFile(file)
	if err != nil {
		return err
	}
	data[40] ^= 1
	return errors.Join(os.Chmod(file, 0o600), os.WriteFile(file, data, 0o600))
}

func TestDamageIsNamedAndNextBackupIsWhole(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		damage    func(savedFiles) error
		depth     cairn.VerifyDepth
		losesData bool
	}{
		"lost data":      {func(f savedFiles) error { return os.Remove(f.data) }, cairn.VerifyRoutine, true},
		"truncated data": {func(f savedFiles) error { return errors.Join(os.Chmod(f.data, 0o600), os.Truncate(f.data, 999)) }, cairn.VerifyRoutine, true},
		"corrupt data":   {func(f savedFiles) error { return flipByte(f.data) }, cairn.VerifyData, true},
		"corrupt tree":   {func(f savedFiles) error { return flipByte(f.tree) }, cairn.VerifyStructure, true},
		"lost tree":      {func(f savedFiles) error { return os.Remove(f.tree) }, cairn.VerifyRoutine, true},
		"lost index":     {func(f savedFiles) error { return os.Remove(f.index) }, cairn.VerifyRoutine, false},
		"corrupt index":  {func(f savedFiles) error { return flipByte(f.index) }, cairn.VerifyStructure, false},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := newCluster(t, "docs", "other")
			other, old := c.backUp("other"), c.backUp("docs")
			c.change("docs")
			hit := c.backUp("docs")
			c.expectBackups(other.id+"?", old.id+"?", hit.id+"?")
			must(t, test.damage(hit))
			if c.verify(test.depth); test.losesData {
				c.giveUpCorruptPacks()
				c.expectCondition("lost data of docs@" + hit.id)
				c.expectBackups(other.id, old.id, hit.id+"!")
				if made, err := c.owner.store.Made(t.Context(), c.r.Name, "docs"); len(made) != 1 || made[0].ID != old.id {
					t.Errorf("the schedule counts %v, %v; want only %s", made, err, old.id)
				}
				hit = c.backUp("docs")
				c.settle()
			}
			c.expectCondition("")
			c.expectBackups(other.id, hit.id)
			must(t, os.RemoveAll(c.r.Cache))
			must(t, c.restore("docs", hit.id))
		})
	}
}

func TestFailedRestoreIsConditionAtOnce(t *testing.T) {
	t.Parallel()
	c := newCluster(t, "docs")
	b := c.backUp("docs")
	must(t, flipByte(b.data))
	if c.restore("docs", b.id) == nil {
		t.Fatal("a corrupt backup was restored")
	}
	c.expectCondition(b.id + " cannot be restored")
	c.settle()
	c.expectCondition("data of docs@" + b.id)
	c.giveUpCorruptPacks()
	c.expectBackups(b.id + "!")
	must(t, c.r.Delete(t.Context(), b.id))
	c.expectCondition("")
}

// giveUpCorruptPacks follows the advice for a restic that cannot salvage them.
func (c *cluster) giveUpCorruptPacks() {
	for _, id := range c.r.shared.row().CorruptPacks {
		file := filepath.Join("data", id[:2], id)
		c.expectCondition(file + " is corrupt")
		must(c.t, os.Remove(filepath.Join(c.r.Location, file)))
		c.verify(cairn.VerifyStructure)
	}
}

func TestRepairKeepsIntactData(t *testing.T) {
	t.Parallel()
	c := newCluster(t, "docs", "lost")
	lost, b := c.backUp("lost"), c.backUp("docs")
	must(t, os.Remove(lost.data))
	c.settle()

	c.change("docs")
	next := c.backUp("docs")
	must(t, os.Remove(next.index))
	c.expectBackups(lost.id+"!", b.id, next.id+"?")
	c.settle()
	c.expectBackups(lost.id+"!", next.id)

	must(t, errors.Join(os.Chmod(next.data, 0o600), os.Truncate(next.data, directorySize(t, next.data)-1)))
	c.verify(cairn.VerifyStructure)
	must(t, c.restore("docs", next.id))
}

func TestEachDamagedShareIsOneCondition(t *testing.T) {
	docs := Backup{Of: cairn.Share{ID: "s", Name: "docs", Project: "p"}}
	got := describeDamage("it has lost data of", []string{"a", "b", "c"}, map[string]Backup{"b": docs, "c": docs})
	if len(got) != 2 || got[0] != "it has lost data of restic snapshot a" || got[1] != "it has lost data of docs@b in project p, docs@c in project p" {
		t.Errorf("describeDamage() = %q", got)
	}
}

func TestOwnerCleansUpAfterFailedBackups(t *testing.T) {
	t.Parallel()
	c := newCluster(t, "docs")
	b := c.backUp("docs")
	must(t, os.Remove(b.snapshot))
	must(t, c.r.shared.submit(t.Context(), func(c *fsm.UpdateRepository) { c.Forget = []string{b.id} }))
	holdLock(t, c.r)()
	c.settle()
	if locks, err := c.r.readLocks(t.Context()); len(locks) > 0 || err != nil {
		t.Errorf("locks after a start: %+v, %v", locks, err)
	}
	c.owner.store.reportBackup(t.Context(), c.r, Backup{}, cairn.ErrNoSpace)
	c.settle()
	if _, err := os.Stat(b.data); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("unused data in a full repository: %v", err)
	}
}

func TestRelocatedCopyIsNotVerified(t *testing.T) {
	t.Parallel()
	c := newCluster(t, "docs")
	moved := *c.r
	moved.Secrets.ID = c.r.shared.id
	c.owner.store.Repositories[moved.Name], c.owner.key = moved, moved.key()
	b := c.backUp("docs")
	c.settle()
	c.expectBackups(b.id)
	moved.Location = t.TempDir()
	must(t, os.CopyFS(moved.Location, os.DirFS(c.r.Location)))
	c.owner.store.Repositories[moved.Name] = moved
	c.expectBackups(b.id + "?")
}

func TestScheduleNoticesVanishedBackup(t *testing.T) {
	t.Parallel()
	c, wakes := newCluster(t, "docs"), 0
	c.owner.store.Maintenance.WakeSchedules = func() { wakes++ }
	must(t, os.Remove(c.backUp("docs").snapshot))
	c.settle()
	if made, err := c.owner.store.Made(t.Context(), c.r.Name, "docs"); wakes != 1 || len(made) > 0 || err != nil {
		t.Errorf("after %d wakes, the schedule counts %v, %v; want one wake and no backup", wakes, made, err)
	}
}

func TestOperatorEndsDamage(t *testing.T) {
	t.Parallel()
	c := newCluster(t, "docs")
	b, aside := c.backUp("docs"), filepath.Join(t.TempDir(), "pack")
	must(t, os.Rename(b.data, aside))
	c.settle()
	c.expectBackups(b.id + "!")
	must(t, os.Rename(aside, b.data))
	c.verify(cairn.VerifyStructure)
	c.expectBackups(b.id)

	must(t, flipByte(b.snapshot))
	c.verify(cairn.VerifyStructure)
	c.expectCondition("corrupt file snapshots/" + b.id)
	must(t, os.Remove(b.snapshot))
	c.verify(cairn.VerifyStructure)
	c.expectCondition("")
}

func TestEachDayReadsAnotherPart(t *testing.T) {
	t.Parallel()
	c := newCluster(t, "docs")
	b := c.backUp("docs")
	must(t, flipByte(b.data))
	group, err := strconv.ParseUint(filepath.Base(b.data)[:2], 16, 8)
	must(t, err)
	for day := range uint64(dataParts) {
		if row := c.r.shared.row(); row.ReadAt != 0 {
			t.Fatalf("all data counts as read on day %d", day)
		}
		c.update(func(row *cairn.RepositoryState) { row.PartAt -= int64(partInterval) })
		if c.settle(); day == group%dataParts {
			c.giveUpCorruptPacks()
			c.expectBackups(b.id + "!")
			must(t, c.r.Delete(t.Context(), b.id))
		}
		c.expectCondition("")
	}
	if c.r.shared.row().ReadAt == 0 {
		t.Error("the pass has not ended")
	}
}

// CAIRN_BACKUP_SHARES sets the number of shares.
func TestNightNeedsOnePrune(t *testing.T) {
	count, _ := strconv.Atoi(os.Getenv("CAIRN_BACKUP_SHARES"))
	var shares []cairn.ShareID
	for i := range max(count, 6) {
		shares = append(shares, cairn.ShareID(fmt.Sprint("s", i)))
	}
	c := newCluster(t, shares...)
	night := func() (ids []string) {
		for _, id := range shares {
			c.change(id)
			_, err := c.owner.store.Made(t.Context(), c.r.Name, id)
			must(t, err)
			ids = append(ids, c.backUp(id).id)
		}
		c.settle()
		return ids
	}
	night()
	calls := countCalls(t)
	ids := night()
	for command, want := range map[string]int{" backup ": len(shares), " check ": 1, " forget ": 1, " prune\n": 1, " snapshots ": 2} {
		if got := calls(command); got != want {
			t.Errorf("%d calls of %q, want %d", got, command, want)
		}
	}
	t.Logf("%d shares: restic has opened the repository %d times", len(shares), calls("--repo"))
	c.expectBackups(ids...)
	packs, err := filepath.Glob(c.r.Location + "/data/*/*")
	if len(packs) > 2*len(shares) {
		t.Errorf("the repository still has %d packs, %v", len(packs), err)
	}
	c.backUp("s0")
	if c.settle(); calls(" forget ") != 2 || calls(" prune\n") != 1 {
		t.Error("a later backup must expire the previous one without a prune")
	}
}

func TestLongBackupOnlyDelaysExpiry(t *testing.T) {
	t.Parallel()
	c := newCluster(t, "docs")
	first, second := c.backUp("docs"), c.backUp("docs")
	kill := holdLock(t, c.r)
	c.settle()
	c.expectCondition("")
	c.expectBackups(first.id, second.id)
	c.owner.steps[stepExpire].dueSince, c.owner.steps[stepExpire].errorSince = time.Now().Add(-busyGrace), time.Now().Add(-failureGrace)
	if err := c.owner.runStep(t.Context(), c.r.shared, stepExpire); !errors.Is(err, cairn.ErrBusy) {
		t.Errorf("expiry during a backup: %v", err)
	}
	c.expectCondition("cannot expire backups: is in use")
	kill()
	c.settle()
	c.expectCondition("")
	c.expectBackups(second.id)
}

// holdLock starts a backup that never ends. Its lock stays after the kill.
func holdLock(t *testing.T, r *Repository) (kill func()) {
	ctx, cancel := context.WithCancel(t.Context())
	reader, writer := io.Pipe()
	ended := make(chan error, 1)
	go func() {
		_, err := r.runRestic(ctx, resticCmd{args: []string{"backup", "--stdin"}, stdin: reader})
		ended <- err
	}()
	_, err := writer.Write(make([]byte, 4<<20)) // Restic reads stdin only after it has acquired its lock.
	must(t, err)
	return func() {
		if cancel(); <-ended == nil {
			t.Error("the killed restic process reported success")
		}
		must(t, writer.Close())
	}
}

func TestRestoreInterruptsPrune(t *testing.T) {
	t.Parallel()
	c := newCluster(t, "docs")
	old, b := c.backUp("docs"), c.backUp("docs")
	err := c.r.shared.rewriteData(t.Context(), func(pruning context.Context) error {
		c.mustApply(&fsm.StartRestore{Create: fsm.CreateFencedShare{Create: *creationOf("back")}, Task: "t", Repository: c.r.Name, Backup: b.id, Size: 1 << 20})
		c.reportPresent("back")
		c.mustApply(&fsm.StartAttempt{Node: "n1", Task: "t", Attempt: 1})
		return c.r.awaitNoRewriter(pruning)
	})
	if !errors.Is(err, cairn.ErrBusy) {
		t.Errorf("prune during a restore: %v", err)
	}
	if err := c.r.Delete(t.Context(), b.id); !errors.Is(err, cairn.ErrBusy) {
		t.Errorf("deletion of the restore's backup: %v", err)
	}
	if must(t, c.r.Delete(t.Context(), old.id)); !c.r.shared.row().NeedsPrune {
		t.Error("a deletion has pruned during a restore")
	}
	must(t, c.restore("docs", b.id))
}

func TestOwnership(t *testing.T) {
	t.Parallel()
	c := newCluster(t, "docs")
	first, second := c.backUp("docs"), c.backUp("docs")
	c.owner = c.addNode("n2")
	c.settle()
	c.expectBackups(first.id+"?", second.id+"?")

	c.update(func(row *cairn.RepositoryState) { row.Rewriter = "n1" })
	c.mustApply(&fsm.SetNodeState{Node: "n1", State: cairn.NodeDown})
	c.owner.store.IsUnconfirmed = func() bool { return true }
	c.settle()
	c.expectBackups(first.id, second.id)

	c.owner.store.IsUnconfirmed = nil
	c.settle()
	c.expectBackups(second.id)

	c.update(func(row *cairn.RepositoryState) { row.Damage = []string{"lost"} })
	must(t, c.owner.store.Maintenance.deleteObsoleteRows(t.Context(), c.owner.store.repositories()))
	c.expectCondition("lost")
	must(t, c.owner.store.Maintenance.deleteObsoleteRows(t.Context(), nil))
	c.expectCondition("")
}

func TestOnlyDeadLocksOfCairnAreRemoved(t *testing.T) {
	now := noonOnDay(1)
	old := now.Add(-time.Hour)
	killed := lock{Time: now, isCairns: true, hasNoProcess: true}
	for name, test := range map[string]struct {
		locks []lock
		want  bool
	}{
		"a killed process":                {[]lock{killed}, true},
		"beside a live foreign lock":      {[]lock{killed, {Time: now}}, true},
		"beside an old foreign lock":      {[]lock{killed, {Time: old, unchangedFor: silence}}, false},
		"two nodes have one host name":    {[]lock{{Time: now, isCairns: true, hasNoProcess: true, mayBePeers: true}}, false},
		"a node has lost power":           {[]lock{{Time: old, isCairns: true, unchangedFor: silence}}, true},
		"restic would not remove it yet":  {[]lock{{Time: now, isCairns: true, unchangedFor: silence}}, false},
		"a node's clock is behind":        {[]lock{killed, {Time: old, isCairns: true, unchangedFor: silence / 2}}, false},
		"a process of this machine hangs": {[]lock{{Time: old, isCairns: true, isRunning: true, unchangedFor: silence}}, false},
	} {
		if got := canUnlock(test.locks, now); got != test.want {
			t.Errorf("%s: canUnlock() = %t", name, got)
		}
	}
}

func TestBackupWarnsOfDamageThatItMayReuse(t *testing.T) {
	t.Parallel()
	c := newCluster(t, "docs")
	for i, doubt := range []string{"", "a file is corrupt"} {
		c.update(func(row *cairn.RepositoryState) { row.Doubt = doubt })
		id := cairn.TaskID(fmt.Sprint("t", i))
		c.mustApply(&fsm.StartBackup{Share: "docs", Task: id, Repository: c.r.Name})
		c.mustApply(&fsm.StartAttempt{Node: "n1", Task: id, Attempt: 1})
		c.mustApply(&fsm.EndAttempt{Node: "n1", Task: id, Attempt: 1, Saved: cairn.BackupResult{ID: "b"}})
		if got := c.View().TaskByID(id).Warnings; (got == "") != (doubt == "") || !strings.HasSuffix(got, doubt) {
			t.Errorf("with the doubt %q, the task warns %q", doubt, got)
		}
	}
}

func TestRepositoryThatNoNodeOpensIsCondition(t *testing.T) {
	t.Parallel()
	for name, prepare := range map[string]func(*cluster){
		"never opened": func(c *cluster) { c.owner.store.Maintenance.states.Clear() },
		"a step is due": func(c *cluster) {
			c.settle()
			c.backUp("docs")
		},
		"after a restart": func(c *cluster) {
			c.backUp("docs")
			c.settle()
			c.owner.store.Maintenance.states.Clear()
			c.owner.hasUnlocked = false
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := newCluster(t, "docs")
			prepare(c)
			must(t, os.Rename(c.r.Location, c.r.Location+".away"))
			for _, want := range []string{"", "no node can open it: does not exist"} {
				c.owner.openFailedAt, c.owner.busyAt = time.Time{}, time.Time{}
				if c.owner.reconcile(t.Context()) == nil {
					t.Fatal("a missing repository was opened")
				}
				c.expectCondition(want)
			}
			must(t, os.Rename(c.r.Location+".away", c.r.Location))
			c.owner = c.addNode("n2")
			c.settle()
			must(t, c.owner.store.Maintenance.deleteObsoleteRows(t.Context(), c.owner.store.repositories()))
			c.expectCondition("")
		})
	}
}

func TestRestoreWaitsForQuorum(t *testing.T) {
	t.Parallel()
	c := newCluster(t, "docs")
	b := c.backUp("docs")
	c.failedReads.Store(1)
	must(t, c.restore("docs", b.id))
}

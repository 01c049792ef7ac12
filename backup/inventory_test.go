package backup

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

func TestLostBackupIsConditionUntilItReturnsOrIsGivenUp(t *testing.T) {
	t.Parallel()
	c := newCluster(t, "docs")
	b, aside := c.backUp("docs"), filepath.Join(t.TempDir(), "snapshot")
	c.update(func(row *cairn.RepositoryState) { row.NeedsPrune = true })
	must(t, os.Rename(b.snapshot, aside))
	c.settle()
	c.expectCondition("it has lost docs@" + b.id + " in project default")
	must(t, os.Rename(aside, b.snapshot))
	c.verify(cairn.VerifyStructure)
	c.expectCondition("")
	must(t, c.restore("docs", b.id))

	service := &Service{Store: c.owner.store}
	must(t, os.Remove(b.snapshot))
	must(t, service.AcceptLoss(t.Context(), c.r.Name)) // This loss is not reported yet.
	c.verify(cairn.VerifyStructure)
	c.expectCondition("it has lost docs@" + b.id)
	must(t, service.AcceptLoss(t.Context(), c.r.Name))
	c.verify(cairn.VerifyStructure)
	c.expectCondition("")
}

func TestOnlyOwnBackupsAreLearned(t *testing.T) {
	t.Parallel()
	c, dir := newCluster(t, "docs"), t.TempDir()
	for _, share := range []*cairn.Share{c.View().Share("docs"), {ID: "foreign", Name: "theirs", Project: "p"}} {
		_, err := c.r.SaveFiles(t.Context(), Backup{At: noonOnDay(1), Of: *share}, dir)
		must(t, err)
	}
	must(t, c.r.SaveState(t.Context(), "c", []byte("state")))
	must(t, c.r.SaveState(t.Context(), "foreign", []byte("state")))
	if all, err := c.r.List(t.Context()); err != nil || !all[0].IsEmpty {
		t.Errorf("backups of an empty share: %+v, %v", all, err)
	}
	c.settle()
	must(t, os.RemoveAll(c.r.Location+"/snapshots"))
	must(t, os.Mkdir(c.r.Location+"/snapshots", 0o700))
	c.verify(cairn.VerifyStructure)
	c.expectCondition("it has lost docs@")
	if c.expectCondition("it has lost state "); len(c.r.shared.row().Findings()) != 2 {
		t.Errorf("findings %q, want only those of this cluster", c.r.shared.row().Findings())
	}
}

func TestKnownBackupsAreBoundedAndForgotten(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	all := make([]cairn.KnownBackup, cairn.MaxKnownBackups+1)
	for i := range all {
		all[i] = cairn.KnownBackup{ID: fmt.Sprint(i), At: int64(i), IsLost: i == 0}
	}
	c.mustApply(&fsm.UpdateRepository{Node: "n1", State: cairn.RepositoryState{Name: "alias", ID: "r"}, Remember: all})
	for _, step := range []struct {
		name    string
		command fsm.Command
		count   int
		next    string
	}{
		{"the oldest that is not lost is dropped", nil, cairn.MaxKnownBackups, "2"},
		{"a deletion under another name", &fsm.UpdateRepository{Node: "n1", State: *c.r.shared.row(), Forget: []string{"2"}}, cairn.MaxKnownBackups - 1, "3"},
		{"a restored state keeps only the lost", &fsm.RestoreState{Node: "n1"}, 1, "0"},
	} {
		if step.command != nil {
			c.mustApply(step.command)
		}
		known := c.View().RepositoryState("alias", "r").Known
		if len(known) != step.count || !known[0].IsLost || known[min(1, len(known)-1)].ID != step.next {
			t.Errorf("%s: %d known backups, starting with %v", step.name, len(known), known[:min(2, len(known))])
		}
	}
}

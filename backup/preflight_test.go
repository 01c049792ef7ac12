package backup

import (
	"context"
	"errors"
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors/saver"
)

// expectRejection checks that a backup of the share docs fails with that text.
func (c *cluster) expectRejection(want string) {
	c.t.Helper()
	_, err := c.owner.store.Save(c.t.Context(), saver.Job{Share: c.View().Share("docs"), Repository: c.r.Name})
	if !errors.Is(err, cairn.ErrPrecondition) || !strings.Contains(err.Error(), want) {
		c.t.Fatalf("backup: %v, want %q", err, want)
	}
}

func TestNoBackupReusesCorruptPack(t *testing.T) {
	t.Parallel()
	c := newCluster(t, "docs")
	b := c.backUp("docs")
	must(t, flipByte(b.data))
	if c.verify(cairn.VerifyData); len(c.r.shared.row().CorruptPacks) > 0 { // This restic cannot salvage it.
		c.expectCondition("cannot salvage it; install restic " + salvageVersion)
		c.expectRejection("could reuse its damaged file")
		must(t, flipByte(b.data))
		c.verify(cairn.VerifyStructure)
		c.expectCondition("")
	}
	must(t, c.restore("docs", c.backUp("docs").id))
}

func TestOutdatedCopyGetsNoBackup(t *testing.T) {
	t.Parallel()
	c := newCluster(t, "docs")
	other := c.r.Location + ".other"
	swap := func() {
		must(t, errors.Join(os.Rename(c.r.Location, other+"~"), os.Rename(other, c.r.Location), os.Rename(other+"~", other)))
	}
	c.backUp("docs")
	must(t, os.CopyFS(other, os.DirFS(c.r.Location)))
	newest := c.backUp("docs")
	c.settle()

	swap()
	c.expectRejection("may be an outdated copy")
	c.settle()
	c.expectCondition("it has lost docs@" + newest.id)
	if err := c.r.SaveState(t.Context(), "c", []byte("state")); !errors.Is(err, cairn.ErrPrecondition) {
		t.Errorf("state: %v", err)
	}
	swap()
	c.backUp("docs")
	c.settle()
	c.expectCondition("")

	swap()
	c.verify(cairn.VerifyStructure)
	c.expectRejection("may be an outdated copy")
	must(t, (&Service{Store: c.owner.store}).AcceptLoss(t.Context(), c.r.Name))
	c.backUp("docs")
}

func TestRelocationWakesSchedules(t *testing.T) {
	t.Parallel()
	c := newCluster(t, "docs")
	synctest.Test(t, func(t *testing.T) {
		store, start, wakes := c.owner.store, time.Now(), make(chan time.Duration, 2)
		store.Repositories, store.Shared = nil, func() map[string]Repository {
			r := Repository{Name: "far", Location: "/old", PasswordFile: "/missing"} // No restic starts without a password.
			if time.Since(start) >= time.Hour {
				r.Location = "/new"
			}
			return map[string]Repository{r.Name: r}
		}
		store.Maintenance.WakeSchedules = func() { wakes <- time.Since(start) }
		ctx, cancel := context.WithTimeout(t.Context(), time.Hour+time.Minute)
		defer cancel()
		store.Maintain(ctx)
		if close(wakes); <-wakes > time.Minute || <-wakes < time.Hour {
			t.Error("the schedules were not woken after the relocation")
		}
	})
}

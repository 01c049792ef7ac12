package backup

import (
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

const day = 24 * time.Hour

// newAppendOnlyCluster fails the test if the cluster tries to remove anything but a lock. The
// result trusted is the repository for the other machine.
func newAppendOnlyCluster(t *testing.T, shares ...cairn.ShareID) (c *cluster, trusted *Repository) {
	c = newCluster(t, shares...)
	trusted = &Repository{Location: c.r.Location, PasswordFile: c.r.PasswordFile, Cache: t.TempDir()}
	c.r.AppendOnly = 30 * day
	c.owner.store.Repositories[c.r.Name] = *c.r
	bin := wrapRestic(t, `case "$*" in *`+trusted.Cache+`*) ;; *" forget"*|*" prune"*|*" repair"*|*" rebuild-index"*) echo "$*" >>$bin/removals;; esac`)
	t.Cleanup(func() {
		if calls, err := os.ReadFile(bin + "/removals"); !errors.Is(err, os.ErrNotExist) {
			t.Errorf("the cluster has tried to remove files: %s, %v", calls, err)
		}
	})
	return c, trusted
}

func TestOnlyExpiredBackupsMayVanish(t *testing.T) {
	c, _ := newAppendOnlyCluster(t, "docs", "idle")
	var known []cairn.KnownBackup
	add := func(id, share string, age time.Duration) {
		b := cairn.KnownBackup{ID: id, Share: share, At: time.Now().Add(-age).UnixNano(), IsLost: id == "reported"}
		if share != "" {
			b.Project = cairn.DefaultProject
		}
		known = append(known, b)
	}
	add("reported", "docs", 50*day)
	add("old", "docs", 31*day)
	add("young", "docs", 29*day)
	add("newest", "docs", day)
	add("last", "idle", 40*day)
	add("future", "idle", -40*day)
	add("deleted", "gone", 40*day)
	add("oldstate", "", 41*day)
	add("state", "", 40*day)
	c.mustApply(&fsm.UpdateRepository{Node: "n1", State: *c.r.shared.row(), Remember: known})
	c.verify(cairn.VerifyStructure)
	var lost []string
	for _, b := range c.r.shared.row().Known {
		if !b.IsLost {
			t.Errorf("backup %s is still expected", b.ID)
		}
		lost = append(lost, b.ID)
	}
	if got := strings.Join(lost, " "); got != "reported last state young newest future" {
		t.Errorf("lost: %s", got)
	}
}

func TestOtherMachineRepairsAppendOnlyRepository(t *testing.T) {
	withEachRestic(t, func(t *testing.T) {
		c, trusted := newAppendOnlyCluster(t, "docs")
		old := c.backUp("docs")
		c.change("docs")
		b := c.backUp("docs")
		c.settle()
		c.expectBackups(old.id, b.id) // The plan would keep one.

		must(t, os.Remove(old.data))
		c.verify(cairn.VerifyStructure)
		c.expectCondition("run restic rebuild-index on the machine")
		trusted.mustRun(t, "rebuild-index")
		c.verify(cairn.VerifyStructure)
		c.expectCondition("it has lost data of docs@" + old.id)
		trusted.mustRun(t, "forget", old.id)
		trusted.mustRun(t, "prune")
		c.verify(cairn.VerifyStructure)
		c.expectCondition("")
		must(t, c.restore("docs", b.id))
	})
}

func TestPruneByOtherMachineIsNoDamage(t *testing.T) {
	useNewRestic(t) // Restic 0.14 retries a missing file for a minute.
	for command, read := range map[string]func(*cluster, string) error{
		"check":   func(c *cluster, _ string) error { return c.r.verify(c.t.Context()) },
		"restore": func(c *cluster, id string) error { return c.restore("docs", id) },
	} {
		t.Run(command, func(t *testing.T) {
			c, _ := newAppendOnlyCluster(t, "docs")
			b := c.backUp("docs")
			// The command sees the index from before a prune, and the packs from after it.
			wrapRestic(t, fmt.Sprintf(`case "$*" in *" %s "*) rm -f %s; $restic "$@"; code=$?; rm -f %s; exit $code;; esac`, command, b.data, b.index))
			if err := read(c, b.id); !errors.Is(err, cairn.ErrBusy) {
				t.Errorf("got %v, want a retry", err)
			}
			c.expectCondition("")
		})
	}
}

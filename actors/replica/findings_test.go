package replica

import (
	"bytes"
	"errors"
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/block/mirror"
)

func (f *scrubFixture) describeLoss(id cairn.ShareID) string {
	for c := range f.View().Conditions() {
		if c.Resource.ID == string(id) && c.Reason == cairn.ReasonDataLost {
			return c.Message
		}
	}
	return ""
}

func TestFindingsAreBatched(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const count = 3600
		f := newScrubFixture(t)
		for i := range int64(count) {
			time.AfterFunc(time.Duration(i)*time.Second, func() {
				for _, outcome := range []mirror.Outcome{mirror.Repaired, mirror.Lost} {
					f.actor.recordFinding(f.View().Share("a").Active, mirror.Finding{Outcome: outcome, Range: drivers.Range{Start: 2 * i, End: 2*i + 1}})
				}
			})
		}
		_, entries := f.runFor(2*time.Hour, "")
		if repaired := f.View().Pool(poolOne).RepairedBytes; entries > 20 || repaired != count || !strings.HasSuffix(f.describeLoss("a"), "30-30 and later ones") {
			t.Errorf("%d log entries report %d repaired bytes, and %q", entries, repaired, f.describeLoss("a"))
		}
	})
}

func TestLostBlockIsReportedUntilHealed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newScrubFixture(t)
		id, data := f.View().Share("a").Active, bytes.Repeat([]byte{1}, 4096)
		primary := f.actor.findPrimary(id)
		f.check(primary.Write(t.Context(), data, 4096))
		time.Sleep(time.Minute) // A checkpoint moves the block from the log to the file.
		file, err := os.OpenFile(f.files["a"], os.O_WRONLY, 0)
		f.check(err)
		_, err = file.WriteAt([]byte{2}, 5000)
		f.check(errors.Join(err, file.Close()))
		if err := primary.Read(t.Context(), data, 4096); !errors.Is(err, cairn.ErrCorrupt) {
			t.Fatalf("the read returns %v", err)
		}
		if reads, _ := f.runFor(20*time.Hour, "1d"); reads != scrubbedMiB+1 || !strings.HasSuffix(f.describeLoss("a"), "4KiB in bytes 4096-8191") {
			t.Errorf("want one scrub: %d MiB are read, and the loss is %q", reads, f.describeLoss("a"))
		}
		f.check(primary.Write(t.Context(), data, 4096))
		f.applyAfter(time.Second, func() fsm.Command { return &fsm.StartScrub{Share: "a", Task: "requested"} })
		if f.runFor(time.Hour, ""); f.describeLoss("a") != "" {
			t.Errorf("after the block is overwritten: %s", f.describeLoss("a"))
		}
		f.actor.recordFinding(id, mirror.Finding{Outcome: mirror.Repaired, Range: drivers.Range{End: 4096}})
		early, _ := f.runFor(damageScrubCooldown-2*time.Hour, "1mo")
		if late, _ := f.runFor(2*time.Hour, "1mo"); early != 0 || late != scrubbedMiB {
			t.Errorf("%d MiB are read within the cooldown, and %d after it", early, late)
		}
	})
}

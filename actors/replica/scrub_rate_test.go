package replica

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/block/mirror"
	"github.com/cairn-storage/cairn/schedule"
)

func TestScrubRateFollowsPeriod(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newScrubFixture(t)
		daily, err := schedule.ParseWhen("1d")
		f.check(err)
		s := &Scrubber{
			Actor: f.actor, Schedule: &daily, Observe: func(id cairn.ShareID, err error) { f.overdue[id] = err },
			Stored: func(*fsm.View, *cairn.Replica) int64 { return 18 * 3600 * 100 * mib },
		}
		due, _ := s.periodOf(new(f.stateOf("a")))
		for since, want := range map[time.Duration]int64{-time.Hour: 0, 0: 200, 9 * time.Hour: 400, week: 1200} {
			if got := s.neededRate(f.View(), due.Add(since)); got != want*mib {
				t.Errorf("%s after they are due, two scrubs read %d MiB/s, want %d", since, got/mib, want)
			}
		}
		for limit, want := range map[int64]string{0: "<nil>", 150: "<nil>", 32: "raise it to 256MiB"} {
			s.Limit = limit * mib
			if s.chooseJob(); !strings.HasSuffix(fmt.Sprint(f.overdue["a"]), want) {
				t.Errorf("with a limit of %d MiB/s, the volume reports %v", limit, f.overdue["a"])
			}
		}
	})
}

func TestScrubFollowsRebuildIfListWasFull(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newScrubFixture(t)
		report := &fsm.ReportScrub{Node: node1, Task: "first", IsComplete: true}
		for i := range cairn.MaxDamageEntries {
			report.Progress.Damage = append(report.Progress.Damage, cairn.Damage{Replica: "removed", Snapshot: cairn.SnapshotID(fmt.Sprint(i))})
		}
		f.mustApply(t, &fsm.StartScrub{Share: "a", Task: "first"})
		f.mustApply(t, report)
		if reads, _ := f.runFor(time.Hour, "1d"); reads != scrubbedMiB || len(f.stateOf("a").Damage) > 0 {
			t.Errorf("%d MiB are read; the damage is %+v", reads, f.stateOf("a").Damage)
		}
	})
}

func TestFullListOfDamageNamesEachReplica(t *testing.T) {
	var run scrubRun
	named := map[cairn.ReplicaID]bool{}
	for _, id := range []cairn.ReplicaID{"a", "b", ""} {
		for i := range 2 * cairn.MaxDamageEntries {
			run.addDamage(cairn.Damage{Replica: id, Snapshot: cairn.SnapshotID(fmt.Sprint(i))})
		}
	}
	for _, d := range run.progress.Damage {
		named[d.Replica] = true
	}
	if len(named) != 3 || len(run.progress.Damage) != cairn.MaxDamageEntries {
		t.Errorf("the list is %+v", run.progress.Damage)
	}
}

func TestScrubReadsBlocksThatWereCopiedAhead(t *testing.T) {
	withCloneFleet(t, "layers", false, func(f *cloneFleet) {
		const offset = 200 << 10
		f.write(strings.Repeat("x", 256<<10))
		f.createSnapshot("s")
		f.write(strings.Repeat("y", 32<<10))
		f.write(strings.Repeat("y", 64<<10))
		layers, err := filepath.Glob(filepath.Join(f.stat("v2").Root, "../../layers/*.blocks"))
		mustSucceed(f, err)
		for _, path := range layers {
			data, err := os.ReadFile(path)
			if mustSucceed(f, err); len(data) <= offset || data[offset] != 'x' {
				continue
			}
			data[offset]++
			mustSucceed(f, os.WriteFile(path, data, 0))
			f.scrub("first")
			if got := f.View().MirrorSet(convertedVolume).Scrub.Last.Progress; got.RepairedBytes != 4096 {
				f.Errorf("the scrub has %s", got.Summary())
			}
			return
		}
		f.Skip("the pool has reflinks or little space, so it has not copied ahead")
	})
}

func TestScrubDoesNotCountMirrorThatMissesSnapshots(t *testing.T) {
	var run scrubRun
	run.addLive(mirror.ScrubStep{Copies: 3})
	for _, copies := range []int{2, 0, 3} { // A step that fails has none.
		run.addSnapshot(mirror.ScrubStep{Copies: copies}, "primary", time.Time{})
	}
	if run.progress.Copies != 2 {
		t.Errorf("the scrub has compared %d replicas, want 2", run.progress.Copies)
	}
}

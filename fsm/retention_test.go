package fsm

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
)

func TestRowToEvict(t *testing.T) {
	for _, test := range []struct {
		name, owners string // owners has one letter per row, oldest first
		want         uint64 // Seq of the evicted row; 0 for none
	}{
		{"within both limits", "aaabbb", 0},
		{"owner over its limit", "baaaa", 2},
		{"total exceeded evicts from the largest owner", "cbbbdde", 2},
		{"first of equal owners", "abcdefg", 1},
		{"newest rows stay", "bccdaaa", 2},
	} {
		t.Run(test.name, func(t *testing.T) {
			tx := newTx(newView(), Meta{}, new([]byte))
			var added *cairn.Event
			for i, owner := range strings.Split(test.owners, "") {
				added = &cairn.Event{Seq: uint64(i + 1), Project: cairn.ProjectID(owner)}
				putRow(tx, tx.events, added)
			}
			got := uint64(0)
			if e := rowToEvict(tx.events, retention{perOwner: 3, total: 6}, eventsByProject, added, func(e *cairn.Event) uint64 { return e.Seq }); e != nil {
				got = e.Seq
			}
			if got != test.want {
				t.Errorf("rowToEvict() = row %d, want %d", got, test.want)
			}
		})
	}
}

func TestProjectEvictsOnlyItsOwnEvents(t *testing.T) {
	m := newMachineWithProjectMember(t)
	before := m.View()
	for i := range eventsKept + 10 {
		mustApply(t, m, &SetQuota{cairn.Quota{Project: "noisy", Limits: cairn.Limits{Shares: int64(i)}}})
	}
	v := cloneViaSnapshot(t, m).View()
	for _, project := range []cairn.ProjectID{"", "web"} {
		if had, has := len(slices.Collect(before.EventsOf(project, 0))), len(slices.Collect(v.EventsOf(project, 0))); had == 0 || has != had {
			t.Errorf("project %q had %d events, and has %d", project, had, has)
		}
	}
	evicted := before.LastEvent() + 10
	if n := len(slices.Collect(v.EventsOf("noisy", 0))); n != eventsKept || firstRow(v.EventsOf("noisy", evicted+1)).Seq != evicted+2 {
		t.Errorf("the noisy project has %d events", n)
	}
	for project, want := range map[cairn.ProjectID]uint64{"": evicted, "noisy": evicted, "web": 0} {
		if got := v.LastEvictedEvent(project); got != want {
			t.Errorf("horizon of %q: %d, want %d", project, got, want)
		}
	}
}

func TestUserEvictsOnlyOwnIdempotencyTokens(t *testing.T) {
	t.Parallel()
	m, nothing := newMachineWithProjectMember(t), &Checkpoint{}
	quiet := Meta{Token: "quiet", Actor: "user/alice"}
	noisy := func(i int) Meta { return Meta{Token: fmt.Sprint("t", i), Actor: "user/mia"} }
	tryApply(t, m, quiet, nothing)
	for i := range requestsKept + 1 {
		tryApply(t, m, noisy(i), nothing)
	}
	for meta, want := range map[Meta]bool{quiet: true, noisy(0): false, noisy(1): true} {
		if got := m.DryRun(meta, nothing).Replayed; got != want {
			t.Errorf("token %s: retained = %v, want %v", meta.Token, got, want)
		}
	}
}

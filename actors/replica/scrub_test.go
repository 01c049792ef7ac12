package replica

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/dir"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/block/volume"
	"github.com/cairn-storage/cairn/schedule"
)

const (
	scrubbedMiB = 8
	timePerMiB  = 25 * time.Second
	week        = 7 * 24 * time.Hour
)

// scrubFixture is a node with the running primaries of the volumes "a" and "b", which have no
// mirrors. It needs a synctest bubble.
type scrubFixture struct {
	*testing.T
	*testState
	actor *Actor
	files map[cairn.ShareID]string

	seenMu  sync.Mutex
	reads   int
	overdue map[cairn.ShareID]error
}

func newScrubFixture(t *testing.T) *scrubFixture {
	f := &scrubFixture{T: t, files: map[cairn.ShareID]string{}, overdue: map[cairn.ShareID]error{}}
	pool, err := dir.Open(t.Context(), dir.Config{Path: scratchDir(t), PoolID: poolOne})
	f.check(err)
	f.testState = newTestState(t, drivers.CapabilitiesOf(pool))
	row := *f.View().Pool(poolOne)
	row.Protocols = []cairn.Protocol{cairn.ProtocolNBD}
	f.mustApply(t, &fsm.RegisterPools{Node: node1, Pools: []cairn.Pool{row}})
	f.mustApply(t, &fsm.CreateType{Type: cairn.ShareType{Name: "one", Format: cairn.FormatBlock, Replication: cairn.ReplicationSync, Specs: map[string]string{cairn.SpecMinCopies: "1"}}})
	f.actor = New(Config{
		Node: node1, Viewer: f.testState, Applier: f.testState, Boot: "boot", Wake: func(actors.Key) {}, PaceScrub: f.pace,
		DialMirror: func(context.Context, cairn.NodeID) (net.Conn, error) { return nil, cairn.ErrUnavailable },
	})
	t.Cleanup(func() { f.check(errors.Join(f.actor.Close(context.Background()), pool.Close())) })
	for i, name := range []string{"a", "b"} {
		id, size := cairn.ReplicaID(fmt.Sprint("0198c000-0000-7000-8000-00000000000", i)), scrubbedMiB*mib
		f.mustApply(t, &fsm.CreateShare{
			Share:    cairn.Share{ID: cairn.ShareID(name), Project: "p", Name: name, Format: cairn.FormatBlock, Protocol: cairn.ProtocolNBD, Type: "one", Size: size},
			Replicas: []fsm.Placement{{ID: id, Pool: poolOne}},
		})
		r := f.View().Replica(id)
		object, err := pool.Create(t.Context(), f.actor.newReconcileSubject(f.View(), r).buildCreateSpec())
		f.check(err)
		f.files[r.Share] = object.Root
		f.check(os.WriteFile(object.Root, make([]byte, size), 0))
		f.mustApply(t, &fsm.ReportReplica{Node: node1, Replica: id, Generation: r.Generation, Epoch: r.Epoch, Have: cairn.ReplicaHave{Presence: cairn.Present, Size: size}})
		f.check(volume.ResetMetadata(t.Context(), pool, id))
		f.check(f.actor.openMirrorVolume(t.Context(), id, pool))
		f.actor.findMirrorVolume(id).lead(r.Epoch, mirrorCluster{f.actor, id, r.Epoch})
		synctest.Wait()
	}
	return f
}

func (f *scrubFixture) check(err error) {
	f.Helper()
	if err != nil {
		f.Fatal(err)
	}
}

func (f *scrubFixture) pace(ctx context.Context, _ int) error {
	select {
	case <-time.After(timePerMiB):
	case <-ctx.Done():
	}
	f.seenMu.Lock()
	defer f.seenMu.Unlock()
	f.reads++
	return ctx.Err()
}

// runFor runs a new Scrubber, as after a restart. It returns the MiB read and the log entries added.
func (f *scrubFixture) runFor(d time.Duration, when string) (reads int, entries uint64) {
	s := &Scrubber{
		Actor: f.actor, Subscribe: f.machine.Subscribe, NewID: func() string { return fmt.Sprint("t", f.View().Index()) },
		Observe: func(id cairn.ShareID, err error) { f.overdue[id] = err },
	}
	if when != "" {
		parsed, err := schedule.ParseWhen(when)
		f.check(err)
		s.Schedule = &parsed
	}
	ctx, cancel := context.WithTimeout(f.Context(), d)
	defer cancel()
	before := f.View().Index()
	s.Run(ctx)
	time.Sleep(timePerMiB) // A step may be in progress.
	synctest.Wait()
	f.seenMu.Lock()
	defer f.seenMu.Unlock()
	reads, f.reads = f.reads, 0
	return reads, f.View().Index() - before
}

func (f *scrubFixture) applyAfter(d time.Duration, command func() fsm.Command) {
	time.AfterFunc(d, func() {
		if err := f.actor.propose(f.Context(), command()); err != nil {
			f.Error(err)
		}
	})
}

func (f *scrubFixture) stateOf(id cairn.ShareID) cairn.ScrubState {
	return f.View().MirrorSet(id).Scrub
}

func TestScrubberFollowsSchedule(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newScrubFixture(t)
		if reads, entries := f.runFor(23*time.Hour, "1d"); reads > 0 || entries > 0 {
			t.Errorf("before it is due: %d MiB are read, with %d log entries", reads, entries)
		}
		reads, entries := f.runFor(2*time.Hour, "1d")
		a, b := f.stateOf("a").Last, f.stateOf("b").Last
		if reads != 2*scrubbedMiB || entries > 10 || a.EndedAt == 0 || b.StartedAt < a.EndedAt || b.EndedAt == 0 {
			t.Errorf("%d MiB are read, with %d log entries; the scrubs are %+v and %+v", reads, entries, a, b)
		}
		time.Sleep(week)
		if reads, _ := f.runFor(time.Hour, ""); reads > 0 || f.overdue["a"] != nil {
			t.Errorf("without a schedule: %d MiB are read; overdue: %v", reads, f.overdue)
		}
		if f.runFor(time.Second, "1d"); f.overdue["b"] == nil || !strings.Contains(f.overdue["b"].Error(), "is overdue") {
			t.Errorf("after a week: overdue: %v", f.overdue)
		}
		if f.runFor(time.Hour, "1d"); f.overdue["a"] != nil || f.overdue["b"] != nil {
			t.Errorf("after the scrubs: overdue: %v", f.overdue)
		}
	})
}

func TestScrubContinuesAfterRestart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newScrubFixture(t)
		f.applyAfter(time.Second, func() fsm.Command { return &fsm.StartScrub{Share: "a", Task: "requested"} })
		f.runFor(5*timePerMiB, "")
		reads, _ := f.runFor(time.Hour, "")
		if task := f.View().TaskByID("requested"); reads != scrubbedMiB-4 || task.State != cairn.TaskSucceeded {
			t.Errorf("%d MiB are read after the restart; the task is %+v", reads, task)
		}
	})
}

func TestScheduledScrubYields(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newScrubFixture(t)
		time.Sleep(25 * time.Hour)
		f.applyAfter(30*time.Second, func() fsm.Command { return &fsm.StartScrub{Share: "b", Task: "requested"} })
		f.applyAfter(270*time.Second, func() fsm.Command { return &fsm.StopTask{Share: "a", Task: f.stateOf("a").Current.Task} })
		reads, _ := f.runFor(time.Hour, "1d")
		// Volume a gets two steps before the request, and one after it. It does not start again.
		if a, b := f.stateOf("a"), f.stateOf("b"); reads != scrubbedMiB+3 || a.Last.EndedAt != 0 || b.Last.Task != "requested" {
			t.Errorf("%d MiB are read; the states are %+v and %+v", reads, a, b)
		}
	})
}

func TestBlockedScrubIsReportedOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newScrubFixture(t)
		f.actor.findMirrorVolume(f.View().Share("a").Active).lead(0, nil)
		f.mustApply(t, &fsm.StartScrub{Share: "a", Task: "blocked"})
		f.applyAfter(time.Minute, func() fsm.Command { return &fsm.StartScrub{Share: "b", Task: "other"} })
		_, entries := f.runFor(time.Hour, "")
		if task := f.View().TaskByID("blocked"); task.Step != "waiting: the primary has not started" || entries > 6 || f.stateOf("b").Last.EndedAt == 0 {
			t.Errorf("the task is %+v, after %d log entries; the other volume has %+v", task, entries, f.stateOf("b"))
		}
	})
}

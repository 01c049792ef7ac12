package replica

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors"
	"github.com/cairn-storage/cairn/actors/group"
	"github.com/cairn-storage/cairn/actors/share"
	"github.com/cairn-storage/cairn/backup"
	"github.com/cairn-storage/cairn/barrier"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/schedule"
)

// scheduleFixture is a node with hourly schedules and a fake clock. Shares a and b form a group,
// and each has a user snapshot named "manual".
type scheduleFixture struct {
	*fixture
	clock      time.Time
	changed    []time.Time // Times of the client writes.
	minted     int
	repository *backup.Repository // nil if the test makes no backups.
}

const clockLayout = "15:04:05"

func newScheduleFixture(t *testing.T, plans ...fsm.Command) *scheduleFixture {
	h := &scheduleFixture{clock: time.Date(2026, 12, 22, 0, 20, 0, 0, time.UTC)}
	h.fixture = newOfflineFixture(t, func(c *Config) { c.Now = func() time.Time { return h.clock } })
	for _, name := range []string{"a", "b"} {
		h.requestShare(name)
		h.reconcileShareUntilStable(name)
		h.writePoolFile("r-"+name+"/data/x", "manual")
		manual := newSnapshotCommand(name, "manual-"+name)
		manual.Snapshot.Name = "manual"
		h.mustApply(t, manual)
		h.reconcileShareUntilStable(name)
	}
	h.mustApply(t, &fsm.CreateGroup{Group: cairn.Group{ID: "g", Project: cairn.DefaultProject, Name: "g"}, Members: []cairn.ShareID{"s-a", "s-b"}})
	h.applyAll(plans)
	return h
}

// runNextHour advances to the next hour, writes new data, and runs the work that is due. If crashAt
// is positive, the process crashes at that point, restarts a minute later, and gets time to retry.
// Without a crash, it returns the number of crash points.
func (h *scheduleFixture) runNextHour(crashAt int) (points int, err error) {
	h.clock = h.clock.Truncate(time.Hour).Add(time.Hour)
	h.writeCurrentTime()
	h.clock = h.clock.Add(time.Minute) // Schedules are spread over the first minute.
	h.faults.points, h.faults.crashAt = 0, crashAt
	err = h.runActors()
	if points = h.faults.points; crashAt > 0 {
		if !h.faults.dead {
			return 0, errNotReached
		}
		h.restartProcess()
		h.clock = h.clock.Add(time.Minute)
		err = h.runActors()
	}
	h.clock = h.clock.Add(schedule.Retry)
	return points, errors.Join(err, h.runActors())
}

// writeCurrentTime writes the current time into both shares, as a client.
func (h *scheduleFixture) writeCurrentTime() {
	h.Helper()
	for _, name := range []string{"a", "b"} {
		h.writePoolFile("r-"+name+"/data/x", h.clock.Format(clockLayout))
	}
	h.changed = append(h.changed, h.clock)
}

// runActors runs all actors of the node until the state stops changing.
func (h *scheduleFixture) runActors() error {
	applier := faultyApplier{h.testState, h.faults}
	mint := func() string { h.minted++; return fmt.Sprint("id-", h.minted) }
	shares := &share.Actor{Node: node1, Viewer: h.testState, Applier: applier, Now: h.cfg.Now, NewID: mint}
	groups := &group.Actor{Node: node1, Viewer: h.testState, Applier: applier, Now: h.cfg.Now, NewID: mint, Barrier: &barrier.Coordinator{
		// Use long timeouts, so that a slow machine does not cause failures.
		Self: node1, Storage: barrierStorage{h.newLocker()}, Patience: 60,
	}}
	for range 20 {
		before := h.View().Digest()
		for s := range h.View().Shares("") {
			if _, err := shares.Reconcile(h.Context(), string(s.ID)); err != nil {
				return err
			}
		}
		if _, err := groups.Reconcile(h.Context(), "g"); err != nil {
			return err
		}
		if err := h.convergeAllReplicas(); err != nil {
			return err
		}
		if h.View().Digest() == before {
			return h.runBackupSteps()
		}
	}
	return errors.New("the actors never became idle")
}

// newLocker returns a Locker whose requests are granted immediately. Unlike the real runtime, it
// does not reconcile the replica afterwards, so that crash points have the same numbers in every
// run.
func (f *fixture) newLocker() *Locker {
	actor := f.actor
	return &Locker{Actor: actor, Wake: func(key actors.Key) { go actor.yieldToLockRequest(context.Background(), cairn.ReplicaID(key.ID)) }}
}

// barrierStorage adapts a Locker to barrier.Storage.
type barrierStorage struct{ *Locker }

func (v barrierStorage) Enter(ctx context.Context, cuts []drivers.SnapshotRequest) (barrier.Session, error) {
	visit, err := v.Locker.Lock(ctx, cuts)
	if err != nil {
		return nil, err
	}
	return visit, nil
}

// checkSnapshots returns an error unless each of the given shares has exactly the manual snapshot
// and one snapshot per given hour, with that hour's data. Other shares must have only the manual
// one. It checks both the cluster state and the pool.
func (h *scheduleFixture) checkSnapshots(shares string, hours []int) error {
	want, got := []string{"a manual: available, manual", "b manual: available, manual"}, []string{}
	for _, hour := range hours {
		for _, name := range strings.Fields(shares) {
			want = append(want, fmt.Sprintf("%s %02d:00:00: available, %02[2]d:00:00", name, hour))
		}
	}
	for _, name := range []string{"a", "b"} {
		object, err := h.pool.Stat(h.Context(), cairn.ReplicaID("r-"+name))
		if err != nil {
			return err
		}
		for s := range h.View().SnapshotsOf(cairn.ShareID("s-" + name)) {
			when := s.Name
			if s.Scheduled || s.GroupSnapshot != "" {
				when = time.Unix(0, s.CreatedAt).UTC().Truncate(time.Hour).Format(clockLayout)
			}
			at := slices.IndexFunc(object.Snapshots, func(on drivers.SnapshotObject) bool { return on.ID == s.ID && on.Ready })
			if at < 0 {
				return fmt.Errorf("share %s: snapshot %s is %s, and not on the pool", name, s.Name, s.Status)
			}
			data, err := os.ReadFile(filepath.Join(object.Snapshots[at].Root, "x"))
			if err != nil {
				return err
			}
			got = append(got, fmt.Sprintf("%s %s: %s, %s", name, when, s.Status, data))
			object.Snapshots = slices.Delete(object.Snapshots, at, at+1)
		}
		if len(object.Snapshots) > 0 {
			return fmt.Errorf("share %s: left on the pool: %+v", name, object.Snapshots)
		}
	}
	for of := range h.View().GroupSnapshots("g") {
		if of.State != cairn.GroupSnapshotAvailable {
			return fmt.Errorf("group snapshot %s is %s: %s", of.Name, of.State, of.Fault.Message)
		}
	}
	slices.Sort(want)
	if slices.Sort(got); !slices.Equal(got, want) {
		return fmt.Errorf("there are\n%s\nwant\n%s", strings.Join(got, "\n"), strings.Join(want, "\n"))
	}
	return nil
}

// TestCrashSweepOfSnapshotSchedule crashes the process during an hour in which one scheduled
// snapshot is created and another expires. Each retained hour must end up with one snapshot with
// that hour's data, and the user's snapshot must remain. The same must hold an hour later.
func TestCrashSweepOfSnapshotSchedule(t *testing.T) {
	t.Parallel()
	plan := cairn.Schedule{When: "1h", Keep: "2"}
	for name, c := range map[string]struct {
		shares string
		set    *fsm.SetSchedule
	}{
		"share schedule": {"a", &fsm.SetSchedule{Share: "s-a", Schedule: plan}},
		"group schedule": {"a b", &fsm.SetSchedule{Group: "g", Schedule: plan}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			play := func(at int) (points int, err error) {
				h := newScheduleFixture(t, c.set)
				defer func() { _ = h.pool.Close() }()
				for hour := 1; hour <= 4 && err == nil; hour++ {
					crashAt, kept := 0, []int{hour - 1, hour}
					switch hour {
					case 1:
						kept = kept[1:]
					case 3:
						crashAt = at
					}
					points, err = h.runNextHour(crashAt)
					if err = errors.Join(err, h.checkSnapshots(c.shares, kept)); err != nil {
						err = fmt.Errorf("hour %d: %w", hour, err)
					}
				}
				return points, err
			}
			points, err := play(0)
			if err != nil {
				t.Fatal(err)
			}
			sweepCrashPoints(t, points, 6, func(at int) error { _, err := play(at); return err })
		})
	}
}

package share

import (
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// planCase is a state, who plans for share "s" in it, and the expected decision.
type planCase struct {
	prepare func(*fixture)
	in      Input // Node defaults to n1, the node of the active replica
	steps   string
	again   time.Duration
}

func (c planCase) check(t *testing.T) Decision {
	f := newFixture(t)
	c.prepare(f)
	if c.in.Node == "" {
		c.in.Node = "n1"
	}
	c.in.Now, c.in.NewID = f.now, f.first.NewID
	plan := Plan(f.View(), f.View().Share("s"), c.in)
	var actions []string
	for _, step := range append(plan.Steps, plan.Long...) {
		actions = append(actions, string(step.Action))
	}
	if got := strings.Join(actions, ", "); got != c.steps || plan.Again != c.again {
		t.Errorf("steps %q and again after %s, want %q and %s", got, plan.Again, c.steps, c.again)
	}
	for _, step := range plan.Steps {
		if step.Command != nil {
			f.must(step.Command)
		}
	}
	return plan
}

func (f *fixture) scheduleSnapshots() {
	f.must(&fsm.SetSchedule{Share: "s", Schedule: cairn.Schedule{When: "1h", Keep: "1"}})
}

func (f *fixture) scheduleBackups() {
	f.must(&fsm.PlanBackups{Share: "s", Plan: cairn.BackupPlan{Repository: "vault", When: "1d", Keep: "3"}})
}

func (f *fixture) startMove() {
	f.must(&fsm.RegisterPools{Node: "n1", Pools: []cairn.Pool{*f.View().Pool("n1/data"), spare(f, "n1")}},
		&fsm.MoveShare{Share: "s", Task: "m", From: "r1", To: fsm.Placement{ID: "r3", Pool: "n1/spare"}})
}

func TestPlan(t *testing.T) {
	everything := func(f *fixture) { f.scheduleSnapshots(); f.scheduleBackups(); f.startMove(); f.report() }
	for name, c := range map[string]planCase{
		"idle":            {prepare: func(*fixture) {}},
		"gone":            {prepare: func(f *fixture) { f.must(&fsm.DeleteShare{ID: "s"}); f.report() }},
		"snapshot is due": {prepare: (*fixture).scheduleSnapshots, steps: "scheduled snapshot", again: time.Second},
		"snapshot is not due": {
			prepare: func(f *fixture) { f.scheduleSnapshots(); f.pass(f.first) },
			again:   36 * time.Minute,
		},
		"snapshot has expired": {
			prepare: func(f *fixture) {
				f.scheduleSnapshots()
				f.pass(f.first)
				f.now = f.now.Add(time.Hour)
				f.pass(f.first)
			},
			steps: "expire snapshot", again: 36 * time.Minute,
		},
		"move copies":     {prepare: (*fixture).startMove, again: moveRecheck},
		"move is in sync": {prepare: func(f *fixture) { f.startMove(); f.report() }, steps: "advance move"},
		"backup plan":     {prepare: (*fixture).scheduleBackups, steps: "scheduled backup"},
		"everything":      {prepare: everything, steps: "scheduled snapshot, advance move, scheduled backup", again: time.Second},
		"on the standby":  {prepare: everything, in: Input{Node: "n2"}},
	} {
		t.Run(name, func(t *testing.T) { c.check(t) })
	}
}

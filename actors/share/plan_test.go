package share

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors/handover"
	"github.com/cairn-storage/cairn/fsm"
)

// planCase is a test case for Plan on share "s": the initial state, the input and the expected
// decision.
type planCase struct {
	prepare func(*fixture)
	in      Input // in is the input for Plan. Its Node defaults to n1, which has the active replica.
	steps   string
	again   time.Duration
}

func (c planCase) checkDecision(t *testing.T) Decision {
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
			f.mustApply(step.Command)
		}
	}
	return plan
}

// scheduleDelay is what schedule.When.Spread adds for the share "s".
const scheduleDelay = 40339 * time.Millisecond

func (f *fixture) scheduleSnapshots() {
	f.mustApply(&fsm.SetSchedule{Share: "s", Schedule: cairn.Schedule{When: "1h", Keep: "1"}})
}

func (f *fixture) scheduleBackups() {
	f.mustApply(&fsm.PlanBackups{Share: "s", Plan: cairn.BackupPlan{Repository: "vault", When: "1d", Keep: "3"}})
}

func (f *fixture) startMove() {
	f.mustApply(&fsm.RegisterPools{Node: "n1", Pools: []cairn.Pool{*f.View().Pool("n1/data"), newSparePool(f, "n1")}},
		&fsm.MoveShare{Share: "s", Task: "m", From: "r1", To: fsm.Placement{ID: "r3", Pool: "n1/spare"}})
}

func TestPlanBackupsAndRestores(t *testing.T) {
	backUp := func(f *fixture) { f.mustApply(&fsm.StartBackup{Share: "s", Task: "b", Repository: "vault"}) }
	create := func(f *fixture) {
		start := &fsm.StartRestore{Task: "t", Repository: "vault", Backup: "b", Size: f.View().Share("s").Size}
		start.Create.Create = fsm.CreateShare{Share: *f.View().Share("s"), Replicas: []fsm.Placement{{ID: "r9", Pool: "n1/data"}}}
		f.mustApply(&fsm.DeleteShare{ID: "s"})
		f.reportReplicasConverged()
		f.mustApply(start)
	}
	copying := func(f *fixture) {
		create(f)
		f.reportReplicasConverged()
		f.mustApply(&fsm.StartAttempt{Node: "n1", Task: "t", Attempt: 1})
	}
	for name, c := range map[string]planCase{
		"backup":                 {prepare: backUp, steps: "backup"},
		"backup before the plan": {prepare: func(f *fixture) { f.scheduleBackups(); backUp(f) }, steps: "backup, scheduled backup"},
		"backup on the standby":  {prepare: backUp, in: Input{Node: "n2"}},
		"backup is cancelled":    {prepare: func(f *fixture) { backUp(f); f.mustApply(&fsm.StopTask{Share: "s", Task: "b"}) }},
		"restore has no object":  {prepare: create},
		"restore has its object": {prepare: func(f *fixture) { create(f); f.reportReplicasConverged() }, steps: "restore"},
		"restore has started":    {prepare: copying, steps: "restore"},
		"restore has copied":     {prepare: func(f *fixture) { copying(f); f.mustApply(&fsm.EndAttempt{Node: "n1", Task: "t", Attempt: 1}) }},
		"restore is cancelled":   {prepare: func(f *fixture) { copying(f); f.mustApply(&fsm.StopTask{Share: "s", Task: "t"}) }},
	} {
		t.Run(name, func(t *testing.T) { c.checkDecision(t) })
	}
}

func TestPlanSchedulesSnapshotsMovesAndBackups(t *testing.T) {
	everything := func(f *fixture) {
		f.scheduleSnapshots()
		f.scheduleBackups()
		f.startMove()
		f.reportReplicasConverged()
	}
	for name, c := range map[string]planCase{
		"idle":            {prepare: func(*fixture) {}},
		"gone":            {prepare: func(f *fixture) { f.mustApply(&fsm.DeleteShare{ID: "s"}); f.reportReplicasConverged() }},
		"snapshot is due": {prepare: (*fixture).scheduleSnapshots, steps: "scheduled snapshot", again: time.Second},
		"snapshot is not due": {
			prepare: func(f *fixture) { f.scheduleSnapshots(); f.reconcile(f.first) },
			again:   (40*time.Minute + scheduleDelay) * 9 / 10,
		},
		"snapshot has expired": {
			prepare: func(f *fixture) {
				f.scheduleSnapshots()
				f.reconcile(f.first)
				f.now = f.now.Add(time.Hour)
				f.reconcile(f.first)
			},
			steps: "expire snapshot", again: (40*time.Minute + scheduleDelay) * 9 / 10,
		},
		"move copies":     {prepare: (*fixture).startMove, again: movePollInterval},
		"move is in sync": {prepare: func(f *fixture) { f.startMove(); f.reportReplicasConverged() }, steps: "advance move"},
		"backup plan":     {prepare: (*fixture).scheduleBackups, steps: "scheduled backup"},
		"everything":      {prepare: everything, steps: "scheduled snapshot, advance move, scheduled backup", again: time.Second},
		"on the standby":  {prepare: everything, in: Input{Node: "n2"}},
	} {
		t.Run(name, func(t *testing.T) { c.checkDecision(t) })
	}
}

func TestPlanPurgesAndTaskDeadlines(t *testing.T) {
	recycle := func(after time.Duration) func(*fixture) {
		return func(f *fixture) {
			f.mustApply(&fsm.DeleteShare{ID: "s", Recycle: true})
			f.now = time.Unix(0, f.View().Share("s").Bin.Until).Add(after)
		}
	}
	promote := func(f *fixture) { f.mustApply(&fsm.PromoteShare{Share: "s", Replica: "r2", Task: "t"}) }
	revertGroup := func(f *fixture) {
		f.mustApply(&fsm.CreateGroup{Group: cairn.Group{ID: "g", Project: cairn.DefaultProject, Name: "g"}, Members: []cairn.ShareID{"s"}},
			&fsm.CreateGroupSnapshot{Snapshot: cairn.GroupSnapshot{ID: "c", Group: "g", Name: "c"}, Members: []fsm.MemberSnapshot{{Share: "s", Snapshot: "p"}}},
			&fsm.CutGroupSnapshot{Node: "n1", ID: "c"},
			&fsm.CommitGroupSnapshot{Node: "n1", ID: "c", At: f.now.UnixNano(), Cuts: []fsm.Cut{{Snapshot: "p", Replica: "r1", Epoch: 1}}})
		f.reportReplicasConverged()
		f.mustApply(&fsm.RevertGroup{Snapshot: "c", Tasks: []cairn.TaskID{"t"}})
	}
	const poll, cancel = PromotionTimeout / 4, string(ExpireTask)
	for name, c := range map[string]planCase{
		"in the bin":                    {prepare: recycle(-10 * time.Hour), again: 9 * time.Hour},
		"expired":                       {prepare: recycle(0), steps: "purge"},
		"expired, deputy waits":         {prepare: recycle(0), in: Input{Runner: ByDeputy}, again: 54 * time.Second},
		"expired, deputy acts":          {prepare: recycle(time.Minute), in: Input{Runner: ByDeputy}, steps: "purge"},
		"the pool needs space":          {prepare: recycle(-time.Hour), in: Input{Runner: ByLimiter, Telemetry: Telemetry{NeedsSpace: true}}, steps: "purge"},
		"promotion in time":             {prepare: promote, in: Input{TaskAge: 50 * time.Second}, again: 9 * time.Second},
		"promotion overdue":             {prepare: promote, in: Input{TaskAge: time.Minute}, steps: cancel, again: poll},
		"group revert in time":          {prepare: revertGroup, in: Input{Runner: ByGroup, TaskAge: 9 * time.Minute}, again: poll},
		"group revert overdue":          {prepare: revertGroup, in: Input{Runner: ByGroup, TaskAge: 10 * time.Minute}, steps: cancel, again: poll},
		"group revert, member's actor":  {prepare: revertGroup, in: Input{TaskAge: time.Hour}, again: poll},
		"group revert, past its checks": {prepare: func(f *fixture) { revertGroup(f); f.reportReplicasConverged() }, in: Input{Runner: ByGroup, TaskAge: time.Hour}, again: poll},
	} {
		t.Run(name, func(t *testing.T) { c.checkDecision(t) })
	}
}

func TestPlanPlacement(t *testing.T) {
	drain := &fsm.DrainNode{Node: "n1", Draining: true}
	down := func(node cairn.NodeID) fsm.Command { return &fsm.SetNodeState{Node: node, State: cairn.NodeDown} }
	downFor := func(node cairn.NodeID, d time.Duration) Telemetry {
		return Telemetry{DownFor: map[cairn.NodeID]time.Duration{node: d}}
	}
	for name, c := range map[string]struct {
		share     cairn.ShareID
		commands  []fsm.Command
		telemetry Telemetry
		want      string // Expected action, or the reason why the share waits.
	}{
		"nothing to do": {share: "s"},
		"drain":         {share: "s", commands: []fsm.Command{drain}, want: "drain"},
		"drain, cooldown": {
			share: "s", commands: []fsm.Command{drain, &fsm.PromoteShare{Share: "s", Replica: "r2", Task: "t"}, &fsm.StopTask{Share: "s", Task: "t"}},
			want: "the next attempt is in 4m0s",
		},
		"drain, standby is down": {
			share: "s", commands: []fsm.Command{drain, down("n2")}, want: "its node is draining, and no replica can take over: node n2 is down",
		},
		"drain, no standby":          {share: "single", commands: []fsm.Command{drain}, want: "evacuate"},
		"standby is briefly down":    {share: "healing", commands: []fsm.Command{down("n2")}, telemetry: downFor("n2", time.Minute)},
		"standby is lost":            {share: "healing", commands: []fsm.Command{down("n2")}, telemetry: downFor("n2", time.Hour), want: "rebuild"},
		"drain, standby is lost":     {share: "healing", commands: []fsm.Command{drain, down("n2")}, telemetry: downFor("n2", time.Hour), want: "rebuild"},
		"the active replica is lost": {share: "healing", commands: []fsm.Command{down("n1")}, telemetry: downFor("n1", time.Hour)},
		"creation fails":             {share: "new", want: "relocate"},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			create := func(id cairn.ShareID, pools ...cairn.PoolID) {
				c := &fsm.CreateShare{Share: cairn.Share{
					ID: id, Project: cairn.DefaultProject, Name: string(id), Format: cairn.FormatFiles, Protocol: cairn.ProtocolWebDAV, Type: "healing", Size: 1 << 20,
				}}
				for i, pool := range pools {
					c.Replicas = append(c.Replicas, fsm.Placement{ID: cairn.ReplicaID(fmt.Sprint(id, i)), Pool: pool})
				}
				f.mustApply(c)
			}
			f.mustApply(&fsm.CreateType{Type: cairn.ShareType{Name: "healing", Format: cairn.FormatFiles, Replication: cairn.ReplicationDR, RebuildAfter: int64(time.Hour)}})
			create("single", "n1/data")
			create("healing", "n1/data", "n2/data")
			f.reportReplicasConverged()
			create("new", "n1/data")
			f.mustApply(&fsm.ReportReplica{Node: "n1", Replica: "new0", Generation: 1, Epoch: 1, Have: cairn.ReplicaHave{
				Presence: cairn.Absent, Fault: cairn.Fault{Code: cairn.FaultNoSpace, Message: "full"},
			}})
			f.mustApply(c.commands...)
			share := f.View().Share(c.share)
			c.telemetry.Standbys = handover.Standbys(f.View(), share)
			plan := Plan(f.View(), share, Input{Runner: ByLimiter, Now: f.now.Add(time.Minute), NewID: f.first.NewID, Telemetry: c.telemetry})
			got := plan.WaitReason.Text
			if len(plan.Steps) > 0 {
				got = string(plan.Steps[0].Action)
			}
			if !strings.HasSuffix(got, c.want) || c.want == "" && got != "" {
				t.Errorf("got %q, want %q", got, c.want)
			}
		})
	}
}

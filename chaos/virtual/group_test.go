package virtual

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors/replica"
	"github.com/cairn-storage/cairn/chaos/validate"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/fsm"
)

// IDs of the two share groups. allGroup contains all replicated shares and is used for group
// promotions. roundRobinGroup contains unreplicated shares, which receive numbered records in
// rotation. No failover can lose those records, so a snapshot of roundRobinGroup must have no gap
// in the numbers.
const (
	allGroup        = cairn.GroupID("all")
	roundRobinGroup = cairn.GroupID("turn")
)

// hourlySchedule is the snapshot schedule of both groups and of the unreplicated share type.
var hourlySchedule = cairn.Schedule{When: "1h", Keep: "3"}

// createGroups creates the share groups. Half of the runs create no unreplicated shares, so that
// those runs can restore machines from older images without losing a share.
func (w *world) createGroups() {
	w.mustApply(&fsm.CreateGroup{Group: cairn.Group{ID: allGroup, Project: cairn.DefaultProject, Name: "all"}, Members: w.shares})
	w.mustApply(&fsm.SetSchedule{Group: allGroup, Schedule: hourlySchedule})
	if policy := cairn.GroupFailoverSnapshot; w.withProbability(50) {
		w.mustApply(&fsm.UpdateGroup{ID: allGroup, Failover: &policy})
	}
	if w.withProbability(50) {
		return
	}
	w.mustApply(&fsm.CreateType{Type: cairn.ShareType{
		Name: "single", Format: cairn.FormatFiles, Snapshots: true, Specs: map[string]string{replica.IntervalSpec: (scale * 10 * time.Second).String()},
	}})
	w.mustApply(&fsm.SetSchedule{Type: "single", Schedule: hourlySchedule})
	for n, host := range w.randomPermutation(len(w.machines)) {
		share := cairn.ShareID(fmt.Sprint("t", n+1))
		w.mustApply(&fsm.CreateShare{
			Share: cairn.Share{
				ID: share, Project: cairn.DefaultProject, Name: string(share), Format: cairn.FormatFiles, Protocol: cairn.ProtocolWebDAV, Type: "single", Size: 1 << 30,
			},
			Replicas: []fsm.Placement{{ID: cairn.ReplicaID(share + "-r1"), Pool: cairn.MakePoolID(w.machines[host].process.self, "tank")}},
		})
		w.roundRobinShares = append(w.roundRobinShares, share)
	}
	w.waitFor("all members are there", scale*time.Minute, w.isHealthy)
	w.mustApply(&fsm.CreateGroup{Group: cairn.Group{ID: roundRobinGroup, Project: cairn.DefaultProject, Name: "turn"}, Members: w.roundRobinShares})
	w.mustApply(&fsm.SetSchedule{Group: roundRobinGroup, Schedule: hourlySchedule})
}

// writeRoundRobin writes numbered lines to the group's members in rotation, each only after the
// previous one was acknowledged. It writes a burst whenever a member is snapshotted. If the group
// snapshot fails to pause writes, the burst leaves a detectable gap in the numbers.
func (u *users) writeRoundRobin() {
	for {
		select {
		case <-u.ctx.Done():
			return
		case <-time.After(u.randomDuration(scale * 10 * time.Second)):
			u.writeNextRecord()
		case <-u.writeBurst:
			for range 30 {
				time.Sleep(u.randomDuration(2 * time.Millisecond))
				u.writeNextRecord()
			}
		}
	}
}

func (u *users) writeNextRecord() {
	u.mu.Lock()
	defer u.mu.Unlock()
	n := u.written.Load() + 1
	share := u.roundRobinShares[int(n)%len(u.roundRobinShares)]
	if serving := u.writableProcesses(share); len(serving) > 0 {
		_ = serving[0].exporter.write(share, strconv.FormatInt(n, 10), func(spec drivers.ExportSpec) {
			u.written.Store(n) // After a failed write, the same number is retried.
			u.history.recordAck(ackedLine{text: strconv.FormatInt(n, 10), epoch: spec.Epoch, node: serving[0].self, at: time.Now()}, share, nil)
		})
	}
}

// triggerWriteBurst makes writeRoundRobin write a burst of records.
func (w *world) triggerWriteBurst() {
	select {
	case w.writeBurst <- struct{}{}:
	default:
	}
}

// createGroupSnapshot requests a group snapshot, as an operator would.
func (t *nemesis) createGroupSnapshot(id cairn.GroupID) cairn.GroupSnapshotID {
	p := t.findLeader()
	if p == nil {
		return ""
	}
	c := &fsm.CreateGroupSnapshot{Snapshot: cairn.GroupSnapshot{ID: cairn.GroupSnapshotID(t.newToken()), Group: id, Name: t.newToken()}}
	for s := range p.member.View().Members(id) {
		c.Members = append(c.Members, fsm.MemberSnapshot{Share: s.ID, Snapshot: cairn.SnapshotID(t.newToken())})
	}
	result, err := p.member.Apply(t.ctx, t.newCommandMeta(), c)
	t.logEvent("group snapshot", "snapshot %s of group %s: %v %v", c.Snapshot.ID, id, err, result.Err)
	return c.Snapshot.ID
}

// promoteGroup promotes a random replica of every replicated share in one group promotion.
func (t *nemesis) promoteGroup() {
	p := t.findLeader()
	if p == nil {
		return
	}
	v, c := p.member.View(), &fsm.PromoteGroup{Group: allGroup}
	for s := range v.Members(allGroup) {
		all := slices.Collect(v.ReplicasOf(s.ID))
		c.Members = append(c.Members, fsm.MemberPromotion{Share: s.ID, Replica: all[t.randomInt(len(all))].ID, Task: cairn.TaskID(t.newToken())})
	}
	result, err := p.member.Apply(t.ctx, t.newCommandMeta(), c)
	t.logEvent("group promotion", "group %s: %v %v", allGroup, err, result.Err)
}

// moveRandomReplica moves a replica of a random share to a machine that has none.
func (t *nemesis) moveRandomReplica() {
	p := t.findLeader()
	if p == nil {
		return
	}
	v, shares := p.member.View(), slices.Concat(t.replicatedShares(), t.roundRobinShares)
	share := shares[t.randomInt(len(shares))]
	all := slices.Collect(v.ReplicasOf(share))
	nodes := slices.Collect(v.Nodes())
	for _, at := range t.randomPermutation(len(nodes)) {
		id := nodes[at].ID
		if slices.ContainsFunc(all, func(r *cairn.Replica) bool { return r.Node == id }) {
			continue
		}
		from := all[t.randomInt(len(all))]
		result, err := p.member.Apply(t.ctx, t.newCommandMeta(), &fsm.MoveShare{
			Share: share, Task: cairn.TaskID(t.newToken()), From: from.ID, To: fsm.Placement{ID: cairn.ReplicaID(t.newToken()), Pool: cairn.MakePoolID(id, "tank")},
		})
		t.logEvent("move", "%s of %s to %s: %v %v", from.ID, share, id, err, result.Err)
		return
	}
}

// checkGroupSnapshotConsistency checks that the round-robin group has all acknowledged records,
// that a new snapshot succeeds, and that every group snapshot contains a gapless prefix of the
// records.
func (t *nemesis) checkGroupSnapshotConsistency() {
	if len(t.roundRobinShares) == 0 {
		return
	}
	id := cairn.GroupSnapshotID("")
	t.waitFor("a snapshot of a group", scale*5*time.Minute, func() bool {
		p := t.findLeader()
		if p == nil {
			return false
		}
		groupSnapshot := p.member.View().GroupSnapshot(id)
		if groupSnapshot == nil || groupSnapshot.State == cairn.GroupSnapshotError {
			id = t.createGroupSnapshot(roundRobinGroup)
		}
		return groupSnapshot != nil && groupSnapshot.State == cairn.GroupSnapshotAvailable
	})
	v, acknowledged := t.machines[0].process.member.View(), t.written.Load()
	var live []int64
	for _, share := range t.roundRobinShares {
		live = append(live, t.readRecordNumbers(v.Replica(v.Share(share).Active), "")...)
	}
	if newest, err := validate.InOrder(live); err != nil || newest < acknowledged {
		t.failWithTrace("group %s has the records up to %d, and %d were acknowledged: %v", roundRobinGroup, newest, acknowledged, err)
	}
	for groupSnapshot := range v.GroupSnapshots(roundRobinGroup) {
		if groupSnapshot.State != cairn.GroupSnapshotAvailable {
			continue
		}
		var records []int64
		for _, id := range groupSnapshot.Snapshots {
			records = append(records, t.readRecordNumbers(v.Replica(v.Share(v.Snapshot(id).Share).Active), id)...)
		}
		if _, err := validate.InOrder(records); err != nil {
			t.failWithTrace("snapshot %s of group %s: %v", groupSnapshot.ID, roundRobinGroup, err)
		}
		t.logEvent("group snapshot in order", "snapshot %s of group %s has %d records", groupSnapshot.ID, roundRobinGroup, len(records))
		if !groupSnapshot.Scheduled && groupSnapshot.ID != id {
			t.mustApply(&fsm.DeleteGroupSnapshot{ID: groupSnapshot.ID})
		}
	}
}

// readRecordNumbers returns the record numbers in a replica, or in its snapshot if one is given.
func (t *nemesis) readRecordNumbers(row *cairn.Replica, snapshot cairn.SnapshotID) (found []int64) {
	data, err := t.readReplicaContents(row, snapshot)
	if err != nil {
		t.failWithTrace("%s: %v", row.ID, err)
	}
	for text := range strings.FieldsSeq(data) {
		n, err := strconv.ParseInt(text, 10, 64)
		if err != nil {
			t.failWithTrace("%s: %v", row.ID, err)
		}
		found = append(found, n)
	}
	return found
}

package fsm

import (
	"fmt"
	"slices"
	"strconv"

	"github.com/cairn-storage/cairn"
)

func (h *history) chance(percent int) bool {
	return h.choose.IntN(100) < percent
}

func (h *history) pick(from ...string) string {
	return from[h.choose.IntN(len(from))]
}

func (h *history) share() cairn.ShareID {
	return cairn.ShareID(h.pick("s1", "s1", "s1", "s2", "s3", "v1", "c1"))
}

func (h *history) snapshot() cairn.SnapshotID {
	return cairn.SnapshotID(h.pick("p1", "p2", "p3"))
}

func (h *history) size() int64 { return h.choose.Int64N(6) << 30 }

func (h *history) id(prefix string) string { return fmt.Sprintf("%s%d", prefix, h.n) }

func (h *history) command() Command {
	if h.chance(12) {
		return h.group()
	}
	if h.chance(8) {
		return h.backup()
	}
	if h.chance(8) {
		return h.lease()
	}
	if h.chance(40) {
		return h.report()
	}
	if h.chance(20) {
		return h.fleet()
	}
	if h.chance(35) {
		return h.replication()
	}
	if h.chance(15) {
		return &AllowAccess{h.attachment()}
	}
	if h.chance(15) {
		return h.copy()
	}
	if h.chance(10) {
		return h.schedule()
	}
	if h.chance(25) {
		return h.move()
	}
	if h.chance(10) {
		return h.delete()
	}
	if h.chance(10) {
		return h.rebalance()
	}
	switch h.choose.IntN(18) {
	case 0, 1:
		return h.create()
	case 2:
		return h.delete()
	case 3, 4:
		kind := cairn.TaskExtend
		if h.chance(50) {
			kind = cairn.TaskShrink
		}
		return &SetSize{ID: h.share(), Kind: kind, Size: h.size(), Task: cairn.TaskID(h.id("t"))}
	case 5:
		return &RevertShare{ID: h.share(), Snapshot: h.snapshot(), Task: cairn.TaskID(h.id("t"))}
	case 6:
		c := &StopTask{Share: h.share()}
		if task := h.a.View().Task(c.Share); task != nil {
			c.Task, c.Overdue = task.ID, h.choose.Int64N(2)
			if h.chance(30) {
				return &ExpireTask{Share: c.Share, Task: task.ID, Replica: task.Replica, Overdue: 1}
			}
		}
		return c
	case 7, 13, 14, 15:
		return &CreateSnapshot{cairn.Snapshot{ID: h.snapshot(), Share: h.share(), Name: h.pick("m", "t")}}
	case 16:
		return &ManageSnapshot{cairn.Snapshot{ID: h.snapshot(), Share: h.share(), Name: h.pick("m", "t")}, h.pick("x", "y")}
	case 17:
		return &UnmanageSnapshot{ID: h.snapshot()}
	case 8:
		return &DeleteSnapshot{ID: h.snapshot()}
	case 9:
		return &AllowAccess{h.rule()}
	case 10:
		return &DenyAccess{Rule: cairn.RuleID(h.id("a"))}
	case 11:
		r := h.rule()
		return &SetAccess{Share: r.Share, Snapshot: r.Snapshot, Rules: []cairn.AccessRule{r}}
	}
	return &UnmanageShare{ID: h.share(), Task: cairn.TaskID(h.id("t")), Release: "old"}
}

func (h *history) create() Command {
	c := createShare(h.pick("s1", "s2", "s3", "v1"), h.size())
	c.Share.Project = cairn.ProjectID(h.pick("web", "api"))
	c.Replicas[0].Pool = h.pool()
	if h.chance(60) {
		c.Share.Type = "twin"
		if c.Share.ID == "v1" {
			c.Share.Type = "disks"
		}
		for n := range h.choose.IntN(3) {
			c.Replicas = append(c.Replicas, Placement{cairn.ReplicaID(fmt.Sprintf("r-%s-%d", c.Share.ID, n+2)), h.pool()})
		}
	}
	if c.Share.ID == "v1" {
		c.Share.Format, c.Share.Protocol = cairn.FormatBlock, cairn.ProtocolNBD
		if c.Share.Type != "disks" {
			c.Share.Type = cairn.VolumeType
		}
	}
	if h.chance(20) {
		c.Share.Source = h.snapshot()
	} else if h.chance(20) {
		c.Adopt, c.Task = "old", cairn.TaskID(h.id("t"))
	}
	return c
}

// delete is mostly what may follow for a share that is deleted.
func (h *history) delete() Command {
	c := &DeleteShare{ID: h.share(), Snapshots: h.chance(50), Recycle: h.chance(70)}
	if s := h.a.View().Share(c.ID); s != nil && s.Bin.At != 0 {
		if h.chance(60) {
			return &RestoreShare{ID: c.ID, Name: h.pick("", "", "back")}
		}
		c.Binned = s.Bin.At
		if active := h.a.View().Replica(s.Active); active != nil && h.chance(50) {
			return &ExpireShare{Node: active.Node, ID: c.ID, Binned: c.Binned}
		}
	}
	return c
}

func (h *history) group() Command {
	id := cairn.GroupID(h.pick("g1", "g2"))
	if h.chance(75) {
		return h.groupSnapshot(id)
	}
	switch h.choose.IntN(8) {
	case 4, 5:
		return h.promoteGroup(id)
	case 6:
		return &SetSchedule{Group: id, Schedule: cairn.Schedule{When: "1h", Keep: "1"}}
	case 7:
		return &ExpireGroupSnapshot{h.a.View().HomeOfGroup(id), cairn.GroupSnapshotID(h.pick("c1", "c2"))}
	case 0, 1:
		return &CreateGroup{cairn.Group{ID: id, Project: cairn.ProjectID(h.pick("web", "api")), Name: string(id)}, []cairn.ShareID{h.share(), h.share()}}
	case 2:
		return &UpdateGroup{ID: id, Add: []cairn.ShareID{h.share()}, Remove: []cairn.ShareID{h.share()}}
	}
	return &DeleteGroup{ID: id, Members: h.chance(50), Snapshots: h.chance(50), Recycle: h.chance(50)}
}

func (h *history) promoteGroup(id cairn.GroupID) Command {
	c := &PromoteGroup{Group: id}
	for s := range h.a.View().Members(id) {
		c.Members = append(c.Members, MemberPromotion{s.ID, h.replica(s.ID), cairn.TaskID(h.id("t") + "-" + string(s.ID))})
	}
	return c
}

// groupSnapshot is mostly what comes next of a group snapshot, by its home.
func (h *history) groupSnapshot(group cairn.GroupID) Command {
	v, id := h.a.View(), cairn.GroupSnapshotID(h.pick("c1", "c2"))
	of := v.GroupSnapshot(id)
	if of == nil || h.chance(5) {
		c := &CreateGroupSnapshot{Snapshot: cairn.GroupSnapshot{ID: id, Group: group, Name: h.pick("m", "t")}}
		for m := range v.Members(group) {
			c.Members = append(c.Members, MemberSnapshot{m.ID, cairn.SnapshotID(h.id("p") + "-" + string(m.ID))})
		}
		if g := v.Group(group); g != nil && g.Schedule != (cairn.Schedule{}) && h.chance(50) {
			return &CutScheduledGroup{v.HomeOfGroup(group), c.Snapshot, c.Members, g.Scheduled}
		}
		return c
	}
	home := v.HomeOf(of)
	if h.chance(5) {
		home = "n1"
	}
	switch n := h.choose.IntN(100); {
	case n < 7:
		return &DeleteGroupSnapshot{id}
	case n < 15:
		return &FailGroupSnapshot{home, id, cairn.Fault{Code: cairn.FaultTimeout, Message: "m"}}
	case of.State == cairn.GroupSnapshotCreating || n < 20:
		return &CutGroupSnapshot{home, id}
	case of.State == cairn.GroupSnapshotCutting:
		return &CommitGroupSnapshot{Node: home, ID: id, At: int64(h.n), Held: 1, Cuts: cutsOf(v, of)}
	}
	if h.chance(50) {
		c := &RevertGroup{Snapshot: id}
		for i := range of.Snapshots {
			c.Tasks = append(c.Tasks, cairn.TaskID(h.id("t")+"-"+strconv.Itoa(i)))
		}
		return c
	}
	return &DeleteSnapshot{ID: cairn.SnapshotID(h.pick(append(snapshotIDs(of), "p-none")...))}
}

func snapshotIDs(of *cairn.GroupSnapshot) (ids []string) {
	for _, id := range of.Snapshots {
		ids = append(ids, string(id))
	}
	return ids
}

// schedule changes a schedule, or does what one asks for.
func (h *history) schedule() Command {
	share, node := h.share(), cairn.NodeID(h.pick("n1", "n2", "n3"))
	switch h.choose.IntN(4) {
	case 0:
		return &SetSchedule{Type: h.pick("twin", "disks"), Schedule: cairn.Schedule{When: "1h", Keep: "1"}}
	case 1:
		return &SetSchedule{Share: share, Schedule: cairn.Schedule{When: h.pick("", cairn.Never)}}
	case 2:
		return &ExpireSnapshot{node, h.snapshot()}
	}
	c := &CutScheduled{Node: node, Snapshot: cairn.Snapshot{ID: h.snapshot(), Share: share, Name: h.pick("m", "t")}}
	if s := h.a.View().Share(share); s != nil {
		c.After = s.Scheduled
	}
	return c
}

// copy copies a share in one step, mostly within its pool.
func (h *history) copy() Command {
	c := createShare("c1", h.size())
	c.Share.Source, c.Share.CopyOf = cairn.SnapshotID(h.id("copied")), h.share()
	if origin := h.a.View().Share(c.Share.CopyOf); origin != nil {
		c.Share.Project, c.Share.Type, c.Share.Format, c.Share.Protocol, c.Share.Size = origin.Project, origin.Type, origin.Format, origin.Protocol, origin.Size
		c.Replicas[0].Pool = h.a.View().Replica(origin.Active).Pool
	}
	if h.chance(20) {
		c.Replicas[0].Pool = h.pool()
	}
	return c
}

func (h *history) pool() cairn.PoolID {
	return cairn.PoolID(h.pick("n1/fast", "n1/slow", "n2/fast", "n3/fast"))
}

// replica is one that exists, mostly.
func (h *history) replica(of cairn.ShareID) cairn.ReplicaID {
	ids := []string{"r-none"}
	for r := range h.a.View().ReplicasOf(of) {
		ids = append(ids, string(r.ID), string(r.ID))
	}
	return cairn.ReplicaID(h.pick(ids...))
}

func (h *history) replication() Command {
	share := h.share()
	switch h.choose.IntN(13) {
	case 12:
		c := &MarkCorrupt{Replica: h.replica(share), Finding: "f"}
		if r := h.a.View().Replica(c.Replica); r != nil {
			c.Node, c.Epoch = r.Node, r.Epoch
		}
		return c
	case 10:
		return h.giveWay(share)
	case 11:
		return h.putAside(share)
	case 0, 1:
		id := cairn.ReplicaID(fmt.Sprintf("r-%s-%d", share, 2+h.choose.IntN(4)))
		return &AddReplica{Share: share, Replica: Placement{id, h.pool()}}
	case 2:
		return &RemoveReplica{Replica: h.replica(share), Force: h.chance(50)}
	case 3:
		return &ResyncReplica{Replica: h.replica(share)}
	case 4, 5, 6:
		return &PromoteShare{Share: share, Replica: h.replica(share), Task: cairn.TaskID(h.id("t"))}
	}
	c := &FailoverShares{}
	for i := range 1 + h.choose.IntN(2) {
		keep := h.id("kept") + "-" + strconv.Itoa(i) // as all identifiers, minted for one thing
		f := Failover{Share: h.share(), Snapshot: "y", Keep: cairn.SnapshotID(keep), Forced: h.chance(50)}
		f.Replica = h.replica(f.Share)
		if s := h.a.View().Share(f.Share); s != nil && h.chance(95) {
			f.Epoch = h.a.View().Replica(s.Active).Epoch
		}
		c.Failovers = append(c.Failovers, f)
	}
	return c
}

// move begins a move, or does with a running one what its node or an operator may.
func (h *history) move() Command {
	share := h.share()
	m := h.a.View().Move(share)
	if !m.Running() {
		return &MoveShare{Share: share, Task: cairn.TaskID(h.id("m")), From: h.replica(share), To: Placement{cairn.ReplicaID(h.id("r-moved-")), h.pool()}, Held: h.chance(30), Lost: h.chance(20)}
	}
	switch h.choose.IntN(8) {
	case 0:
		return &CutOver{Share: share, Move: m.ID}
	case 1:
		return &StopTask{Share: share, Task: m.ID}
	}
	return advance(h.a.View(), m, cairn.TaskID(h.id("t")))
}

// advance is what the node with the active replica proposes.
func advance(v *View, m *cairn.Move, task cairn.TaskID) Command {
	return &AdvanceMove{Node: v.Replica(v.Share(m.Share).Active).Node, Share: m.Share, Move: m.ID, Promotion: task}
}

func (h *history) giveWay(share cairn.ShareID) Command {
	c := &GiveWay{To: Failover{Share: share, Replica: h.replica(share), Snapshot: "y"}}
	if h.chance(70) {
		c.To.Keep = cairn.SnapshotID(h.id("kept"))
	}
	if s := h.a.View().Share(share); s != nil {
		active := h.a.View().Replica(s.Active)
		c.Node, c.To.Epoch = active.Node, active.Epoch
	}
	return c
}

func (h *history) putAside(share cairn.ShareID) Command {
	c := &PutAside{Replica: h.replica(share)}
	if r := h.a.View().Replica(c.Replica); r != nil {
		c.Node, c.Epoch = r.Node, r.Epoch
	}
	if h.chance(70) {
		c.Keep = cairn.Keep{Snapshot: cairn.SnapshotID(h.id("kept")), Base: cairn.SnapshotID(h.pick("", "y"))}
	}
	return c
}

func (h *history) rule() cairn.AccessRule {
	r := cairn.AccessRule{
		ID: cairn.RuleID(h.id("a")), Share: h.share(), Kind: cairn.AccessIP, Who: h.pick("10.0.0.1", "10.0.0.2", "::1"),
		Level: cairn.AccessLevel(h.pick("rw", "ro")),
	}
	if h.chance(30) {
		r.Snapshot = h.snapshot()
	}
	return r
}

func (h *history) attachment() cairn.AccessRule {
	return cairn.AccessRule{
		ID: cairn.RuleID(h.id("a")), Share: "v1", Kind: cairn.AccessHost, Who: h.pick("web1", "web2"), Level: cairn.AccessRW,
		Secret: cairn.Secret{Salt: []byte{1}, Hash: hashOf("s")},
	}
}

// spare reports whether the cluster can continue without the node. If all nodes were lost, none would apply the next command, and no command version would hold.
func (h *history) spare(node cairn.NodeID) bool {
	return slices.ContainsFunc(slices.Collect(h.a.View().Nodes()), func(n *cairn.Node) bool { return n.ID != node && !n.Lost })
}

func (h *history) fleet() Command {
	node := cairn.NodeID(h.pick("n1", "n2", "n3"))
	if h.chance(15) {
		return h.identity()
	}
	if h.chance(2) {
		return &RestoreState{Node: node}
	}
	if row := h.a.View().Node(node); row != nil && row.Lost && h.chance(50) {
		return rejoin(h.a.View(), row)
	}
	spare := h.spare(node)
	switch h.choose.IntN(12) {
	case 0:
		return &CreateJoinToken{cairn.JoinToken{
			ID: cairn.TokenID(h.id("k")), Node: node, Name: string(node), SecretHash: hashOf("s"), ExpiresAt: 1 << 40, Rejoin: h.chance(70) && spare,
		}}
	case 1:
		return &ConsumeJoinToken{ID: h.token(), SecretHash: hashOf("s"), KeyHash: hashOf("k")}
	case 2:
		row := cairn.Node{ID: node, Name: string(node), Address: "a", CommandVersion: CurrentVersion}
		if old := h.a.View().Node(node); old != nil && h.chance(80) {
			row.Incarnation = old.Incarnation
		}
		return &RegisterNode{Node: row}
	case 3, 8, 9, 10, 11:
		c := &SetNodeState{Node: node, State: cairn.NodeState(h.pick("up", "down"))}
		c.Lost = c.State == cairn.NodeDown && h.chance(5) && spare
		return c
	case 4:
		return &DrainNode{Node: node, Draining: h.chance(50)}
	case 5:
		if h.chance(70) || !spare && h.a.View().nodes.len() > 1 {
			return &FreezePool{Pool: "n1/fast", Frozen: h.chance(50)}
		}
		return &RemoveNode{Node: node, Force: h.chance(50)}
	case 6:
		row := cairn.Quota{Project: "web", Limits: cairn.Limits{Shares: 2, Bytes: 8 * h.size(), Snapshots: 2, SnapshotBytes: 4 * h.size()}}
		if h.chance(50) {
			row.Volumes = cairn.VolumeLimits{Volumes: cairn.MakeOwnLimit(h.choose.Int64N(3) - 1), Bytes: cairn.MakeOwnLimit(2 * h.size())}
		}
		return &SetQuota{row}
	}
	c := &RegisterPools{Node: node, Pools: []cairn.Pool{anyPool(node, "fast"), anyPool(node, "slow")}}
	c.Pools[1].Total = 4 << 30
	if h.chance(10) {
		c.Pools = c.Pools[:1]
	}
	return c
}

func (h *history) token() cairn.TokenID {
	id := cairn.TokenID("none")
	for token := range h.a.View().Tokens() {
		if id = token.ID; h.chance(50) {
			break
		}
	}
	return id
}

// rejoin is the next step for a lost node to become a member again.
func rejoin(v *View, node *cairn.Node) Command {
	for token := range v.Tokens() {
		if token.Node == node.ID && token.Rejoin && len(token.UsedBy) == 0 {
			return &ConsumeJoinToken{ID: token.ID, SecretHash: hashOf("s"), KeyHash: hashOf("k")}
		}
	}
	return &CreateJoinToken{cairn.JoinToken{
		ID: cairn.TokenID(fmt.Sprintf("%s-%d", node.ID, node.Incarnation)), Node: node.ID, Name: node.Name, SecretHash: hashOf("s"), ExpiresAt: 1 << 40, Rejoin: true,
	}}
}

// report answers for a replica, mostly with what is wanted.
func (h *history) report() Command {
	r := h.a.View().Replica(h.replica(h.share()))
	if r == nil {
		return &ReportReplica{Replica: "r-none"}
	}
	c := honest(h.a.View(), r)
	if h.chance(20) {
		c.Have.Presence = cairn.Presence(h.pick("present", "absent", "released"))
		c.Have.Fault = cairn.Fault{Code: cairn.FaultCode(h.pick("", "data_loss", "no_space", "missing")), Message: "m"}
	}
	if h.chance(10) {
		c.RuleFault = cairn.Fault{Code: cairn.FaultExport, Message: "m"}
	}
	if h.chance(5) {
		c.Generation--
	}
	if h.chance(20) {
		c.Have.InSync, c.Have.Synced, c.Have.Sealed, c.Have.Kept = h.chance(50), "", "", ""
	}
	c.Have.Diverged = h.chance(50)
	c.Snapshots = nil
	for i := range h.a.View().InstancesOn(r.ID) {
		switch {
		case h.chance(80):
			c.Snapshots = append(c.Snapshots, SnapshotHave{Snapshot: i.Snapshot, Have: i.Want})
		case h.chance(30):
			fault := cairn.Fault{Code: cairn.FaultCode(h.pick("", "", "unsupported")), Message: "m"}
			c.Snapshots = append(c.Snapshots, SnapshotHave{Snapshot: i.Snapshot, Have: cairn.Absent, Fault: fault})
		}
	}
	return c
}

package fsm

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"

	"github.com/cairn-storage/cairn"
)

func (h *history) withProbability(percent int) bool {
	return h.rng.IntN(100) < percent
}

func (h *history) pickOne(from ...string) string {
	return from[h.rng.IntN(len(from))]
}

func (h *history) randomShare() cairn.ShareID {
	if h.focus != "" && h.withProbability(90) {
		return h.focus
	}
	return cairn.ShareID(h.pickOne("s1", "s1", "s1", "s2", "s3", "v1", "c1"))
}

func (h *history) randomSnapshot() cairn.SnapshotID {
	return cairn.SnapshotID(h.pickOne("p1", "p2", "p3"))
}

func (h *history) randomSize() int64 { return h.rng.Int64N(6) << 30 }

func (h *history) uniqueID(prefix string) string { return fmt.Sprintf("%s%d", prefix, h.n) }

func (h *history) randomCommand() Command {
	if h.withProbability(12) {
		return h.randomGroupCommand()
	}
	if h.withProbability(8) {
		return h.randomBackupCommand()
	}
	if h.withProbability(8) {
		return h.randomImportOrExportCommand()
	}
	if h.withProbability(40) {
		return h.randomReplicaReport()
	}
	if h.withProbability(20) {
		return h.randomClusterCommand()
	}
	if h.withProbability(35) {
		return h.randomReplicationCommand()
	}
	if h.withProbability(15) {
		if h.a.View().hasVersion(IncomingHostsVersion) && h.withProbability(40) {
			return h.randomIncomingCommand()
		}
		return &AllowAccess{Rule: h.randomAttachment()}
	}
	if h.withProbability(15) {
		return h.randomCopyCommand()
	}
	if h.withProbability(10) {
		return h.randomScheduleCommand()
	}
	if h.withProbability(25) {
		return h.randomMoveCommand()
	}
	if h.withProbability(10) {
		return h.randomDeleteCommand()
	}
	if h.withProbability(10) {
		return h.randomRebalanceCommand()
	}
	switch h.rng.IntN(18) {
	case 0, 1:
		return h.randomCreateCommand()
	case 2:
		return h.randomDeleteCommand()
	case 3, 4:
		kind := cairn.TaskExtend
		if h.withProbability(50) {
			kind = cairn.TaskShrink
		}
		return &SetSize{ID: h.randomShare(), Kind: kind, Size: h.randomSize(), Task: cairn.TaskID(h.uniqueID("t"))}
	case 5:
		return &RevertShare{ID: h.randomShare(), Snapshot: h.randomSnapshot(), Task: cairn.TaskID(h.uniqueID("t")), DeleteThrough: h.randomSnapshot()}
	case 6:
		c := &StopTask{Share: h.randomShare()}
		if task := h.a.View().Task(c.Share); task != nil {
			c.Task, c.Overdue = task.ID, h.rng.Int64N(2)
			if h.withProbability(30) {
				return &ExpireTask{Share: c.Share, Task: task.ID, Replica: task.Replica, Overdue: 1}
			}
		}
		return c
	case 7, 13, 14, 15:
		return &CreateSnapshot{cairn.Snapshot{ID: h.randomSnapshot(), Share: h.randomShare(), Name: h.pickOne("m", "t")}}
	case 16:
		return &ManageSnapshot{cairn.Snapshot{ID: h.randomSnapshot(), Share: h.randomShare(), Name: h.pickOne("m", "t")}, h.pickOne("x", "y")}
	case 17:
		return &UnmanageSnapshot{ID: h.randomSnapshot()}
	case 8:
		return &DeleteSnapshot{ID: h.randomSnapshot()}
	case 9:
		return &AllowAccess{Rule: h.randomRule()}
	case 10:
		return &DenyAccess{Rule: cairn.RuleID(h.uniqueID("a"))}
	case 11:
		r := h.randomRule()
		return &SetAccess{Share: r.Share, Snapshot: r.Snapshot, Rules: []cairn.AccessRule{r}}
	}
	return &UnmanageShare{ID: h.randomShare(), Task: cairn.TaskID(h.uniqueID("t")), Release: "old"}
}

func (h *history) randomCreateCommand() Command {
	c := newCreateShareCommand(h.pickOne("s1", "s2", "s3", "v1"), h.randomSize())
	c.Share.Project = cairn.ProjectID(h.pickOne("web", "api"))
	c.Replicas[0].Pool = h.randomPool()
	if h.withProbability(60) {
		c.Share.Type = "twin"
		if c.Share.ID == "v1" {
			c.Share.Type = "disks"
		}
		for n := range h.rng.IntN(3) {
			c.Replicas = append(c.Replicas, Placement{cairn.ReplicaID(fmt.Sprintf("r-%s-%d", c.Share.ID, n+2)), h.randomPool()})
		}
	}
	if c.Share.ID == "v1" {
		c.Share.Format, c.Share.Protocol = cairn.FormatBlock, cairn.ProtocolNBD
		if c.Share.Type != "disks" {
			c.Share.Type = cairn.VolumeType
		}
	}
	if h.withProbability(20) {
		c.Share.Source = h.randomSnapshot()
	} else if h.withProbability(20) {
		c.Adopt, c.Task = "old", cairn.TaskID(h.uniqueID("t"))
	}
	return c
}

// randomDeleteCommand returns a share deletion or, for a share in the recycle bin, a restore, purge
// or expiry.
func (h *history) randomDeleteCommand() Command {
	c := &DeleteShare{ID: h.randomShare(), Snapshots: h.withProbability(50), Recycle: h.withProbability(70)}
	if s := h.a.View().Share(c.ID); s != nil && s.Bin.At != 0 {
		if h.withProbability(60) {
			return &RestoreShare{ID: c.ID, Name: h.pickOne("", "", "back")}
		}
		c.Binned = s.Bin.At
		if active := h.a.View().Replica(s.Active); active != nil && h.withProbability(50) {
			return &ExpireShare{Node: active.Node, ID: c.ID, Binned: c.Binned}
		}
	}
	return c
}

func (h *history) randomGroupCommand() Command {
	id := cairn.GroupID(h.pickOne("g1", "g2"))
	if h.withProbability(75) {
		return h.randomGroupSnapshotCommand(id)
	}
	switch h.rng.IntN(8) {
	case 4, 5:
		return h.randomGroupPromotion(id)
	case 6:
		return &SetSchedule{Group: id, Schedule: cairn.Schedule{When: "1h", Keep: "1"}}
	case 7:
		return &ExpireGroupSnapshot{h.a.View().GroupCoordinator(id), cairn.GroupSnapshotID(h.pickOne("c1", "c2"))}
	case 0, 1:
		return &CreateGroup{cairn.Group{ID: id, Project: cairn.ProjectID(h.pickOne("web", "api")), Name: string(id)}, []cairn.ShareID{h.randomShare(), h.randomShare()}}
	case 2:
		return &UpdateGroup{ID: id, Add: []cairn.ShareID{h.randomShare()}, Remove: []cairn.ShareID{h.randomShare()}}
	}
	return &DeleteGroup{ID: id, Members: h.withProbability(50), Snapshots: h.withProbability(50), Recycle: h.withProbability(50)}
}

func (h *history) randomGroupPromotion(id cairn.GroupID) Command {
	c := &PromoteGroup{Group: id}
	for s := range h.a.View().Members(id) {
		c.Members = append(c.Members, MemberPromotion{s.ID, h.randomReplica(s.ID), cairn.TaskID(h.uniqueID("t") + "-" + string(s.ID))})
	}
	return c
}

// randomGroupSnapshotCommand usually returns the next step of a group snapshot, as its coordinator
// would propose it.
func (h *history) randomGroupSnapshotCommand(group cairn.GroupID) Command {
	v, id := h.a.View(), cairn.GroupSnapshotID(h.pickOne("c1", "c2"))
	groupSnap := v.GroupSnapshot(id)
	if groupSnap == nil || h.withProbability(5) {
		c := &CreateGroupSnapshot{Snapshot: cairn.GroupSnapshot{ID: id, Group: group, Name: h.pickOne("m", "t")}}
		for m := range v.Members(group) {
			c.Members = append(c.Members, MemberSnapshot{m.ID, cairn.SnapshotID(h.uniqueID("p") + "-" + string(m.ID))})
		}
		if g := v.Group(group); g != nil && g.Schedule != (cairn.Schedule{}) && h.withProbability(50) {
			return &CutScheduledGroup{v.GroupCoordinator(group), c.Snapshot, c.Members, g.Scheduled}
		}
		return c
	}
	home := v.GroupSnapshotCoordinator(groupSnap)
	if h.withProbability(5) {
		home = "n1"
	}
	switch n := h.rng.IntN(100); {
	case n < 7:
		return &DeleteGroupSnapshot{id}
	case n < 15:
		return &FailGroupSnapshot{home, id, cairn.Fault{Code: cairn.FaultTimeout, Message: "m"}}
	case groupSnap.State == cairn.GroupSnapshotCreating || n < 20:
		return &CutGroupSnapshot{home, id}
	case groupSnap.State == cairn.GroupSnapshotCutting:
		return &CommitGroupSnapshot{Node: home, ID: id, At: int64(h.n), Held: 1, Cuts: currentMemberSnapshots(v, groupSnap)}
	}
	if h.withProbability(50) {
		c := &RevertGroup{Snapshot: id}
		for other := range v.GroupSnapshots(groupSnap.Group) {
			c.Delete = append(c.Delete, other.Snapshots...)
		}
		for i := range groupSnap.Snapshots {
			c.Tasks = append(c.Tasks, cairn.TaskID(h.uniqueID("t")+"-"+strconv.Itoa(i)))
		}
		return c
	}
	return &DeleteSnapshot{ID: cairn.SnapshotID(h.pickOne(append(snapshotIDs(groupSnap), "p-none")...))}
}

func snapshotIDs(groupSnap *cairn.GroupSnapshot) (ids []string) {
	for _, id := range groupSnap.Snapshots {
		ids = append(ids, string(id))
	}
	return ids
}

// randomScheduleCommand returns a command that changes a schedule, or creates or expires a
// scheduled snapshot.
func (h *history) randomScheduleCommand() Command {
	share, node := h.randomShare(), cairn.NodeID(h.pickOne("n1", "n2", "n3"))
	switch h.rng.IntN(4) {
	case 0:
		return &SetSchedule{Type: h.pickOne("twin", "disks"), Schedule: cairn.Schedule{When: "1h", Keep: "1"}}
	case 1:
		return &SetSchedule{Share: share, Schedule: cairn.Schedule{When: h.pickOne("", cairn.Never)}}
	case 2:
		return &ExpireSnapshot{node, h.randomSnapshot()}
	}
	c := &CutScheduled{Node: node, Snapshot: cairn.Snapshot{ID: h.randomSnapshot(), Share: share, Name: h.pickOne("m", "t")}}
	if s := h.a.View().Share(share); s != nil {
		c.After = s.Scheduled
	}
	return c
}

// randomCopyCommand returns a command that copies a share directly, usually within its pool.
func (h *history) randomCopyCommand() Command {
	c := newCreateShareCommand("c1", h.randomSize())
	c.Share.Source, c.Share.CopyOf = cairn.SnapshotID(h.uniqueID("copied")), h.randomShare()
	if origin := h.a.View().Share(c.Share.CopyOf); origin != nil {
		c.Share.Project, c.Share.Type, c.Share.Format, c.Share.Protocol, c.Share.Size = origin.Project, origin.Type, origin.Format, origin.Protocol, origin.Size
		c.Replicas[0].Pool = h.a.View().Replica(origin.Active).Pool
	}
	if h.withProbability(20) {
		c.Replicas[0].Pool = h.randomPool()
	}
	return c
}

func (h *history) randomPool() cairn.PoolID {
	return cairn.PoolID(h.pickOne("n1/fast", "n1/slow", "n2/fast", "n3/fast"))
}

// randomReplica returns a replica ID of the share, which usually exists.
func (h *history) randomReplica(share cairn.ShareID) cairn.ReplicaID {
	ids := []string{"r-none"}
	for r := range h.a.View().ReplicasOf(share) {
		ids = append(ids, string(r.ID), string(r.ID))
	}
	return cairn.ReplicaID(h.pickOne(ids...))
}

func (h *history) randomReplicationCommand() Command {
	share := h.randomShare()
	switch h.rng.IntN(13) {
	case 12:
		c := &MarkCorrupt{Replica: h.randomReplica(share), Finding: "f"}
		if r := h.a.View().Replica(c.Replica); r != nil {
			c.Node, c.Epoch = r.Node, r.Epoch
		}
		return c
	case 10:
		return h.randomActiveRoleHandover(share)
	case 11:
		return h.randomPreserveDataCommand(share)
	case 0, 1:
		id := cairn.ReplicaID(fmt.Sprintf("r-%s-%d", share, 2+h.rng.IntN(4)))
		return &AddReplica{Share: share, Replica: Placement{id, h.randomPool()}}
	case 2:
		return &RemoveReplica{Replica: h.randomReplica(share), Force: h.withProbability(50)}
	case 3:
		return &ResyncReplica{Replica: h.randomReplica(share)}
	case 4, 5, 6:
		return &PromoteShare{Share: share, Replica: h.randomReplica(share), Task: cairn.TaskID(h.uniqueID("t"))}
	}
	c := &FailoverShares{}
	for i := range 1 + h.rng.IntN(2) {
		// Real snapshot IDs are unique, so generate a unique one.
		keep := h.uniqueID("kept") + "-" + strconv.Itoa(i)
		f := Failover{Share: h.randomShare(), Snapshot: "y", Keep: cairn.SnapshotID(keep), Forced: h.withProbability(50)}
		f.Replica = h.randomReplica(f.Share)
		if s := h.a.View().Share(f.Share); s != nil && h.withProbability(95) {
			f.Epoch = h.a.View().Replica(s.Active).Epoch
		}
		c.Failovers = append(c.Failovers, f)
	}
	return c
}

// randomMoveCommand starts a move, or advances, cuts over or cancels a running one.
func (h *history) randomMoveCommand() Command {
	share := h.randomShare()
	m := h.a.View().Move(share)
	if !m.Running() {
		return &MoveShare{Share: share, Task: cairn.TaskID(h.uniqueID("m")), From: h.randomReplica(share), To: Placement{cairn.ReplicaID(h.uniqueID("r-moved-")), h.randomPool()}, Held: h.withProbability(30), Lost: h.withProbability(20)}
	}
	switch h.rng.IntN(8) {
	case 0:
		return &CutOver{Share: share, Move: m.ID}
	case 1:
		return &StopTask{Share: share, Task: m.ID}
	}
	return newAdvanceMoveCommand(h.a.View(), m, cairn.TaskID(h.uniqueID("t")))
}

// newAdvanceMoveCommand returns the AdvanceMove command that the node of the active replica would
// propose.
func newAdvanceMoveCommand(v *View, m *cairn.Move, task cairn.TaskID) Command {
	return &AdvanceMove{Node: v.Replica(v.Share(m.Share).Active).Node, Share: m.Share, Move: m.ID, Promotion: task}
}

func (h *history) randomActiveRoleHandover(share cairn.ShareID) Command {
	c := &GiveWay{To: Failover{Share: share, Replica: h.randomReplica(share), Snapshot: "y"}}
	if h.withProbability(70) {
		c.To.Keep = cairn.SnapshotID(h.uniqueID("kept"))
	}
	if s := h.a.View().Share(share); s != nil {
		active := h.a.View().Replica(s.Active)
		c.Node, c.To.Epoch = active.Node, active.Epoch
	}
	return c
}

func (h *history) randomPreserveDataCommand(share cairn.ShareID) Command {
	c := &PutAside{Replica: h.randomReplica(share)}
	if r := h.a.View().Replica(c.Replica); r != nil {
		c.Node, c.Epoch = r.Node, r.Epoch
	}
	if h.withProbability(70) {
		c.Keep = cairn.Divergence{Snapshot: cairn.SnapshotID(h.uniqueID("kept")), Base: cairn.SnapshotID(h.pickOne("", "y"))}
	}
	return c
}

func (h *history) randomRule() cairn.AccessRule {
	r := cairn.AccessRule{
		ID: cairn.RuleID(h.uniqueID("a")), Share: h.randomShare(), Kind: cairn.AccessIP, Who: h.pickOne("10.0.0.1", "10.0.0.2", "::1"),
		Level: cairn.AccessLevel(h.pickOne("rw", "ro")),
	}
	if h.withProbability(30) {
		r.Snapshot = h.randomSnapshot()
	}
	return r
}

func (h *history) randomAttachment() cairn.AccessRule {
	return cairn.AccessRule{
		ID: cairn.RuleID(h.uniqueID("a")), Share: cmp.Or(h.focus, "v1"), Kind: cairn.AccessHost, Who: h.pickOne("web1", "web2"), Level: cairn.AccessRW,
		Secret: cairn.Secret{Salt: []byte{1}, Hash: hashOf("s")}, ReplaysWrites: h.withProbability(30),
	}
}

// canLoseNode reports whether the cluster can continue without the node. If all nodes were lost,
// none would apply the next command, and the cluster would have no command version.
func (h *history) canLoseNode(node cairn.NodeID) bool {
	return slices.ContainsFunc(slices.Collect(h.a.View().Nodes()), func(n *cairn.Node) bool { return n.ID != node && !n.Lost })
}

func (h *history) randomClusterCommand() Command {
	node := cairn.NodeID(h.pickOne("n1", "n2", "n3"))
	if h.withProbability(15) {
		return h.randomTokenOrGrantCommand()
	}
	if h.withProbability(2) {
		return &RestoreState{Node: node}
	}
	if h.withProbability(4) && h.canLoseNode(node) && h.a.View().hasVersion(HistoryVersion) {
		return &RecoverQuorum{Lost: []cairn.NodeID{node}}
	}
	if row := h.a.View().Node(node); row != nil && row.Lost && h.withProbability(50) {
		return nextRejoinCommand(h.a.View(), row)
	}
	spare := h.canLoseNode(node)
	switch h.rng.IntN(12) {
	case 0:
		return &CreateJoinToken{cairn.JoinToken{
			ID: cairn.TokenID(h.uniqueID("k")), Node: node, Name: string(node), SecretHash: hashOf("s"), ExpiresAt: 1 << 40, Rejoin: h.withProbability(70) && spare,
		}}
	case 1:
		return &ConsumeJoinToken{ID: h.randomJoinToken(), SecretHash: hashOf("s"), KeyHash: hashOf("k")}
	case 2:
		row := cairn.Node{ID: node, Name: string(node), Address: "a", CommandVersion: CurrentVersion}
		if old := h.a.View().Node(node); old != nil && h.withProbability(80) {
			row.Incarnation = old.Incarnation
		}
		return &RegisterNode{Node: row}
	case 3, 8, 9, 10, 11:
		c := &SetNodeState{Node: node, State: cairn.NodeState(h.pickOne("up", "down"))}
		c.Lost = c.State == cairn.NodeDown && h.withProbability(5) && spare
		return c
	case 4:
		return &DrainNode{Node: node, Draining: h.withProbability(50)}
	case 5:
		if h.withProbability(70) || !spare && h.a.View().nodes.raw.len() > 1 {
			return &FreezePool{Pool: "n1/fast", Frozen: h.withProbability(50)}
		}
		return &RemoveNode{Node: node, Force: h.withProbability(50)}
	case 6:
		row := cairn.Quota{Project: "web", Limits: cairn.Limits{Shares: 2, Bytes: 8 * h.randomSize(), Snapshots: 2, SnapshotBytes: 4 * h.randomSize()}}
		if h.withProbability(50) {
			row.Volumes = cairn.VolumeLimits{Volumes: cairn.MakeOwnLimit(h.rng.Int64N(3) - 1), Bytes: cairn.MakeOwnLimit(2 * h.randomSize())}
		}
		return &SetQuota{row}
	}
	c := &RegisterPools{Node: node, Pools: []cairn.Pool{newPoolWithVolumes(node, "fast"), newPoolWithVolumes(node, "slow")}}
	c.Pools[1].Total = 4 << 30
	if h.withProbability(10) {
		c.Pools = c.Pools[:1]
	}
	return c
}

func (h *history) randomJoinToken() cairn.TokenID {
	id := cairn.TokenID("none")
	for token := range h.a.View().Tokens() {
		if id = token.ID; h.withProbability(50) {
			break
		}
	}
	return id
}

// nextRejoinCommand returns the next command by which a lost node becomes a member again.
func nextRejoinCommand(v *View, node *cairn.Node) Command {
	for token := range v.Tokens() {
		if token.Node == node.ID && token.Rejoin && len(token.UsedBy) == 0 {
			return &ConsumeJoinToken{ID: token.ID, SecretHash: hashOf("s"), KeyHash: hashOf("k")}
		}
	}
	return &CreateJoinToken{cairn.JoinToken{
		ID: cairn.TokenID(fmt.Sprintf("%s-%d", node.ID, node.Incarnation)), Node: node.ID, Name: node.Name, SecretHash: hashOf("s"), ExpiresAt: 1 << 40, Rejoin: true,
	}}
}

// randomReplicaReport returns a report for a random replica, which usually matches its desired
// state.
func (h *history) randomReplicaReport() Command {
	r := h.a.View().Replica(h.randomReplica(h.randomShare()))
	if r == nil {
		return &ReportReplica{Replica: "r-none"}
	}
	c := newReportOfDesiredState(h.a.View(), r)
	if h.withProbability(20) {
		c.Have.Presence = cairn.Presence(h.pickOne("present", "absent", "released"))
		c.Have.Fault = cairn.Fault{Code: cairn.FaultCode(h.pickOne("", "data_loss", "no_space", "missing")), Message: "m"}
	}
	if h.withProbability(10) {
		c.RuleFault = cairn.Fault{Code: cairn.FaultExport, Message: "m"}
	}
	if h.withProbability(5) {
		c.Generation--
	}
	if h.withProbability(20) {
		c.Have.InSync, c.Have.Synced, c.Have.Sealed, c.Have.Kept = h.withProbability(50), "", "", ""
	}
	c.Have.Diverged = h.withProbability(50)
	c.Snapshots = nil
	for i := range h.a.View().InstancesOn(r.ID) {
		switch {
		case h.withProbability(80):
			c.Snapshots = append(c.Snapshots, SnapshotHave{Snapshot: i.Snapshot, Have: i.Want})
		case h.withProbability(30):
			fault := cairn.Fault{Code: cairn.FaultCode(h.pickOne("", "", "unsupported")), Message: "m"}
			c.Snapshots = append(c.Snapshots, SnapshotHave{Snapshot: i.Snapshot, Have: cairn.Absent, Fault: fault})
		}
	}
	return c
}

package server

import (
	"fmt"
	"math"
	"slices"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// smbNameNotes warns if SMB clients reach another share under the share's name. The share may be
// the preview of a dry run.
func smbNameNotes(v *fsm.View, share *pb.Share) []string {
	row := cairn.Share{
		ID: cairn.ShareID(share.GetId()), Project: cairn.ProjectID(share.GetProject()), Name: share.GetName(),
		Format: cairn.FormatFiles, Protocol: cairn.Protocol(share.GetProtocol()), NamedAt: math.MaxInt64,
	}
	if stored := v.Share(row.ID); stored != nil && !stored.Deleted() && strings.EqualFold(stored.Name, row.Name) {
		row.CreatedAt, row.NamedAt = stored.CreatedAt, stored.NamedAt
	}
	owner := v.SMBNameOwner(&row)
	if owner == nil {
		return nil
	}
	return []string{fmt.Sprintf("warning: SMB ignores case, so this name leads to %s; clients reach this share only by its ID until you rename one of them", owner.Ref())}
}

// singleReplicaNotes warns if a type promises a failover, but its share has no standby.
func singleReplicaNotes(t *cairn.ShareType, replicas int) []string {
	if t == nil || t.Failover != cairn.FailoverAuto || replicas != 1 {
		return nil
	}
	return []string{fmt.Sprintf("warning: type %s has failover=auto, but with one replica no node can take over; add a replica", t.Name)}
}

// desiredReplicas returns the number of replicas that a new share should have. The share may be the
// preview of a dry run.
func (out outcome) desiredReplicas(share *pb.Share) int {
	return max(int(out.createdRow(share).DesiredReplicas), len(share.GetReplicas()))
}

// createdRow returns the row of a new share, or the one that a dry run has proposed. The row is empty
// if the share no longer exists.
func (out outcome) createdRow(share *pb.Share) *cairn.Share {
	if row := out.view.Share(cairn.ShareID(share.GetId())); row != nil {
		return row
	}
	if !out.isDryRun {
		return &cairn.Share{}
	}
	create, _ := unwrapCreateCommand(out.cmd)
	return &create.Share
}

// outageNotes warns if a new share starts with fewer replicas than it should have.
func outageNotes(share *pb.Share, desired int) []string {
	if len(share.GetReplicas()) >= desired {
		return nil
	}
	return []string{fmt.Sprintf("warning: it has %d of %d replicas, because a node or pool is out of service or full; the cluster adds the rest when there is room", len(share.GetReplicas()), desired)}
}

// missingReplicaNotes warns if a restored or imported share lacks the standbys of its type.
func missingReplicaNotes(out outcome, share *pb.Share) []string {
	t := out.view.FindTypeForCreation(share.GetType())
	if t != nil && t.Replication == cairn.ReplicationSync {
		desired := out.desiredReplicas(share)
		return append(outageNotes(share, desired), newShareMarginNotes(out.view, t, desired)...)
	}
	if t == nil || len(share.GetReplicas()) != 1 || t.DefaultReplicas() == 1 && t.Failover != cairn.FailoverAuto {
		return nil
	}
	if out.desiredReplicas(share) > 1 {
		return []string{"it starts with one replica, and gets its standbys when the task has ended"}
	}
	return []string{fmt.Sprintf("warning: it starts with one replica, although its type %s is replicated; add a replica when the task has ended", t.Name)}
}

// replicaRemovalNotes returns the warnings about the replicas that remain besides the removed one.
func replicaRemovalNotes(v *fsm.View, share *cairn.Share, removed cairn.ReplicaID) []string {
	remaining, mirrors := 0, 0
	for r := range v.ReplicasOf(share.ID) {
		if r.ID != removed && r.Want.Presence == cairn.Present {
			if remaining++; !r.IsAsync {
				mirrors++
			}
		}
	}
	t, set, old := v.Type(share.Type), v.MirrorSet(share.ID), v.Replica(removed)
	if set == nil || old != nil && old.IsAsync {
		return singleReplicaNotes(t, remaining)
	}
	if notes := spareNotes(t, mirrors); len(notes) > 0 {
		return notes
	}
	// The remaining mirrors may be down, or still catching up.
	switch copies := countCopiesWithout(v, share, func(r *cairn.Replica) bool { return r.ID == removed }); {
	case int64(copies) > set.MinCopies:
		return nil
	case int64(copies) < set.MinCopies:
		return []string{"warning: its " + share.ClientNoun() + " wait until another mirror is in sync"}
	case copies == 1:
		return []string{"warning: its new writes have no other copy until another mirror is in sync"}
	}
	return []string{"warning: until another mirror is in sync, one more failure stops its " + share.ClientNoun()}
}

// formerMirrorNotes warns of the time after a retype in which a volume's mirrors are copied again.
func formerMirrorNotes(v *fsm.View, id cairn.ShareID) []string {
	replicas := slices.Collect(v.ReplicasOf(id))
	if next := v.NextType(id); next != nil && next.Replication != cairn.ReplicationNone && len(replicas) > 1 {
		return []string{fmt.Sprintf("%s: after a scrub, its mirrors are deleted and copied again; until the first is in sync, new writes have no second copy", v.Share(id).Ref())}
	}
	if !slices.ContainsFunc(replicas, func(r *cairn.Replica) bool {
		return r.Want.Discard && r.Want.Presence == cairn.Present && r.Corrupt.Healthy()
	}) {
		return nil
	}
	risk := fmt.Sprintf("the %s has no second copy", v.Share(id).Ref().Kind)
	if slices.ContainsFunc(replicas, v.MustDelayDiscard) {
		risk = "new writes have no second copy, and a failover needs force"
	}
	return []string{fmt.Sprintf("%s: its mirrors are deleted and copied again; until the first is in sync, %s", v.Share(id).Ref(), risk)}
}

// retainedMirrorNotes warns that a retype to a synchronous type with one or two replicas removes no
// mirror.
func retainedMirrorNotes(v *fsm.View, id cairn.ShareID) []string {
	share := v.Share(id)
	if share == nil || v.MirrorSet(id) == nil || v.NextType(id) != nil {
		return nil
	}
	t := v.Type(share.Type)
	if t.Replication != cairn.ReplicationSync || t.DefaultReplicas() > 2 || v.CountReplicas(share) <= t.DefaultReplicas() {
		return nil
	}
	return []string{fmt.Sprintf("%s: has %d replicas, and type %s needs only %d; remove those that you do not want", share.Ref(), v.CountReplicas(share), t.Name, t.DefaultReplicas())}
}

// pendingReplicaNotes warns if a retype leaves replicas for the cluster to add.
func pendingReplicaNotes(v *fsm.View, c *fsm.RetypeShare) []string {
	share := v.Share(c.Share)
	if share == nil {
		return nil
	}
	desired := share.DesiredReplicas
	if move := v.Move(share.ID); move.Running() {
		desired = max(desired, move.DesiredReplicas)
	}
	if int64(v.CountReplicas(share)) >= desired {
		return nil
	}
	return []string{fmt.Sprintf("%s: has %d of %d replicas; the cluster adds the rest when there is room", share.Ref(), v.CountReplicas(share), desired)}
}

// endedBackupNotes warns if a change of the share's type or project ends its scheduled backups.
func endedBackupNotes(v *fsm.View, old, next *cairn.Share, prefix string) []string {
	if v.BackupPlanOf(old).Repository == "" || v.BackupPlanOf(next).Repository != "" {
		return nil
	}
	return []string{fmt.Sprintf("%s: its scheduled backups end, because no schedule applies to type %s in project %s; give it one of its own", prefix, next.Type, next.Project)}
}

// typeNotes warns if a new share lacks something that the requested type promises. The share may be
// the preview of a dry run.
func (c *creation) typeNotes(out outcome, share *pb.Share) []string {
	v, protocol := out.view, cairn.Protocol(share.GetProtocol())
	t := v.FindTypeForCreation(share.GetType())
	if t == nil || protocol.VolumeCapability() == "" || len(share.GetReplicas()) == 0 {
		return nil
	}
	isChosen := c.Share.Type == "" && v.ChosenDefaultType(cairn.ProjectID(share.GetProject()), cairn.FormatFiles) != nil
	if t.Name == cairn.LocalShareType && !c.IsClone() && !isChosen && (c.Share.Type == "" || c.Share.Type == cairn.DefaultType) {
		return []string{fmt.Sprintf("warning: it has type %s, so the backup and snapshot schedules of type %s do not apply; change its type when every node is upgraded", t.Name, cairn.DefaultType)}
	}
	row, active := out.createdRow(share), share.GetReplicas()[0]
	pool, err := findPool(v, active.GetNode()+"/"+active.GetPool())
	// An error means that the pool has been removed in the meantime.
	if err != nil || !t.Snapshots || t.PutsFilesOnVolume() || row.IsOnVolume || fsm.CanSnapshotWhileServed(pool, protocol) {
		return nil
	}
	note := fmt.Sprintf("warning: pool %s cannot take its snapshots over %s", poolName(v, pool.ID), protocol)
	if protocol.Traits().PortNames {
		note += " while it is attached"
	} else if fsm.CanServe(pool, cairn.BuiltInType(cairn.LocalShareType), protocol) {
		note += fmt.Sprintf("; to get them, change its type to %s, which needs at least %s", cairn.LocalShareType, cairn.FormatSize(cairn.MinVolumeShareSize))
	}
	return []string{note}
}

// growthNotes reports how far a new share on a volume can grow.
func growthNotes(out outcome, share *pb.Share, isClone bool) []string {
	row, t := out.createdRow(share), out.view.FindTypeForCreation(share.GetType())
	formatted := row.FormattedSize
	// A preview lacks that size, and a clone inherits it.
	if formatted == 0 && !isClone && (row.IsOnVolume || t != nil && t.PutsFilesOnVolume()) {
		formatted = out.view.FormattedSizeFor(share.GetSize())
	}
	if formatted == 0 {
		return nil
	}
	return []string{describeGrowth(formatted)}
}

func describeGrowth(formatted int64) string {
	return "it can grow to " + cairn.FormatSize(cairn.MaxVolumeShareGrowth*formatted)
}

// durabilityNotes reports what a change of durability costs.
func durabilityNotes(s *cairn.Share, next cairn.Durability) []string {
	if next == "" || next == s.Durability() {
		return nil
	}
	notes := []string{"its clients reconnect, and must open their files again"}
	if next == cairn.DurableOnFlush {
		notes = append(notes, "a crash of its node can now lose the last second of changes that clients have not flushed")
	}
	return notes
}

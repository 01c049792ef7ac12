package traffic

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/chaos/local"
	"github.com/cairn-storage/cairn/chaos/model"
	"github.com/cairn-storage/cairn/rpc/client"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// groupName is the name of the test group. Its members are unreplicated, so no failover can lose an
// acknowledged write.
const groupName = "team"

// unreplicatedShareTypeName returns the name of the group members' share type.
func (t *Traffic) unreplicatedShareTypeName() string { return t.config.Prefix + "-single" }

// Group returns the ID of the group whose members receive records round-robin, or "" if there is
// none.
func (t *Traffic) Group() string { return t.group }

// createGroup creates a group of three shares, on different nodes if possible, and the clients that
// use it.
func (t *Traffic) createGroup(ctx context.Context, admin *client.Client) error {
	_, err := admin.Types().CreateType(ctx, &cairnv1.CreateTypeRequest{Type: &cairnv1.ShareType{
		Name: t.unreplicatedShareTypeName(), Format: string(cairn.FormatFiles), Specs: map[string]string{"snapshot_support": "true"},
	}})
	if err != nil {
		return fmt.Errorf("share type: %w", err)
	}
	nodes, err := admin.Nodes().ListNodes(ctx, &cairnv1.ListNodesRequest{})
	if err != nil {
		return fmt.Errorf("nodes: %w", err)
	}
	var zones []string
	for _, node := range nodes.GetNodes() {
		if node.GetName() != t.config.Guest {
			zones = append(zones, node.GetZone())
		}
	}
	create := &cairnv1.CreateGroupRequest{Project: t.dataProject(), Name: groupName}
	w := &roundRobinWriter{next: 1}
	for i := range 3 {
		share, endpoints, err := t.createGroupMember(ctx, admin, i, zones[i%len(zones)])
		if err != nil {
			return err
		}
		create.Members, w.members = append(create.Members, share.ID), append(w.members, endpoints)
	}
	resp, err := admin.Groups().CreateGroup(ctx, create)
	if err != nil {
		return fmt.Errorf("group: %w", err)
	}
	t.group = resp.GetGroup().GetId()
	_, err = admin.Snapshots().SetSchedule(ctx, &cairnv1.SetScheduleRequest{Target: "group/" + t.group, When: "1m", Keep: "2"})
	if err != nil {
		return fmt.Errorf("schedule of the group: %w", err)
	}
	if w.worker, err = t.newWorker(); err != nil {
		return err
	}
	w.pause /= 4
	k := &groupAdmin{group: t.group, members: create.GetMembers(), guest: t.config.Guest}
	if k.worker, err = t.newWorker(); err != nil {
		return err
	}
	k.pause *= 10
	t.runs = append(t.runs, func(ctx context.Context) { w.repeatWithPauses(ctx, w.writeNextRecord) }, func(ctx context.Context) { k.repeatWithPauses(ctx, k.runRandomOp) })
	return nil
}

// createGroupMember creates an unreplicated share for the test group and returns its endpoints. If
// NFS is enabled, all members but the first use NFS. Some NFS writes then follow writes that
// another node acknowledged.
func (t *Traffic) createGroupMember(ctx context.Context, admin *client.Client, number int, zone string) (share *Share, endpoints []Endpoint, err error) {
	request := &cairnv1.CreateShareRequest{Name: fmt.Sprintf("member-%d", number), Type: t.unreplicatedShareTypeName(), Zone: zone, Replicas: 1}
	if t.config.NFS != nil && !t.config.NFS.IsMirrored && number > 0 {
		request.Protocol = string(cairn.ProtocolNFS)
	}
	if share, err = t.createShare(ctx, admin, request); err != nil {
		return nil, nil, err
	}
	if err := t.grantWriteAccess(ctx, admin, share); err != nil {
		return nil, nil, err
	}
	// Use the nodes' own addresses, because an unreplicated share has no floating service address.
	if share.Protocol == cairn.ProtocolNFS {
		return share, t.directNFSEndpoints(share, 3*nodeProbeTimeout), nil
	}
	endpoints, err = t.Endpoints(ctx, share)
	return share, endpoints, err
}

// roundRobinWriter writes numbered files to the group's members in rotation, each only after the
// previous one was acknowledged.
type roundRobinWriter struct {
	worker
	members [][]Endpoint
	next    int64
}

func (w *roundRobinWriter) writeNextRecord(ctx context.Context) {
	at := int(w.next) % len(w.members)
	endpoints := w.members[at]
	if _, err := endpoints[0].Put(ctx, strconv.FormatInt(w.next, 10), []byte("x")); err == nil {
		w.next++
	} else { // Retry the same record through the next endpoint.
		w.members[at] = slices.Concat(endpoints[1:], endpoints[:1])
	}
}

// groupAdmin creates and deletes group snapshots, and moves members to other pools.
type groupAdmin struct {
	worker
	group         string
	members       []string
	guest         string
	snapshots     []string // names of the group's snapshots, oldest first
	snapshotCount int
}

func (k *groupAdmin) runRandomOp(ctx context.Context) {
	if k.withProbability(30) {
		k.runUncheckedOp(ctx, "move", k.moveRandomMember)
		return
	}
	k.snapshotCount++
	name := fmt.Sprintf("cut-%d", k.snapshotCount)
	op := k.runUncheckedOp(ctx, "group snapshot", func(ctx context.Context) error {
		_, err := k.api.Groups().CreateGroupSnapshot(ctx, &cairnv1.CreateGroupSnapshotRequest{Group: k.group, Name: name})
		return err
	})
	if op.Outcome == model.Known && op.Output.Refusal == "" {
		k.snapshots = append(k.snapshots, name)
	}
	if len(k.snapshots) > retainedSnapshots {
		k.runUncheckedOp(ctx, "group unsnapshot", func(ctx context.Context) error {
			_, err := k.api.Groups().DeleteGroupSnapshot(ctx, &cairnv1.DeleteGroupSnapshotRequest{Group: k.group, Snapshot: k.snapshots[0]})
			return err
		})
		k.snapshots = k.snapshots[1:]
	}
}

// moveRandomMember moves a member of the group to a random pool. It avoids the spare node, whose
// disks get wiped.
func (k *groupAdmin) moveRandomMember(ctx context.Context) error {
	resp, err := k.api.Pools().ListPools(ctx, &cairnv1.ListPoolsRequest{})
	if err != nil {
		return err
	}
	var pools []string
	for _, pool := range resp.GetPools() {
		if pool.GetNode() != k.guest {
			pools = append(pools, pool.GetName())
		}
	}
	_, err = k.api.Shares().MoveShare(ctx, &cairnv1.MoveShareRequest{Share: k.members[k.random.IntN(len(k.members))], Pool: pools[k.random.IntN(len(pools))]})
	return err
}

// StopBackgroundWork removes the group's snapshot schedule, cancels moves of its members, and waits
// for them to end. A move that has already switched roles cannot be cancelled and runs to
// completion.
func (t *Traffic) StopBackgroundWork(ctx context.Context) error {
	if t.group == "" {
		return nil
	}
	return local.Await(ctx, "the end of the group's schedule and moves", func(ctx context.Context) (bool, error) {
		if _, err := t.API().Snapshots().SetSchedule(ctx, &cairnv1.SetScheduleRequest{Target: "group/" + t.group}); err != nil {
			return false, err
		}
		resp, err := t.API().Tasks().ListTasks(ctx, &cairnv1.ListTasksRequest{Project: t.dataProject(), Running: true})
		if err != nil {
			return false, err
		}
		moves := 0
		for _, task := range resp.GetTasks() {
			if task.GetKind() != string(cairn.TaskMove) {
				continue
			}
			moves++
			_, err := t.API().Tasks().CancelTask(ctx, &cairnv1.CancelTaskRequest{Share: task.GetShare()})
			if err != nil && !errors.Is(err, cairn.ErrPrecondition) {
				return false, err
			}
		}
		return moves == 0, nil
	})
}

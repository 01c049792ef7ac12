package server

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc/metadata"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/rpc/client"
	"github.com/cairn-storage/cairn/rpc/errs"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

const lockSeconds = 3600

// newClusterWithLock returns a cluster with the share docs, whose snapshot safe is locked.
func newClusterWithLock(t *testing.T) (*testCluster, *client.Client) {
	c := newTestCluster(t, 3)
	admin := c.adminClient()
	c.createShare(admin, "docs", gib)
	c.createSnapshot(admin, "docs", "safe")
	if _, err := admin.Snapshots().LockSnapshot(t.Context(), &pb.LockSnapshotRequest{Share: "docs", Snapshot: "safe", LockSeconds: lockSeconds}); err != nil {
		t.Fatal(err)
	}
	return c, admin
}

func TestNoRoleDeletesLockedSnapshot(t *testing.T) {
	for _, role := range []cairn.UserRole{cairn.UserReader, cairn.UserMember, cairn.UserOperator, cairn.UserAdmin} {
		t.Run(string(role), func(t *testing.T) {
			c, admin := newClusterWithLock(t)
			api := c.newUserClient("eve", role, map[cairn.UserRole]cairn.ProjectID{cairn.UserMember: cairn.DefaultProject}[role])
			ctx, v := t.Context(), c.machine.View()
			share := v.ShareByName(cairn.DefaultProject, cairn.FormatFiles, "docs")
			node := v.Node(v.Replica(share.Active).Node).Name
			purge := func() error {
				return errorOf(api.Shares().DeleteShare(ctx, &pb.DeleteShareRequest{Share: "docs", Snapshots: true, Now: true}))
			}
			check := func(name string, minRole cairn.UserRole, want cairn.Cause, err error) {
				t.Helper()
				switch cause, _ := cairn.CauseOf(err); {
				case roleRank[role] < roleRank[minRole]:
					if !errors.Is(err, cairn.ErrDenied) {
						t.Errorf("%s: %v, want ErrDenied", name, err)
					}
				case cause != want:
					t.Errorf("%s: %v, want %s", name, err, want)
				}
			}
			check("delete the snapshot", cairn.UserMember, cairn.CauseLocked, errorOf(api.Snapshots().DeleteSnapshot(ctx, &pb.DeleteSnapshotRequest{Share: "docs", Snapshot: "safe"})))
			check("delete the share now", cairn.UserMember, cairn.CauseLocked, purge())
			check("remove its node", cairn.UserAdmin, cairn.CauseLastLockedCopy, errorOf(api.Nodes().RemoveNode(ctx, &pb.RemoveNodeRequest{Node: node, Force: true})))
			check("join a machine", cairn.UserAdmin, cairn.CauseNeedsNodeRoot, errorOf(api.Nodes().CreateNodeToken(ctx, &pb.CreateNodeTokenRequest{Name: "evil"})))
			check("get the state's passphrase", cairn.UserAdmin, cairn.CauseNeedsNodeRoot,
				errorOf(api.Cluster().PlanStateBackups(ctx, &pb.PlanStateBackupsRequest{When: "1h", Repository: "evil"})))
			check("change that passphrase", cairn.UserAdmin, cairn.CauseNeedsNodeRoot,
				errorOf(api.Cluster().PlanStateBackups(ctx, &pb.PlanStateBackupsRequest{When: "1h", Repository: "evil", NewPassphrase: true})))
			check("choose the recovery passphrase", cairn.UserAdmin, cairn.CauseNeedsNodeRoot, errorOf(api.Cluster().LockCluster(ctx, &pb.LockClusterRequest{})))
			check("replace the recovery passphrase", cairn.UserAdmin, cairn.CauseNeedsNodeRoot, errorOf(api.Cluster().ReplaceRecoveryKey(ctx, &pb.ReplaceRecoveryKeyRequest{})))
			check("lower the maximum", cairn.UserAdmin, "", errorOf(api.Snapshots().SetMaxLock(ctx, &pb.SetMaxLockRequest{MaxLockSeconds: 1})))

			if _, err := admin.Shares().DeleteShare(ctx, &pb.DeleteShareRequest{Share: "docs", Snapshots: true}); err != nil {
				t.Fatal(err)
			}
			c.reconcileReplicas()
			check("purge the deleted share", cairn.UserMember, cairn.CauseLocked, purge())
			check("delete its type", cairn.UserAdmin, cairn.CauseLocked, errorOf(api.Types().DeleteType(ctx, &pb.DeleteTypeRequest{Name: share.Type})))
			if usage := c.machine.View().Usage(cairn.DefaultProject); usage.Shares != 1 || usage.Snapshots != 1 {
				t.Errorf("the deleted share counts as %+v, want one share with one snapshot", usage)
			}
			if _, err := admin.Shares().RestoreShare(ctx, &pb.RestoreShareRequest{Share: "docs"}); err != nil {
				t.Fatal(err)
			}
			got, err := admin.Snapshots().GetSnapshot(ctx, &pb.GetSnapshotRequest{Share: "docs", Snapshot: "safe"})
			if snap := got.GetSnapshot(); err != nil || snap.GetStatus() != "available" || snap.GetLockedUntil() == "" {
				t.Errorf("the snapshot is %v: %v", snap, err)
			}
		})
	}
}

func TestRootOfNodeCreatesJoinTokenDespiteLocks(t *testing.T) {
	c, _ := newClusterWithLock(t)
	create := func(ctx context.Context) error {
		nodes := pb.NewNodeServiceClient(c.dialRaw(c.nodeByName("n2").cert, "n2")) // n2 forwards the call.
		return errs.FromStatus(errorOf(nodes.CreateNodeToken(ctx, &pb.CreateNodeTokenRequest{Name: "n4"})))
	}
	if err := create(metadata.AppendToOutgoingContext(t.Context(), LocalRootKey, "true")); err != nil {
		t.Error(err)
	}
}

func TestFullPoolNamesItsLocks(t *testing.T) {
	c, admin := newClusterWithLock(t)
	if _, err := admin.Shares().DeleteShare(t.Context(), &pb.DeleteShareRequest{Share: "docs", Snapshots: true}); err != nil {
		t.Fatal(err)
	}
	for pool := range c.machine.View().Pools() {
		c.mustApply(&fsm.ReportFill{Pool: pool.ID, Percent: 95})
	}
	health, err := admin.Cluster().GetHealth(t.Context(), &pb.GetHealthRequest{Project: "*"})
	if n := strings.Count(fmt.Sprint(health.GetConditions()), "locks retain 1 snapshot and 1 deleted share or volume in it"); err != nil || n != 1 {
		t.Errorf("%d pools name the lock, want 1: %v, %v", n, health, err)
	}
}

func TestLocksNeedUpgradedCluster(t *testing.T) {
	c := newTestClusterAtVersion(t, 1, fsm.SnapshotLocksVersion-1)
	if _, err := c.adminClient().Snapshots().GetMaxLock(t.Context(), &pb.GetMaxLockRequest{}); !errors.Is(err, cairn.ErrUpgrade) {
		t.Errorf("maximum: %v, want ErrUpgrade", err)
	}
	// A node proposes no command whose version another node lacks.
	for _, command := range []fsm.Command{
		&fsm.LockSnapshot{}, &fsm.SetMaxLock{},
		&fsm.CreateSnapshot{Snapshot: cairn.Snapshot{LockedFor: time.Hour}},
		&fsm.CreateGroupSnapshot{Snapshot: cairn.GroupSnapshot{LockedFor: time.Hour}},
		&fsm.SetSchedule{Schedule: cairn.Schedule{Lock: time.Hour}},
	} {
		if got := fsm.Version(command); got != fsm.SnapshotLocksVersion {
			t.Errorf("%T needs version %d, want %d", command, got, fsm.SnapshotLocksVersion)
		}
	}
}

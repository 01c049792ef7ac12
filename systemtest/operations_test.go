package systemtest

import (
	"context"
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// TestDisruptedOperations is a sample, on real servers, of TestOperations in chaos/virtual. The
// active node of a synchronous volume and of an unreplicated share dies before their tasks can run.
// The volume must fail over and its tasks end. Those of the share must name the node, and leave
// nothing behind when they are cancelled.
func TestDisruptedOperations(t *testing.T) {
	t.Parallel()
	v := startCluster(t, 3).createSyncVolume("db", "mirrored", 3)
	if v.serverOf(primaryIndex) == v.leaderServer() { // An election would delay the requests.
		v.runUntilAccepted("share", "promote", v.id, "--to", v.serverOf(mirrorIndex).Name)
	}
	victim, ctx := v.serverOf(primaryIndex), t.Context()
	api, err := v.API(v.leaderServer())
	v.mustSucceed(err)
	pool := victim.Name + "/" + v.awaitInSync().GetReplicas()[primaryIndex].GetPool()
	created, err := api.Shares().CreateShare(ctx, &cairnv1.CreateShareRequest{Name: "docs", Size: 8 << 20, Pool: pool})
	v.mustSucceed(err)
	_, err = api.WaitTask(ctx, created.GetTask(), nil)
	v.mustSucceed(err)
	docs, err := getShareAt(ctx, api, created.GetShare().GetId())
	v.mustSucceed(err)
	files := v.grantAccessAndConnect(docs)
	v.putFile(files, "file", []byte("data"))
	v.mustSucceed(victim.Kill())

	var tasks []*cairnv1.Task
	record := func(response interface{ GetTask() *cairnv1.Task }, err error) {
		t.Helper()
		v.mustSucceed(err)
		tasks = append(tasks, response.GetTask())
	}
	for _, id := range []string{v.id, docs.GetId()} {
		record(api.Snapshots().CreateSnapshot(ctx, &cairnv1.CreateSnapshotRequest{Share: id, Name: "new"}))
	}
	record(api.Shares().ResizeShare(ctx, &cairnv1.ResizeShareRequest{Share: docs.GetId(), Size: 16 << 20}))
	v.awaitWrites()
	for _, task := range tasks {
		mustWait := task.GetShare() == docs.GetId()
		v.waitUntil(syncTimeout, "the task to end or to name the node", func(ctx context.Context) (bool, error) {
			response, err := api.Tasks().GetTask(ctx, &cairnv1.GetTaskRequest{Id: task.GetId()})
			if err != nil {
				return false, err
			}
			now := response.GetTask()
			if mustWait && strings.Contains(now.GetWaitsFor(), victim.Name+" (down)") || !mustWait && now.GetState() != string(cairn.TaskRunning) {
				return true, nil
			}
			return false, fmt.Errorf("task: %v", now)
		})
		if mustWait {
			v.mustRun(nil, "task", "cancel", task.GetId())
		}
	}

	v.mustSucceed(v.Revive(ctx, victim))
	v.expectHealthy()
	v.waitUntil(syncTimeout, "the share to be as before", func(ctx context.Context) (bool, error) {
		s, err := getShareAt(ctx, api, docs.GetId())
		return err == nil && s.GetSize() == docs.GetSize() && s.GetFault() == nil && s.GetReplicas()[0].GetSettled(), err
	})
	if left, err := filepath.Glob(filepath.Join(v.replicaDir(docs.GetReplicas()[0]), "snapshots/*")); err != nil || len(left) > 0 {
		t.Errorf("snapshots of the share: %v, %v", left, err)
	}
	if got := string(v.getFile(files, "file")); got != "data" {
		t.Errorf("the file contains %q", got)
	}
}

package systemtest

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// TestDivergedDataIsPreserved kills an active replica that has unreplicated data. `cairn why`
// reports that the share waits for a manual failover. After the failover, the data is listed as a
// diverged snapshot, which can be copied to a new share, and deleted even after its disk is lost.
func TestDivergedDataIsPreserved(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	// The one-hour interval prevents automatic syncs during the test.
	s := c.createShareWithFailoverPolicy("manual", "1h", "docs", "1GiB", 2)
	old := s.activeServer()
	s.writeFile("alone", "only on "+old.Name)
	s.mustSucceed(old.Kill())
	s.waitUntil(30*time.Second, "an explanation", func(ctx context.Context) (bool, error) {
		api, err := s.API()
		if err != nil {
			return false, err
		}
		why, err := api.Cluster().Why(ctx, &cairnv1.WhyRequest{Resource: "share/docs"})
		return why.GetSummary() == "share docs waits for a failover: its type requires a manual failover", err
	})
	s.mustRun(nil, "share", "promote", "docs", "--force", "--yes")
	s.mustSucceed(old.Start())
	var name string
	s.waitUntil(60*time.Second, "a diverged snapshot", func(ctx context.Context) (bool, error) {
		diverged, err := s.listDivergedSnapshots(ctx)
		if len(diverged) != 1 {
			return false, fmt.Errorf("diverged snapshots %v: %w", diverged, err)
		}
		name = diverged[0].GetName()
		return err == nil, err
	})
	s.awaitReplicasInSync(2)
	var rescued cairnv1.Share
	s.mustRun(&rescued, "share", "create", "rescued", "--from-snapshot", "docs/"+name, "--type", "copies")
	s.mustRun(nil, "access", "allow", "rescued", "ip", "127.0.0.0/8", "rw")
	files := s.newDAVClient(rescued.GetLocations(), "", "")
	if got, err := readDAVFile(t.Context(), files, "alone"); err != nil || string(got) != "only on "+old.Name {
		t.Errorf("the copy reads %q (%v)", got, err)
	}
	s.mustRun(nil, "share", "delete", "rescued", "--yes")
	s.mustSucceed(errors.Join(old.Kill(), os.Rename(old.PoolDir(), old.PoolDir()+".lost"), os.Mkdir(old.PoolDir(), 0o700), old.Start()))
	s.waitUntil(60*time.Second, "a replacement of the disk to name the snapshot", func(context.Context) (bool, error) {
		return strings.Contains(s.runCLI("pool", "replace", old.Name+"/data").stderr, "lost, so delete them afterwards: default/docs/"+name), nil
	})
	s.mustRun(nil, "pool", "replace", old.Name+"/data", "--yes")
	s.mustRun(nil, "snapshot", "delete", "docs", name)
	if diverged, err := s.listDivergedSnapshots(t.Context()); err != nil || len(diverged) != 0 {
		t.Errorf("diverged snapshots after the deletion = %v (%v), want none", diverged, err)
	}
}

func (s *replicatedShare) listDivergedSnapshots(ctx context.Context) ([]*cairnv1.Snapshot, error) {
	api, err := s.API()
	if err != nil {
		return nil, err
	}
	response, err := api.Replicas().ListReplicas(ctx, &cairnv1.ListReplicasRequest{Share: s.name})
	return response.GetDiverged(), err
}

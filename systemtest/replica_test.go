package systemtest

import (
	"context"
	"fmt"
	"net/http"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cairn-storage/cairn/chaos/dav"
	"github.com/cairn-storage/cairn/chaos/local"
	"github.com/cairn-storage/cairn/rpc/client"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// replicatedShare is a share with replicas, and the password of a user who may write to it on any
// node.
type replicatedShare struct {
	*cluster
	name     string
	password string
}

// createReplicatedShare creates a share with the given number of replicas and waits until all are
// in sync.
func (c *cluster) createReplicatedShare(name string, replicas int) *replicatedShare {
	c.t.Helper()
	return c.createShareWithFailoverPolicy("auto", "300ms", name, "1GiB", replicas)
}

// createShareWithFailoverPolicy is like createReplicatedShare, but takes the failover policy,
// replication interval and size.
func (c *cluster) createShareWithFailoverPolicy(failover, interval, name, size string, replicas int) *replicatedShare {
	c.t.Helper()
	return c.createShareWithReplicationType("dr", failover, interval, name, size, replicas)
}

// createShareWithReplicationType is like createShareWithFailoverPolicy, but also takes the
// replication type.
func (c *cluster) createShareWithReplicationType(replication, failover, interval, name, size string, replicas int) *replicatedShare {
	c.t.Helper()
	c.mustRun(nil, "type", "create", "copies", "--spec", "replication_type="+replication, "--spec", "failover="+failover, "--spec", "snapshot_support=true",
		"--spec", "create_share_from_snapshot_support=true", "--spec", "revert_to_snapshot_support=true", "--spec", "cairn:replication_interval="+interval)
	c.mustRun(nil, "share", "create", name, "--size", size, "--type", "copies", "--replicas", fmt.Sprint(replicas))
	var access cairnv1.AllowAccessResponse
	c.mustRun(&access, "access", "allow", name, "user", "tester", "rw")
	s := &replicatedShare{c, name, access.GetPassword().GetPassword()}
	s.awaitReplicasInSync(replicas)
	return s
}

// awaitReplicasInSync waits until exactly the given number of replicas are active or in sync.
func (s *replicatedShare) awaitReplicasInSync(replicas int) {
	s.t.Helper()
	s.waitUntil(30*time.Second, "all replicas in sync", func(ctx context.Context) (bool, error) {
		good, states := 0, []string{}
		share, err := s.getShare(ctx)
		for _, r := range share.GetReplicas() {
			states = append(states, r.GetNode()+" "+r.GetState()+" "+r.GetFault().GetMessage())
			if r.GetState() != "out_of_sync" {
				good++
			}
		}
		if good != replicas && err == nil {
			err = fmt.Errorf("%s", strings.Join(states, ", "))
		}
		return good == replicas, err
	})
}

func (s *replicatedShare) getShare(ctx context.Context) (*cairnv1.Share, error) {
	api, err := s.API()
	if err != nil {
		return nil, err
	}
	return getShareAt(ctx, api, s.name)
}

// getShareAt fetches a share through the given API client.
func getShareAt(ctx context.Context, api *client.Client, share string) (*cairnv1.Share, error) {
	response, err := api.Shares().GetShare(ctx, &cairnv1.GetShareRequest{Share: share})
	return response.GetShare(), err
}

// activeServer returns the server that hosts the active replica.
func (s *replicatedShare) activeServer() *local.Server {
	s.t.Helper()
	share, err := s.getShare(s.t.Context())
	s.mustSucceed(err)
	return s.Server(share.GetReplicas()[0].GetNode())
}

// dialActiveReplica returns a WebDAV client for the share's current location.
func (s *replicatedShare) dialActiveReplica(ctx context.Context) (*dav.Client, error) {
	share, err := s.getShare(ctx)
	if err != nil {
		return nil, err
	}
	if len(share.GetLocations()) == 0 {
		return nil, fmt.Errorf("share %s has no export location", s.name)
	}
	return s.dialURL(share.GetLocations()[0].GetUrl())
}

// dialURL returns a client that gives up soon, so that a caller can retry at another location.
func (s *replicatedShare) dialURL(url string) (*dav.Client, error) {
	return s.dialWithTimeout(url, 2*time.Second)
}

func (s *replicatedShare) dialWithTimeout(url string, timeout time.Duration) (*dav.Client, error) {
	ca, err := s.CA()
	if err != nil {
		return nil, err
	}
	return dav.New(dav.Config{URL: url, CA: ca, User: "tester", Password: s.password, Connections: 2, Timeout: timeout})
}

// writeFile retries writing a file at the share's current location until it succeeds, and returns
// the elapsed time.
func (s *replicatedShare) writeFile(name, content string) time.Duration {
	s.t.Helper()
	startedAt := time.Now()
	s.waitUntil(30*time.Second, "a write of "+name, func(ctx context.Context) (bool, error) {
		files, err := s.dialActiveReplica(ctx)
		if err != nil {
			return false, err
		}
		defer files.Close()
		err = files.Put(ctx, name, strings.NewReader(content), int64(len(content)))
		return err == nil, err
	})
	return time.Since(startedAt)
}

// expectFile checks the content of a file at the share's current location.
func (s *replicatedShare) expectFile(name, content string) {
	s.t.Helper()
	share, err := s.getShare(s.t.Context())
	s.mustSucceed(err)
	if len(share.GetLocations()) == 0 {
		s.t.Fatalf("share %s has no export location", s.name)
	}
	// The first response must be right, so this waits for it instead of retrying.
	files, err := s.dialWithTimeout(share.GetLocations()[0].GetUrl(), 30*time.Second)
	s.mustSucceed(err)
	defer files.Close()
	if got, err := readDAVFile(s.t.Context(), files, name); err != nil || string(got) != content {
		s.t.Errorf("%s reads %q (%v), want %q", name, got, err, content)
	}
}

// awaitNoReplicationLag waits until the in-sync standbys have all data that was written before the
// call. A reported lag of zero bytes may be outdated. Each standby must therefore also report a
// full sync that is more recent than the start of the call.
func (s *replicatedShare) awaitNoReplicationLag() {
	s.t.Helper()
	startedAt := time.Now()
	s.waitUntil(20*time.Second, "standbys without lag", func(ctx context.Context) (bool, error) {
		api, err := s.API()
		if err != nil {
			return false, err
		}
		response, err := api.Replicas().ListReplicas(ctx, &cairnv1.ListReplicasRequest{Share: s.name})
		for _, r := range response.GetReplicas() {
			state, lag := r.GetReplica().GetState(), time.Duration(r.GetLagMs())*time.Millisecond
			if state == "in_sync" && (lag < 0 || lag > time.Since(startedAt) || r.GetLagBytes() != 0) {
				return false, fmt.Errorf("%v", r)
			}
		}
		return err == nil, err
	})
}

// lockedDocument is a file on which an editor holds a WebDAV lock. The lock must survive promotions
// and failovers.
type lockedDocument struct {
	*replicatedShare
	token string
}

func (s *replicatedShare) lockDocument() lockedDocument {
	s.t.Helper()
	files, err := s.dialActiveReplica(s.t.Context())
	s.mustSucceed(err)
	defer files.Close()
	token, err := files.Lock(s.t.Context(), "document", time.Hour)
	s.mustSucceed(err)
	return lockedDocument{s, token}
}

// saveWithLock writes the document with the lock token. It fails the test if a client without the
// token can write, or if the server has forgotten the lock.
func (d lockedDocument) saveWithLock(content string) {
	d.t.Helper()
	d.waitUntil(30*time.Second, "a response to a write of the locked document", func(ctx context.Context) (bool, error) {
		files, err := d.dialActiveReplica(ctx)
		if err != nil {
			return false, err
		}
		defer files.Close()
		if err := files.Put(ctx, "document", strings.NewReader("other"), 5); dav.StatusOf(err) != http.StatusLocked {
			return err == nil, err
		}
		err = files.PutLocked(ctx, "document", d.token, strings.NewReader(content), int64(len(content)))
		return err == nil || dav.StatusOf(err) == http.StatusPreconditionFailed, err
	})
	d.expectFile("document", content)
}

// TestSyncedDataSurvivesPromotionAndFailover moves the active role by promotions and by kill -9 of
// its node. Synced data must survive, the old node preserves unsynced data and rejoins
// automatically, and a client's WebDAV lock stays valid.
func TestSyncedDataSurvivesPromotionAndFailover(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	s := c.createReplicatedShare("docs", 3)
	s.writeFile("planned", "one")
	open := s.lockDocument()
	for range 3 { // Each promotion moves the active role to another node.
		from := s.activeServer().Name
		s.mustRun(nil, "share", "promote", "docs")
		if s.activeServer().Name == from {
			t.Fatalf("the share did not leave %s", from)
		}
		s.expectFile("planned", "one")
		open.saveWithLock("on " + s.activeServer().Name)
	}
	s.writeFile("synced", "two")
	s.awaitNoReplicationLag()
	old := s.activeServer()
	s.mustSucceed(old.Kill())
	took := s.writeFile("after", "three")
	t.Logf("kill -9 of the active replica's node to the next write: %s", took.Round(time.Millisecond))
	if s.activeServer().Name == old.Name {
		t.Error("the active replica is still on the killed node")
	}
	s.expectFile("synced", "two")
	open.saveWithLock("after a failover")
	s.mustSucceed(old.Start())
	s.awaitReplicasInSync(3)
	s.awaitNoReplicationLag()
	s.mustRun(nil, "share", "promote", "docs", "--to", old.Name)
	s.expectFile("after", "three")
	s.mustSucceed(old.Kill())
	s.mustSucceed(old.Start())
	open.saveWithLock("after a restart")
}

// TestSuspendedActiveReplicaIsFenced suspends the active replica's server for longer than its
// lease, so that another node takes over. After the server resumes, it must reject writes to its
// URL or forward them to the new active replica.
func TestSuspendedActiveReplicaIsFenced(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	s := c.createReplicatedShare("docs", 2)
	s.writeFile("synced", "one")
	s.awaitNoReplicationLag()
	old := s.activeServer()
	share, err := s.getShare(t.Context())
	s.mustSucceed(err)
	stale, err := s.dialURL(share.GetLocations()[0].GetUrl())
	s.mustSucceed(err)
	defer stale.Close()
	s.mustSucceed(old.Signal(syscall.SIGSTOP))
	s.writeFile("elsewhere", "two")
	s.mustSucceed(old.Signal(syscall.SIGCONT))
	var accepted []string
	for i := range 20 {
		name := fmt.Sprint("late-", i)
		if stale.Put(t.Context(), name, strings.NewReader("x"), 1) == nil {
			accepted = append(accepted, name)
		}
	}
	s.expectFile("elsewhere", "two")
	for _, name := range accepted {
		s.expectFile(name, "x") // A missing file means that the write went to the old replica.
	}
	s.awaitReplicasInSync(2)
}

// TestDrainPromotesStandby checks that draining a node hands its active role to a standby.
func TestDrainPromotesStandby(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	s := c.createReplicatedShare("docs", 2)
	s.writeFile("file", "one")
	host := s.activeServer()
	s.mustRun(nil, "node", "drain", host.Name)
	s.waitUntil(30*time.Second, "the active replica to leave the draining node", func(ctx context.Context) (bool, error) {
		share, err := s.getShare(ctx)
		return err == nil && share.GetReplicas()[0].GetNode() != host.Name && share.GetTask().GetState() == "succeeded", err
	})
	s.expectFile("file", "one")
}

package systemtest

import (
	"context"
	"fmt"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cairn-storage/cairn/chaos/validate"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// TestGroupSnapshotPreservesWriteOrder writes numbered files round-robin to three shares on three
// nodes, each file only after the previous one was acknowledged. If a group snapshot contains a
// file, it must contain all earlier files, even if the coordinating node was killed meanwhile.
func TestGroupSnapshotPreservesWriteOrder(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	var members []share
	create, nodes := []string{"group", "create", "shop"}, map[string]bool{}
	for _, name := range []string{"docs", "media", "logs"} {
		s := c.createShare(name, "1GiB")
		members, create = append(members, s), append(create, "--member", name)
		nodes[s.GetReplicas()[0].GetNode()] = true
	}
	if len(nodes) < 3 {
		t.Fatalf("the members are on nodes %v, want three different nodes", nodes)
	}
	c.mustRun(nil, create...)
	acknowledged, awaitWrites, stop := c.writeRoundRobin(members)
	for round := range 3 {
		awaitWrites(10)
		var snap cairnv1.GroupSnapshot
		c.mustRun(&snap, "group", "snapshot", "create", "shop", "--name", fmt.Sprint("round-", round))
		t.Logf("round %d: writes were quiesced for %d µs", round, snap.GetHeldUs())
	}
	coordinator := c.activeServer(members[0])
	for round := range 4 { // The first member's node coordinates the snapshots.
		awaitWrites(10)
		killed := make(chan error)
		time.AfterFunc(time.Duration(round)*15*time.Millisecond, func() { killed <- coordinator.Kill() })
		o := c.runCLI("group", "snapshot", "create", "shop", "--name", fmt.Sprint("killed-", round), "--timeout", "20s")
		c.mustSucceed(<-killed)
		t.Logf("killed in round %d: exit %d %s", round, o.code, o.stderr)
		c.mustSucceed(c.Revive(t.Context(), coordinator))
	}
	c.waitUntil(time.Minute, "all group snapshots to succeed or fail", func(context.Context) (bool, error) {
		return !strings.Contains(c.runCLI("group", "snapshot", "list", "shop").stdout, "creating"), nil
	})
	awaitWrites(10)
	c.mustRun(nil, "group", "snapshot", "create", "shop", "--name", "last")
	awaitWrites(10)
	stop()
	c.mustRun(nil, "group", "snapshot", "revert", "shop", "last", "--yes")
	c.mustRun(nil, "group", "create", "copy", "--from-snapshot", "shop/last")
	for _, name := range []string{"copy-docs", "copy-media", "copy-logs"} {
		c.mustRun(nil, "share", "show", name)
	}
	c.mustRun(nil, "group", "delete", "copy", "--with-members", "--yes")
	if newest := c.verifyWriteOrder(members); newest == 0 || newest >= acknowledged.Load() {
		t.Errorf("the snapshot has %d of %d files", newest, acknowledged.Load())
	}
	c.mustRun(nil, "group", "delete", "shop", "--with-members", "--snapshots", "--yes")
	// Snapshots that the kills interrupted must leave nothing behind.
	c.mustSucceed(c.AwaitEmptyPools(t.Context()))
}

// writeRoundRobin writes numbered files to the shares in rotation until stop is called. It writes
// each file only after the previous one was acknowledged. awaitWrites waits for the given number of
// further writes.
func (c *cluster) writeRoundRobin(members []share) (acknowledged *atomic.Int64, awaitWrites func(more int64), stop func()) {
	writing, cancel := context.WithCancel(c.t.Context())
	acknowledged = new(atomic.Int64)
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		for n := 1; writing.Err() == nil; {
			// After an error, retry the same file, as an application would.
			if members[n%len(members)].files.Put(writing, strconv.Itoa(n), strings.NewReader("x"), 1) == nil {
				acknowledged.Store(int64(n))
				n++
			}
		}
	}()
	stop = func() { cancel(); <-ended }
	c.t.Cleanup(stop)
	return acknowledged, func(more int64) {
		until := acknowledged.Load() + more
		c.waitUntil(time.Minute, "writes", func(context.Context) (bool, error) { return acknowledged.Load() >= until, nil })
	}, stop
}

// verifyWriteOrder returns the highest file number in the shares, and fails the test if an earlier
// file is missing.
func (c *cluster) verifyWriteOrder(members []share) int64 {
	c.t.Helper()
	var records []int64
	for _, s := range members {
		tree, err := s.files.List(c.t.Context())
		c.mustSucceed(err)
		for name := range tree.Files {
			n, err := strconv.ParseInt(name, 10, 64)
			c.mustSucceed(err)
			records = append(records, n)
		}
	}
	newest, err := validate.InOrder(records)
	c.mustSucceed(err)
	return newest
}

// TestGroupPromotionLosesNoWrites promotes all members of a group together while a client writes,
// and checks that no write is lost. It also checks that a new schedule takes a group snapshot
// immediately.
func TestGroupPromotionLosesNoWrites(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 2)
	members := []share{c.createShare("docs", "1GiB"), c.createShare("media", "1GiB")}
	for _, name := range []string{"docs", "media"} {
		c.mustRun(nil, "replica", "add", name)
	}
	c.mustRun(nil, "group", "create", "shop", "--member", "docs", "--member", "media")
	acknowledged, awaitWrites, stop := c.writeRoundRobin(members)
	for _, server := range c.Servers() {
		awaitWrites(20)
		var promoted cairnv1.PromoteGroupResponse
		c.mustRun(&promoted, "group", "promote", "shop", "--to", server.Name)
		t.Logf("to %s: %d members promoted after %d writes", server.Name, len(promoted.GetMembers()), acknowledged.Load())
		for _, name := range []string{"docs", "media"} {
			var now cairnv1.Share
			c.mustRun(&now, "share", "show", name)
			if node := now.GetReplicas()[0].GetNode(); node != server.Name {
				t.Errorf("%s is served by %s, not by %s", name, node, server.Name)
			}
		}
	}
	awaitWrites(20)
	stop()
	if newest := c.verifyWriteOrder(members); newest < acknowledged.Load() {
		t.Errorf("the members have %d of %d files", newest, acknowledged.Load())
	}
	c.mustRun(nil, "schedule", "set", "group/shop", "1h", "--keep", "2")
	c.waitUntil(time.Minute, "a scheduled group snapshot", func(context.Context) (bool, error) {
		return strings.Contains(c.runCLI("group", "snapshot", "list", "shop").stdout, "group-"), nil
	})
}

// TestGroupFailsOverToCommonSnapshot kills the node that serves all members of a group. The members
// must resume from the same group snapshot, and newer writes must be preserved as diverged
// snapshots.
func TestGroupFailsOverToCommonSnapshot(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	c.mustRun(nil, "type", "create", "ha", "--spec", "replication_type=dr", "--spec", "failover=auto", "--spec", "snapshot_support=true", "--spec", "cairn:replication_interval=500ms")
	create := []string{"group", "create", "shop"}
	for _, name := range []string{"docs", "media"} {
		c.mustRun(nil, "share", "create", name, "--size", "1GiB", "--type", "ha", "--replicas", "3")
		c.mustRun(nil, "access", "allow", name, "ip", "127.0.0.0/8", "rw")
		create = append(create, "--member", name)
	}
	openMembers := func() (members []share) {
		for _, name := range []string{"docs", "media"} {
			var now cairnv1.Share
			c.mustRun(&now, "share", "show", name)
			members = append(members, share{&now, c.newDAVClient(now.GetLocations(), "", "")})
		}
		return members
	}
	c.mustRun(nil, create...)
	c.mustRun(nil, "group", "set", "shop", "--failover", "snapshot")
	victim := c.pickFollower(c.Servers())
	if o := c.runCLI("group", "promote", "shop", "--to", victim.Name); o.code != 0 && !strings.Contains(o.stderr, "already") {
		t.Fatal(o.stderr)
	}
	acknowledged, awaitWrites, stop := c.writeRoundRobin(openMembers())
	awaitWrites(20)
	c.mustRun(nil, "group", "snapshot", "create", "shop", "--name", "common")
	ackedAtSnapshot := acknowledged.Load()
	awaitWrites(200)
	c.mustSucceed(victim.Kill())
	stop()
	c.waitUntil(time.Minute, "members that are served elsewhere", func(context.Context) (bool, error) {
		for _, name := range []string{"docs", "media"} {
			if o := c.runCLI("replica", "list", name, "--diverged", "-o", "name"); o.code != 0 || !strings.Contains(o.stdout, "snapshot/") {
				return false, nil
			}
			// Each member first preserves its newer data, then reverts, and only then is exported.
			var now cairnv1.Share
			if c.mustRun(&now, "share", "show", name); len(now.GetLocations()) == 0 {
				return false, nil
			}
		}
		return true, nil
	})
	if newest := c.verifyWriteOrder(openMembers()); newest > ackedAtSnapshot+1 || newest < 20 {
		t.Errorf("the members resume from file %d; %d were acknowledged when the snapshot completed", newest, ackedAtSnapshot)
	}
}

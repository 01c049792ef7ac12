package systemtest

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/chaos/local"
	"github.com/cairn-storage/cairn/drivers/dir"
	nbd "github.com/cairn-storage/cairn/drivers/nbd/client"
	"github.com/cairn-storage/cairn/internal/testkit/blockwriter"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

const fastInterval = "cairn:replication_interval=300ms"

func (c *cluster) createVolumeType(name string, specs ...string) {
	c.t.Helper()
	args := []string{"type", "create", name, "--format", "block", "--spec", "snapshot_support=true", "--spec", fastInterval}
	for _, spec := range specs {
		args = append(args, "--spec", spec)
	}
	c.mustRun(nil, args...)
}

// TestRetypeConvertsAttachedVolume converts a volume in each direction under a writer. A second
// connection, which never reconnects, must stay open unless its server is killed.
func TestRetypeConvertsAttachedVolume(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	c.createVolumeType("dr", "replication_type=dr")
	c.createVolumeType("strict", "replication_type=sync", "failover=auto", "min_copies=3")
	v := c.createSyncVolume("db", "volume", 1)
	v.createSnapshot("plain")
	connection := v.dial()
	v.replicas = 3
	v.runStep("unreplicated to synchronous", func(v *syncVolume) { v.retype("mirrored"); v.expectOpen(connection) })
	v.runStep("raise min_copies", func(v *syncVolume) { v.createSnapshot("mirrored"); v.retype("strict") })
	v.runStep("to asynchronous and back", func(v *syncVolume) {
		v.retype("dr")
		v.awaitWrites()
		v.awaitInSync()
		v.awaitObjects("mirror-*", 0)
		v.createSnapshot("dr")
		v.retype("mirrored")
		v.expectOpen(connection)
		v.awaitObjects("*/snapshots/sync-*", 0)
	})
	v.runStep("kill the primary", func(v *syncVolume) {
		v.writeWithout(v.serverOf(primaryIndex))
		v.writer.TakeReplays() // The relay still had the verifier of the unreplicated volume.
	})
	v.replicas = 1
	v.runStep("to unreplicated", func(v *syncVolume) {
		connection := v.dial()
		v.retype("volume")
		v.expectOpen(connection)
		v.awaitObjects("mirror-*", 0)
	})
	for _, step := range []struct {
		to       string
		replicas int
	}{{"mirrored", 3}, {"volume", 1}} {
		active := v.serverOf(primaryIndex)
		v.replicas = step.replicas
		v.runStep("kill during the retype to "+step.to, func(v *syncVolume) {
			v.mustRun(nil, "volume", "set", v.name, "--type", step.to)
			v.mustSucceed(errors.Join(active.Kill(), active.Start()))
			v.awaitWrites()
			v.writer.TakeReplays()
		})
	}
	v.expectNoOrphans()
}

// retype changes the volume's type, and waits for the task.
func (v *syncVolume) retype(name string) {
	v.t.Helper()
	api, err := v.API()
	v.mustSucceed(err)
	response, err := api.Shares().RetypeShare(v.t.Context(), &cairnv1.RetypeShareRequest{Share: v.id, Type: name})
	v.mustSucceed(err)
	if warnings := response.GetTask().GetWarnings(); (len(warnings) > 0) != (name == "dr") {
		v.t.Errorf("the retype to %s has the warnings %q", name, warnings)
	}
	v.mustRun(nil, "task", "wait", response.GetTask().GetId())
}

func (v *syncVolume) expectOpen(connection *nbd.Client) {
	v.t.Helper()
	v.mustSucceed(connection.Conn().SetDeadline(time.Now().Add(syncTimeout)))
	header := make([]byte, nbd.ReplySize)
	_, err := connection.Conn().Write(nbd.Request{Command: nbd.Flush}.Append(nil))
	if err == nil {
		_, err = io.ReadFull(connection.Conn(), header)
	}
	if reply, parseErr := nbd.ParseReply(header); err != nil || parseErr != nil || reply.Error != 0 {
		v.t.Errorf("flush on a connection from before the retype: %+v, %v", reply, errors.Join(err, parseErr))
	}
}

// awaitObjects waits until at most limit paths in all pools match a pattern.
func (c *cluster) awaitObjects(pattern string, limit int) {
	c.t.Helper()
	c.waitUntil(syncTimeout, "the removal of "+pattern, func(context.Context) (bool, error) {
		var all []string
		for _, s := range c.Servers() {
			found, _ := filepath.Glob(filepath.Join(s.PoolDir(), pattern)) // The pattern is valid.
			all = append(all, found...)
		}
		if len(all) > limit {
			return false, fmt.Errorf("found %v", all)
		}
		return true, nil
	})
}

// TestRestoreIntoSyncVolume restores a backup as a synchronous volume and over one. Each replica
// must have the data, also if the primary is killed meanwhile.
func TestRestoreIntoSyncVolume(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	if err := c.AddRepository(t.Context()); errors.Is(err, cairn.ErrNotSupported) {
		t.Skip("needs restic: apt-get install restic")
	} else {
		c.mustSucceed(err)
	}
	c.mustSucceed(c.Start(t.Context(), 3))
	v := c.createSyncVolume("db", "mirrored", 3)
	var backup cairnv1.Backup
	want := v.observeCopy(func() { v.mustRun(&backup, "backup", "create", "volume/db", "--to", local.Repository) })
	v.awaitWrites()
	v.createSnapshot("later")
	v.mustSucceed(v.writer.Close())
	v.mustRun(nil, "volume", "detach", "db", "--host", "web1")
	api, err := c.API()
	c.mustSucceed(err)
	restore := func(request *cairnv1.RestoreBackupRequest) {
		request.Repository, request.Id, request.NoWait = local.Repository, backup.GetId(), true
		response, err := api.Backups().RestoreBackup(t.Context(), request)
		c.mustSucceed(err)
		target := &syncVolume{cluster: c, id: response.GetShare().GetId()}
		copying := target.awaitVolume("the first attempt", func(volume *cairnv1.Share) error {
			if task := volume.GetTask(); task.GetState() == "running" && task.GetStep() != "copying" {
				return fmt.Errorf("task %v", task)
			}
			return nil
		})
		primary := c.Server(copying.GetReplicas()[primaryIndex].GetNode())
		c.mustSucceed(errors.Join(primary.Kill(), primary.Start()))
		c.mustRun(nil, "task", "wait", response.GetTask().GetId())
	}
	restore(&cairnv1.RestoreBackupRequest{Name: "restored"})
	v.expectCopy("restored", 3, want)
	restore(&cairnv1.RestoreBackupRequest{Overwrite: v.id})
	v.expectEqualReplicas(want)
}

// TestAsyncStandbyOfSyncVolume checks that an asynchronous standby follows through its own restart
// and a failover, and that it takes over from its sync point when all members are gone.
func TestAsyncStandbyOfSyncVolume(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 5)
	c.createVolumeType("pair", "replication_type=sync", "failover=auto", "min_copies=1")
	v := c.createSyncVolume("db", "pair", 2)
	v.createSnapshot("before")
	var standby cairnv1.ReplicaSync
	v.mustRun(&standby, "replica", "add", "volume/db", "--async")
	v.replicas++
	replica := standby.GetReplica()
	server := c.Server(replica.GetNode())
	v.createSnapshot("after")
	v.awaitStandby(replica)
	v.writeWithout(server)
	v.awaitStandby(replica)
	v.writeWithout(v.serverOf(primaryIndex))
	before := v.awaitStandby(replica)
	c.awaitObjects("*/snapshots/sync-*", 4)
	if o := v.runCLI("replica", "list", v.id); !strings.Contains(o.stdout, "in_sync (async)") || !strings.Contains(o.stdout, "LAG") {
		t.Errorf("replica list does not show the standby with its lag:\n%s", o.stdout)
	}

	v.awaitWrites()
	members := v.awaitInSync().GetReplicas()
	var after blockwriter.History
	v.mustSucceed(v.writer.WhilePaused(t.Context(), func(h blockwriter.History) (err error) {
		after = h
		for _, r := range members {
			if !r.GetAsync() {
				err = errors.Join(err, c.Server(r.GetNode()).Kill())
			}
		}
		return err
	}))
	v.mustSucceed(v.writer.Close())
	c.waitUntil(syncTimeout, "the forced promotion", func(context.Context) (bool, error) {
		o := v.runCLI("share", "promote", v.id, "--force", "--to", server.Name, "--yes")
		if o.code != 0 {
			return false, errors.New(o.stderr)
		}
		return true, nil
	})
	image, err := readLiveData(v.replicaDir(replica))
	v.mustSucceed(errors.Join(err, expectedImage{before, after, v.writer.Size()}.check(image)))
}

// awaitStandby pauses the writer until the standby has all its writes and snapshots.
func (v *syncVolume) awaitStandby(standby *cairnv1.Replica) (history blockwriter.History) {
	v.t.Helper()
	v.awaitWrites()
	v.mustSucceed(v.writer.WhilePaused(v.t.Context(), func(h blockwriter.History) error {
		history = h
		paused := time.Now()
		v.waitUntil(syncTimeout, "the standby to catch up", func(ctx context.Context) (bool, error) {
			api, err := v.API()
			if err != nil {
				return false, err
			}
			elapsed := time.Since(paused)
			list, err := api.Replicas().ListReplicas(ctx, &cairnv1.ListReplicasRequest{Share: v.id})
			for _, r := range list.GetReplicas() {
				if r.GetReplica().GetAsync() && r.GetLagMs() >= 0 && r.GetLagMs() < elapsed.Milliseconds() {
					return true, nil
				}
			}
			return false, errors.Join(err, fmt.Errorf("replicas: %v", list))
		})
		image, err := os.ReadFile(filepath.Join(v.replicaDir(standby), "data/disk"))
		err = errors.Join(err, expectedImage{h, h, v.writer.Size()}.check(image))
		for id, want := range v.snapshots {
			image, readErr := dir.ReadVolumeSnapshot(filepath.Join(v.replicaDir(standby), "snapshots", id))
			err = errors.Join(err, readErr, want.check(image))
		}
		return err
	}))
	return history
}

package systemtest

import (
	"testing"
	"time"
)

// TestRateLimitOfMirroredShare has a limit at which no write ends, so only a wrong result is early.
func TestRateLimitOfMirroredShare(t *testing.T) {
	t.Parallel()
	withVolumeShares(t, 3, func(c *volumeShareCluster) {
		c.runCLI("type", "create", "plain", "--spec", "total_iops_sec=100").expectFailure(t, exitUsage, "replication_type=sync")
		c.mustRun(nil, "type", "create", "slow", "--spec", "replication_type=sync", "--spec", "failover=auto", "--spec", "default_replicas=3",
			"--spec", "snapshot_support=true", "--spec", "total_bytes_sec=1GiB")
		s := c.create("team", "share", "create", "team", "--size", "400MiB", "--type", "slow", "--proto", "nfs")
		s.state.awaitReplicasInSync(3)
		client := c.mount(s.location, "client")
		file, err := client.Open(c.ctx, "database")
		c.mustSucceed(err)

		c.mustRun(nil, "type", "set", "slow", "--spec", "total_bytes_sec=1")
		stop, written := make(chan struct{}), make(chan error)
		go func() {
			for {
				err := file.WriteAt(c.ctx, []byte("data"), 0)
				select {
				case written <- err:
				case <-stop:
					return
				}
			}
		}()
		defer close(stop)
		awaitThrottle := func() {
			for {
				select {
				case err := <-written:
					c.mustSucceed(err) // The client's context ends a share that stays unlimited.
				case <-time.After(3 * time.Second):
					return
				}
			}
		}
		awaitThrottle()
		c.mustRun(nil, "snapshot", "create", "team", "throttled")
		awaitThrottle()
		c.mustRun(nil, "share", "promote", "team")
		awaitThrottle()
		c.mustRun(nil, "type", "set", "slow", "--spec", "total_bytes_sec=1GiB")
		for range 10 {
			c.mustSucceed(<-written)
		}
	})
}

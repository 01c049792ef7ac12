package main

import (
	"context"
	"errors"
	"fmt"
	"maps"
)

// minTrafficOps is how many operations on the share must complete before and after the kill.
const minTrafficOps = 200

// killLeader kills the Raft leader while clients use the share. No request may fail.
func (d *demo) killLeader(ctx context.Context) (string, error) {
	if err := d.moveLeadershipOffShareServer(ctx); err != nil {
		return "", err
	}
	t, err := startTraffic(ctx, d.files, d.current, "traffic")
	if err != nil {
		return "", err
	}
	t.waitForOperations(minTrafficOps)
	d.failover, err = d.cluster.KillLeader(ctx, shareName)
	if err == nil {
		t.waitForOperations(minTrafficOps)
	}
	if failed := t.stopAndWait(); err == nil {
		err = failed
	}
	if err != nil {
		return "", err
	}
	maps.Copy(d.current, t.written)
	return fmt.Sprintf("process of %s killed; %s had the first committed write after %s (%d attempts before)\nthe share meanwhile: %d reads and %d writes, none failed, the slowest took %s",
		d.failover.Old.Name, d.failover.New.Name, roundDuration(d.failover.Took), d.failover.Attempts, t.reads, t.writes, roundDuration(t.slowest)), nil
}

// moveLeadershipOffShareServer transfers Raft leadership away from the server that hosts the share.
// The demo is about to kill the leader to test only metadata failover, and the share's single
// replica must stay available.
func (d *demo) moveLeadershipOffShareServer(ctx context.Context) error {
	host, err := d.findShareServer(ctx)
	if err != nil {
		return err
	}
	leader, err := d.cluster.Leader(ctx)
	if err != nil || leader != host {
		return err
	}
	d.printf("        %s is the leader and serves the share, so leadership is transferred first", host.Name)
	for _, other := range d.cluster.Servers() {
		if other != host {
			return d.runCLI(ctx, nil, "cluster", "leader", "transfer", other.Name)
		}
	}
	return errors.New("there is no other server")
}

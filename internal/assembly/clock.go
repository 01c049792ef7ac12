package assembly

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

const (
	clockPollInterval   = time.Second
	clockRecordInterval = cairn.MaxClockGap / 4
	// maxClockOffset is the difference from which the leader rejects joins and purges.
	maxClockOffset = time.Minute
	// maxQuietGap lets a cluster be off for a weekend without an alarm.
	maxQuietGap = 3 * 24 * time.Hour
	// jumpNotice limits the alarm after a jump, which may have been a correction or real downtime.
	jumpNotice = time.Hour
)

// watchClock records and checks the clocks while this node leads, until ctx is cancelled.
func (n *Node) watchClock(ctx context.Context) {
	tick := time.NewTicker(n.slow(clockPollInterval))
	defer tick.Stop()
	for {
		var err error
		if n.Member.IsLeader() {
			err = cmp.Or(n.recordClockIfDue(ctx), n.checkClockOffsets(), checkClockJump(n.Member.View().Clock(), n.parts.Now()))
		}
		n.config.Loops.RecordResult(cairn.LoopID{Loop: cairn.LoopClock}, err)
		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
	}
}

func (n *Node) recordClockIfDue(ctx context.Context) error {
	view, now, record := n.Member.View(), n.parts.Now().UnixNano(), &fsm.RecordClock{}
	isDue := time.Duration(now-view.Clock().At).Abs() >= clockRecordInterval || view.HasDueLock(now)
	if !isDue || !n.Member.Announced() || view.CommandVersion() < fsm.Version(record) {
		return nil
	}
	result, err := n.Member.Apply(ctx, fsm.Meta{At: now, Actor: "cluster"}, record)
	if err := cmp.Or(err, result.Err); err != nil {
		return fmt.Errorf("record the time: %w", err)
	}
	return nil
}

// checkClockOffsets returns an error if the clock of a running node differs from the leader's.
func (n *Node) checkClockOffsets() error {
	for _, m := range n.Member.Status().Members {
		if m.LeaseGood && m.Skew.Abs() > n.slow(maxClockOffset) {
			return fmt.Errorf("its clock and that of node %s differ by %s", m.Node.Name, m.Skew.Abs().Round(10*time.Second))
		}
	}
	return nil
}

// checkClockJump returns an error for a while after a jump that an operator should look at.
func checkClockJump(clock cairn.ClockRecord, now time.Time) error {
	jump, to := time.Duration(clock.Jump), time.Unix(0, clock.JumpedAt).UTC()
	if now.Sub(to) >= jumpNotice || jump >= 0 && jump <= maxQuietGap {
		return nil
	}
	return fmt.Errorf("the cluster's time has jumped from %s to %s", to.Add(-jump).Format(time.RFC3339), to.Format(time.RFC3339))
}

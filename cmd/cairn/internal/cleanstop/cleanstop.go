// Package cleanstop hands a node's leadership and shares over before its server exits. Every step is
// optional: whatever remains on the node fails over as after a crash.
package cleanstop

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster"
	"github.com/cairn-storage/cairn/fsm"
)

// The timeouts do not grow with the cluster's patience, because those of the supervisor do not either.
const (
	// timeout limits the handover of shares.
	timeout         = 45 * time.Second
	transferTimeout = 2 * time.Second
	// startTimeout limits the wait for voters, and the time in which promotions start. Those that run get
	// the remaining time, because a failover would lose an asynchronous share's last writes.
	startTimeout = 15 * time.Second
	// reportTimeout is short, because the leader may have just exited.
	reportTimeout = time.Second
	// busyTimeout is how long a promotion waits for the snapshots and tasks of its share.
	busyTimeout = 5 * time.Second
	// electionTimeout is how long requests may fail before the quorum counts as lost.
	electionTimeout = 3 * time.Second
	// settleTime lets nodes that stop together learn of each other before any share moves.
	settleTime   = 250 * time.Millisecond
	pollInterval = 50 * time.Millisecond
)

// Member is the part of cluster.Node that a stop needs.
type Member interface {
	Status() cluster.Status
	Announced() bool
	Machine() *fsm.Machine
	ReadView(context.Context) (*fsm.View, error)
	Apply(context.Context, fsm.Meta, fsm.Command) (fsm.Result, error)
	AwaitVoters(context.Context) error
	HandOverLeadership(context.Context) error
}

type stop struct {
	Member
	self   cairn.NodeID
	logger *slog.Logger
	tried  map[attempt]bool
	load   map[cairn.NodeID]int // number of shares that each node serves or has been given
	// deadline is nil unless progress extends the timeouts. It ends the handover when it fires.
	deadline *time.Timer
}

func newStop(member Member, logger *slog.Logger) *stop {
	return &stop{Member: member, self: member.Status().Node, logger: logger, tried: make(map[attempt]bool)}
}

// HandOverBeforeRestart hands the shares over for as long as that makes progress. It precedes Run if
// the server restarts itself, because no supervisor is waiting then.
func HandOverBeforeRestart(ctx context.Context, member Member, logger *slog.Logger) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	s := newStop(member, logger)
	s.deadline = time.AfterFunc(timeout, cancel)
	defer s.deadline.Stop()
	if err := s.handOverShares(ctx); err != nil {
		logger.Warn("restart: the handover has ended early; the stop tries again", "error", err)
	}
}

// Run returns when the server may exit. The node must keep serving until then.
func Run(ctx context.Context, member Member, logger *slog.Logger) {
	status := member.Status()
	if len(status.Members) < 2 {
		return
	}
	s := newStop(member, logger)
	hostsDeadline := time.Now().Add(hostsTimeout)
	limited, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	canHandOver := s.Announced() && s.Machine().View().CommandVersion() >= fsm.CleanStopVersion
	if canHandOver && status.Leader != "" {
		report, cancel := context.WithTimeout(limited, reportTimeout)
		defer cancel()
		if err := s.reportAndCatchUp(report); err != nil {
			logger.Info("stop: cannot notify the other nodes", "reason", err)
		}
	}
	voting, cancel := context.WithTimeout(limited, startTimeout)
	defer cancel()
	if err := s.AwaitVoters(voting); err != nil {
		logger.Warn("stop: the new nodes do not vote yet, so the cluster has no leader until this node is back", "error", err)
	}
	if canHandOver {
		if err := s.handOverShares(limited); err != nil {
			logger.Warn("stop: the handover is incomplete; the remaining shares and volumes wait for a failover", "error", err)
		}
		s.awaitHosts(ctx, hostsDeadline)
	}
	// The leadership goes last, so that an election after a failed transfer delays no promotion.
	transfer, cancel := context.WithTimeout(ctx, transferTimeout)
	defer cancel()
	if err := s.HandOverLeadership(transfer); err != nil {
		logger.Info("leadership was not transferred; the other nodes will elect a leader", "reason", err)
	}
}

// reportAndCatchUp marks the node as stopping, and waits until the local state is current. A change
// of a pool registers the node again, which removes the mark.
func (s *stop) reportAndCatchUp(ctx context.Context) error {
	for {
		view, err := s.ReadView(ctx)
		if err != nil {
			return err
		}
		row := view.Node(s.self)
		if row == nil || row.IsStopping {
			return nil
		}
		result, err := s.Apply(ctx, s.newMeta(), &fsm.ReportStopping{Node: s.self, RegisteredAt: row.RegisteredAt})
		if err = cmp.Or(err, result.Err); err != nil && !errors.Is(err, cairn.ErrStale) {
			return err
		}
	}
}

func (s *stop) newMeta() fsm.Meta {
	return fsm.Meta{At: time.Now().UnixNano(), Actor: "node/" + string(s.self)}
}

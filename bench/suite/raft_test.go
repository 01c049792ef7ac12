package suite

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/cairn-storage/cairn/cluster/consensus"
	"github.com/cairn-storage/cairn/cluster/raftlog"
)

// These Raft settings match those of package cluster/consensus, so that the baseline is the same
// Raft without Cairn. Only maxAppendEntries differs: the baseline does not batch commands into
// shared entries, so a small limit would slow it down.
const (
	maxAppendEntries = 1024
	logCache         = 2 * maxAppendEntries
	maxRPCsInFlight  = 1
)

// rawRaft is a member of a Raft cluster over plain TCP whose state machine does nothing.
type rawRaft struct {
	*raft.Raft
	transport *raft.NetworkTransport
	stores    []io.Closer
}

// rawCluster is a Raft cluster of three rawRaft members.
type rawCluster []*rawRaft

// newRawRaft starts a three-member Raft cluster that stores its files in dir.
func newRawRaft(b *testing.B, dir string) rawCluster {
	b.Helper()
	var members rawCluster
	var configuration raft.Configuration
	for i := range 3 {
		id := raft.ServerID(fmt.Sprint(i))
		member, err := openRawRaft(filepath.Join(dir, string(id)), id)
		if err != nil {
			b.Fatal(err)
		}
		members = append(members, member)
		configuration.Servers = append(configuration.Servers, raft.Server{ID: id, Address: member.transport.LocalAddr()})
	}
	b.Cleanup(func() {
		for _, member := range members {
			if err := member.close(); err != nil {
				b.Error(err)
			}
		}
	})
	if err := members[0].BootstrapCluster(configuration).Error(); err != nil {
		b.Fatal(err)
	}
	if _, err := members.awaitLeader(b.Context()); err != nil {
		b.Fatal(err)
	}
	return members
}

// awaitLeader waits until a member is the leader and returns it.
func (c rawCluster) awaitLeader(ctx context.Context) (*raft.Raft, error) {
	ticker := time.NewTicker(time.Millisecond)
	defer ticker.Stop()
	for {
		for _, member := range c {
			if member.State() == raft.Leader {
				return member.Raft, nil
			}
		}
		select {
		case <-ctx.Done():
			return nil, ctx.Err()
		case <-ticker.C:
		}
	}
}

// newApplyCall returns a call that commits the command. If a busy machine causes an election, the
// measured time includes finding the new leader.
func (c rawCluster) newApplyCall(command []byte) func(ctx context.Context, n int) error {
	return func(ctx context.Context, _ int) error {
		for {
			leader, err := c.awaitLeader(ctx)
			if err != nil {
				return err
			}
			err = leader.Apply(command, 10*time.Second).Error()
			if !errors.Is(err, raft.ErrNotLeader) && !errors.Is(err, raft.ErrLeadershipLost) {
				return err
			}
		}
	}
}

func openRawRaft(dir string, id raft.ServerID) (*rawRaft, error) {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, err
	}
	log, err := raftlog.Open(dir, func() bool { return true })
	if err != nil {
		return nil, err
	}
	votes, err := raftlog.OpenDatabase(filepath.Join(dir, "vote.db"))
	if err != nil {
		return nil, err
	}
	r := &rawRaft{stores: []io.Closer{log, votes}}
	logs, err := raft.NewLogCache(logCache, log)
	if err != nil {
		return nil, err
	}
	logger := hclog.NewNullLogger()
	r.transport, err = raft.NewTCPTransportWithConfig("127.0.0.1:0", nil, &raft.NetworkTransportConfig{
		MaxPool: 3, MaxRPCsInFlight: maxRPCsInFlight, Timeout: 3 * time.Second, Logger: logger, MsgpackUseNewTimeFormat: true,
	})
	if err != nil {
		return nil, err
	}
	timing := consensus.DefaultTiming()
	config := raft.DefaultConfig()
	config.LocalID, config.Logger, config.NoLegacyTelemetry = id, logger, true
	config.HeartbeatTimeout, config.ElectionTimeout = timing.Heartbeat, timing.Heartbeat
	config.LeaderLeaseTimeout, config.CommitTimeout = timing.Heartbeat/2, timing.Commit
	config.MaxAppendEntries, config.TrailingLogs = maxAppendEntries, timing.TrailingLogs
	config.SnapshotThreshold, config.SnapshotInterval = timing.SnapshotEvery, timing.SnapshotCheck
	r.Raft, err = raft.NewRaft(config, noopFSM{}, logs, votes, raft.NewDiscardSnapshotStore(), r.transport)
	return r, err
}

func (r *rawRaft) close() error {
	err := errors.Join(r.Shutdown().Error(), r.transport.Close())
	for _, store := range r.stores {
		err = errors.Join(err, store.Close())
	}
	return err
}

// noopFSM is a Raft state machine that has no state.
type noopFSM struct{}

// Apply implements raft.FSM.
func (noopFSM) Apply(*raft.Log) any { return nil }

// ApplyBatch implements raft.BatchingFSM.
func (noopFSM) ApplyBatch(logs []*raft.Log) []any { return make([]any, len(logs)) }

// Snapshot implements raft.FSM.
func (noopFSM) Snapshot() (raft.FSMSnapshot, error) { return noopFSM{}, nil }

// Restore implements raft.FSM.
func (noopFSM) Restore(source io.ReadCloser) error { return source.Close() }

// Persist implements raft.FSMSnapshot.
func (noopFSM) Persist(sink raft.SnapshotSink) error { return sink.Close() }

// Release implements raft.FSMSnapshot.
func (noopFSM) Release() {}

// heartbeatTimeout returns how long a follower waits for a dead leader before it starts an
// election.
func heartbeatTimeout() time.Duration { return consensus.DefaultTiming().Heartbeat }

// benchRaftLog compares appends to the Raft log with and without its journal.
func (r *report) benchRaftLog(b *testing.B) {
	command := sampleCommand(b)
	appending := func(journal bool) workload {
		log, err := raftlog.Open(b.TempDir(), func() bool { return journal })
		mustSucceed(b, err)
		b.Cleanup(func() { mustSucceed(b, log.Close()) })
		index := uint64(0)
		return newConstantWorkload(func(context.Context, int) error {
			index++
			return log.StoreLog(&raft.Log{Index: index, Term: 1, Data: command})
		})
	}
	samples := measureInterleaved(b, 1, 1000, func() {}, appending(false), appending(true))
	r.addRow(compareRates("append to the log", samples[1], "bbolt alone", samples[0]))
}

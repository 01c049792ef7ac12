package consensus

import (
	"context"
	"log/slog"

	"github.com/cairn-storage/cairn/fsm"
	"github.com/hashicorp/raft"
)

// Deprecated: Use [OfflineLog].
type Stopped = OfflineLog

// Deprecated: Use [OpenOffline].
func OpenStopped(dir string, logger *slog.Logger) (_ *OfflineLog, err error) {
	return OpenOffline(dir, logger)
}

// Deprecated: Use [BootstrapFromSnapshot].
func Begin(dir string, state *fsm.Snapshot, term uint64, self raft.Server, logger *slog.Logger, commands ...[]byte) error {
	return BootstrapFromSnapshot(dir, state, term, self, logger, commands...)
}

// Deprecated: Use [Engine.BeginTerm].
func (e *Engine) Begin(ctx context.Context) error { return e.BeginTerm(ctx) }

// Deprecated: Use [Engine.BroadcastCommitNow].
func (e *Engine) SpreadNow() { e.BroadcastCommitNow() }

// Deprecated: Use [Engine.LostEntries].
func (e *Engine) Forgot(ctx context.Context) uint64 { return e.LostEntries(ctx) }

// Deprecated: Use [OfflineLog.ForceConfiguration].
func (s *OfflineLog) GoOn(servers []raft.Server, commands ...[]byte) error {
	return s.ForceConfiguration(servers, commands...)
}

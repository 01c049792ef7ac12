package consensus

import (
	"errors"
	"fmt"
	"log/slog"

	"github.com/hashicorp/raft"

	"github.com/cairn-storage/cairn/fsm"
)

// BootstrapFromSnapshot creates the Raft stores of a single-voter cluster that starts from state,
// followed by commands. dir must not exist yet. After an error it may be incomplete and must be
// discarded.
func BootstrapFromSnapshot(dir string, state *fsm.Snapshot, term uint64, self raft.Server, logger *slog.Logger, commands ...[]byte) error {
	snapshots, err := raft.NewFileSnapshotStoreWithLogger(dir, snapshotsKept, Logger(logger))
	if err != nil {
		return fmt.Errorf("raft snapshots: %w", err)
	}
	servers := raft.Configuration{Servers: []raft.Server{self}}
	// The snapshot store needs a transport only to encode peer addresses, so a dummy one suffices.
	_, addresses := raft.NewInmemTransport("")
	sink, err := snapshots.Create(raft.SnapshotVersionMax, state.Index(), term, servers, state.Index(), addresses)
	if err != nil {
		return fmt.Errorf("raft snapshot: %w", err)
	}
	if _, err := state.WriteTo(sink); err != nil {
		return errors.Join(err, sink.Cancel())
	}
	if err := sink.Close(); err != nil {
		return fmt.Errorf("raft snapshot: %w", err)
	}
	log, err := OpenOffline(dir, logger)
	if err != nil {
		return err
	}
	return errors.Join(log.ForceConfiguration(servers.Servers, commands...), log.Close())
}

package virtual

import (
	"context"
	"crypto/sha256"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors/replica"
)

// digest hashes the records of a snapshot, because the pools keep files in memory.
func (w *world) digest(_ context.Context, node cairn.NodeID, id cairn.ReplicaID, snap cairn.SnapshotID) (replica.Content, error) {
	lines, err := w.readReplicaContents(&cairn.Replica{ID: id, Node: node}, snap)
	return replica.Content{SHA256: sha256.Sum256([]byte(lines))}, err
}

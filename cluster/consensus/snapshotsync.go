package consensus

import (
	"errors"
	"os"
	"path/filepath"

	"github.com/hashicorp/raft"
)

// flushEvery limits the unsynced snapshot data that a log write may have to wait behind. Raft's
// snapshot store syncs only at the end, and a leader steps down if its log stalls for a second.
const flushEvery = 2 << 20

// pacedSnapshots syncs a snapshot to disk incrementally while it is written.
type pacedSnapshots struct {
	*raft.FileSnapshotStore
	dir string
}

// Create implements raft.SnapshotStore.
func (p pacedSnapshots) Create(version raft.SnapshotVersion, index, term uint64, servers raft.Configuration, serversIndex uint64, transport raft.Transport) (raft.SnapshotSink, error) {
	sink, err := p.FileSnapshotStore.Create(version, index, term, servers, serversIndex, transport)
	if err != nil {
		return nil, err
	}
	return &pacedSink{SnapshotSink: sink, path: filepath.Join(p.dir, "snapshots", sink.ID()+".tmp", "state.bin")}, nil
}

type pacedSink struct {
	raft.SnapshotSink
	path      string // path of the snapshot's file, which the store does not expose
	unflushed int
}

// Write implements io.Writer.
func (s *pacedSink) Write(data []byte) (int, error) {
	n, err := s.SnapshotSink.Write(data)
	if s.unflushed += n; err != nil || s.unflushed < flushEvery {
		return n, err
	}
	s.unflushed = 0
	file, err := os.Open(s.path)
	if err != nil {
		return n, err
	}
	return n, errors.Join(file.Sync(), file.Close())
}

package dir

import (
	"path/filepath"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/archive"
	"github.com/cairn-storage/cairn/drivers/pooldir"
)

// state is the lifecycle state of a replica that has been moved into the pool directory. In
// stateReady the data directory must exist. During an adoption or release, the presence of the data
// directory shows whether the operation has committed.
type state string

const (
	stateReady     state = "ready"
	stateAdopting  state = "adopting"
	stateReleasing state = "releasing"
)

// marker is the content of a replica's marker file: the metadata that the directory tree does not
// show.
type marker struct {
	Format   int              `json:"format"`
	ID       cairn.ReplicaID  `json:"id"`
	Epoch    uint64           `json:"epoch"`
	Size     int64            `json:"size"`
	State    state            `json:"state"`
	Source   cairn.SnapshotID `json:"source,omitempty"`
	Reverted cairn.SnapshotID `json:"reverted,omitempty"`
	// ActiveEpoch is the last epoch in which the replica was recorded as active, or 0.
	ActiveEpoch uint64 `json:"active_epoch,omitempty"`
	// Order lists the snapshots from the oldest to the newest. It may include snapshots that do not
	// exist.
	Order []cairn.SnapshotID `json:"order,omitempty"`
	// SnapshotSizes has the sizes of a volume's full copies. Releases up to 0.5.0 drop it when they write
	// the marker, so it is never outdated.
	SnapshotSizes map[cairn.SnapshotID]int64 `json:"snapshot_sizes,omitempty"`
	// Project is the replica's quota project. It is 0 for a volume, and if the replica has never
	// been on a file system with project quotas.
	Project project `json:"project,omitempty"`
	// Volume means that the data is a disk image of at least Size bytes; see package image.
	Volume bool `json:"volume,omitempty"`
	// Shared is set once a snapshot may share files or blocks with the live data. Linked means that
	// new snapshots of a share do so. Overwritten is a file whose change by another program ended
	// that for good. Distrusted lists the snapshots that still link to live files afterwards.
	Shared      bool               `json:"shared,omitempty"`
	Linked      bool               `json:"linked,omitempty"`
	Overwritten string             `json:"overwritten,omitempty"`
	Distrusted  []cairn.SnapshotID `json:"distrusted,omitempty"`
	// LeftOut describes the files that the sender omitted from the latest stream. Unmade describes
	// the files in that stream that this process was not permitted to create.
	LeftOut string `json:"left_out,omitempty"`
	Unmade  string `json:"unmade,omitempty"`
	Label   string `json:"label,omitempty"`
	// Adopted is the directory's name before it was adopted. Released is the name that a release
	// gives it.
	Adopted  string `json:"adopted,omitempty"`
	Released string `json:"released,omitempty"`
}

// describeMissingFiles returns a readable description of the sender's files that this replica
// lacks.
func (m *marker) describeMissingFiles() string {
	return archive.Missing{LeftOut: m.LeftOut, Unmade: m.Unmade}.String()
}

// checkPoolMarker checks that the directory's marker file identifies this pool.
func (p *Pool) checkPoolMarker() error { return pooldir.Check(p.path, p.poolID) }

func (o *op) writePoolMarker() error {
	return replaceMarkerFile(o, "pool mark", filepath.Join(o.path, pooldir.PoolFile), pooldir.PoolMark{Format: pooldir.Format, Pool: o.poolID})
}

func (o *op) writeMarker(dir string, m marker) error {
	if m.Format = pooldir.Format; m.Shared {
		m.Format = pooldir.SharedFormat
	}
	return replaceMarkerFile(o, "mark", filepath.Join(dir, pooldir.ReplicaFile), m)
}

func replaceMarkerFile[M any](o *op, what, file string, m M) error {
	// On a full disk this write may use the reserved space, because replacing a marker file frees
	// as much as it takes.
	err := o.runModifyingStep("write "+what, func() error { return o.reserve.retryIfFull(func() error { return pooldir.Write(file, m) }) })
	if err != nil {
		return err
	}
	return o.runModifyingStep("replace "+what, func() error { return pooldir.Replace(file) })
}

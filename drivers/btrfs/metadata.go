package btrfs

import (
	"path/filepath"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/image"
	"github.com/cairn-storage/cairn/drivers/pooldir"
)

// state specifies where the authoritative data of a committed replica is. All other data in the
// replica's directory is disposable.
type state string

const (
	stateReady     state = "ready"     // the files are in data/
	stateAdopting  state = "adopting"  // the files are in origin/, or still under their external name
	stateAdopted   state = "adopted"   // the files are in data/; origin/ is not yet removed
	stateReleasing state = "releasing" // the files are in data/ and are being copied to out/
	stateReleased  state = "released"  // the files are in out/, or already under their external name
)

// metadata is the content of a replica's tag file. It holds all state that the subvolumes do not
// reveal.
type metadata struct {
	Format   int              `json:"format"`
	ID       cairn.ReplicaID  `json:"id"`
	Epoch    uint64           `json:"epoch"`
	Size     int64            `json:"size"`
	State    state            `json:"state"`
	Source   cairn.SnapshotID `json:"source,omitempty"`
	Reverted cairn.SnapshotID `json:"reverted,omitempty"`
	// ActiveEpoch is the last epoch in which the replica was recorded as active, or 0.
	ActiveEpoch uint64 `json:"active_epoch,omitempty"`
	// Volume specifies that the files directory holds a disk of at least Size bytes; see package
	// image.
	Volume bool `json:"volume,omitempty"`
	// LeftOut describes the files that the latest stream from another driver could not carry.
	LeftOut string `json:"left_out,omitempty"`
	Label   string `json:"label,omitempty"`
	// Adopted is the external name before adoption, and Released the name after release.
	Adopted  string `json:"adopted,omitempty"`
	Released string `json:"released,omitempty"`
	// Origins has the names that adopted snapshots had before. It may name snapshots that no longer
	// exist.
	Origins map[cairn.SnapshotID]string `json:"origins,omitempty"`
}

// newMetadata returns the metadata of a new replica.
func newMetadata(spec drivers.CreateSpec, s state) metadata {
	return metadata{ID: spec.ID, Epoch: spec.Epoch, Size: spec.Size, Volume: spec.Format == cairn.FormatBlock, State: s, Label: spec.Label}
}

// quotaLimit returns the limit for the data subvolume. A volume has none, because its disk has a
// fixed size and file system overhead would make its last blocks unwritable.
func (m *metadata) quotaLimit() int64 {
	if m.Volume {
		return unlimited
	}
	return m.Size
}

// exportPath returns the path within a subvolume that is exported to clients.
func (m *metadata) exportPath(subvolume string) string {
	files := filepath.Join(subvolume, "files")
	if m.Volume {
		return image.Path(files)
	}
	return files
}

// checkPoolTag verifies that the pool directory has this pool's tag.
func (p *Pool) checkPoolTag() error { return pooldir.Check(p.path, p.poolID) }

func (o *op) writeMetadata(dir string, m metadata) error {
	m.Format = pooldir.Format
	return writeTagFile(o, "mark "+string(m.State), filepath.Join(dir, pooldir.ReplicaFile), m)
}

func writeTagFile[M any](o *op, what, file string, m M) error {
	return o.runModifyingStep("write "+what, func() error {
		if err := pooldir.Write(file, m); err != nil {
			return err
		}
		return pooldir.Replace(file)
	})
}

package dir

import (
	"path/filepath"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/archive"
	"github.com/cairn-storage/cairn/drivers/pooldir"
)

// state is what is under way with a placed replica. With state stateReady the data directory has to be there; with the
// others, whether it is there says whether the operation has happened.
type state string

const (
	stateReady     state = "ready"
	stateAdopting  state = "adopting"
	stateReleasing state = "releasing"
)

// mark is everything that is known of a replica and cannot be seen in the directory.
type mark struct {
	Format   int              `json:"format"`
	ID       cairn.ReplicaID  `json:"id"`
	Epoch    uint64           `json:"epoch"`
	Size     int64            `json:"size"`
	State    state            `json:"state"`
	Source   cairn.SnapshotID `json:"source,omitempty"`
	Reverted cairn.SnapshotID `json:"reverted,omitempty"`
	// Order lists the snapshots from the oldest to the newest. It may name some that are not there (any more).
	Order []cairn.SnapshotID `json:"order,omitempty"`
	// Project limits the replica where there are project quotas; 0 if it was never there.
	Project project `json:"project,omitempty"`
	// Volume: the data is a disk, see package image. It has at least Size.
	Volume bool `json:"volume,omitempty"`
	// LeftOut is what the newest stream could not bring, and Unmade what it brought and this process may not make.
	LeftOut string `json:"left_out,omitempty"`
	Unmade  string `json:"unmade,omitempty"`
	Label   string `json:"label,omitempty"`
	// Adopted is the name that the data had before it was adopted, Released the one that it is getting.
	Adopted  string `json:"adopted,omitempty"`
	Released string `json:"released,omitempty"`
}

// lacks is what the sender has and this replica has not, for people.
func (m *mark) lacks() string {
	return archive.Missing{LeftOut: m.LeftOut, Unmade: m.Unmade}.String()
}

// checkPoolMark makes sure that the directory is this pool.
func (p *Pool) checkPoolMark() error { return pooldir.Check(p.path, p.poolID) }

func (o *op) writePoolMark() error {
	return write(o, "pool mark", filepath.Join(o.path, pooldir.PoolFile), pooldir.PoolMark{Format: pooldir.Format, Pool: o.poolID})
}

func (o *op) writeMark(dir string, m mark) error {
	m.Format = pooldir.Format
	return write(o, "mark", filepath.Join(dir, pooldir.ReplicaFile), m)
}

func write[M any](o *op, what, file string, m M) error {
	// Replacing a mark frees as much as it takes, so it may use the reserve.
	err := o.do("write "+what, func() error { return o.reserve.use(func() error { return pooldir.Write(file, m) }) })
	if err != nil {
		return err
	}
	return o.do("replace "+what, func() error { return pooldir.Replace(file) })
}

package zfs

import (
	"cmp"
	"errors"
	"fmt"
	"path"
	"slices"
	"strconv"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

// state is the lifecycle state of a replica, stored in cairn:state. Only a replica in stateReady
// may be exported.
type state string

const (
	stateReady     state = "ready"
	stateAdopting  state = "adopting"  // the data still belongs to the user and is never destroyed
	stateReleasing state = "releasing" // the data already belongs to the user and is never destroyed
	stateReceiving state = "receiving" // a full stream is incomplete; the data is disposable
	stateCreating  state = "making"    // a volume is being created; the data is disposable
	stateAside     state = "aside"     // the dataset only retains newer snapshots after a revert; see revert.go
	stateDeleted   state = "deleted"   // the dataset belongs to no replica any more; see remnant.go
)

// observation is the state of a replica as read from the pool.
type observation struct {
	name                        string // dataset name; may be the user's own name for it during Adopt or Release
	state                       state
	epoch                       uint64
	source, reverted, receiving cairn.SnapshotID
	adopted, released           string           // the user's names for the dataset before Adopt and after Release
	row                         row              // all properties of the dataset
	snapshots                   []row            // all snapshots, tagged or not, including those of siblings
	bookmarks                   map[string]int64 // transaction group of each bookmark, by name
	siblings                    []row            // the replica's other datasets; see revert.go
	children                    []string         // child datasets, which belong to the user
	deferred                    []row            // snapshots marked for deferred destruction (zfs destroy -d)
}

// replicaDataset returns the canonical dataset name of a replica.
func (p *Pool) replicaDataset(id cairn.ReplicaID) string {
	return p.dataset + "/" + p.prefix + string(id)
}

// observeReplica reads the state of o's replica. It returns cairn.ErrNotFound only if the replica
// is certainly absent. That requires a listing that shows the pool's tag and contains no dataset
// with the replica's name or tag.
func (o *op) observeReplica() (observation, error) {
	if err := o.checkHealth(); err != nil {
		return observation{}, err
	}
	f, err := o.observeDataset(o.replicaDataset(o.id))
	if errors.Is(err, errNoDataset) {
		f, err = o.observeReplicaByTag()
	}
	if errors.Is(err, cairn.ErrNotFound) {
		o.unsafeReplicas.update(o.id, nil)
	}
	return f, err
}

// observeDataset reads a dataset with its snapshots, bookmarks and sibling datasets.
func (o *op) observeDataset(dataset string) (observation, error) {
	f, err := o.observeDatasetOnce(dataset)
	for range 3 { // Retry, because a concurrent call may be renaming the siblings.
		if !errors.Is(err, errRenamed) {
			break
		}
		f, err = o.observeDatasetOnce(dataset)
	}
	return f, err
}

func (o *op) observeDatasetOnce(dataset string) (observation, error) {
	rows, err := o.listWithSnapshots(dataset)
	if err != nil {
		return observation{}, err
	}
	seen := map[string]bool{dataset: true}
	for {
		siblings, err := o.findSiblingDatasets(rows, seen)
		if err != nil {
			return observation{}, err
		}
		if len(siblings) == 0 {
			return o.parseObservation(rows)
		}
		more, err := o.listWithSnapshots(siblings...)
		if errors.Is(err, errNoDataset) {
			return observation{}, fmt.Errorf("%w: %w: %w", errRenamed, cairn.ErrUnavailable, err)
		}
		if err != nil {
			return observation{}, err
		}
		rows = append(rows, more...)
	}
}

func (o *op) listWithSnapshots(datasets ...string) ([]row, error) {
	return o.runZFSList(append([]string{"-d", "1", "-t", "filesystem,volume,snapshot,bookmark"}, datasets...)...)
}

// observeReplicaByTag searches all datasets of the pool for the replica's tag. It is used when no
// dataset has the replica's canonical name.
func (o *op) observeReplicaByTag() (observation, error) {
	rows, err := o.runZFSList("-d", "1", "-t", "filesystem,volume", o.dataset)
	if err != nil {
		return observation{}, fmt.Errorf("dataset %s of the pool: %w", o.dataset, wrapMissingAsUnavailable(err))
	}
	if err := o.checkPoolDataset(rows[0]); err != nil {
		return observation{}, err
	}
	names := o.taggedDatasets(rows[1:])
	if len(names) == 0 {
		return observation{}, cairn.ErrNotFound
	}
	return o.observeTaggedDataset(names[0])
}

// taggedDatasets returns the names of the datasets with the replica's tag, the authoritative one
// first.
func (o *op) taggedDatasets(rows []row) []string {
	var names []string
	for _, r := range rows {
		if r["cairn:id"] == string(o.id) && !o.isDiscarded(r) {
			names = append(names, r["name"])
		}
	}
	canonical := o.replicaDataset(o.id)
	slices.SortStableFunc(names, func(a, b string) int {
		return cmp.Compare(datasetPrecedence(canonical, a), datasetPrecedence(canonical, b))
	})
	return names
}

// datasetPrecedence ranks the datasets that belong to one replica. The lowest rank holds the
// current data. The ranks are 0 for the canonical name, 1 for the clone created by a revert, 2 for
// the staging dataset of a receive, and 8 for any other name. Datasets that only retain snapshots
// after a revert have rank 9.
func datasetPrecedence(canonical, name string) int {
	if i := slices.Index([]string{canonical, canonical + revertCloneSuffix, canonical + incomingSuffix}, name); i >= 0 {
		return i
	}
	if strings.HasPrefix(name, canonical+asideInfix) {
		return 9
	}
	return 8
}

// observeTaggedDataset reads a dataset that carries the replica's ownership tag. It fails if the
// dataset was renamed by hand. It also fails if the replica's main dataset is missing and this one
// only retains snapshots from before a revert.
func (o *op) observeTaggedDataset(name string) (observation, error) {
	canonical := o.replicaDataset(o.id)
	if name == canonical+incomingSuffix {
		return o.observeStagingDataset()
	}
	f, err := o.observeDataset(name)
	switch {
	case err != nil || name == canonical || name == canonical+revertCloneSuffix:
		return f, err
	case f.state == stateAside:
		return observation{}, fmt.Errorf("dataset %s has its snapshots, but the replica itself is missing: %w", name, cairn.ErrPrecondition)
	case f.state == stateReady, f.state == stateReceiving:
		return observation{}, fmt.Errorf("dataset %s has the replica's tag, so it was renamed; rename it back to %s: %w", f.name, canonical, cairn.ErrPrecondition)
	}
	return f, nil
}

// wrapMissingAsUnavailable wraps errNoDataset in cairn.ErrUnavailable. It is for errors about the
// pool's own dataset, whose absence means that the pool is unavailable.
func wrapMissingAsUnavailable(err error) error {
	if errors.Is(err, errNoDataset) {
		return fmt.Errorf("%w: %w", cairn.ErrUnavailable, err)
	}
	return err
}

// parseObservation builds an observation from the dataset's row, which must come first, and the
// rows of its snapshots and bookmarks.
func (o *op) parseObservation(rows []row) (observation, error) {
	first := rows[0]
	dataset := first["name"]
	switch {
	case first["cairn:id"] == "":
		return observation{}, fmt.Errorf("dataset %s has no Cairn tag: %w", dataset, drivers.ErrForeign)
	case first["cairn:id"] != string(o.id):
		return observation{}, fmt.Errorf("dataset %s is tagged as replica %s: %w", dataset, first["cairn:id"], drivers.ErrForeign)
	}
	epoch, err := strconv.ParseUint(cmp.Or(first["cairn:epoch"], "0"), 10, 64)
	if err != nil {
		return observation{}, fmt.Errorf("dataset %s: epoch %q is not a number: %w", dataset, first["cairn:epoch"], cairn.ErrCorrupt)
	}
	f := observation{
		name: dataset, state: state(first["cairn:state"]), epoch: epoch, row: first,
		source: cairn.SnapshotID(first["cairn:source"]), reverted: cairn.SnapshotID(first["cairn:reverted"]),
		receiving: cairn.SnapshotID(first["cairn:receiving"]),
		adopted:   first["cairn:adopted"], released: first["cairn:released"],
		bookmarks: make(map[string]int64),
	}
	// A missing state means that Release was interrupted while it removed the tags.
	if f.state == "" {
		f.state, f.released = stateReleasing, path.Base(dataset)
	}
	// Treat the dataset as ready despite its state tag. It still has the replica's name, so the
	// revert that was about to replace it never committed.
	if f.state == stateAside && dataset == o.replicaDataset(o.id) {
		f.state = stateReady
	}
	f.addRelatedDatasets(o.id, rows[1:])
	return f, nil
}

func (f observation) isReady() bool { return f.state == stateReady }

// size returns the replica's size in bytes, which is normally its refquota. For volumes, thick
// replicas and replicas with a snapshot reserve or a raised limit, it is the cairn:size property,
// as written by the last complete resize.
func (f observation) size() int64 {
	if f.row["cairn:thick"] == "" && f.row["cairn:reserve"] == "" && !f.isVolume() && !f.hasRaisedLimit() {
		return f.row.intValue("refquota")
	}
	return f.row.intValue("cairn:size")
}

func (f observation) isSealed() bool { return f.row["readonly"] == "on" || f.isWritableForResize() }

// findSnapshot returns the row of the snapshot if it exists and has Cairn's tag, and otherwise nil.
func (f observation) findSnapshot(snap cairn.SnapshotID) row {
	if r := f.findAnySnapshot(snap); r["cairn:snapshot"] != "" {
		return r
	}
	return nil
}

// findAnySnapshot returns the row of the snapshot with that name, tagged or not, or nil.
func (f observation) findAnySnapshot(snap cairn.SnapshotID) row {
	i := slices.IndexFunc(f.snapshots, func(r row) bool { return r.snapshotName() == string(snap) })
	if i < 0 {
		return nil
	}
	return f.snapshots[i]
}

// checkManagedSnapshotExists returns cairn.ErrNotFound if the replica certainly has no such
// snapshot, and drivers.ErrForeign if an untagged snapshot has its name.
func (f observation) checkManagedSnapshotExists(snap cairn.SnapshotID) error {
	if err := cairn.CheckName("snapshot", string(snap)); err != nil {
		return err
	}
	switch r := f.findAnySnapshot(snap); {
	case r == nil:
		return fmt.Errorf("snapshot %s: %w", snap, cairn.ErrNotFound)
	case r["cairn:snapshot"] == "":
		return fmt.Errorf("snapshot %s has no Cairn tag: %w", r["name"], drivers.ErrForeign)
	}
	return nil
}

// checkNoSnapshots returns cairn.ErrInUse if the replica has a snapshot that is not foreign.
func (f observation) checkNoSnapshots() error {
	own := slices.DeleteFunc(slices.Clone(f.snapshots), f.isForeignSnapshot)
	if len(own) == 0 {
		return nil
	}
	return fmt.Errorf("has %d snapshots, the first is %s: %w", len(own), own[0]["name"], cairn.ErrInUse)
}

func (f observation) checkReady() error {
	if !f.isReady() {
		return fmt.Errorf("dataset %s is partly created or partly removed (%s): %w", f.name, f.state, cairn.ErrPrecondition)
	}
	return nil
}

// acceptEpoch rejects an epoch lower than the replica's, and persists a higher one before the call
// changes anything else. It then completes or undoes an interrupted revert.
func (o *op) acceptEpoch(f *observation, epoch uint64) error {
	if epoch < f.epoch {
		return fmt.Errorf("epoch %d is below %d: %w", epoch, f.epoch, cairn.ErrStale)
	}
	if epoch > f.epoch {
		f.epoch = epoch
		if err := o.runZFS("set", epochProperty(epoch), f.name); err != nil {
			return err
		}
	}
	if f.isWritableForResize() {
		if err := o.restoreVolumeReadOnly(*f); err != nil {
			return err
		}
		return o.rereadAndRecoverRevert(f, f.name)
	}
	return o.recoverRevert(f)
}

func epochProperty(epoch uint64) string { return "cairn:epoch=" + strconv.FormatUint(epoch, 10) }

// observeReadyReplica reads a replica, checks that it is ready, and rejects a stale epoch with
// acceptEpoch.
func (o *op) observeReadyReplica(epoch uint64) (observation, error) {
	f, err := o.observeReplica()
	if err != nil {
		return observation{}, err
	}
	if err := f.checkReady(); err != nil {
		return observation{}, err
	}
	err = o.acceptEpoch(&f, epoch)
	return f, err
}

// mountAndStat converts f to a drivers.Object. It first mounts a ready replica that is unmounted,
// as after a reboot, because an empty mount point must never be exported as the data.
func (o *op) mountAndStat(f observation) (drivers.Object, error) {
	if f.isReady() {
		if err := o.mountReplica(f); err != nil {
			return drivers.Object{}, err
		}
	}
	if f.isReady() && f.isVolume() {
		if _, err := f.diskSize(); err != nil {
			return drivers.Object{}, err
		}
	}
	return o.toDriverObject(f, func(row) bool { return f.isReady() }), nil
}

// toDriverObject converts f to a drivers.Object. isAccessible reports whether a dataset's data can
// be read.
func (o *op) toDriverObject(f observation, isAccessible func(row) bool) drivers.Object {
	object := drivers.Object{ID: o.id, Epoch: f.epoch, Size: f.size(), Sealed: f.isSealed(), Reverted: f.reverted, Source: f.source, Tuning: f.row["cairn:tuning"], Format: drivers.FormatOf(f.isVolume())}
	o.unsafeReplicas.update(o.id, f.row)
	object.Label = f.row["cairn:label"]
	object.WasActive = f.row["cairn:active"] == strconv.FormatUint(f.epoch, 10)
	if isAccessible(f.row) {
		object.Ready, object.Root = true, f.exportPathIn(f.row["mountpoint"])
	}
	if f.isVolume() && object.Ready {
		switch size, err := f.diskSize(); {
		case err != nil:
			// Report the volume as not ready. A Stat call on it returns the actual error.
			object.Ready = false
		case f.hasInterruptedVolumeReceive():
			object.Size = max(object.Size, size)
		default:
			object.Size = size
		}
	}
	for _, r := range f.snapshots {
		id := cairn.SnapshotID(r.snapshotName())
		switch adopted := parseAdoptedSnapshot(r); {
		case r["cairn:snapshot"] != "":
		case adopted.name != "":
			id = adopted.snap
		default:
			continue
		}
		snap := drivers.SnapshotObject{ID: id, Order: uint64(r.intValue("createtxg")), Detached: f.datasetOf(r)["name"] != f.row["name"]}
		if dataset := f.datasetOf(r); object.Ready && isAccessible(dataset) && r["cairn:snapshot"] != "" {
			snap.Ready, snap.Root = true, f.exportPathIn(snapshotDir(dataset, r))
		}
		object.Snapshots = append(object.Snapshots, snap)
	}
	slices.SortFunc(object.Snapshots, func(a, b drivers.SnapshotObject) int { return strings.Compare(string(a.ID), string(b.ID)) })
	return object
}

// mountReplica mounts the replica's dataset and its sibling datasets, which hold some of its
// snapshots. It first loads their shared encryption key if necessary, and leaves them unshared.
func (o *op) mountReplica(f observation) error {
	all := append([]row{f.row}, f.siblings...)
	if f.row["keystatus"] == "unavailable" && slices.ContainsFunc(all, func(r row) bool { return r["mounted"] != "yes" }) {
		if err := o.loadEncryptionKey(f); err != nil {
			return err
		}
	}
	for _, r := range all {
		if !path.IsAbs(r["mountpoint"]) {
			return fmt.Errorf("dataset %s: mountpoint is %q, not a path: %w", r["name"], r["mountpoint"], cairn.ErrPrecondition)
		}
		if r["mounted"] != "yes" {
			if err := o.runZFS("mount", r["name"]); err != nil && !errors.Is(err, errAlreadyPresent) && !o.wasMountedConcurrently(r, err) {
				return err
			}
		}
		if err := o.ensureUnshared(r); err != nil {
			return err
		}
	}
	return nil
}

// wasMountedConcurrently reports whether a mount failed because a concurrent query mounted the
// dataset first.
func (o *op) wasMountedConcurrently(r row, mountErr error) bool {
	if !errors.Is(mountErr, cairn.ErrInUse) {
		return false
	}
	now, err := o.runZFSList("-d", "0", "-t", "filesystem,volume", r["name"])
	return err == nil && now[0]["mounted"] == "yes"
}

package zfs

import (
	"context"
	"errors"
	"fmt"
	"path"
	"regexp"
	"slices"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/image"
)

// Adopt tags the named dataset, renames it, and then marks it ready. Until that last step the data
// belongs to the user, so removing the replica restores the dataset's original name.
func (p *Pool) Adopt(ctx context.Context, spec drivers.CreateSpec, name string) (drivers.Object, error) {
	return runWithReplicaLock(ctx, p, spec.ID, "adopt", func(o *op) (drivers.Object, error) {
		if err := o.checkUnmanagedDatasetName(name); err != nil {
			return drivers.Object{}, err
		}
		w, err := o.parseCreateSpec(spec)
		if err != nil {
			return drivers.Object{}, err
		}
		f, err := o.observeReplica()
		switch {
		case errors.Is(err, cairn.ErrNotFound):
		case err != nil:
			return drivers.Object{}, err
		default:
			if err := o.acceptEpoch(&f, spec.Epoch); err != nil {
				return drivers.Object{}, err
			}
			if f.isReady() {
				return o.statReplicaIfSpecMatches(f, spec, provenance{adopted: name})
			}
			if f.state != stateAdopting || f.adopted != name {
				if err := o.removeReplica(f); err != nil {
					return drivers.Object{}, err
				}
				f = observation{}
			}
		}
		return o.continueAdoption(f, spec, w, name)
	})
}

// continueAdoption adopts the named dataset. If f describes an interrupted adoption of the same
// dataset, it resumes that adoption; otherwise f is the zero value.
func (o *op) continueAdoption(f observation, spec drivers.CreateSpec, w createOptions, name string) (drivers.Object, error) {
	target := o.replicaDataset(spec.ID)
	if f.name == "" {
		f.name = o.dataset + "/" + name
		r, err := o.checkAdoptable(f.name, spec.Size)
		if err == nil && isVolume(spec.Format) {
			err = o.checkAdoptableDiskFile(r, spec.Size)
		}
		if err == nil {
			err = o.checkEncryptionMatches(w, r)
		}
		if err != nil {
			return drivers.Object{}, err
		}
		err = o.runZFS(slices.Concat([]string{"set"}, optionArgsToProperties(replicaTagOptions(spec, stateAdopting)), []string{"cairn:adopted=" + name, f.name})...)
		if err != nil {
			return drivers.Object{}, err
		}
	}
	if f.name != target {
		if err := o.runZFS("rename", f.name, target); err != nil {
			return drivers.Object{}, o.undoAdoption(spec.ID, err)
		}
	}
	if err := o.runZFS("inherit", "mountpoint", target); err != nil {
		return drivers.Object{}, o.undoAdoption(spec.ID, err)
	}
	limits := slices.Concat(manilaOverrides(name), optionArgsToProperties(w.limits))
	if w.keyFile != "" {
		limits = append(limits, "cairn:key="+w.keyFile)
	}
	for _, limit := range limits {
		if err := o.runZFS("set", limit, target); err != nil {
			return drivers.Object{}, o.undoAdoption(spec.ID, err)
		}
	}
	if err := o.applyTuningProperties(target, tuning{requested: w.requested}); err != nil {
		return drivers.Object{}, o.undoAdoption(spec.ID, err)
	}
	// Mark the replica ready. Setting readonly=off in the same command also remounts the dataset.
	if err := o.runZFS("set", "cairn:state="+string(stateReady), "readonly=off", target); err != nil {
		return drivers.Object{}, err
	}
	// This also ends the exports of ZFS, which an adoption that is undone must leave as they were.
	return o.statCreatedReplica()
}

// manilaOverrides returns the properties that end the control of Manila's driver over a dataset, or
// nil if the name is not one of that driver's. Its quota would defeat an extension.
func manilaOverrides(name string) []string {
	if !manilaName.MatchString(name) {
		return nil
	}
	return []string{"quota=none"}
}

// manilaName matches the datasets of Manila's driver: any prefix, and a UUID with underscores.
var manilaName = regexp.MustCompile(`[0-9a-f]{8}(_[0-9a-f]{4}){3}_[0-9a-f]{12}$`)

// optionArgsToProperties returns the name=value arguments of a list of "-o name=value" options.
func optionArgsToProperties(options []string) []string {
	var values []string
	for i := 1; i < len(options); i += 2 {
		values = append(values, options[i])
	}
	return values
}

// undoAdoption rolls back an adoption that failed with err, and returns err. The rollback is best
// effort: Delete performs it too.
func (o *op) undoAdoption(id cairn.ReplicaID, err error) error {
	if o.ctx.Err() != nil || errors.Is(err, cairn.ErrTimeout) || errors.Is(err, cairn.ErrUnknownOutcome) {
		return err
	}
	f, undoErr := o.observeReplica()
	if undoErr == nil && f.state == stateAdopting {
		undoErr = o.removeReplica(f)
	}
	if undoErr != nil {
		return fmt.Errorf("%w (and the dataset still has its Cairn tag: %v)", err, undoErr)
	}
	return err
}

// checkAdoptable verifies that a dataset is an untagged file system without children. If size is
// positive, the data must also fit in size bytes.
func (o *op) checkAdoptable(dataset string, size int64) (row, error) {
	rows, err := o.runZFSList("-d", "1", "-t", "filesystem,volume", dataset)
	if errors.Is(err, errNoDataset) {
		if _, err := o.readPoolDataset(); err != nil {
			return nil, wrapMissingAsUnavailable(err)
		}
		return nil, fmt.Errorf("dataset %s: %w", dataset, cairn.ErrNotFound)
	}
	if err != nil {
		return nil, err
	}
	r := rows[0]
	switch {
	case r["cairn:id"] != "":
		return nil, fmt.Errorf("dataset %s is tagged as replica %s: %w", dataset, r["cairn:id"], cairn.ErrExists)
	case r["type"] != "filesystem":
		return nil, fmt.Errorf("dataset %s: is a %s, not a file system: %w", dataset, r["type"], cairn.ErrInvalid)
	case len(rows) > 1:
		return nil, fmt.Errorf("dataset %s: has child datasets, the first is %s: %w", dataset, rows[1]["name"], cairn.ErrInUse)
	case size > 0:
		return r, checkDataFits(r, size)
	}
	return r, nil
}

// Release reverses Adopt. It records the intended name on the dataset, renames the dataset, and
// removes its Cairn tags.
func (p *Pool) Release(ctx context.Context, id cairn.ReplicaID, epoch uint64, name string) error {
	return runWithReplicaLockNoResult(ctx, p, id, "release", func(o *op) error {
		if err := o.checkUnmanagedDatasetName(name); err != nil {
			return err
		}
		f, err := o.observeReplica()
		if errors.Is(err, cairn.ErrNotFound) {
			_, err := o.checkAdoptable(o.dataset+"/"+name, 0)
			return err
		}
		if err != nil {
			return err
		}
		if err := o.acceptEpoch(&f, epoch); err != nil {
			return err
		}
		switch {
		case f.isReady():
			err = o.startRelease(&f, name)
		case f.state == stateReleasing && f.released == name, f.state == stateAdopting && f.adopted == name:
		default:
			err = f.checkReady()
		}
		if err != nil {
			return err
		}
		return o.renameAndUntag(f, name)
	})
}

func (o *op) startRelease(f *observation, name string) error {
	for _, r := range f.snapshots {
		if r["cairn:snapshot"] != "" {
			return f.checkNoSnapshots()
		}
	}
	switch _, err := o.checkAdoptable(o.dataset+"/"+name, 0); {
	case errors.Is(err, cairn.ErrNotFound):
	case err != nil:
		return err
	default:
		return fmt.Errorf("dataset %s/%s: %w", o.dataset, name, drivers.ErrForeign)
	}
	return o.runZFS("set", "cairn:state="+string(stateReleasing), "cairn:released="+name, f.name)
}

// renameAndUntag gives a dataset its external name and removes its Cairn tags. It removes the state
// first, because a missing state means that a release is in progress. It removes the ID last,
// because a retry finds the dataset by its ID.
func (o *op) renameAndUntag(f observation, name string) error {
	dataset := o.dataset + "/" + name
	if f.name != dataset {
		if err := o.runZFS("rename", f.name, dataset); err != nil {
			return err
		}
	}
	f, err := o.observeDataset(dataset)
	if err != nil {
		return err
	}
	tags := slices.DeleteFunc(slices.Clone(columns), func(column string) bool {
		return !strings.HasPrefix(column, "cairn:") || column == "cairn:pool" || column == "cairn:id" || column == "cairn:state" || f.row[column] == ""
	})
	for _, property := range slices.Concat([]string{"cairn:state"}, tags, []string{"cairn:id"}) {
		if err := o.runZFS("inherit", property, dataset); err != nil {
			return err
		}
	}
	return nil
}

// checkUnmanagedDatasetName rejects a name that is not valid for a direct child of the pool's
// dataset.
func (o *op) checkUnmanagedDatasetName(name string) error {
	if strings.HasPrefix(name, "-") {
		return fmt.Errorf("name %q: must not start with a hyphen: %w", name, cairn.ErrInvalid)
	}
	return checkNameComponent(name)
}

// Survey lists unmanaged objects: untagged datasets, and snapshots of replicas that Cairn did not
// create.
func (p *Pool) Survey(ctx context.Context, after string, limit int) (found []drivers.Foreign, more bool, err error) {
	all, err := runReadOnlyCall(ctx, p, "", "survey", func(o *op) ([]drivers.Foreign, error) {
		rows, err := o.runZFSList("-d", "2", "-t", "filesystem,volume,snapshot", o.dataset)
		if err != nil {
			return nil, wrapMissingAsUnavailable(err)
		}
		if err := o.checkPoolDataset(rows[0]); err != nil {
			return nil, err
		}
		return o.unmanagedObjects(rows[1:])
	})
	found, more = drivers.PageOf(all, after, limit)
	return found, more, err
}

// unmanagedObjects returns the untagged datasets and snapshots in a listing of the pool.
func (o *op) unmanagedObjects(rows []row) (all []drivers.Foreign, err error) {
	parents := make(map[string]bool)
	for _, r := range rows {
		if r["type"] != "snapshot" {
			parents[path.Dir(r["name"])] = true
		}
	}
	for _, r := range rows {
		dataset := r["name"]
		if r["type"] == "snapshot" || path.Dir(dataset) != o.dataset || r["cairn:id"] != "" && !o.isDiscarded(r) {
			continue
		}
		object := drivers.Foreign{Name: path.Base(dataset), Format: cairn.FormatFiles, Size: r.intValue("referenced")}
		switch {
		case o.isDiscarded(r):
			object.Unfit = "is deleted, and only retains snapshots for clones or other programs"
		case r["type"] == "volume":
			object.Format, object.Unfit = cairn.FormatBlock, "is a zvol, and this driver supports only file systems"
		case parents[dataset]:
			object.Unfit = "has child datasets"
		case r["mounted"] == "yes":
			if size, ok, err := image.Detect(r["mountpoint"], zfsEntry); err == nil && ok {
				object.Format, object.Size = cairn.FormatBlock, size
			}
		}
		all = append(all, object)
	}
	for id, rows := range o.groupByReplica(rows) {
		f, err := (&op{Pool: o.Pool, ctx: o.ctx, id: id}).parseObservation(rows)
		if err != nil {
			return nil, err
		}
		for _, r := range f.snapshots {
			name, own := strings.CutPrefix(r["name"], f.name+"@")
			if own && f.isReady() && r["cairn:snapshot"] == "" && r["cairn:was"] == "" {
				all = append(all, drivers.Foreign{Name: name, Replica: id, Format: f.format(), Size: f.snapshotSize(r)})
			}
		}
	}
	return all, nil
}

package zfs

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path"
	"slices"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/calls"
)

// Stat returns the state of one replica. It mounts the replica if it is ready but unmounted.
func (p *Pool) Stat(ctx context.Context, id cairn.ReplicaID) (drivers.Object, error) {
	return calls.Stat(ctx, &p.calls, id, func() (drivers.Object, error) {
		o := &op{Pool: p, ctx: ctx, id: id}
		f, err := o.observeReplica()
		if err != nil {
			return drivers.Object{}, err
		}
		return o.mountAndStat(f)
	})
}

// List reads the tags of all replicas with one command, so that they are from the same moment. An
// unreadable tag is an error, because the replica's state is then unknown. List mounts nothing: an
// unmounted replica is reported as not ready until Stat mounts it.
func (p *Pool) List(ctx context.Context) ([]drivers.Object, error) {
	return runReadOnlyCall(ctx, p, "", "list", func(o *op) ([]drivers.Object, error) {
		if err := o.checkHealth(); err != nil {
			return nil, err
		}
		rows, err := o.runZFSList("-d", "2", "-t", "filesystem,volume,snapshot", o.dataset)
		if err != nil {
			return nil, wrapMissingAsUnavailable(err)
		}
		if err := o.checkPoolDataset(rows[0]); err != nil {
			return nil, err
		}
		if slices.ContainsFunc(rows, o.isRemnant) {
			o.collectRemnants()
		}
		var objects []drivers.Object
		replicas := o.groupByReplica(rows[1:])
		p.unsafeReplicas.retain(replicas)
		for id, rows := range replicas {
			replicaOp := &op{Pool: p, ctx: ctx, id: id}
			f, err := replicaOp.parseObservation(rows)
			if err == nil {
				err = replicaOp.endZFSExports(f)
			}
			if err != nil {
				return nil, err
			}
			objects = append(objects, replicaOp.toDriverObject(f, func(r row) bool { return f.isReady() && r["mounted"] == "yes" }))
		}
		slices.SortFunc(objects, func(a, b drivers.Object) int { return strings.Compare(string(a.ID), string(b.ID)) })
		return objects, nil
	})
}

// groupByReplica groups rows by replica, with the authoritative dataset first. It omits a ready
// dataset that lacks its canonical name. Such a dataset was renamed or copied by hand, so Cairn
// does not own it.
func (o *op) groupByReplica(rows []row) map[cairn.ReplicaID][]row {
	datasets := make(map[cairn.ReplicaID][]row)
	snapshots := make(map[string][]row) // snapshot rows, by dataset name
	for _, r := range rows {
		at, _, isSnapshot := strings.Cut(r["name"], "@")
		id := cairn.ReplicaID(r["cairn:id"])
		switch {
		case isSnapshot:
			snapshots[at] = append(snapshots[at], r)
		case path.Dir(at) == o.dataset && cairn.CheckName("replica", string(id)) == nil && !o.isDiscarded(r):
			datasets[id] = append(datasets[id], r)
		}
	}
	groups := make(map[cairn.ReplicaID][]row)
	for id, all := range datasets {
		canonical := o.replicaDataset(id)
		slices.SortStableFunc(all, func(a, b row) int {
			return cmp.Compare(datasetPrecedence(canonical, a["name"]), datasetPrecedence(canonical, b["name"]))
		})
		s := state(all[0]["cairn:state"])
		switch at := datasetPrecedence(canonical, all[0]["name"]); {
		case at < 8, at == 8 && (s == stateAdopting || s == stateReleasing || s == ""):
		default:
			continue
		}
		groups[id] = slices.Clone(all)
		for _, r := range all {
			groups[id] = append(groups[id], snapshots[r["name"]]...)
		}
	}
	return groups
}

// Create creates an empty replica with one atomic command.
func (p *Pool) Create(ctx context.Context, spec drivers.CreateSpec) (drivers.Object, error) {
	return runWithReplicaLock(ctx, p, spec.ID, "create", func(o *op) (drivers.Object, error) {
		w, err := o.parseCreateSpec(spec)
		if err != nil {
			return drivers.Object{}, err
		}
		return o.ensureReplica(spec, provenance{}, func() error {
			return o.createDataset(w, slices.Concat([]string{"create"}, w.limits, w.tuningOptions(), w.createOnly, replicaTagOptions(spec, initialReplicaState(spec.Format))), o.replicaDataset(spec.ID))
		})
	})
}

// provenance records where a replica's data came from. Together with the size, it distinguishes a
// repeated create request from a conflicting one.
type provenance struct {
	source  cairn.SnapshotID
	adopted string
}

// replicaTagOptions returns the options that tag a new replica with its ID, epoch, state and label.
func replicaTagOptions(spec drivers.CreateSpec, s state) []string {
	tags := []string{"cairn:id=" + string(spec.ID), epochProperty(spec.Epoch), "cairn:state=" + string(s)}
	if spec.Label != "" {
		tags = append(tags, "cairn:label="+spec.Label)
	}
	return propertiesToOptionArgs(tags...)
}

// propertiesToOptionArgs converts name=value pairs to "-o name=value" arguments.
func propertiesToOptionArgs(properties ...string) []string {
	var args []string
	for _, property := range properties {
		args = append(args, "-o", property)
	}
	return args
}

// ensureReplica returns the existing replica if it matches spec and want. If the replica is absent
// or incomplete, it removes any remains and calls build to create it.
func (o *op) ensureReplica(spec drivers.CreateSpec, want provenance, build func() error) (drivers.Object, error) {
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
			return o.statReplicaIfSpecMatches(f, spec, want)
		}
		if err := o.removeReplica(f); err != nil {
			return drivers.Object{}, err
		}
	}
	err = build()
	if err == nil && isVolume(spec.Format) {
		err = o.finishVolumeCreation()
	}
	if err == nil {
		return o.statCreatedReplica()
	}
	// Creation may have succeeded despite the "busy" error: a concurrent query can mount the new
	// dataset before zfs does.
	if errors.Is(err, cairn.ErrInUse) {
		if object, observeErr := o.statCreatedReplica(); observeErr == nil && object.Ready {
			return object, nil
		}
	}
	return drivers.Object{}, err
}

// statReplicaIfSpecMatches returns the existing replica if it matches spec and want, and otherwise
// cairn.ErrExists.
func (o *op) statReplicaIfSpecMatches(f observation, spec drivers.CreateSpec, want provenance) (drivers.Object, error) {
	if f.isVolume() != isVolume(spec.Format) {
		return drivers.Object{}, fmt.Errorf("with another format: %w", cairn.ErrExists)
	}
	size := spec.Size
	if f.size() != size || f.source != want.source || f.adopted != want.adopted {
		return drivers.Object{}, fmt.Errorf("with size %s, source %q and origin %q, not %s, %q and %q: %w",
			cairn.FormatSize(f.size()), f.source, f.adopted, cairn.FormatSize(size), want.source, want.adopted, cairn.ErrExists)
	}
	if err := o.growDiskFile(f); err != nil {
		return drivers.Object{}, err
	}
	return o.mountAndStat(f)
}

// statCreatedReplica mounts and returns the replica that the call has just created.
func (o *op) statCreatedReplica() (drivers.Object, error) {
	f, err := o.observeDataset(o.replicaDataset(o.id))
	if err != nil {
		return drivers.Object{}, err
	}
	return o.mountAndStat(f)
}

// Delete removes a replica that has no snapshots of Cairn's. Others stay in a remnant.
func (p *Pool) Delete(ctx context.Context, id cairn.ReplicaID, epoch uint64) error {
	return runWithReplicaLockNoResult(ctx, p, id, "delete", func(o *op) error {
		f, err := o.observeReplica()
		if errors.Is(err, cairn.ErrNotFound) {
			return nil
		}
		if err != nil {
			return err
		}
		if err := o.acceptEpoch(&f, epoch); err != nil {
			return err
		}
		return o.removeReplica(f)
	})
}

// removeReplica removes a replica in any state. A dataset that is being adopted or released belongs
// to the user, so it is untagged instead of destroyed. Bookmarks are destroyed with their dataset.
func (o *op) removeReplica(f observation) error {
	switch f.state {
	case stateAdopting:
		return o.renameAndUntag(f, f.adopted)
	case stateReleasing:
		return o.renameAndUntag(f, f.released)
	case stateReceiving:
		return o.discardIncompleteReplica(f)
	}
	return o.discardData(f)
}

// discardData removes the dataset with the replica's data. It first destroys the snapshot of a
// receive that has not been completed, which no caller knows of.
func (o *op) discardData(f observation) error {
	if r := f.findAnySnapshot(f.receiving); r != nil && (r["cairn:snapshot"] == "" || f.state == stateReceiving) {
		if err := o.runZFS("destroy", r["name"]); err != nil {
			return err
		}
		f.snapshots = slices.DeleteFunc(slices.Clone(f.snapshots), func(s row) bool { return s["name"] == r["name"] })
	}
	if err := f.checkNoSnapshots(); err != nil {
		return err
	}
	if f.isStaging() && len(f.snapshots) > 0 { // A remnant would lose the tags that it inherits.
		if err := o.runZFS("set", "cairn:id="+string(o.id), "cairn:state="+string(stateReceiving), noNFS, noSMB, f.row["name"]); err != nil {
			return err
		}
	}
	return o.discardDataset(f, f.row)
}

// Seal makes the dataset read-only and stores the epoch, in one command. Writes to files that
// clients already have open fail too.
func (p *Pool) Seal(ctx context.Context, id cairn.ReplicaID, epoch uint64) error {
	return runWithReplicaLockNoResult(ctx, p, id, "seal", func(o *op) error {
		f, err := o.observeReplica()
		if errors.Is(err, cairn.ErrNotFound) {
			return nil
		}
		if err != nil {
			return err
		}
		if f.isSealed() && !f.isWritableForResize() && epoch == f.epoch {
			return nil
		}
		return o.setReadonly(f, epoch, readonly, epochProperty(epoch))
	})
}

// Unseal makes the dataset writable and stores the epoch, in one command.
func (p *Pool) Unseal(ctx context.Context, id cairn.ReplicaID, epoch uint64) error {
	return runWithReplicaLockNoResult(ctx, p, id, "unseal", func(o *op) error {
		f, err := o.observeReplica()
		if err != nil {
			return err
		}
		if err := f.checkReady(); err != nil {
			return err
		}
		if epoch >= f.epoch {
			if err := o.ensureDiskSize(f); err != nil {
				return err
			}
		}
		return o.setReadonly(f, epoch, epochProperty(epoch), "readonly=off")
	})
}

// setReadonly sets the properties that make a replica read-only (seal) or writable (unseal). Their
// order matters, because zfs remounts the dataset if the last property affects mounts. Sealing must
// avoid the remount, which fails while clients write; readonly=on alone stops their writes.
// Unsealing needs the remount to make the mount writable, even if readonly=off was already set
// before a crash.
func (o *op) setReadonly(f observation, epoch uint64, properties ...string) error {
	if epoch < f.epoch {
		return fmt.Errorf("epoch %d is below %d: %w", epoch, f.epoch, cairn.ErrStale)
	}
	if f.isWritableForResize() {
		properties = slices.Insert(properties, 0, "cairn:format="+formatBlock)
	}
	err := o.runZFS(slices.Concat([]string{"set"}, properties, []string{f.name})...)
	// Ignore a failed remount if the properties took effect. OpenZFS 2.3.7 always attempts a
	// remount, but only after it has set the properties.
	if errors.Is(err, errNotRemounted) {
		if now, observeErr := o.observeDataset(f.name); observeErr == nil && now.epoch == epoch && now.isSealed() == slices.Contains(properties, readonly) {
			return nil
		}
	}
	return err
}

// readonly is the property setting that makes a dataset read-only.
const readonly = "readonly=on"

// RecordActive implements drivers.RoleRecorder.
func (p *Pool) RecordActive(ctx context.Context, id cairn.ReplicaID, epoch uint64) error {
	return runWithReplicaLockNoResult(ctx, p, id, "record the active role", func(o *op) error {
		f, err := o.observeReadyReplica(epoch)
		if err != nil {
			return err
		}
		return o.runZFS("set", fmt.Sprint("cairn:active=", epoch), f.name)
	})
}

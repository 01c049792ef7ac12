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
)

// "zfs rollback" destroys all newer snapshots, so a revert past newer snapshots uses a clone
// instead. The driver clones the target snapshot and promotes the clone (zfs promote), which moves
// all snapshots up to the target to the clone. The clone then takes the replica's name. The
// previous dataset becomes an "aside" dataset, which retains the newer snapshots. All these sibling
// datasets have the replica's tag, and the driver finds them by following their origins and clones.
//
//	<replica>              the current data, if this dataset exists
//	<replica>-turn         the revert clone; the current data while <replica> is absent
//	<replica>-aside-<n>    newer snapshots retained by a revert; destroyed with the last one
//	<replica>-in           the staging dataset of a full stream; see receive.go
const (
	revertCloneSuffix = "-turn"
	asideInfix        = "-aside-"
	incomingSuffix    = "-in"
)

// findSiblingDatasets returns the names of the replica's additional datasets, such as those left by
// a revert. It finds them among the origins and clones of the listed rows. It skips the names in
// the seen map, and adds the new ones to that map.
func (o *op) findSiblingDatasets(rows []row, seen map[string]bool) ([]string, error) {
	var names []string
	for _, r := range rows {
		origin, _, _ := strings.Cut(r["origin"], "@")
		clones, err := o.listClones(r)
		if err != nil {
			return nil, err
		}
		for _, name := range append(clones, origin) {
			if strings.HasPrefix(name, o.replicaDataset(o.id)) && !strings.Contains(name[len(o.dataset)+1:], "/") && !seen[name] && datasetPrecedence(o.replicaDataset(o.id), name) != 8 {
				seen[name] = true
				names = append(names, name)
			}
		}
	}
	slices.Sort(names)
	return names, nil
}

// clonesColumnLimit is the length at which the "clones" column may be truncated. OpenZFS 2.1
// truncates it after 4,095 bytes, and later versions after 8,191.
const clonesColumnLimit = 4095

// listClones returns the datasets that were cloned from snapshot r. If the "clones" column may be
// truncated, it searches the pool's datasets by origin instead.
func (o *op) listClones(r row) ([]string, error) {
	switch list := r["clones"]; {
	case list == "":
		return nil, nil
	case len(list) < clonesColumnLimit:
		return strings.Split(list, ","), nil
	}
	out, err := o.runTool("zfs", "list", "-Hp", "-o", "name,origin", "-d", "1", "-t", "filesystem,volume", o.dataset)
	if err != nil {
		return nil, err
	}
	var names []string
	for line := range strings.Lines(out) {
		if name, origin, _ := strings.Cut(strings.TrimSuffix(line, "\n"), "\t"); origin == r["name"] {
			names = append(names, name)
		}
	}
	return names, nil
}

// addRelatedDatasets records the replica's snapshots, bookmarks, child datasets and sibling
// datasets.
func (f *observation) addRelatedDatasets(id cairn.ReplicaID, rows []row) {
	for _, r := range rows {
		switch name := r["name"]; {
		case r["type"] != "filesystem" && r["type"] != "volume":
		case strings.HasPrefix(name, f.name+"/"):
			f.children = append(f.children, name)
		case r["cairn:id"] == string(id) && path.Dir(name) == path.Dir(f.name) && name != f.name:
			f.siblings = append(f.siblings, r)
		}
	}
	for _, r := range rows {
		at, bookmark, isBookmark := strings.Cut(r["name"], "#")
		switch {
		case isBookmark && at == f.name:
			f.bookmarks[bookmark] = r.intValue("createtxg")
		case r["type"] != "snapshot" || f.datasetOf(r) == nil:
		case r["defer_destroy"] == "on":
			f.deferred = append(f.deferred, r)
		default:
			f.snapshots = append(f.snapshots, r)
		}
	}
}

// datasetOf returns the row of the snapshot's dataset, or nil if that dataset does not belong to
// this replica.
func (f observation) datasetOf(snapshot row) row {
	at, _, _ := strings.Cut(snapshot["name"], "@")
	for _, r := range append([]row{f.row}, f.siblings...) {
		if r["name"] == at {
			return r
		}
	}
	return nil
}

// originDatasetOf returns the row of the dataset that r was cloned from, or nil if r has no origin
// within this replica.
func (f observation) originDatasetOf(r row) row { return f.datasetOf(row{"name": r["origin"]}) }

// findSiblingDataset returns the row of the named sibling dataset, or nil.
func (f observation) findSiblingDataset(name string) row {
	i := slices.IndexFunc(f.siblings, func(r row) bool { return r["name"] == name })
	if i < 0 {
		return nil
	}
	return f.siblings[i]
}

// snapshotsNewerThan returns the snapshots of the replica's main dataset, tagged or not, that were
// created after the given one.
func (f observation) snapshotsNewerThan(than row) []row {
	return slices.DeleteFunc(slices.Concat(f.snapshots, f.deferred), func(r row) bool {
		at, _, _ := strings.Cut(r["name"], "@")
		return at != f.name || r.intValue("createtxg") <= than.intValue("createtxg")
	})
}

// revertByClone reverts a replica to an older snapshot by cloning it, because "zfs rollback" would
// destroy the newer snapshots. The revert commits when the current dataset is renamed to
// <replica>-aside-<n>. The next call undoes a revert that crashed before that point, and completes
// one that crashed after it.
func (o *op) revertByClone(f observation, r row) error {
	err := o.createRevertClone(f, r)
	if err == nil {
		err = o.growRevertCloneDisk(f)
	}
	if err == nil {
		err = o.runZFS("set", "cairn:state="+string(stateAside), f.name)
	}
	if err == nil {
		err = o.runZFS("rename", f.name, f.nextRetainedDatasetName())
	}
	if err != nil {
		return o.undoRevert(err)
	}
	return o.rereadAndRecoverRevert(&f, f.name+revertCloneSuffix)
}

// nextRetainedDatasetName returns an unused name for a dataset that retains newer snapshots after a
// revert.
func (f observation) nextRetainedDatasetName() string {
	n := 1
	for f.findSiblingDataset(f.name+asideInfix+strconv.Itoa(n)) != nil {
		n++
	}
	return f.name + asideInfix + strconv.Itoa(n)
}

// createRevertClone clones snapshot r and promotes the clone until it owns all snapshots up to r.
func (o *op) createRevertClone(f observation, r row) error {
	for _, one := range f.snapshotsNewerThan(r) {
		if one["cairn:snapshot"] == "" && one["defer_destroy"] != "on" && !f.isForeignSnapshot(one) {
			return fmt.Errorf("snapshot %s is newer than %s and is partly received, adopted or released: %w", one["name"], r["name"], cairn.ErrPrecondition)
		}
	}
	if len(f.children) > 0 {
		return fmt.Errorf("child dataset %s would have to move: %w", f.children[0], cairn.ErrInUse)
	}
	if f.row["receive_resume_token"] != "" {
		if err := o.runZFS("receive", "-A", f.name); err != nil {
			return err
		}
	}
	options, err := o.revertCloneOptions(f, r)
	if err != nil {
		return err
	}
	if err := o.runZFS(slices.Concat([]string{"clone"}, options, unsharedOptions(), []string{r["name"], f.name + revertCloneSuffix})...); err != nil {
		return err
	}
	for {
		f, err := o.observeDataset(f.name)
		if err != nil {
			return err
		}
		revertClone := f.findSiblingDataset(f.name + revertCloneSuffix)
		if revertClone == nil || f.originDatasetOf(revertClone) == nil {
			return nil
		}
		if err := o.runZFS("promote", revertClone["name"]); err != nil {
			return err
		}
	}
}

// revertCloneOptions returns the options that give a clone of r the replica's tags, limits and
// properties.
func (o *op) revertCloneOptions(f observation, r row) ([]string, error) {
	reserve := int64(-1)
	if percent := f.row["cairn:reserve"]; percent != "" {
		var err error
		if reserve, err = strconv.ParseInt(percent, 10, 64); err != nil {
			return nil, fmt.Errorf("dataset %s: snapshot reserve %q is not a number: %w", f.name, percent, cairn.ErrCorrupt)
		}
	}
	set := []string{
		"cairn:id=" + string(o.id), epochProperty(f.epoch), "cairn:state=" + string(stateReady),
		"cairn:reverted=" + r.snapshotName(), "readonly=" + f.row["readonly"],
	}
	for _, column := range []string{"cairn:source", "cairn:adopted", "cairn:key", "cairn:tuning", "cairn:active", "cairn:label"} {
		if f.row[column] != "" {
			set = append(set, column+"="+f.row[column])
		}
	}
	out, err := o.listOwnProperties(f.name)
	if err != nil {
		return nil, err
	}
	for line := range strings.Lines(out) {
		name, value, _ := strings.Cut(strings.TrimSuffix(line, "\n"), "\t")
		// Skip the *_count properties: zfs reports them as set whenever the corresponding limit is
		// set.
		if isNativeProperty(name) && !reservedProperties[name] && !strings.HasSuffix(name, "_count") {
			set = append(set, name+"="+value)
		}
	}
	limits := sizeLimitOptions(f.format(), f.size(), f.row["cairn:thick"] != "", reserve)
	return append(raiseLimits(limits, f.size(), r.intValue("referenced")), propertiesToOptionArgs(set...)...), nil
}

// undoRevert rolls back a revert that failed with err, and returns err. The rollback is best
// effort: the next call performs it too.
func (o *op) undoRevert(err error) error {
	if o.ctx.Err() != nil || errors.Is(err, cairn.ErrTimeout) || errors.Is(err, cairn.ErrUnknownOutcome) {
		return err
	}
	f, undoErr := o.observeReplica()
	if undoErr == nil {
		undoErr = o.recoverRevert(&f)
	}
	if undoErr != nil {
		return fmt.Errorf("%w (and was not undone: %v)", err, undoErr)
	}
	return err
}

// recoverRevert completes an interrupted revertByClone that has passed its commit point, and undoes
// one that has not. It then cleans up the sibling datasets.
func (o *op) recoverRevert(f *observation) error {
	target := o.replicaDataset(o.id)
	if f.name == target+revertCloneSuffix {
		if err := o.runZFS("rename", f.name, target); err != nil {
			return err
		}
		return o.rereadAndRecoverRevert(f, target)
	}
	if revertClone := f.findSiblingDataset(target + revertCloneSuffix); revertClone != nil {
		if next := f.nextDatasetToPromote(revertClone); next != nil {
			if err := o.runZFS("promote", next["name"]); err != nil {
				return err
			}
		} else if err := o.discardDataset(*f, revertClone); err != nil {
			return err
		}
		return o.rereadAndRecoverRevert(f, target)
	}
	if f.name == target && state(f.row["cairn:state"]) == stateAside {
		if err := o.runZFS("set", "cairn:state="+string(stateReady), target); err != nil {
			return err
		}
		return o.rereadAndRecoverRevert(f, target)
	}
	return o.cleanUpSiblingDatasets(f)
}

// cleanUpSiblingDatasets discards sibling datasets that have no snapshots of Cairn's, and removes
// the reservations of the others.
func (o *op) cleanUpSiblingDatasets(f *observation) error {
	for _, r := range f.siblings {
		hasSnapshots := len(slices.DeleteFunc(snapshotsOf(r["name"], f.snapshots), f.isForeignSnapshot)) > 0
		// The driver finds a sibling only through its origin.
		isOrigin := slices.ContainsFunc(f.siblings, func(other row) bool { return f.originDatasetOf(other)["name"] == r["name"] })
		switch {
		case !hasSnapshots && !isOrigin:
			if err := o.discardDataset(*f, r); err != nil {
				return err
			}
			return o.rereadAndRecoverRevert(f, f.name)
		case r["cairn:thick"] != "":
			if err := o.runZFS("set", "refreservation=none", r["name"]); err != nil {
				return err
			}
			if err := o.runZFS("inherit", "cairn:thick", r["name"]); err != nil {
				return err
			}
		}
	}
	return nil
}

// cleanUpAllSiblingDatasets runs cleanUpSiblingDatasets for every replica. A crash can interrupt
// DeleteSnapshot before its cleanup, and no caller retries the deletion of a snapshot that is
// already absent.
func (o *op) cleanUpAllSiblingDatasets(rows []row) {
	for id, rows := range o.groupByReplica(rows) {
		replicaOp := &op{Pool: o.Pool, ctx: o.ctx, id: id}
		f, err := replicaOp.parseObservation(rows)
		if err == nil && f.name == o.replicaDataset(id) && f.findSiblingDataset(f.name+revertCloneSuffix) == nil {
			err = replicaOp.cleanUpSiblingDatasets(&f)
		}
		if err != nil {
			o.log.Warn("cannot clean up the datasets left by a revert", "replica", id, "err", err)
		}
	}
}

// rereadAndRecoverRevert rereads the named dataset into f, and then completes or undoes an
// interrupted revert.
func (o *op) rereadAndRecoverRevert(f *observation, at string) error {
	var err error
	if *f, err = o.observeDataset(at); err != nil {
		return err
	}
	return o.recoverRevert(f)
}

// nextDatasetToPromote returns the next dataset to "zfs promote" in order to undo a revert, or nil.
// The candidates are the clones of revertClone's snapshots, and the one with the oldest origin
// comes first. Promotion takes over all snapshots up to the origin, so any other order would move
// snapshots to the wrong dataset.
func (f observation) nextDatasetToPromote(revertClone row) row {
	var dependents []row
	createTxg := make(map[string]int64)
	for _, r := range slices.Concat(f.snapshots, f.deferred) {
		createTxg[r["name"]] = r.intValue("createtxg")
	}
	for _, r := range append([]row{f.row}, f.siblings...) {
		if at, _, ok := strings.Cut(r["origin"], "@"); ok && at == revertClone["name"] {
			dependents = append(dependents, r)
		}
	}
	slices.SortFunc(dependents, func(a, b row) int { return cmp.Compare(createTxg[a["origin"]], createTxg[b["origin"]]) })
	if len(dependents) == 0 {
		return nil
	}
	return dependents[0]
}

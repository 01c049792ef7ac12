package zfs

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/cairn-storage/cairn"
)

// ZFS cannot destroy a dataset that has snapshots. If the last ones belong to another program, or
// are deleted but still needed by a clone or a hold, the dataset becomes a remnant instead. It then
// belongs to no replica, and is destroyed once its snapshots are gone.
const remnantInfix = "-deleted-"

// isRemnant reports whether r is a remnant. Its name decides, because the rename commits.
func (p *Pool) isRemnant(r row) bool {
	txg, ok := strings.CutPrefix(r["name"], p.replicaDataset(cairn.ReplicaID(r["cairn:id"]))+remnantInfix)
	isUsers := slices.Contains([]state{stateAdopting, stateReleasing, ""}, state(r["cairn:state"]))
	return ok && r["cairn:id"] != "" && !isUsers && strings.Trim(txg, "0123456789") == ""
}

// isDiscarded reports whether r is a remnant, or was one until an operator renamed it to keep it.
func (p *Pool) isDiscarded(r row) bool {
	return p.isRemnant(r) || state(r["cairn:state"]) == stateDeleted
}

// isForeignSnapshot reports whether Cairn has no claim on a snapshot, not even an unfinished one.
func (f observation) isForeignSnapshot(r row) bool {
	return r["cairn:snapshot"] == "" && r["cairn:was"] == "" && r.snapshotName() != string(f.receiving)
}

// discardDataset destroys one of the replica's datasets, or turns it into a remnant. The dataset
// must have no snapshot that Cairn still needs.
func (o *op) discardDataset(f observation, dataset row) error {
	name := dataset["name"]
	command := []string{"destroy", name}
	hasSnapshots := len(snapshotsOf(name, slices.Concat(f.snapshots, f.deferred))) > 0
	if hasSnapshots {
		if i := slices.IndexFunc(f.children, func(child string) bool { return strings.HasPrefix(child, name+"/") }); i >= 0 {
			return fmt.Errorf("child dataset %s would have to move: %w", f.children[i], cairn.ErrInUse)
		}
		command = []string{"rename", name, o.replicaDataset(o.id) + remnantInfix + dataset["createtxg"]}
	}
	if err := o.runZFS(command...); err != nil {
		return err
	}
	if hasSnapshots || strings.Contains(dataset["origin"], remnantInfix) {
		o.collectRemnants()
	}
	return nil
}

func snapshotsOf(dataset string, rows []row) []row {
	return slices.DeleteFunc(slices.Clone(rows), func(r row) bool { return !strings.HasPrefix(r["name"], dataset+"@") })
}

func newestSnapshot(snapshots []row) row {
	return slices.MaxFunc(snapshots, func(a, b row) int { return cmp.Compare(a.intValue("createtxg"), b.intValue("createtxg")) })
}

// collectRemnants frees as much space of all remnants as their snapshots allow. It only logs
// errors, because the deletions have committed, and Open and List try again.
func (o *op) collectRemnants() {
	err := o.calls.WithLock(o.ctx, "collect remnants", func() error {
		for {
			if again, err := o.collectRemnantsOnce(); !again {
				return err
			}
		}
	})
	if err != nil {
		o.log.Warn("cannot free the space of a deleted dataset", "err", err)
	}
}

// collectRemnantsOnce reports whether it has destroyed a clone, which may have freed another remnant.
func (o *op) collectRemnantsOnce() (again bool, failed error) {
	datasets, err := o.runZFSList("-d", "1", "-t", "filesystem,volume", o.dataset)
	if err == nil {
		err = o.checkPoolDataset(datasets[0])
	}
	if err != nil {
		return false, err
	}
	var names, pinned []string
	for _, r := range datasets {
		if o.isRemnant(r) {
			names = append(names, r["name"])
		}
	}
	var rows []row
	if len(names) > 0 {
		if rows, err = o.listWithSnapshots(names...); err != nil {
			return false, err
		}
	}
	for _, r := range rows {
		if !o.isRemnant(r) {
			continue
		}
		f := observation{name: r["name"], row: r, bookmarks: make(map[string]int64)}
		f.addRelatedDatasets("", rows) // No ID, so that other remnants are not its siblings.
		if len(f.snapshots) > 0 {
			pinned = append(pinned, f.name)
		}
		if len(f.snapshots)+len(f.deferred) == 0 {
			err := o.runZFS("destroy", f.name)
			again, failed = again || err == nil && r["origin"] != "", errors.Join(failed, err)
		} else if state(r["cairn:state"]) != stateDeleted {
			failed = errors.Join(failed, o.shrinkRemnant(f))
		}
	}
	o.pinnedRemnants.Store(&pinned)
	return again, failed
}

// shrinkRemnant frees the reservation of a remnant, and the data that is in none of its snapshots.
func (o *op) shrinkRemnant(f observation) error {
	if f.row["receive_resume_token"] != "" {
		if err := o.runZFS("receive", "-A", f.name); err != nil {
			return err
		}
	}
	if err := o.runZFS("set", "refreservation=none", "refquota=none", f.name); err != nil {
		return err
	}
	delete(f.row, "refquota") // Otherwise the rollback could set a limit again.
	if err := o.rollBackToNewestSnapshot(f, newestSnapshot(slices.Concat(f.snapshots, f.deferred))); err != nil {
		return err
	}
	return o.runZFS("set", "cairn:state="+string(stateDeleted), f.name)
}

// remnantWarnings names the first remnant with another program's snapshots. A program that keeps
// taking them would occupy the space forever.
func (o *op) remnantWarnings() ([]string, error) {
	for {
		pinned := o.pinnedRemnants.Load()
		if pinned == nil || len(*pinned) == 0 {
			return nil, nil
		}
		name, rest := (*pinned)[0], (*pinned)[1:]
		rows, err := o.listWithSnapshots(name)
		if err != nil && !errors.Is(err, errNoDataset) {
			return nil, err
		}
		if slices.ContainsFunc(snapshotsOf(name, rows), func(r row) bool { return r["defer_destroy"] != "on" }) {
			return []string{cairn.WarningPrefix + fmt.Sprintf("deleted dataset %s still uses space, because it has snapshots that are not Cairn's; "+
				"destroy them, or rename the dataset to keep it", name)}, nil
		}
		o.pinnedRemnants.CompareAndSwap(pinned, &rest)
	}
}

package nodepools

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster"
	"github.com/cairn-storage/cairn/cluster/pools"
)

// listFile, in the data directory, lists the added pools. damagedFile preserves one that was damaged.
const (
	listFile    = "added-pools.json"
	damagedFile = listFile + ".damaged"
)

// Spec holds the settings of a pool that a command can choose. It is the format of listFile.
type Spec struct {
	Name, Driver                             string
	Storage                                  cairn.PoolStorage
	ReservedPercent, OverSubscriptionPercent int64
}

// Path returns the pool's directory, or "" if its driver has none.
func (s Spec) Path() string {
	if s.Driver == "zfs" || s.Driver == "lvm" {
		return ""
	}
	return s.Storage.Location
}

// findSpec returns the zero value if no pool has the name.
func findSpec(specs []Spec, name string) Spec {
	if i := slices.IndexFunc(specs, func(s Spec) bool { return s.Name == name }); i >= 0 {
		return specs[i]
	}
	return Spec{}
}

// File is what a node's configuration file says about its pools.
type File struct {
	DataDir string
	Pools   []Spec
	First   Spec // the pool that a new node adds, or the zero value
	// Validate checks an added pool like a section of the file.
	Validate func(Spec) error
}

// ReadAdded returns the added pools that no section of the file replaces. It returns
// cairn.ErrCorrupt if their list is damaged.
func (f File) ReadAdded() ([]Spec, error) {
	listed, _, err := f.readList()
	return f.withoutShadowed(listed), err
}

func (f File) withoutShadowed(listed []Spec) []Spec {
	return slices.DeleteFunc(slices.Clone(listed), func(s Spec) bool { return findSpec(f.Pools, s.Name).Name != "" })
}

// readList returns the entries of listFile, or those that a node without the file starts with.
// isComplete is false if the node may have other added pools.
func (f File) readList() (listed []Spec, isComplete bool, _ error) {
	path := filepath.Join(f.DataDir, listFile)
	data, err := os.ReadFile(path)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return f.readInitialList()
	case errors.Is(err, fs.ErrPermission):
		return nil, false, fmt.Errorf("added pools: %w", err)
	case err == nil:
		err = json.Unmarshal(data, &listed)
	}
	for i, s := range listed {
		if err == nil {
			err = f.Validate(s)
		}
		if err == nil && (!s.Storage.IsAdded || findSpec(listed[:i], s.Name).Name != "") {
			err = fmt.Errorf("pool %s is listed twice, or not as added", s.Name)
		}
	}
	if err != nil {
		return nil, false, fmt.Errorf("%s: is damaged (%v); the server restores it from the cluster: %w", path, err, cairn.ErrCorrupt)
	}
	isComplete, err = f.explainsUsedPools(listed)
	return listed, isComplete, err
}

// readInitialList uses the node's identity, in which a rejoin and a restore store the cluster's
// records of its pools.
func (f File) readInitialList() (listed []Spec, isComplete bool, _ error) {
	var former []cairn.Pool
	if id, err := cluster.DescribeIdentity(f.DataDir); err == nil {
		former = id.Pools
	} else if !errors.Is(err, cairn.ErrNotFound) {
		return nil, false, err
	}
	listed = f.listFromRecords(former)
	isComplete, err := f.explainsUsedPools(listed)
	return listed, isComplete, err
}

// explainsUsedPools reports whether the list and the file name every pool that the node has opened.
// Otherwise the operator has removed a section, or the list has lost an entry.
func (f File) explainsUsedPools(listed []Spec) (bool, error) {
	used, err := pools.ListOpenedBefore(f.DataDir)
	known := slices.Concat(listed, f.Pools)
	return !slices.ContainsFunc(used, func(name string) bool { return findSpec(known, name).Name == "" }), err
}

// listFromRecords returns the added pools of a node that has these records in the cluster.
func (f File) listFromRecords(records []cairn.Pool) (listed []Spec) {
	needsFirst := len(records) == 0
	for _, p := range records {
		if p.Storage.IsAdded {
			listed = append(listed, Spec{p.Name, p.Driver, p.Storage, p.ReservedPercent, p.OverSubscriptionPercent})
		} else if p.Name == f.First.Name { // The node's former file had a section for it.
			needsFirst = true
		}
	}
	if needsFirst && f.First.Name != "" {
		listed = append(listed, f.First)
	}
	return listed
}

// listWriter writes listFile.
type listWriter struct {
	dataDir   string
	writeFile func(path string, data []byte, mode os.FileMode) error
	isDamaged atomic.Bool // the file has not been moved to damagedFile yet
}

func (w *listWriter) write(listed []Spec) error {
	path := filepath.Join(w.dataDir, listFile)
	if w.isDamaged.Load() {
		if err := os.Rename(path, filepath.Join(w.dataDir, damagedFile)); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("preserve the damaged list of pools: %w", err)
		}
		w.isDamaged.Store(false)
	}
	data, err := json.MarshalIndent(listed, "", "  ")
	if err == nil {
		err = w.writeFile(path, append(data, '\n'), 0o600)
	}
	if err != nil {
		return fmt.Errorf("store the node's pools: %w", err)
	}
	return nil
}

// checkDamage returns an error until the operator has deleted the damaged file.
func (w *listWriter) checkDamage() error {
	if w.isDamaged.Load() {
		return fmt.Errorf("%s is damaged, and not restored yet; see the node's log", filepath.Join(w.dataDir, listFile))
	}
	path := filepath.Join(w.dataDir, damagedFile)
	if _, err := os.Lstat(path); errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return fmt.Errorf("the list of added pools was damaged, and is restored from the cluster; check the node's system disk and its pools, then delete %s", path)
}

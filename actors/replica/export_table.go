package replica

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

// exportTable caches the exports of one exporter by replica. It reads the exporter's list on first
// use and whenever the copy is older than maxAge. In between, it tracks the actor's own calls.
// Reading the whole list for each replica would take quadratic time.
type exportTable struct {
	exporter  drivers.Exporter
	unwrapped drivers.Exporter // without the Mounter, which hides the optional interfaces
	now       func() time.Time
	maxAge    time.Duration

	// Each call that creates an export holds exporting for reading. RetireExporter sets isRetired
	// while it holds the lock alone.
	exporting sync.RWMutex
	isRetired atomic.Bool

	writers exportWriters

	mu          sync.Mutex
	loadedAt    time.Time // When the exporter's list of exports was last read.
	isLoaded    bool      // The exporter's list has been read at least once.
	isStale     bool      // The table may be wrong, for example after a failed call.
	isReloading bool
	// changed is the set of replicas whose exports changed during a reload. Their cached entries
	// are newer than the list being read.
	changed map[cairn.ReplicaID]bool
	table   map[cairn.ReplicaID][]drivers.ExportSpec
	// locations holds the exporter's last response for each export that this process has set up.
	locations map[drivers.ExportID][]cairn.ExportLocation
}

// replicaExports returns the exports of the replica. The caller must not modify the result.
func (s *exportTable) replicaExports(ctx context.Context, id cairn.ReplicaID) ([]drivers.ExportSpec, error) {
	if s.isRetired.Load() {
		return nil, nil
	}
	s.mu.Lock()
	list, loaded := s.table[id], s.isLoaded
	due := !s.isReloading && (!loaded || s.isStale || s.now().Sub(s.loadedAt) >= s.maxAge)
	if due {
		s.isReloading, s.isStale, s.changed = true, false, make(map[cairn.ReplicaID]bool)
	}
	s.mu.Unlock()
	switch {
	case due:
		return s.reload(ctx, id)
	case !loaded: // Another goroutine is loading the table for the first time.
		return s.listUncached(ctx, id)
	}
	return list, nil
}

// listUncached queries the exporter for one replica's exports and bypasses the cache.
func (s *exportTable) listUncached(ctx context.Context, id cairn.ReplicaID) ([]drivers.ExportSpec, error) {
	all, err := s.exporter.Exports(ctx)
	if err != nil {
		return nil, err
	}
	return slices.DeleteFunc(slices.Clone(all), func(spec drivers.ExportSpec) bool { return spec.ID.Replica != id }), nil
}

func (s *exportTable) reload(ctx context.Context, id cairn.ReplicaID) ([]drivers.ExportSpec, error) {
	read := false
	defer func() { // Clean up in a defer, so that the cleanup also runs if the exporter panics.
		s.mu.Lock()
		defer s.mu.Unlock()
		s.isReloading = false
		s.isStale = s.isStale || !read
	}()
	all, err := s.exporter.Exports(ctx)
	if err != nil {
		return nil, err
	}
	read = true
	return s.replaceAll(all, id), nil
}

// replaceAll replaces the cached exports with the given list, and returns the exports of the given
// replica. Replicas that changed while the list was being read keep their cached entries.
func (s *exportTable) replaceAll(all []drivers.ExportSpec, id cairn.ReplicaID) []drivers.ExportSpec {
	s.mu.Lock()
	defer s.mu.Unlock()
	table := make(map[cairn.ReplicaID][]drivers.ExportSpec)
	for _, spec := range all {
		if !s.changed[spec.ID.Replica] {
			table[spec.ID.Replica] = append(table[spec.ID.Replica], spec)
			if !s.isLoaded { // The exports of the kernel's NFS server outlive a process.
				s.writers.admit(spec)
			}
		}
	}
	for changed := range s.changed {
		if list := s.table[changed]; len(list) > 0 {
			table[changed] = list
		}
	}
	s.table, s.isLoaded, s.loadedAt = table, true, s.now()
	return table[id]
}

// writableExports returns the exports that accept writes. It loads the table if necessary, so it
// includes exports that predate the first pass.
func (s *exportTable) writableExports(ctx context.Context) []drivers.ExportSpec {
	if _, err := s.replicaExports(ctx, ""); err != nil {
		return nil // Ignore the error: the Fencer calls again soon.
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	var all []drivers.ExportSpec
	for _, list := range s.table {
		for _, spec := range list {
			if spec.ID.Snapshot == "" && !spec.ReadOnly {
				all = append(all, spec)
			}
		}
	}
	return all
}

// export creates or updates an export and records it in the table.
func (s *exportTable) export(ctx context.Context, spec drivers.ExportSpec) ([]cairn.ExportLocation, error) {
	s.exporting.RLock()
	defer s.exporting.RUnlock()
	if s.isRetired.Load() {
		return nil, fmt.Errorf("this node has stopped serving the protocol: %w", cairn.ErrUnavailable)
	}
	if err := s.writers.stopOutdated(ctx, spec); err != nil {
		return nil, err
	}
	locations, err := s.exporter.Export(ctx, spec)
	if err != nil {
		s.invalidate()
		return nil, err
	}
	s.setEntry(spec.ID, &spec)
	s.writers.admit(spec)
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.locations == nil {
		s.locations = make(map[drivers.ExportID][]cairn.ExportLocation)
	}
	s.locations[spec.ID] = locations
	return locations, nil
}

func (s *exportTable) lastLocations(id drivers.ExportID) []cairn.ExportLocation {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.locations[id]
}

// unexport removes an export from the exporter and from the table.
func (s *exportTable) unexport(ctx context.Context, id drivers.ExportID) error {
	awaitWriters := s.writers.revoke(id) // A fence must not wait for them before it unexports.
	if err := cmp.Or(s.exporter.Unexport(ctx, id), awaitWriters(ctx)); err != nil {
		s.invalidate()
		return err
	}
	s.setEntry(id, nil)
	return nil
}

// InvalidateExports makes the actor list the exports of a protocol again, after they have changed
// without a call of the actor.
func (a *Actor) InvalidateExports(protocol cairn.Protocol) {
	if table := a.exportTables()[protocol]; table != nil {
		table.invalidate()
	}
}

// ExportedRoots returns the path of each replica that is exported over one of the protocols. It
// skips snapshots, and calls no exporter.
func (a *Actor) ExportedRoots(protocols ...cairn.Protocol) map[cairn.ReplicaID]string {
	roots := make(map[cairn.ReplicaID]string)
	for _, protocol := range protocols {
		table := a.exportTables()[protocol]
		if table == nil {
			continue
		}
		table.mu.Lock()
		for id, list := range table.table {
			for i := range list {
				if list[i].ID.Snapshot == "" {
					roots[id] = list[i].Root
				}
			}
		}
		table.mu.Unlock()
	}
	return roots
}

func (s *exportTable) invalidate() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.isStale = true
}

func (s *exportTable) setEntry(id drivers.ExportID, spec *drivers.ExportSpec) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.isReloading {
		s.changed[id.Replica] = true
	}
	if s.table == nil {
		s.table = make(map[cairn.ReplicaID][]drivers.ExportSpec)
	}
	list := slices.DeleteFunc(slices.Clone(s.table[id.Replica]), func(old drivers.ExportSpec) bool { return old.ID == id })
	if spec != nil {
		list = append(list, *spec)
	} else {
		delete(s.locations, id)
	}
	if len(list) == 0 {
		delete(s.table, id.Replica)
		return
	}
	s.table[id.Replica] = list
}

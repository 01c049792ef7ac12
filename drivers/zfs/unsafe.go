package zfs

import (
	"fmt"
	"maps"
	"slices"
	"sync"

	"github.com/cairn-storage/cairn"
)

// unsafeProperty is a value with which replicas can lose data or reject writes.
type unsafeProperty struct {
	name, unsafe, safe, effect string
}

// listUnsafeProperties omits readonly, which seals a replica.
func listUnsafeProperties() []unsafeProperty {
	return []unsafeProperty{
		{"sync", "disabled", "standard", "a power failure loses acknowledged writes"},
		{"checksum", "off", "on", "ZFS does not detect damaged data"},
	}
}

// unsafeReplicas has the datasets that had an unsafe property when they were last observed. Each
// observation has these columns, so the check needs no command of its own.
type unsafeReplicas struct {
	mu   sync.Mutex
	rows map[cairn.ReplicaID]row
}

// update records the row of a replica's dataset, or nil if the replica is absent.
func (u *unsafeReplicas) update(id cairn.ReplicaID, r row) {
	u.mu.Lock()
	defer u.mu.Unlock()
	delete(u.rows, id)
	if slices.ContainsFunc(listUnsafeProperties(), func(p unsafeProperty) bool { return r[p.name] == p.unsafe }) {
		if u.rows == nil {
			u.rows = make(map[cairn.ReplicaID]row)
		}
		u.rows[id] = row{"name": r["name"], "sync": r["sync"], "checksum": r["checksum"]}
	}
}

// retain forgets the replicas that a listing lacks.
func (u *unsafeReplicas) retain(listed map[cairn.ReplicaID][]row) {
	u.mu.Lock()
	defer u.mu.Unlock()
	maps.DeleteFunc(u.rows, func(id cairn.ReplicaID, _ row) bool { return listed[id] == nil })
}

// list returns the sorted datasets that have a property.
func (u *unsafeReplicas) list(p unsafeProperty) (datasets []string) {
	u.mu.Lock()
	defer u.mu.Unlock()
	for _, r := range u.rows {
		if r[p.name] == p.unsafe {
			datasets = append(datasets, r["name"])
		}
	}
	slices.Sort(datasets)
	return datasets
}

// forget drops what the replicas may have inherited, so that it is not reported after the parent's repair.
func (u *unsafeReplicas) forget(p unsafeProperty) {
	u.mu.Lock()
	defer u.mu.Unlock()
	for _, r := range u.rows {
		delete(r, p.name)
	}
}

// unsafePropertyNotes reports the unsafe properties of the pool's dataset and of single replicas. One
// that the pool's create options request is deliberate, and so is no warning.
func (p *Pool) unsafePropertyNotes(parent row) (notes []string) {
	for _, u := range append(listUnsafeProperties(), unsafeProperty{"readonly", "on", "off", "writes fail and new replicas cannot be created"}) {
		switch u.unsafe {
		case p.options[u.name]:
			notes = append(notes, fmt.Sprintf("replicas are created with %s=%s, so %s", u.name, u.unsafe, u.effect))
		case parent[u.name]:
			p.unsafeReplicas.forget(u)
			notes = append(notes, cairn.WarningPrefix+fmt.Sprintf("replicas inherit %s=%s, so %s; run on the node: zfs set %[1]s=%[4]s '%[5]s'",
				u.name, u.unsafe, u.effect, u.safe, p.dataset))
		default:
			if datasets := p.unsafeReplicas.list(u); len(datasets) > 0 {
				notes = append(notes, cairn.WarningPrefix+fmt.Sprintf("%s=%s is set on %d of the replicas, so %s; run on the node: zfs set %[1]s=%[5]s '%[6]s'",
					u.name, u.unsafe, len(datasets), u.effect, u.safe, datasets[0]))
			}
		}
	}
	return notes
}

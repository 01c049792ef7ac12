package fsm

import (
	"cmp"
	"iter"
	"runtime"
	"slices"
	"sync"

	"github.com/google/btree"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm/packed"
)

// ledger sums up the usage of each project by creator and type. Like a tally, it is derived from
// the rows, so it is not part of the digest or of snapshots. Unlike a tally, it combines several
// tables: a replica counts for the creator and the type of its share.
type ledger struct{ sums *btree.BTreeG[charge] }

// account is the key of a sum in the ledger.
type account struct {
	project cairn.ProjectID
	meter   meter
	user    string
	// class is the name of the share's type, the ID of the group's type, the ID of the group
	// snapshot's group, or the kind of the document.
	class string
}

// meter identifies what an account counts.
type meter struct {
	item     meteredItem
	isVolume bool
	// isIncoming marks the charges for the new type of a share that is moving to get it. They count
	// only against that type's limits, so that the retype cannot exceed them when it ends.
	isIncoming bool
}

type meteredItem uint8

const (
	meterShares meteredItem = iota
	// meterOnlyReplicas counts the replicas of shares that have one, and meterReplicas all others.
	meterOnlyReplicas
	meterReplicas
	meterSnapshots
	meterGroups
	meterGroupSnapshots
	meterDocuments
	meterShareNetworks
	meterServiceAddresses
)

// charge is a number of items and their size.
type charge struct {
	account
	items, bytes int64
}

func newLedger() ledger {
	const degree = 8
	rank := func(m meter) int {
		n := int(m.item) << 2
		if m.isVolume {
			n += 2
		}
		if m.isIncoming {
			n++
		}
		return n
	}
	return ledger{btree.NewG(degree, func(a, b charge) bool {
		if a.project != b.project {
			return a.project < b.project
		}
		return cmp.Or(rank(a.meter)-rank(b.meter), cmp.Compare(a.class, b.class), cmp.Compare(a.user, b.user)) < 0
	})}
}

func (l ledger) clone() ledger { return ledger{l.sums.Clone()} }

func (l ledger) add(c charge) {
	sum, ok := l.sums.Get(c)
	if !ok {
		sum.account = c.account
	}
	if sum.items, sum.bytes = sum.items+c.items, sum.bytes+c.bytes; sum.items == 0 {
		l.sums.Delete(sum)
	} else {
		l.sums.ReplaceOrInsert(sum)
	}
}

// sumsOf yields the sums of a project that can count against a resource.
func (l ledger) sumsOf(project cairn.ProjectID, r resourceRule) iter.Seq[charge] {
	first, last := account{project: project, meter: meter{item: r.items[0]}, class: r.documentKind}, r.items[len(r.items)-1]
	return func(yield func(charge) bool) {
		l.sums.AscendGreaterOrEqual(charge{account: first}, func(c charge) bool {
			return c.project == project && c.meter.item <= last && (r.documentKind == "" || c.class == r.documentKind) && yield(c)
		})
	}
}

func (c charge) negated() charge { return charge{c.account, -c.items, -c.bytes} }

// chargeSource appends the charges of some rows in a state.
type chargeSource func(v *View, charges []charge) []charge

// ledgerCharges makes a table update the ledger. Given a row before and after a write, of which
// one may be nil, "affected" returns the charges that can differ, or nil if none can.
func ledgerCharges[R any](affected func(old, next *R) chargeSource) tableOption[R] {
	return func(t *rawTable) {
		t.affectedCharges = func(old, next anyRow) chargeSource { return affected(asRow[R](old), asRow[R](next)) }
	}
}

// replaceEntryAndCharges is like rawTable.replaceEntry, but also updates the ledger.
func (tx *Tx) replaceEntryAndCharges(t *rawTable, key string, next packed.Entry, row anyRow) (old packed.Entry) {
	var source chargeSource
	if t.affectedCharges != nil {
		if from := t.get(key); from != nil || row != nil {
			source = t.affectedCharges(from, row)
		}
	}
	if source == nil {
		return t.replaceEntry(key, next, row)
	}
	start := len(tx.charges)
	tx.charges = source(tx.View, tx.charges)
	for i := start; i < len(tx.charges); i++ {
		tx.charges[i] = tx.charges[i].negated()
	}
	old = t.replaceEntry(key, next, row)
	tx.charges = source(tx.View, tx.charges)
	for _, c := range tx.charges[start:] {
		tx.ledger.add(c)
	}
	tx.undo = append(tx.undo, func() {
		for _, c := range slices.Backward(tx.charges[start:]) {
			tx.ledger.add(c.negated())
		}
		tx.charges = tx.charges[:start]
	})
	return old
}

func chargesAffectedByShare(old, next *cairn.Share) chargeSource {
	if old != nil && next != nil && old.Project == next.Project && old.Creator == next.Creator && old.Type == next.Type &&
		old.Protocol == next.Protocol && old.Size == next.Size && old.IsCharged() == next.IsCharged() && old.DesiredReplicas == next.DesiredReplicas {
		return nil
	}
	return chargesOfShareAndSnapshots(cmp.Or(old, next).ID)
}

func chargesAffectedByMove(old, next *cairn.Move) chargeSource {
	if old != nil && next != nil && old.To == next.To && old.State == next.State && old.Type == next.Type {
		return nil
	}
	return chargesOfShareAndSnapshots(cmp.Or(old, next).Share)
}

func chargesOfShareAndSnapshots(id cairn.ShareID) chargeSource {
	return func(v *View, charges []charge) []charge {
		s := v.Share(id)
		charges = v.appendShareCharges(charges, s)
		for snap := range v.SnapshotsOf(id) {
			charges = v.appendSnapshotCharges(charges, s, snap)
		}
		return charges
	}
}

func chargesAffectedByReplica(old, next *cairn.Replica) chargeSource {
	if old != nil && next != nil && old.Want.Size == next.Want.Size {
		return nil
	}
	id := cmp.Or(old, next).Share
	return func(v *View, charges []charge) []charge { return v.appendShareCharges(charges, v.Share(id)) }
}

func chargesAffectedBySnapshot(old, next *cairn.Snapshot) chargeSource {
	if old != nil && next != nil && old.Size == next.Size && old.Creator == next.Creator {
		return nil
	}
	id := cmp.Or(old, next).ID
	return func(v *View, charges []charge) []charge {
		if snap := v.Snapshot(id); snap != nil {
			return v.appendSnapshotCharges(charges, v.Share(snap.Share), snap)
		}
		return charges
	}
}

// ownCharge makes a table update the ledger with a charge that depends on one row only.
func ownCharge[R any](in func(*View) table[R], chargeOf func(*R) charge) tableOption[R] {
	return ledgerCharges(func(old, next *R) chargeSource {
		if old != nil && next != nil && chargeOf(old) == chargeOf(next) {
			return nil
		}
		return func(v *View, charges []charge) []charge {
			t := in(v)
			if row := getRow(t, t.raw.key(cmp.Or(old, next))); row != nil {
				return append(charges, chargeOf(row))
			}
			return charges
		}
	})
}

func chargeOfGroup(g *cairn.Group) charge {
	return charge{account{g.Project, meter{item: meterGroups}, g.Creator, string(g.Type)}, 1, 0}
}

func chargeOfGroupSnapshot(s *cairn.GroupSnapshot) charge {
	return charge{account{s.Project, meter{item: meterGroupSnapshots}, s.Creator, string(s.Group)}, 1, 0}
}

func chargeOfShareNetwork(n *cairn.ShareNetwork) charge {
	return charge{account{n.Project, meter{item: meterShareNetworks}, n.Creator, ""}, 1, 0}
}

func chargeOfDocument(d *cairn.Document) charge {
	return charge{account{d.Project, meter{item: meterDocuments}, d.Creator, d.Kind}, 1, d.Size}
}

// appendShareCharges appends the charges of a share, which may be nil, and of its replicas.
func (v *View) appendShareCharges(charges []charge, s *cairn.Share) []charge {
	if s == nil {
		return charges
	}
	replicas, replicaBytes := v.chargedReplicas(s)
	charges = v.appendCharge(charges, s, s.Creator, meterShares, 1, v.reservedSize(s))
	if v.HasAssignedAddress(s.ID) {
		charges = v.appendCharge(charges, s, s.Creator, meterServiceAddresses, 1, 0)
	}
	if replicas == 1 {
		return v.appendCharge(charges, s, s.Creator, meterOnlyReplicas, 1, replicaBytes)
	}
	return v.appendCharge(charges, s, s.Creator, meterReplicas, replicas, replicaBytes)
}

// appendSnapshotCharges charges a snapshot that no user created, such as a scheduled one, to the
// creator of its share.
func (v *View) appendSnapshotCharges(charges []charge, s *cairn.Share, snap *cairn.Snapshot) []charge {
	if s == nil {
		return charges
	}
	return v.appendCharge(charges, s, cmp.Or(snap.Creator, s.Creator), meterSnapshots, 1, snap.Size)
}

func (v *View) appendCharge(charges []charge, s *cairn.Share, user string, item meteredItem, items, bytes int64) []charge {
	if !s.IsCharged() || items == 0 {
		return charges
	}
	c := charge{account{s.Project, meter{item: item, isVolume: s.IsVolume()}, user, s.Type}, items, bytes}
	charges = append(charges, c)
	if m := v.Move(s.ID); m.Running() && m.Type != "" && m.Type != s.Type {
		c.meter.isIncoming, c.class = true, m.Type
		charges = append(charges, c)
	}
	return charges
}

// deriveLedger computes the ledger of a restored state, on all processors.
func (v *View) deriveLedger() ledger {
	parts := make([]ledger, runtime.GOMAXPROCS(0))
	shares := slices.Collect(v.shares.raw.scanKeys())
	var wg sync.WaitGroup
	for n := range parts {
		parts[n] = newLedger()
		wg.Go(func() {
			var charges []charge
			for _, id := range shares[n*len(shares)/len(parts) : (n+1)*len(shares)/len(parts)] {
				charges = chargesOfShareAndSnapshots(cairn.ShareID(id))(v, charges[:0])
				for _, c := range charges {
					parts[n].add(c)
				}
			}
		})
	}
	wg.Wait()
	all := parts[0]
	for _, part := range parts[1:] {
		part.sums.Ascend(func(c charge) bool { all.add(c); return true })
	}
	for g := range scanRows(v.groups, "") {
		all.add(chargeOfGroup(g))
	}
	for s := range scanRows(v.groupSnapshots, "") {
		all.add(chargeOfGroupSnapshot(s))
	}
	for d := range scanRows(v.documents, "") {
		all.add(chargeOfDocument(d))
	}
	for n := range scanRows(v.networks, "") {
		all.add(chargeOfShareNetwork(n))
	}
	return all
}

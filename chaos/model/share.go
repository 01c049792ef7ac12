package model

import (
	"fmt"
	"slices"
	"strings"
)

// Texts of the sentinel errors that the models distinguish. Any other rejection is always legal and
// changes nothing.
const (
	NotFound     = "not found"
	Exists       = "already exists"
	InUse        = "in use"
	Busy         = "busy"
	Precondition = "precondition not met"
)

// shareRow is the modelled state of one share. An empty ID means that the create request got no
// response and no client has observed the share yet.
type shareRow struct {
	id, name, value string
	size            int64
	pendingSizes    []int64 // target sizes of the resize requests since a client last saw the size, in order
	epoch           uint64  // lower bound of the share's epoch
	deleting        bool    // the share is being deleted and may disappear at any time
	snapshots       []snapshotRow
}

type snapshotRow struct {
	id, name string
	deleting bool
}

// slot is the immutable modelled state of one project's shares and snapshots.
type slot struct{ rows []shareRow }

func (s slot) equal(other slot) bool {
	return slices.EqualFunc(s.rows, other.rows, func(a, b shareRow) bool {
		return a.id == b.id && a.name == b.name && a.value == b.value && a.size == b.size && a.epoch == b.epoch && a.deleting == b.deleting &&
			slices.Equal(a.pendingSizes, b.pendingSizes) && slices.Equal(a.snapshots, b.snapshots)
	})
}

func (s slot) String() string {
	var rows []string
	for _, r := range s.rows {
		rows = append(rows, fmt.Sprintf("%+v", r))
	}
	return strings.Join(rows, " ")
}

// indexOf returns the index of the share with the given ID, or with the given name if id is empty.
// It returns -1 if there is none.
func (s slot) indexOf(id, name string) int {
	return slices.IndexFunc(s.rows, func(r shareRow) bool {
		if id != "" {
			return r.id == id
		}
		return r.name == name
	})
}

func (s slot) withShareUpdated(i int, change func(*shareRow)) slot {
	next := slot{slices.Clone(s.rows)}
	row := &next.rows[i]
	row.pendingSizes, row.snapshots = slices.Clone(row.pendingSizes), slices.Clone(row.snapshots)
	change(row)
	return next
}

func (s slot) withShareRemoved(i int) slot {
	if i < 0 {
		return s
	}
	return slot{slices.Delete(slices.Clone(s.rows), i, i+1)}
}

// withShareAdded returns the state with row added. Rows stay sorted by name, so that equal states
// have equal slices.
func (s slot) withShareAdded(row shareRow) slot {
	next := slot{append(slices.Clone(s.rows), row)}
	return next.sortByName()
}

func (s slot) sortByName() slot {
	slices.SortFunc(s.rows, func(a, b shareRow) int { return strings.Compare(a.name, b.name) })
	return s
}

// observeShareAbsent applies a "not found" response for the share at index i. It returns the state
// without that share, and whether the response is legal. It is legal only if the model has no such
// share (i < 0) or the share is being deleted.
func (s slot) observeShareAbsent(i int) (slot, bool) {
	if i < 0 {
		return s, true
	}
	return s.withShareRemoved(i), s.rows[i].deleting
}

// applyOperation applies an operation atomically, and returns the new state and whether the
// response is legal. Background work, such as a finished deletion, is assumed to have happened just
// before the response that reveals it.
func (s slot) applyOperation(kind Kind, in Input, out Output, known bool) (slot, bool) {
	if known && out.Refusal != "" {
		return s.applyRejection(kind, in, out.Refusal)
	}
	switch kind {
	case CreateShare:
		return s.applyCreate(in, out, known)
	case GetShare:
		if len(out.Items) != 1 || in.ID != "" && out.Items[0].ID != in.ID || in.ID == "" && out.Items[0].Name != in.Name {
			return s, false
		}
		return s.observeShare(out.Items[0])
	case ListShares:
		return s.checkAndApplyListing(out.Items)
	}
	i := s.indexOf(in.ID, "")
	if kind == DeleteSnapshot {
		i = s.indexOfSnapshotOwner(in.ID)
	}
	if i < 0 || s.rows[i].deleting && kind != DeleteShare && kind != ListSnapshots {
		return s, !known // A missing share cannot have been changed successfully.
	}
	switch kind {
	case UpdateShare:
		return s.withShareUpdated(i, func(r *shareRow) { r.value = in.Value }), true
	case RenameShare:
		return s.applyRename(i, in.Name, known)
	case ResizeShare:
		return s.withShareUpdated(i, func(r *shareRow) { r.pendingSizes = append(r.pendingSizes, in.Size) }), true
	case DeleteShare:
		if slices.ContainsFunc(s.rows[i].snapshots, func(r snapshotRow) bool { return !r.deleting }) {
			return s, !known
		}
		return s.withShareUpdated(i, func(r *shareRow) { r.deleting, r.snapshots = true, nil }), true
	case CreateSnapshot:
		return s.applyCreateSnapshot(i, in, out, known)
	case ListSnapshots:
		return s.applyListSnapshots(i, out.Items)
	case DeleteSnapshot:
		return s.withShareUpdated(i, func(r *shareRow) {
			at := slices.IndexFunc(r.snapshots, func(r snapshotRow) bool { return r.id == in.ID })
			r.snapshots[at].deleting = true
		}), true
	}
	return s, false
}

// indexOfSnapshotOwner returns the index of the share that has the snapshot with the given ID, or
// -1.
func (s slot) indexOfSnapshotOwner(snapshot string) int {
	return slices.IndexFunc(s.rows, func(r shareRow) bool {
		return slices.ContainsFunc(r.snapshots, func(r snapshotRow) bool { return r.id == snapshot })
	})
}

func (s slot) applyCreate(in Input, out Output, known bool) (slot, bool) {
	i := s.indexOf("", in.Name)
	if i >= 0 && !s.rows[i].deleting {
		row := s.rows[i] // An identical create request returns the existing share.
		if !known {
			return s, true
		}
		if row.value != in.Value || row.size != in.Size && !slices.Contains(row.pendingSizes, in.Size) || row.id != "" && row.id != out.ID {
			return s, false
		}
		return s.withShareUpdated(i, func(r *shareRow) { r.id = out.ID }), true
	}
	if out.ID != "" && s.indexOf(out.ID, "") >= 0 {
		return s, false
	}
	return s.withShareRemoved(i).withShareAdded(shareRow{id: out.ID, name: in.Name, value: in.Value, size: in.Size}), true
}

func (s slot) applyRename(i int, name string, known bool) (slot, bool) {
	j := s.indexOf("", name)
	if j >= 0 && j != i {
		if !s.rows[j].deleting {
			return s, !known
		}
		id := s.rows[i].id
		s = s.withShareRemoved(j)
		i = s.indexOf(id, "")
	}
	return s.withShareUpdated(i, func(r *shareRow) { r.name = name }).sortByName(), true
}

// observeShare compares a share that the API returned with the model. It returns the updated model
// state, and whether the response is legal.
func (s slot) observeShare(item Item) (slot, bool) {
	i := s.indexOf(item.ID, "")
	if i < 0 {
		if i = s.indexOf("", item.Name); i < 0 || s.rows[i].id != "" {
			return s, false
		}
	}
	row := s.rows[i]
	at := slices.Index(row.pendingSizes, item.Size)
	if row.name != item.Name || row.value != item.Value || row.deleting != item.Leaving || item.Epoch < row.epoch || at < 0 && row.size != item.Size {
		return s, false
	}
	return s.withShareUpdated(i, func(r *shareRow) {
		r.id, r.size, r.epoch = item.ID, item.Size, item.Epoch
		if row.size != item.Size {
			r.pendingSizes = r.pendingSizes[at+1:]
		}
	}), true
}

// checkAndApplyListing reports whether items is a legal listing of all shares in the project, and
// returns the resulting state.
func (s slot) checkAndApplyListing(items []Item) (slot, bool) {
	for _, item := range items {
		var ok bool
		if s, ok = s.observeShare(item); !ok {
			return s, false
		}
	}
	for i := len(s.rows) - 1; i >= 0; i-- {
		if slices.ContainsFunc(items, func(item Item) bool { return item.ID == s.rows[i].id }) {
			continue
		}
		if !s.rows[i].deleting {
			return s, false
		}
		s = s.withShareRemoved(i)
	}
	return s, true
}

func (s slot) applyCreateSnapshot(i int, in Input, out Output, known bool) (slot, bool) {
	row := s.rows[i]
	at := slices.IndexFunc(row.snapshots, func(r snapshotRow) bool { return r.name == in.Name })
	if at >= 0 && !row.snapshots[at].deleting {
		return s, !known
	}
	return s.withShareUpdated(i, func(r *shareRow) {
		if at >= 0 {
			r.snapshots = slices.Delete(r.snapshots, at, at+1)
		}
		r.snapshots = append(r.snapshots, snapshotRow{id: out.ID, name: in.Name})
		sortSnapshots(r.snapshots)
	}), true
}

func sortSnapshots(rows []snapshotRow) {
	slices.SortFunc(rows, func(a, b snapshotRow) int { return strings.Compare(a.name, b.name) })
}

// applyListSnapshots reports whether items is a legal listing of the snapshots of share i, and
// returns the resulting state.
func (s slot) applyListSnapshots(i int, items []Item) (slot, bool) {
	row, seen := s.rows[i], []snapshotRow{}
	for _, item := range items {
		at := slices.IndexFunc(row.snapshots, func(r snapshotRow) bool {
			return r.name == item.Name && r.deleting == item.Leaving && (r.id == item.ID || r.id == "")
		})
		if at < 0 {
			return s, false
		}
		seen = append(seen, snapshotRow{item.ID, item.Name, item.Leaving})
	}
	for _, r := range row.snapshots {
		if !r.deleting && !slices.ContainsFunc(seen, func(other snapshotRow) bool { return other.name == r.name }) {
			return s, false
		}
	}
	sortSnapshots(seen)
	return s.withShareUpdated(i, func(r *shareRow) { r.snapshots = seen }), true
}

// applyRejection checks a rejected request against the model. It returns the resulting state, and
// whether the error text in refusal is a legal response.
func (s slot) applyRejection(kind Kind, in Input, refusal string) (slot, bool) {
	i := s.indexOf(in.ID, in.Name)
	if in.ID != "" && kind == DeleteSnapshot {
		i = s.indexOfSnapshotOwner(in.ID)
	}
	switch refusal {
	case NotFound:
		switch kind {
		case CreateShare:
			return s, false
		case DeleteSnapshot:
			return s.observeSnapshotAbsent(i, in.ID)
		}
		return s.observeShareAbsent(i)
	case Exists:
		return s, s.isNameTaken(kind, i, in.Name)
	case InUse:
		return s, kind != DeleteShare || i >= 0 && len(s.rows[i].snapshots) > 0
	case Precondition:
		return s, kind != UpdateShare && kind != RenameShare || i >= 0 && s.rows[i].deleting
	}
	return s, true
}

func (s slot) observeSnapshotAbsent(i int, id string) (slot, bool) {
	if i < 0 || s.rows[i].deleting {
		return s, true
	}
	at := slices.IndexFunc(s.rows[i].snapshots, func(r snapshotRow) bool { return r.id == id })
	if !s.rows[i].snapshots[at].deleting {
		return s, false
	}
	return s.withShareUpdated(i, func(r *shareRow) { r.snapshots = slices.Delete(r.snapshots, at, at+1) }), true
}

// isNameTaken reports whether another share or snapshot already has the requested name.
func (s slot) isNameTaken(kind Kind, i int, name string) bool {
	switch kind {
	case CreateShare:
		return i >= 0
	case RenameShare:
		j := s.indexOf("", name)
		return j >= 0 && j != i
	case CreateSnapshot:
		return i >= 0 && slices.ContainsFunc(s.rows[i].snapshots, func(r snapshotRow) bool { return r.name == name })
	}
	return false
}

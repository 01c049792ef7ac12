package fsm

import (
	"fmt"
	"iter"
	"strings"

	"github.com/cairn-storage/cairn"
)

// The event log retains the newest eventsKept events of each project and of the cluster itself.
// maxEvents limits the total. Before tenancyVersion, the total is limited to eventsKept.
const (
	eventsKept = 16384
	maxEvents  = 8 * eventsKept
)

// horizon records the newest evicted event of a project.
type horizon struct {
	Project cairn.ProjectID // project of the evicted event; "" for events of the cluster itself
	Seq     uint64
}

// emitEvent appends an event to the event log. name is a "kind" or "kind/variant" from package
// cairn's table of event texts, and args are that text's arguments. Sequence numbers have no gaps,
// so a reader can detect missed events.
func (tx *Tx) emitEvent(name string, project cairn.ProjectID, ref cairn.Ref, args ...any) {
	tx.emitEventForShare(tx.owningShare(ref), name, project, ref, args...)
}

// emitEventForShare is like emitEvent but takes the owning share explicitly. Use it for a snapshot
// or replica whose row may already be removed.
func (tx *Tx) emitEventForShare(share cairn.ShareID, name string, project cairn.ProjectID, ref cairn.Ref, args ...any) {
	kind, variant, _ := strings.Cut(name, "/")
	row := &cairn.Event{Seq: tx.LastEvent() + 1, Index: tx.index, At: tx.meta.At, Kind: kind, Project: project, Ref: ref, Variant: variant}
	for _, arg := range args {
		row.Args = append(row.Args, fmt.Sprint(arg))
	}
	if tx.hasVersion(eventArgsVersion) {
		row.Share = share
		if user, isUser := strings.CutPrefix(tx.meta.Actor, "user/"); isUser {
			row.User, row.Address, row.Via = user, tx.meta.Address, tx.meta.Via
		}
	} else {
		row.Text, row.Args, row.Variant = row.Message(), nil, ""
	}
	putRow(tx, tx.events, row)
	if tx.events.raw.len() <= eventsKept {
		return
	}
	if !tx.hasVersion(tenancyVersion) {
		removeRow(tx, tx.events, sortableNumberKey(tx.FirstEvent()))
		return
	}
	if old := rowToEvict(tx.events, retention{eventsKept, maxEvents}, eventsByProject, row, func(e *cairn.Event) uint64 { return e.Seq }); old != nil {
		removeRow(tx, tx.events, sortableNumberKey(old.Seq))
		putRow(tx, tx.horizons, &horizon{old.Project, old.Seq})
	}
}

// EventsOf is like Events but yields the events of one project. "" selects the events of the
// cluster itself.
func (v *View) EventsOf(project cairn.ProjectID, after uint64) iter.Seq[*cairn.Event] {
	return scanFrom(v.events, eventsByProject, ownerKey(project), indexKey(ownerKey(project), sortableNumberKey(after+1)))
}

// LastEvictedEvent returns a sequence number such that all later events of the project are still
// retained. "" selects all projects and the cluster.
func (v *View) LastEvictedEvent(project cairn.ProjectID) uint64 {
	seq := max(v.FirstEvent(), 1) - 1
	if project == "" {
		newest, _ := v.horizons.raw.indexes[horizonsBySeq].last()
		return max(seq, parseNumberKey(newest))
	}
	if h := getRow(v.horizons, ownerKey(project)); h != nil {
		return max(seq, h.Seq)
	}
	return seq
}

// HasEvent reports whether the event with this sequence number is still retained.
func (v *View) HasEvent(seq uint64) bool { return getRow(v.events, sortableNumberKey(seq)) != nil }

// owningShare returns the share of a snapshot or replica, or "" for any other resource.
func (tx *Tx) owningShare(ref cairn.Ref) cairn.ShareID {
	switch ref.Kind {
	case cairn.KindSnapshot:
		if snap := tx.Snapshot(cairn.SnapshotID(ref.ID)); snap != nil {
			return snap.Share
		}
	case cairn.KindReplica:
		if r := tx.Replica(cairn.ReplicaID(ref.ID)); r != nil {
			return r.Share
		}
	}
	return ""
}

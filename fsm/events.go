package fsm

import (
	"fmt"
	"iter"
	"strings"

	"github.com/cairn-storage/cairn"
)

// Each project retains its newest eventsKept events, and so does the cluster. maxEvents bounds the
// sum. Before tenancyVersion, eventsKept bounded the sum.
const (
	eventsKept = 16384
	maxEvents  = 8 * eventsKept
)

// horizon is the newest event of a project that has been evicted.
type horizon struct {
	Project cairn.ProjectID // "" is the cluster
	Seq     uint64
}

// event appends to the journal what happened: a kind of event, or kind/variant, of cairn's table of texts, with the arguments of that text. Seq has
// no gaps, so a reader can tell that it missed nothing.
func (tx *Tx) event(what string, project cairn.ProjectID, ref cairn.Ref, args ...any) {
	tx.eventOf(tx.ownerOf(ref), what, project, ref, args...)
}

// eventOf is event for a snapshot or replica of the share whose row may be gone.
func (tx *Tx) eventOf(share cairn.ShareID, what string, project cairn.ProjectID, ref cairn.Ref, args ...any) {
	kind, variant, _ := strings.Cut(what, "/")
	row := &cairn.Event{Seq: tx.LastEvent() + 1, Index: tx.index, At: tx.meta.At, Kind: kind, Project: project, Ref: ref, Variant: variant}
	for _, arg := range args {
		row.Args = append(row.Args, fmt.Sprint(arg))
	}
	if tx.knows(argsVersion) {
		row.Share = share
		if user, asked := strings.CutPrefix(tx.meta.Actor, "user/"); asked {
			row.User, row.Address, row.Via = user, tx.meta.Address, tx.meta.Via
		}
	} else {
		row.Text, row.Args, row.Variant = row.Message(), nil, ""
	}
	put(tx, tx.events, row)
	if tx.events.len() <= eventsKept {
		return
	}
	if !tx.knows(tenancyVersion) {
		remove(tx, tx.events, numberKey(tx.FirstEvent()))
		return
	}
	if old := evictable(tx.events, retention{eventsKept, maxEvents}, eventsByProject, row, func(e *cairn.Event) uint64 { return e.Seq }); old != nil {
		remove(tx, tx.events, numberKey(old.Seq))
		put(tx, tx.horizons, &horizon{old.Project, old.Seq})
	}
}

// EventsOf is Events for one project; "" selects the events of the cluster itself.
func (v *View) EventsOf(project cairn.ProjectID, after uint64) iter.Seq[*cairn.Event] {
	return v.events.byFrom(eventsByProject, ownerKey(project), indexKey(ownerKey(project), numberKey(after+1)))
}

// EventHorizon returns the Seq after which no event of the project has been evicted. "" selects all
// projects and the cluster.
func (v *View) EventHorizon(project cairn.ProjectID) uint64 {
	seq := max(v.FirstEvent(), 1) - 1
	if project == "" {
		newest, _ := v.horizons.indexes[horizonsBySeq].last()
		return max(seq, numberOf(newest))
	}
	if h := v.horizons.get(ownerKey(project)); h != nil {
		return max(seq, h.Seq)
	}
	return seq
}

// HasEvent reports whether the event is retained.
func (v *View) HasEvent(seq uint64) bool { return v.events.get(numberKey(seq)) != nil }

// ownerOf is the share of a snapshot or replica; "" of anything else.
func (tx *Tx) ownerOf(ref cairn.Ref) cairn.ShareID {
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

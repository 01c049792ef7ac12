package fsm

import (
	"fmt"
	"strings"

	"github.com/cairn-storage/cairn"
)

// eventsKept bounds the journal of events: the newest ones are kept.
const eventsKept = 16384

// argsVersion is the command version from which events have arguments instead of a text.
const argsVersion = 3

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
	if tx.events.len() > eventsKept {
		remove(tx, tx.events, numberKey(tx.FirstEvent()))
	}
}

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

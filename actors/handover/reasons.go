package handover

import (
	"log/slog"
	"maps"
	"reflect"
	"slices"
	"sync"

	"github.com/cairn-storage/cairn"
)

// Reason is why a share waits. The zero value means that it does not.
type Reason struct {
	Cause string // the same for all shares that wait for the same thing; "" is not logged
	Text  string // about this share
	// Rejected is what the state machine rejected. It is not proposed again until one of its rows changes.
	Rejected Attempt
}

// Undecided is the reason after a proposal whose outcome is unknown.
func Undecided(err error) Reason {
	return Reason{Cause: "the cluster did not decide", Text: "the cluster did not decide: " + err.Error()}
}

// Attempt is a decision, identified by the rows that it depends on.
type Attempt struct {
	Share            *cairn.Share
	Task             *cairn.Task
	Type             *cairn.ShareType
	From, To         *cairn.Replica
	FromNode, ToNode *cairn.Node
	SyncPoint        cairn.SnapshotID
}

// Equal reports whether two attempts depend on equal rows.
func (a Attempt) Equal(other Attempt) bool { return reflect.DeepEqual(a, other) }

// Reject returns the reason after the state machine rejected the attempt.
func (a Attempt) Reject(err error) Reason {
	return Reason{Cause: "refused", Text: "refused: " + err.Error(), Rejected: a}
}

// Reasons holds what shares wait for, as the last round of a job found it.
type Reasons struct {
	mu      sync.Mutex
	byShare map[cairn.ShareID]Reason
}

// Of returns why a share waits.
func (r *Reasons) Of(share cairn.ShareID) Reason {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.byShare[share]
}

// Replace stores the result of a round. It logs one line for each new cause, however many shares have it.
func (r *Reasons) Replace(logger *slog.Logger, job string, found map[cairn.ShareID]Reason) {
	r.mu.Lock()
	before := r.byShare
	r.byShare = found
	r.mu.Unlock()
	news := make(map[string][]cairn.ShareID)
	for share, why := range found {
		if why.Cause != "" && before[share].Cause != why.Cause {
			news[why.Cause] = append(news[why.Cause], share)
		}
	}
	for _, cause := range slices.Sorted(maps.Keys(news)) {
		example := slices.Min(news[cause])
		logger.Warn(job+": shares wait: "+cause, "shares", len(news[cause]), "for_example", example, "why", found[example].Text)
	}
}

// Waiting returns the reason of a replica that must leave its node, for example because "its node
// is draining". cause is "" if the wait is normal.
func Waiting(because, cause, text string) Reason {
	if cause != "" {
		cause = because + ": " + cause
	}
	return Reason{Cause: cause, Text: because + ", and " + text}
}

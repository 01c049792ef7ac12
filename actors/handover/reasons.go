package handover

import (
	"log/slog"
	"maps"
	"reflect"
	"slices"
	"sync"

	"github.com/cairn-storage/cairn"
)

// Reason explains why a share's failover, promotion or move is delayed. The zero value means that
// the share is not waiting.
type Reason struct {
	Cause string // Generic cause that groups shares in the log. Empty causes are not logged.
	Text  string // Detailed explanation for this share.
	// Rejected is the proposal that the state machine rejected, if any. It is not proposed again
	// until a record that it depends on changes.
	Rejected Attempt
}

// UnknownOutcomeReason returns the Reason for a proposal whose outcome is unknown.
func UnknownOutcomeReason(err error) Reason {
	return Reason{Cause: "the proposal was not confirmed", Text: "the proposal was not confirmed: " + err.Error()}
}

// Attempt identifies a proposed failover, promotion or move by the cluster state records that it
// depends on.
type Attempt struct {
	Share            *cairn.Share
	Task             *cairn.Task
	Type             *cairn.ShareType
	From, To         *cairn.Replica
	FromNode, ToNode *cairn.Node
	SyncPoint        cairn.SnapshotID
}

// Equal reports whether two attempts were based on identical cluster state records.
func (a Attempt) Equal(other Attempt) bool { return reflect.DeepEqual(a, other) }

// RejectionReason returns the Reason for an attempt that the state machine rejected with err.
func (a Attempt) RejectionReason(err error) Reason {
	return Reason{Cause: "rejected", Text: "rejected: " + err.Error(), Rejected: a}
}

// Reasons holds the reason why each share is waiting, as of a job's last round.
type Reasons struct {
	mu      sync.Mutex
	byShare map[cairn.ShareID]Reason
}

// Get returns the reason why the share is waiting.
func (r *Reasons) Get(share cairn.ShareID) Reason {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.byShare[share]
}

// Replace stores the reasons from a new round. It logs one line per new cause, regardless of how
// many shares have that cause.
func (r *Reasons) Replace(logger *slog.Logger, job string, reasons map[cairn.ShareID]Reason) {
	r.mu.Lock()
	before := r.byShare
	r.byShare = reasons
	r.mu.Unlock()
	byNewCause := make(map[string][]cairn.ShareID)
	for share, why := range reasons {
		if why.Cause != "" && before[share].Cause != why.Cause {
			byNewCause[why.Cause] = append(byNewCause[why.Cause], share)
		}
	}
	for _, cause := range slices.Sorted(maps.Keys(byNewCause)) {
		example := slices.Min(byNewCause[cause])
		logger.Warn(job+": shares wait: "+cause, "shares", len(byNewCause[cause]), "for_example", example, "why", reasons[example].Text)
	}
}

// NewWaitReason returns the Reason for a replica that must leave its node but cannot yet. trigger
// explains why it must leave, such as "its node is draining". An empty cause marks a normal wait,
// which is not logged.
func NewWaitReason(trigger, cause, text string) Reason {
	if cause != "" {
		cause = trigger + ": " + cause
	}
	return Reason{Cause: cause, Text: trigger + ", and " + text}
}

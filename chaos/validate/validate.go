// Package validate checks the recorded facts of a chaos run. Each check is a pure function from
// facts to violations, so it works for both real and simulated clusters.
package validate

import (
	"fmt"
	"time"

	"github.com/cairn-storage/cairn/chaos/model"
)

// Violation describes a broken guarantee.
type Violation struct {
	Subject string // affected resource, such as a share
	Message string
	Picture []byte // optional HTML visualization
}

func (v Violation) String() string { return v.Subject + ": " + v.Message }

func newViolation(subject, format string, args ...any) Violation {
	return Violation{Subject: subject, Message: fmt.Sprintf(format, args...)}
}

// Verdict is the result of one check.
type Verdict struct {
	Check      string
	Looked     int // number of facts checked; with none, the check proves nothing
	Violations []Violation
}

// Limits are the time limits that the checks apply.
type Limits struct {
	Linear time.Duration // time limit for one resource's linearizability check; exceeding it is a violation
	Settle time.Duration // time after healing within which all transitional states must end
}

// All runs every check.
func All(h model.History, f model.Final, l Limits) []Verdict {
	rows := 0
	for _, p := range f.Pools {
		rows += len(p.Have) + len(p.Want)
	}
	events := 0
	for _, s := range f.Streams {
		events += len(s.Events)
	}
	return []Verdict{
		{"linearizable", len(h.Operations), Linearizable(h.Operations, l.Linear)},
		{"one writer", len(acksWithEpoch(h.Acks)), OneWriter(h.Acks)},
		{"nothing lost", len(h.Acks), NothingLost(h.Acks, h.Takeovers, f.Shares)},
		{"locks hold", len(h.Holds), LocksHold(h.Holds, h.Takeovers)},
		{"snapshots whole", len(f.Copies), SnapshotsWhole(f.Copies)},
		{"groups whole", len(f.Groups), GroupSnapshotsConsistent(f.Groups)},
		{"disks and rows", rows, CheckDisksMatchState(f.Pools)},
		{"same state", len(f.States), SameState(f.States)},
		{"settled", len(f.Transient), Settled(f.Transient, l.Settle)},
		{"lists whole", len(f.Lists), ListsWhole(f.Lists)},
		{"rules hold", len(f.Probes), RulesHold(f.Probes)},
		{"events", events, Events(f.Streams)},
		{"tokens once", len(f.Joins), TokensOnce(f.Joins)},
	}
}

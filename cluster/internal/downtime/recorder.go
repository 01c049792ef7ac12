package downtime

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/cairn-storage/cairn/drivers/record"
)

// These limits bound the file and the heartbeats. A forgotten period only raises an estimate.
const maxAbsences, maxEndedOutages = 8, 64

// Recorder records the absences of one node, also across restarts. One goroutine may call Load, Save
// and Remove, and any may call the other methods, which never wait for the disk.
type Recorder struct {
	Path string
	// Lease is how long a lease can outlast an acknowledgement.
	Lease time.Duration
	// Interval is the time between saves. A crash shortens the recorded absence by up to two intervals.
	Interval time.Duration

	mu       sync.Mutex
	state    state
	nextSave time.Time
}

// state is the content of the file.
type state struct {
	// Contact is the latest time at which the node may have acknowledged a leader.
	Contact  time.Time
	Voters   Voters // at Contact; the zero value if the node was not among them
	Absences []Absence
	Outages  []outage // the latest first
}

// OutageID identifies a period in which a node is down, or a pool is missing.
type OutageID struct {
	Subject string
	// Since is from another node's clock, so it only distinguishes one outage from the next.
	Since int64
}

// outage is the part of such a period that this node has seen.
type outage struct {
	ID       OutageID
	From, To time.Time
}

// Load reads the file, and reports whether it exists. After an error, the record starts empty.
func (r *Recorder) Load(now time.Time) (exists bool, err error) {
	text, err := os.ReadFile(r.Path)
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	var stored state
	if err == nil {
		err = json.Unmarshal(text, &stored)
	}
	if err != nil {
		return true, fmt.Errorf("file %s: %w", r.Path, err)
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	// If the clock has gone back, old absences would cover times that are still to come.
	if !stored.Contact.After(now.Add(2 * r.Interval)) {
		r.state = stored
	}
	return true, nil
}

// RecordContact notes that the node has a leader, and reports whether Save is due.
func (r *Recorder) RecordContact(now time.Time, voters Voters) (isSaveDue bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	s := &r.state
	if from := s.Contact.Add(r.Lease); s.Voters != (Voters{}) && now.Sub(from) >= r.Interval {
		// The contact may have resumed before this call, but less than a lease ago.
		s.Absences = append(s.Absences, Absence{From: from, To: now.Add(-r.Lease), Voters: s.Voters})
		s.Absences = s.Absences[max(0, len(s.Absences)-maxAbsences):]
	}
	s.Contact, s.Voters = now, voters
	if isSaveDue = !now.Before(r.nextSave); isSaveDue {
		r.nextSave = now.Add(r.Interval)
	}
	return isSaveDue
}

// Absences returns the node's latest absences.
func (r *Recorder) Absences() []Absence {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Clone(r.state.Absences)
}

// ForgetAbsences is for a node whose disk was rolled back. It was not absent since the time of that image.
func (r *Recorder) ForgetAbsences() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.state.Absences = nil
}

// RecordOutages notes the outages in a linearizable read that ran from start to end.
func (r *Recorder) RecordOutages(start, end time.Time, current []OutageID) {
	r.mu.Lock()
	defer r.mu.Unlock()
	all := r.state.Outages
	for _, id := range current {
		if i := slices.IndexFunc(all, func(o outage) bool { return o.ID == id }); i >= 0 {
			all[i].To = start
		} else {
			all = append(all, outage{ID: id, From: end, To: end})
		}
	}
	slices.SortStableFunc(all, func(a, b outage) int { return b.To.Compare(a.To) })
	r.state.Outages = all[:min(len(all), len(current)+maxEndedOutages)]
}

// Outages returns the recorded outages of some nodes and pools. Each needs no second witness, so it is
// the absence of a sole voter.
func (r *Recorder) Outages(subjects ...string) (all []Absence) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, o := range r.state.Outages {
		if slices.Contains(subjects, o.ID.Subject) {
			all = append(all, Absence{From: o.From, To: o.To, Voters: Voters{Count: 1}})
		}
	}
	return all
}

// Save stores the record. If that fails, it removes the file, because after a restart an outdated one
// would turn a time of contact into an absence.
func (r *Recorder) Save(now time.Time) error {
	text, err := json.Marshal(r.stateToStore(now))
	if err == nil {
		err = record.WriteFile(r.Path, text, 0o600)
	}
	if err != nil {
		return errors.Join(fmt.Errorf("file %s: %w", r.Path, err), r.Remove())
	}
	return nil
}

// stateToStore dates the contact ahead, so that it covers the time until the next save has finished.
// It converts the other times to today's wall clock, which may have been corrected since.
func (r *Recorder) stateToStore(now time.Time) state {
	r.mu.Lock()
	defer r.mu.Unlock()
	convert := func(t time.Time) time.Time { return now.Add(t.Sub(now)) }
	stored := state{Contact: now.Add(2 * r.Interval), Voters: r.state.Voters}
	for _, a := range r.state.Absences {
		stored.Absences = append(stored.Absences, Absence{convert(a.From), convert(a.To), a.Voters})
	}
	for _, o := range r.state.Outages {
		stored.Outages = append(stored.Outages, outage{o.ID, convert(o.From), convert(o.To)})
	}
	return stored
}

// Remove deletes the file. A node must do so when it stops saving.
func (r *Recorder) Remove() error {
	if err := os.Remove(r.Path); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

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

// maxAbsences bounds the file and the heartbeats. A forgotten absence only raises an estimate.
const maxAbsences = 8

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
	// FirstSeen has the time at which the node first saw each current outage.
	FirstSeen map[string]time.Time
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

// RecordOutages notes the current outages, and forgets all others.
func (r *Recorder) RecordOutages(now time.Time, outages []string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	seen := make(map[string]time.Time, len(outages))
	for _, outage := range outages {
		if seen[outage] = r.state.FirstSeen[outage]; seen[outage].IsZero() {
			seen[outage] = now
		}
	}
	r.state.FirstSeen = seen
}

// FirstSeen returns when a current outage was first recorded.
func (r *Recorder) FirstSeen(outage string) (at time.Time, ok bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	at, ok = r.state.FirstSeen[outage]
	return at, ok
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
	stored := state{Contact: now.Add(2 * r.Interval), Voters: r.state.Voters, FirstSeen: make(map[string]time.Time)}
	for _, a := range r.state.Absences {
		stored.Absences = append(stored.Absences, Absence{convert(a.From), convert(a.To), a.Voters})
	}
	for outage, at := range r.state.FirstSeen {
		stored.FirstSeen[outage] = convert(at)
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

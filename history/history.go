// Package history remembers numbers over the last day, such as how full a disk was. It keeps one number for every ten minutes, so that a graph can be drawn
// of it, in memory and in a file from which it goes on after a restart.
//
// It does not know what the numbers mean. Monitoring with more detail, and for longer, is the job of Prometheus.
package history

import (
	"context"
	"encoding/gob"
	"errors"
	"fmt"
	"io/fs"
	"math"
	"os"
	"sync"
	"time"
)

const (
	// Step is how much time one number stands for.
	Step = 10 * time.Minute
	// slots are those of a day, and the one that has just begun.
	slots = 24*6 + 1
)

// Series is a day of numbers, the oldest first. NaN is not known.
type Series struct {
	Began  time.Time // of the first number
	Values []float32
}

// line is a series as it is kept, each number at the place of its slot.
type line struct {
	Newest int64 // slot
	Values []float32
}

// Recorder keeps series by their names. Its zero value is empty.
type Recorder struct {
	mu    sync.Mutex
	lines map[string]*line
}

func slotOf(at time.Time) int64 { return at.UnixNano() / int64(Step) }

// place is where the number of a slot is kept, also on a machine whose clock has not been set.
func place(slot int64) int64 { return (slot%slots + slots) % slots }

// Last notes a number: the last one of a step is kept.
func (r *Recorder) Last(name string, at time.Time, value float64) {
	r.note(name, at, func(float32) float32 { return float32(value) })
}

// Peak notes a number of which the highest is kept.
func (r *Recorder) Peak(name string, at time.Time, value float64) {
	r.note(name, at, func(old float32) float32 {
		if old > float32(value) { // NaN is not
			return old
		}
		return float32(value)
	})
}

func (r *Recorder) note(name string, at time.Time, next func(old float32) float32) {
	r.mu.Lock()
	defer r.mu.Unlock()
	l, slot := r.lines[name], slotOf(at)
	if l == nil {
		l = &line{Newest: slot - slots, Values: make([]float32, slots)}
		if r.lines == nil {
			r.lines = make(map[string]*line)
		}
		r.lines[name] = l
	}
	for s := max(l.Newest+1, slot-slots+1); s <= slot; s++ {
		l.Values[place(s)] = float32(math.NaN())
	}
	if l.Newest = max(l.Newest, slot); slot > l.Newest-slots { // the clock may have been set back
		l.Values[place(slot)] = next(l.Values[place(slot)])
	}
}

// Read returns the last day of a series; false if there is nothing.
func (r *Recorder) Read(name string, now time.Time) (Series, bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	l, last := r.lines[name], slotOf(now)
	if l == nil || l.Newest <= last-slots {
		return Series{}, false
	}
	first := last - slots + 1
	s := Series{Began: time.Unix(0, first*int64(Step)), Values: make([]float32, slots)}
	for i := range s.Values {
		s.Values[i] = float32(math.NaN())
		if slot := first + int64(i); slot <= l.Newest && slot > l.Newest-slots {
			s.Values[i] = l.Values[place(slot)]
		}
	}
	return s, true
}

// Save writes the file anew, without series that have ended more than a day ago. A crash leaves the old file.
func (r *Recorder) Save(path string, now time.Time) (err error) {
	r.mu.Lock()
	kept := make(map[string]line, len(r.lines))
	for name, l := range r.lines {
		if l.Newest <= slotOf(now)-slots {
			delete(r.lines, name)
			continue
		}
		kept[name] = line{l.Newest, append([]float32(nil), l.Values...)}
	}
	r.mu.Unlock()
	temporary := path + ".tmp"
	file, err := os.OpenFile(temporary, os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err == nil {
		err = errors.Join(gob.NewEncoder(file).Encode(kept), file.Sync(), file.Close())
	}
	if err == nil {
		err = os.Rename(temporary, path)
	}
	if err != nil {
		return fmt.Errorf("history: %w", err)
	}
	return nil
}

// Load reads what Save wrote. Without a file there is nothing to read.
func (r *Recorder) Load(path string) error {
	file, err := os.Open(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("history: %w", err)
	}
	defer file.Close()
	saved := make(map[string]*line)
	if err := gob.NewDecoder(file).Decode(&saved); err != nil {
		return fmt.Errorf("history: %s: %w", path, err)
	}
	for name, l := range saved {
		if len(l.Values) != slots {
			return fmt.Errorf("history: %s: series %s is damaged", path, name)
		}
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.lines = saved
	return nil
}

// sampleInterval is how often Run takes samples.
const sampleInterval = 15 * time.Second

// Run calls sample periodically until the context ends. It saves the series after each Step and at
// the end, and passes each result to saved. A crash loses the samples since the last save.
func (r *Recorder) Run(ctx context.Context, path string, sample func(now time.Time), saved func(error)) {
	defer func() { saved(r.Save(path, time.Now())) }()
	tick := time.NewTicker(sampleInterval)
	defer tick.Stop()
	for last := time.Now(); ; {
		sample(time.Now())
		if time.Since(last) >= Step {
			saved(r.Save(path, time.Now()))
			last = time.Now()
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
	}
}

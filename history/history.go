// Package history records time series of the last day, such as disk usage, for graphs. It keeps one
// value per ten minutes in memory, and saves the series to a file so that they survive a restart.
//
// The package does not interpret the values. Use Prometheus for higher resolution or longer
// retention.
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
	// Step is the time span that one value covers.
	Step = 10 * time.Minute
	// slots is the number of steps in a day, plus the current step.
	slots = 24*6 + 1
)

// Series holds one day of values, oldest first. NaN marks a missing value.
type Series struct {
	Began  time.Time // start of the first value's step
	Values []float32
}

// ring stores a series as a ring buffer, indexed by ringIndex.
type ring struct {
	Newest int64 // slot of the newest value
	Values []float32
}

// Recorder stores time series by name. The zero value is ready to use.
type Recorder struct {
	mu    sync.Mutex
	rings map[string]*ring
}

func slotForTime(at time.Time) int64 { return at.UnixNano() / int64(Step) }

// ringIndex returns the index of a slot in a ring. It also handles negative slots, which occur if
// the machine's clock is not set.
func ringIndex(slot int64) int64 { return (slot%slots + slots) % slots }

// RecordLatest records a value, replacing any earlier value in the same step.
func (r *Recorder) RecordLatest(name string, at time.Time, value float64) {
	r.updateSeriesValue(name, at, func(float32) float32 { return float32(value) })
}

// RecordPeak records a value, keeping the maximum of each step.
func (r *Recorder) RecordPeak(name string, at time.Time, value float64) {
	r.updateSeriesValue(name, at, func(old float32) float32 {
		// Keep the old value if it is higher. A missing old value is NaN, which never compares as
		// higher.
		if old > float32(value) {
			return old
		}
		return float32(value)
	})
}

func (r *Recorder) updateSeriesValue(name string, at time.Time, next func(old float32) float32) {
	r.mu.Lock()
	defer r.mu.Unlock()
	l, slot := r.rings[name], slotForTime(at)
	if l == nil {
		l = &ring{Newest: slot - slots, Values: make([]float32, slots)}
		if r.rings == nil {
			r.rings = make(map[string]*ring)
		}
		r.rings[name] = l
	}
	for s := max(l.Newest+1, slot-slots+1); s <= slot; s++ {
		l.Values[ringIndex(s)] = float32(math.NaN())
	}
	// Drop a value that is older than the ring, which happens if the clock was set back.
	if l.Newest = max(l.Newest, slot); slot > l.Newest-slots {
		l.Values[ringIndex(slot)] = next(l.Values[ringIndex(slot)])
	}
}

// Read returns the last day of a series, or false if the series has no values in that day.
func (r *Recorder) Read(name string, now time.Time) (Series, bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	l, last := r.rings[name], slotForTime(now)
	if l == nil || l.Newest <= last-slots {
		return Series{}, false
	}
	first := last - slots + 1
	s := Series{Began: time.Unix(0, first*int64(Step)), Values: make([]float32, slots)}
	for i := range s.Values {
		s.Values[i] = float32(math.NaN())
		if slot := first + int64(i); slot <= l.Newest && slot > l.Newest-slots {
			s.Values[i] = l.Values[ringIndex(slot)]
		}
	}
	return s, true
}

// Save atomically replaces the file, so a crash leaves the old one. It drops series whose newest
// value is more than a day old.
func (r *Recorder) Save(path string, now time.Time) (err error) {
	r.mu.Lock()
	kept := make(map[string]ring, len(r.rings))
	for name, l := range r.rings {
		if l.Newest <= slotForTime(now)-slots {
			delete(r.rings, name)
			continue
		}
		kept[name] = ring{l.Newest, append([]float32(nil), l.Values...)}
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

// Load reads a file that Save wrote. A missing file is not an error.
func (r *Recorder) Load(path string) error {
	file, err := os.Open(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("history: %w", err)
	}
	defer file.Close()
	saved := make(map[string]*ring)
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
	r.rings = saved
	return nil
}

// sampleInterval is how often Run takes samples.
const sampleInterval = 15 * time.Second

// Run calls sample periodically until the context is done. It saves the series after each Step and
// before it returns, and passes each result to saved. A crash loses the samples since the last
// save.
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

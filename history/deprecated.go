package history

import "time"

// Deprecated: Use [Recorder.RecordPeak].
func (r *Recorder) Peak(name string, at time.Time, value float64) { r.RecordPeak(name, at, value) }

// Deprecated: Use [Recorder.RecordLatest].
func (r *Recorder) Last(name string, at time.Time, value float64) { r.RecordLatest(name, at, value) }

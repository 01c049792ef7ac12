package iostat

import (
	"math"
	"time"

	"github.com/cairn-storage/cairn/history"
)

// NodeSubject stands in for a replica's ID in the series that sum up a node.
const NodeSubject = "node"

// SeriesNames returns the names of the history series of a replica ID, or of NodeSubject. The first
// has a value in each step that was measured. The others have a value only if it is not zero, so an
// idle share costs one series instead of seven.
func SeriesNames(subject string) []string {
	names := []string{"measured", "read_ops", "write_ops", "read_bytes", "write_bytes", "timed_ops", "seconds"}
	for i, name := range names {
		names[i] = "io/" + name + "/" + subject
	}
	return names
}

// DecodeStep returns the rates of one step, or false if the step was not measured. value returns
// the step's value in the series with an index in SeriesNames, or NaN if it has none.
func DecodeStep(value func(series int) float64) (Amounts, bool) {
	orZero := func(series int) float64 {
		if v := value(series); !math.IsNaN(v) {
			return v
		}
		return 0
	}
	return Amounts{orZero(1), orZero(2), orZero(3), orZero(4), orZero(5), orZero(6)}, !math.IsNaN(value(0))
}

// stepMean accumulates the I/O of the history's current step.
type stepMean struct {
	start time.Time
	sum   interval
}

// record adds an interval that ended now, and records the mean rates of the step so far.
func (s *stepMean) record(to *history.Recorder, subject string, now time.Time, latest interval) {
	start := now.Truncate(history.Step)
	isNewStep := !start.Equal(s.start)
	if isNewStep {
		*s = stepMean{start: start}
	}
	if s.sum = s.sum.add(latest); !isNewStep && s.sum.Amounts == (Amounts{}) {
		return
	}
	mean, names := s.sum.divide(s.sum.length), SeriesNames(subject)
	for i, value := range []float64{1, mean.ReadOps, mean.WriteOps, mean.ReadBytes, mean.WriteBytes, mean.TimedOps, mean.Seconds} {
		if value != 0 {
			to.RecordLatest(names[i], now, value)
		}
	}
}

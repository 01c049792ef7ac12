// Package iostat measures the I/O of the shares and volumes that this node serves. Cairn's own
// servers count their requests, and the kernel's statistics stand in for other servers.
//
// All figures stay in memory. A replica without a source has no figures, which differs from zero.
package iostat

import (
	"sync/atomic"
	"time"
)

// Counters counts the requests of one export. The zero value is ready for concurrent use.
type Counters struct {
	Reads, Writes Direction
}

// Direction counts either reads or writes.
type Direction struct {
	ops, bytes, nanoseconds atomic.Int64
}

// AddBytes counts transferred data. A long request calls it as the data flows.
func (d *Direction) AddBytes(n int) { d.bytes.Add(int64(n)) }

// AddOp counts a finished request.
func (d *Direction) AddOp(took time.Duration) {
	d.ops.Add(1)
	d.nanoseconds.Add(int64(took))
}

// Reading returns the current totals.
func (c *Counters) Reading() Reading {
	reads, writes := float64(c.Reads.ops.Load()), float64(c.Writes.ops.Load())
	return Reading{source: source{counters: c}, Amounts: Amounts{
		ReadOps: reads, WriteOps: writes, ReadBytes: float64(c.Reads.bytes.Load()), WriteBytes: float64(c.Writes.bytes.Load()),
		TimedOps: reads + writes, Seconds: (float64(c.Reads.nanoseconds.Load()) + float64(c.Writes.nanoseconds.Load())) / 1e9,
	}}
}

// Reading holds the totals of a source since it was created.
type Reading struct {
	Amounts
	source source
}

// source identifies a set of counters. Only readings of the same source can be subtracted.
type source struct {
	counters *Counters // nil for the kernel's statistics
	path     string    // file with the kernel's statistics
}

// Amounts is a quantity of I/O, either in total or per second.
type Amounts struct {
	ReadOps, WriteOps, ReadBytes, WriteBytes float64
	// TimedOps counts the operations whose duration is known, and Seconds is the sum of their
	// durations. Unlike a mean, they can be added across sources.
	TimedOps, Seconds float64
}

// Add returns a + b.
func (a Amounts) Add(b Amounts) Amounts {
	return Amounts{a.ReadOps + b.ReadOps, a.WriteOps + b.WriteOps, a.ReadBytes + b.ReadBytes, a.WriteBytes + b.WriteBytes, a.TimedOps + b.TimedOps, a.Seconds + b.Seconds}
}

func (a Amounts) divide(by float64) Amounts {
	return Amounts{a.ReadOps / by, a.WriteOps / by, a.ReadBytes / by, a.WriteBytes / by, a.TimedOps / by, a.Seconds / by}
}

// since returns a - old. It returns false if a counter has decreased, which means a reset.
func (a Amounts) since(old Amounts) (Amounts, bool) {
	d := a.Add(old.divide(-1))
	return d, min(d.ReadOps, d.WriteOps, d.ReadBytes, d.WriteBytes, d.TimedOps, d.Seconds) >= 0
}

// Latency returns the mean duration of an operation in seconds, or -1 if none was timed.
func (a Amounts) Latency() float64 {
	if a.TimedOps <= 0 {
		return -1
	}
	return a.Seconds / a.TimedOps
}

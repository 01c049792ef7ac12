package calls

import (
	"errors"
	"strings"
	"sync"
	"time"

	"github.com/cairn-storage/cairn"
)

// Kind is the key by which calls are counted: operation and outcome.
type Kind struct {
	Verb string // operation name, such as "create_snapshot"
	// Outcome is "ok", the name of the cairn sentinel that the error wraps, such as "not_found", or
	// "error".
	Outcome string
}

// SuggestsFailedDisk reports whether the calls ended as they would on a failed disk.
func (k Kind) SuggestsFailedDisk() bool {
	return k.Outcome == "error" || k.Outcome == outcomeLabel(cairn.ErrUnavailable) || k.Outcome == outcomeLabel(cairn.ErrTimeout)
}

// Total is the number and the cumulative duration of the calls of one Kind.
type Total struct {
	Calls uint64
	Took  time.Duration // total duration, including time spent waiting for the lock
}

// callMetrics accumulates the totals of finished calls.
type callMetrics struct {
	mu     sync.Mutex
	totals map[Kind]Total
}

func (c *callMetrics) recordCall(op string, took time.Duration, err error) {
	kind := Kind{strings.ReplaceAll(op, " ", "_"), outcomeLabel(err)}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.totals == nil {
		c.totals = make(map[Kind]Total)
	}
	total := c.totals[kind]
	c.totals[kind] = Total{total.Calls + 1, total.Took + took}
}

func outcomeLabel(err error) string {
	if err == nil {
		return "ok"
	}
	for _, sentinel := range cairn.Sentinels() {
		if errors.Is(err, sentinel) {
			return strings.ReplaceAll(sentinel.Error(), " ", "_")
		}
	}
	return "error"
}

// Totals calls yield with the total of each Kind of call since the pool was opened.
func (c *Calls) Totals(yield func(Kind, Total) bool) {
	c.counts.mu.Lock()
	defer c.counts.mu.Unlock()
	for kind, total := range c.counts.totals {
		if !yield(kind, total) {
			return
		}
	}
}

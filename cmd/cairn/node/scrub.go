package node

import (
	"cmp"
	"fmt"

	"golang.org/x/time/rate"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/assembly"
	"github.com/cairn-storage/cairn/internal/block/mirror"
	"github.com/cairn-storage/cairn/schedule"
	"github.com/cairn-storage/cairn/usage"
)

// ScrubConfig configures how this node compares the replicas of synchronous volumes.
type ScrubConfig struct {
	Schedule string `toml:"schedule"`
	Rate     string `toml:"rate"`
}

const (
	defaultScrubSchedule = "1w"
	defaultScrubRate     = "32MiB"
	scrubScheduleOff     = "off"
)

// parseSchedule returns nil if scrubs run only on request.
func (c *ScrubConfig) parseSchedule() (*schedule.When, error) {
	if c.Schedule == scrubScheduleOff {
		return nil, nil
	}
	when, err := schedule.ParseWhen(cmp.Or(c.Schedule, defaultScrubSchedule))
	if err != nil {
		return nil, fmt.Errorf("scrub.schedule: is not %q: %w", scrubScheduleOff, err)
	}
	return &when, nil
}

// parseRate returns the limit in bytes per second.
func (c *ScrubConfig) parseRate() (int64, error) {
	limit, err := cairn.ParseSize(cmp.Or(c.Rate, defaultScrubRate))
	if err == nil && limit < mirror.ScrubStepSize {
		err = fmt.Errorf("is less than %s: %w", cairn.FormatSize(mirror.ScrubStepSize), cairn.ErrInvalid)
	}
	if err != nil {
		return 0, fmt.Errorf("scrub.rate %q: want bytes per second, such as %s: %w", c.Rate, defaultScrubRate, err)
	}
	return limit, nil
}

// newScrub returns the settings of scrubs. All primaries and mirrors of a node share one limiter.
func (n *Node) newScrub() assembly.Scrub {
	when, _ := n.config.Scrub.parseSchedule() // Validated when the configuration was read.
	limit, _ := n.config.Scrub.parseRate()    // Validated too.
	scrub := assembly.Scrub{Schedule: when, Pace: rate.NewLimiter(rate.Limit(limit), mirror.ScrubStepSize).WaitN, Stored: n.estimateStored}
	if n.config.Scrub.Rate != "" {
		scrub.Limit = limit
	}
	return scrub
}

// estimateStored returns a lower bound of the bytes of a replica and its snapshots.
func (n *Node) estimateStored(view *fsm.View, r *cairn.Replica) int64 {
	live, _ := n.meter.Read(r.Pool, usage.Place{Replica: r.ID})
	total := max(0, live.Bytes)
	for instance := range view.InstancesOn(r.ID) {
		snapshot, _ := n.meter.Read(r.Pool, usage.Place{Replica: r.ID, Snapshot: instance.Snapshot})
		total += max(0, snapshot.Exclusive)
	}
	return total
}

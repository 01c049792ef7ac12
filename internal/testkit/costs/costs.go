// Package costs declares what the cost of each operation may depend on, and measures it on real
// servers. See DESIGN.md.
package costs

import (
	"errors"
	"fmt"
	"maps"
	"strings"
)

// A Counter is a kind of work.
type Counter int

// The counters. The first three count bytes.
const (
	DataRead Counter = iota
	DataWritten
	Metadata // checksums, stamps, records of changes and maps of snapshots, read or written
	Syncs
	ToolRuns
)

func (c Counter) String() string {
	return [...]string{"bytes of data read", "bytes of data written", "bytes of metadata", "syncs", "runs of tools"}[c]
}

// Counts has the work of all servers, by Counter.
type Counts [ToolRuns + 1]int64

// noise bounds the work that background activity, such as the end of an era, adds to a measurement.
func noise() Counts {
	return Counts{DataRead: 4 << 20, DataWritten: 4 << 20, Metadata: 2 << 20, Syncs: 100, ToolRuns: 20}
}

func (c *Counts) add(other Counts) {
	for i, n := range other {
		c[i] += n
	}
}

// weight returns the largest count, as a multiple of its noise.
func (c Counts) weight() (weight float64) {
	for i, n := range noise() {
		weight = max(weight, float64(c[i])/float64(n))
	}
	return weight
}

func (c Counts) String() string {
	return fmt.Sprintf("%d KiB read, %d KiB written, %d KiB of metadata, %d syncs, %d tools",
		c[DataRead]>>10, c[DataWritten]>>10, c[Metadata]>>10, c[Syncs], c[ToolRuns])
}

// Cost is the work of one operation.
type Cost struct {
	Total   Counts
	Waiting Counts // the most work during one request of a host
	MaxRead int64  // DataRead of the node that has read the most
}

// Dimensions is a set of properties of a fixture.
type Dimensions uint

// The dimensions. Base names the fixture in which none is multiplied.
const (
	Size      Dimensions = 1 << iota // nominal size
	Data                             // data that has not changed
	Snapshots                        // number of snapshots, which together hold the same changes
	Volumes                          // number of other volumes on the nodes
	Base      Dimensions = 0
)

// Variants returns Base and each dimension.
func Variants() []Dimensions { return []Dimensions{Base, Size, Data, Snapshots, Volumes} }

func (d Dimensions) String() string {
	if d == Base {
		return "base"
	}
	return joinNames(uint(d), "size", "data", "snapshots", "volumes")
}

// Fixtures is a set of fixtures.
type Fixtures uint

// The fixtures. The first three are large volumes, and the others are on ext4.
const (
	Ext4 Fixtures = 1 << iota
	XFS
	Btrfs
	SmallVolume
	Share
)

func (f Fixtures) String() string {
	return joinNames(uint(f), "ext4", "XFS", "btrfs", "small", "share")
}

func joinNames(set uint, all ...string) string {
	var names []string
	for i, name := range all {
		if set&(1<<i) != 0 {
			names = append(names, name)
		}
	}
	return strings.Join(names, ", ")
}

// A declaration specifies the cost of a kind of task, or of a recovery.
type declaration struct {
	name string
	on   Fixtures // If there is none, the note has the reason.
	limits
	note string
}

// Check returns an error unless exactly the declared operations were measured on each variant of a
// fixture, and their costs are as declared.
func Check(fixture Fixtures, measured map[Dimensions]map[string]Cost) error {
	var errs []error
	undeclared := maps.Clone(measured[Base])
	for _, declared := range declarations() {
		if declared.on&fixture == 0 {
			continue
		}
		delete(undeclared, declared.name)
		costs := map[Dimensions]Cost{}
		for _, d := range Variants() {
			cost, isMeasured := measured[d][declared.name]
			if costs[d] = cost; !isMeasured {
				return fmt.Errorf("%s: was not measured on the variant %s", declared.name, d)
			}
		}
		for _, err := range declared.check(costs) {
			errs = append(errs, fmt.Errorf("%s: %w", declared.name, err))
		}
	}
	for name := range undeclared {
		errs = append(errs, fmt.Errorf("%s: has no declaration for the fixture %s", name, fixture))
	}
	return errors.Join(errs...)
}

// limits specifies the dimensions with which each part of a cost may grow, at most linearly.
type limits struct {
	data     Dimensions // DataRead and DataWritten
	overhead Dimensions // the other counters
	waiting  Dimensions // all counters, while hosts wait
}

// check compares the cost on each tenfold variant with that on Base.
func (l limits) check(measured map[Dimensions]Cost) (errs []error) {
	for _, d := range Variants()[1:] {
		check := func(c Counter, when string, allowed Dimensions, base, got Counts) {
			limit, problem := 2*base[c]+noise()[c], "is not declared"
			if allowed&d != 0 {
				limit, problem = 10*limit, "is more than linear"
			}
			if got[c] > limit {
				errs = append(errs, fmt.Errorf("%s %s: %d with tenfold %s instead of %d, which %s", c, when, got[c], d, base[c], problem))
			}
		}
		for c := range ToolRuns + 1 {
			allowed := l.overhead
			if c <= DataWritten {
				allowed = l.data
			}
			check(c, "in total", allowed, measured[Base].Total, measured[d].Total)
			check(c, "while hosts wait", l.waiting, measured[Base].Waiting, measured[d].Waiting)
		}
	}
	return errs
}

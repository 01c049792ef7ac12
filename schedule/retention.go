package schedule

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/cairn-storage/cairn"
)

// Keep is a retention policy. A snapshot is retained if any of the rules retains it.
type Keep []rule

// rule retains the newest snapshot of each of the last count periods that contain a snapshot.
// Without a period, it retains the newest count snapshots.
type rule struct {
	count  int
	period interval
}

// maxKeepCount is the maximum number of snapshots that one rule may retain.
const maxKeepCount = 10_000

// ParseKeep parses retention rules. For example, "24x1h,14x1d,8x1w" retains one snapshot for each
// of the last 24 hours, 14 days and 8 weeks. "12x1mo" retains one for each of 12 calendar months,
// and "10" retains the newest ten.
func ParseKeep(text string) (Keep, error) {
	var keep Keep
	for part := range strings.SplitSeq(text, ",") {
		number, length, periodic := strings.Cut(strings.TrimSpace(part), "x")
		count, err := strconv.ParseUint(number, 10, 32)
		period, ok := parseInterval(length)
		switch {
		case err != nil, periodic && !ok:
			return nil, fmt.Errorf("keep %q: want numbers of intervals such as 24x1h,14x1d,8x1w,12x1mo, or just a number: %w", text, cairn.ErrInvalid)
		case count < 1 || count > maxKeepCount:
			return nil, fmt.Errorf("keep %q: want 1 to %d snapshots: %w", text, maxKeepCount, cairn.ErrInvalid)
		}
		keep = append(keep, rule{int(count), period})
	}
	return keep, nil
}

// Expired returns the snapshots that no rule retains, oldest first. snapshots must be in request
// order, and at must return a snapshot's time in Unix nanoseconds. Snapshots never expire by age
// alone: if no new snapshots are taken, the old ones are retained.
func Expired[S comparable](k Keep, snapshots []S, at func(S) int64) []S {
	byTime := slices.SortedStableFunc(slices.Values(snapshots), func(a, b S) int { return cmp.Compare(at(a), at(b)) })
	return ExpiredInOrder(k, byTime, at)
}

// ExpiredInOrder is like Expired, but the last snapshot counts as the newest whatever its time. The
// times only assign snapshots to periods, so those of a wrong clock displace no later snapshot.
func ExpiredInOrder[S comparable](k Keep, snapshots []S, at func(S) int64) []S {
	newestFirst := slices.Clone(snapshots)
	slices.Reverse(newestFirst)
	kept := make(map[S]bool)
	for _, r := range k {
		periods := make(map[int64]bool)
		for i, s := range newestFirst {
			period := int64(i)
			if r.period.count > 0 {
				period = r.period.periodIndex(time.Unix(0, at(s)))
			}
			if periods[period] {
				continue
			}
			if len(periods) == r.count {
				break
			}
			periods[period], kept[s] = true, true
		}
	}
	expired := slices.DeleteFunc(newestFirst, func(s S) bool { return kept[s] })
	slices.Reverse(expired)
	return expired
}

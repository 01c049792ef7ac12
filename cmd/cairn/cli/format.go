package cli

import (
	"fmt"
	"sort"
	"strconv"
	"strings"
	"time"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// formatter formats the values in table cells, either human-readable or, with --exact, for scripts.
type formatter struct {
	exact bool
	now   time.Time
}

// formatSize formats a number of bytes. A negative number means unknown.
func (f formatter) formatSize(n int64) string {
	switch {
	case f.exact:
		return strconv.FormatInt(n, 10)
	case n < 0:
		return "-"
	}
	return cairn.FormatSize(n)
}

// formatPercent formats part/whole as a percentage. It rounds down, so 100% means completely full.
func formatPercent(part, whole int64) string {
	if whole <= 0 {
		return ""
	}
	return formatInt(int64(float64(part)/float64(whole)*100)) + "%"
}

// formatMillis formats a duration given in milliseconds. A negative value means unknown.
func (f formatter) formatMillis(ms int64) string {
	switch {
	case f.exact:
		return formatInt(ms)
	case ms < 0:
		return "-"
	}
	return formatDuration(time.Duration(ms) * time.Millisecond)
}

// formatAge formats the time since an RFC 3339 timestamp, or the time until a future one ("in 5h").
func (f formatter) formatAge(at string) string {
	t, err := time.Parse(time.RFC3339, at)
	if err != nil || f.exact {
		return at
	}
	d := f.now.Sub(t)
	if d < 0 {
		return "in " + formatDuration(-d)
	}
	return formatDuration(d)
}

// formatTime formats an RFC 3339 timestamp in UTC, truncated to seconds.
func (f formatter) formatTime(at string) string {
	t, err := time.Parse(time.RFC3339, at)
	if err != nil || f.exact {
		return at
	}
	return t.UTC().Format(time.RFC3339)
}

// formatDuration formats a duration with a single unit, such as "90s" or "3d".
func formatDuration(d time.Duration) string {
	const day = 24 * time.Hour
	switch {
	case d < 2*time.Minute:
		return fmt.Sprintf("%ds", int(d/time.Second))
	case d < 2*time.Hour:
		return fmt.Sprintf("%dm", int(d/time.Minute))
	case d < 2*day:
		return fmt.Sprintf("%dh", int(d/time.Hour))
	case d < 2*365*day:
		return fmt.Sprintf("%dd", int(d/day))
	}
	return fmt.Sprintf("%dy", int(d/(365*day)))
}

func formatInt[T int | int32 | int64 | uint32 | uint64](n T) string { return fmt.Sprint(n) }

func formatBool(b bool) string {
	if b {
		return "yes"
	}
	return "no"
}

// formatPairs formats a map as sorted k=v lines.
func formatPairs(m map[string]string) string {
	all := make([]string, 0, len(m))
	for k, v := range m {
		all = append(all, k+"="+v)
	}
	sort.Strings(all)
	return strings.Join(all, "\n")
}

// formatFault returns the fault's code and message, or "" if f is nil.
func formatFault(f *pb.Fault) string {
	if f == nil {
		return ""
	}
	return sanitizeLine(f.GetCode() + ": " + cairn.TrimSentinels(f.GetMessage()))
}

// formatStatus returns the state, followed by the fault code in parentheses if there is a fault.
func formatStatus(state string, f *pb.Fault) string {
	if f == nil {
		return state
	}
	return state + " (" + f.GetCode() + ")"
}

// formatLocations returns the export URLs, one per line, preferred ones first.
func formatLocations(all []*pb.ExportLocation) string {
	lines := make([]string, 0, len(all))
	for _, preferred := range []bool{true, false} {
		for _, location := range all {
			if location.GetPreferred() == preferred {
				lines = append(lines, location.GetUrl())
			}
		}
	}
	return strings.Join(lines, "\n")
}

func displayNameColumn[T interface{ GetDisplayName() string }]() Column[T] {
	return Column[T]{Header: "DISPLAY-NAME", Wide: true, Cell: func(_ formatter, item T) string { return sanitizeLine(item.GetDisplayName()) }}
}

package cli

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// usageView displays how full shares are, for cairn share list --usage.
var usageView = view[*pb.Share]{
	ref: shareRef,
	columns: []Column[*pb.Share]{
		{Header: "NAME", Cell: func(_ formatter, s *pb.Share) string { return s.GetName() }},
		{Header: "PROJECT", Cell: func(_ formatter, s *pb.Share) string { return s.GetProject() }},
		{Header: "SIZE", Cell: func(f formatter, s *pb.Share) string { return f.formatSize(s.GetSize()) }},
		{Header: "USED", Cell: func(f formatter, s *pb.Share) string { return f.formatUsage(s.GetUsage()) }},
		{Header: "FULL", Cell: formatPercentFull},
		{Header: "LAG", Cell: formatStandbyLags},
		{Header: "POOL", Cell: func(_ formatter, s *pb.Share) string { return formatReplicaPools(s) }},
	},
}

// printShareUsage prints the shares, fullest first. Shares of unknown usage come last.
func (r *runner) printShareUsage(ctx context.Context, n shareKind) error {
	shares, err := r.listAllSharePages(ctx, &pb.ListSharesRequest{Format: string(n.format), Read: r.readOptionsWithUsage()})
	if err != nil {
		return err
	}
	usedFraction := func(s *pb.Share) float64 {
		if s.GetUsage() == nil {
			return -1
		}
		return float64(s.GetUsage().GetBytes()) / float64(s.GetSize())
	}
	slices.SortStableFunc(shares, func(a, b *pb.Share) int { return cmp.Compare(usedFraction(b), usedFraction(a)) })
	return r.print(usageView.newListResult(shares, r.appendProjectName(n.adaptHelpText("no shares"))))
}

func formatPercentFull(_ formatter, s *pb.Share) string {
	if s.GetUsage() == nil {
		return ""
	}
	return formatPercent(s.GetUsage().GetBytes(), s.GetSize())
}

// formatStandbyLags returns the lag of each standby, in the order of the POOL column.
func formatStandbyLags(f formatter, s *pb.Share) string {
	var all []string
	for _, r := range s.GetReplicas() {
		if r.GetState() != string(cairn.ReplicaActive) && r.GetMirror() == nil {
			all = append(all, cmp.Or(formatReplicaLag(f, r), "-"))
		}
	}
	return strings.Join(all, "\n")
}

func formatReplicaLag(f formatter, r *pb.Replica) string {
	if r.LagMs == nil {
		return ""
	}
	return f.formatMillis(r.GetLagMs())
}

// formatUsage formats the used bytes. It appends the age of a measurement that is over a minute
// old.
func (f formatter) formatUsage(u *pb.Usage) string {
	if u == nil {
		return f.formatSize(-1)
	}
	size := f.formatSize(u.GetBytes())
	if at, err := time.Parse(time.RFC3339, u.GetAt()); err == nil && !f.exact && f.now.Sub(at) > time.Minute {
		size += " (" + formatDuration(f.now.Sub(at)) + " ago)"
	}
	return size
}

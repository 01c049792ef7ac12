package cli

import (
	"bytes"
	"context"
	"fmt"
	"math"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/proto"

	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// topInterval matches the interval at which nodes take samples.
const topInterval = 2 * time.Second

var activityView = view[*pb.ShareActivity]{
	ref: (*pb.ShareActivity).GetName,
	columns: []Column[*pb.ShareActivity]{
		{Header: "NAME", Cell: func(_ formatter, a *pb.ShareActivity) string { return a.GetName() }},
		{Header: "PROJECT", Cell: func(_ formatter, a *pb.ShareActivity) string { return a.GetProject() }},
		{Header: "NODE", Wide: true, Cell: func(_ formatter, a *pb.ShareActivity) string { return a.GetNode() }},
		rateColumn("READS", formatter.formatOpsRate, (*pb.IORates).GetReadOps),
		rateColumn("WRITES", formatter.formatOpsRate, (*pb.IORates).GetWriteOps),
		rateColumn("READ", formatter.formatByteRate, (*pb.IORates).GetReadBytes),
		rateColumn("WRITTEN", formatter.formatByteRate, (*pb.IORates).GetWriteBytes),
		rateColumn("LATENCY", formatter.formatLatency, (*pb.IORates).GetLatencySeconds),
		{Header: "USED", Wide: true, Cell: func(f formatter, a *pb.ShareActivity) string { return f.formatSize(a.GetUsedBytes()) }},
		{Header: "SIZE", Wide: true, Cell: func(f formatter, a *pb.ShareActivity) string { return f.formatSize(a.GetSize()) }},
		{Header: "USE%", Cell: func(_ formatter, a *pb.ShareActivity) string {
			if a.GetUsedBytes() < 0 {
				return ""
			}
			return formatPercent(a.GetUsedBytes(), a.GetSize())
		}},
	},
}

func rateColumn(header string, format func(formatter, float64) string, value func(*pb.IORates) float64) Column[*pb.ShareActivity] {
	return Column[*pb.ShareActivity]{Header: header, Min: 7, Cell: func(f formatter, a *pb.ShareActivity) string {
		if a.GetRates() == nil {
			return ""
		}
		return format(f, value(a.GetRates()))
	}}
}

func formatExactFloat(value float64) string { return strconv.FormatFloat(value, 'f', -1, 64) }

// formatOpsRate formats operations per second. Low rates get a decimal, so that they are not 0.
func (f formatter) formatOpsRate(rate float64) string {
	switch {
	case f.exact:
		return formatExactFloat(rate)
	case rate > 0 && rate < 10:
		return fmt.Sprintf("%.1f/s", max(rate, 0.1))
	}
	return fmt.Sprintf("%.0f/s", rate)
}

func (f formatter) formatByteRate(rate float64) string {
	if f.exact {
		return formatExactFloat(rate)
	}
	return f.formatSize(int64(math.Ceil(rate))) + "/s"
}

// formatLatency formats seconds. A negative value means unknown.
func (f formatter) formatLatency(seconds float64) string {
	switch {
	case seconds < 0:
		return "-"
	case f.exact:
		return formatExactFloat(seconds)
	case seconds < 0.001:
		return fmt.Sprintf("%.0fus", seconds*1e6)
	case seconds < 1:
		return fmt.Sprintf("%.1fms", seconds*1e3)
	}
	return fmt.Sprintf("%.1fs", seconds)
}

type topOptions struct {
	limit int32
	sort  string
	once  bool
}

func (a *App) newTopCmd() *cobra.Command {
	o := topOptions{sort: "io"}
	cmd := a.newCommand(commandSpec{
		use: "top", args: []arg{{"[SHARE]", completeAnyShare}}, short: "Show the I/O of the busiest shares and volumes",
		long: `Show the reads, writes and latency of the busiest shares and volumes, averaged over the last few seconds. A dash means
that a figure is unknown: the I/O of NFS, SMB and iSCSI is not measured on every kind of pool.

On a terminal, the table refreshes every two seconds until you press q or Ctrl-C. Otherwise, and with -o json, yaml or
name, it is printed once. SHARE selects one share or volume.`,
		example:  "cairn top --project '*'\ncairn top --sort used\ncairn top volume/db -o json",
		features: withOutput | withProject | noDeadline | withVolumes,
		run: func(ctx context.Context, r *runner, args []string) error {
			request := &pb.GetActivityRequest{Limit: o.limit}
			if len(args) > 0 {
				request.Share = args[0]
			}
			return r.runTop(ctx, request, o)
		},
	})
	cmd.Flags().Int32Var(&o.limit, "limit", 20, "show at most `N` rows, up to 1000")
	cmd.Flags().Var(&enumFlag{&o.sort, []string{"io", "used"}}, "sort", "`ORDER` of the rows: io for the busiest first, used for the fullest first")
	cmd.Flags().BoolVar(&o.once, "once", false, "print the table once, even on a terminal")
	mustRegisterCompletion(cmd, "sort", cobra.FixedCompletions([]string{"io", "used"}, cobra.ShellCompDirectiveNoFileComp))
	return cmd
}

func (r *runner) runTop(ctx context.Context, request *pb.GetActivityRequest, o topOptions) error {
	if o.limit < 1 {
		return usagef("--limit %d: must be more than 0", o.limit)
	}
	fetch := func(ctx context.Context) (*pb.GetActivityResponse, error) {
		ctx, cancel := context.WithTimeout(ctx, responseTimeout)
		defer cancel()
		return r.GetActivity(ctx, request)
	}
	response, err := fetch(ctx)
	if err != nil {
		return err
	}
	p := r.newPrinter()
	if o.once || !p.terminal || p.style != "table" && p.style != "wide" {
		if note := describeMissingNodes(response); note != "" {
			r.notef("%s", note)
		}
		return r.print(newActivityResult(response, o.sort))
	}
	return r.refreshScreen(ctx, topInterval, func(ctx context.Context) string {
		var out bytes.Buffer
		// The first response is drawn as it is. A later failure, such as a node's restart, is shown
		// until the next attempt.
		if response == nil {
			if response, err = fetch(ctx); err != nil {
				return formatError(err) + "\nRetrying. Press q to quit."
			}
		}
		fmt.Fprintln(&out, r.Now().Format(time.TimeOnly), " Press q to quit. ", sanitizeLine(describeMissingNodes(response)))
		newActivityResult(response, o.sort).text(&out, p)
		response = nil
		return out.String()
	})
}

func describeMissingNodes(response *pb.GetActivityResponse) string {
	if len(response.GetUnreachableNodes()) == 0 {
		return ""
	}
	return "no figures from " + strings.Join(response.GetUnreachableNodes(), ", ") + ": down, too slow, or an older version"
}

// newActivityResult returns the total and one of the lists as text, and all of it as JSON.
func newActivityResult(response *pb.GetActivityResponse, order string) result {
	rows := response.GetBusiest()
	if order == "used" {
		rows = response.GetFullest()
	}
	res := activityView.newListResult(rows, "")
	table := res.text
	res.isList, res.messages = false, []proto.Message{response}
	res.text = func(out *bytes.Buffer, p printer) {
		switch total := response.GetTotal(); {
		case !p.headers:
		case total == nil:
			fmt.Fprint(out, "Total: not measured\n\n")
		default:
			fmt.Fprintf(out, "Total: reads %s (%s), writes %s (%s), latency %s\n\n", p.formatOpsRate(total.GetReadOps()), p.formatByteRate(total.GetReadBytes()),
				p.formatOpsRate(total.GetWriteOps()), p.formatByteRate(total.GetWriteBytes()), p.formatLatency(total.GetLatencySeconds()))
		}
		table(out, p)
	}
	return res
}

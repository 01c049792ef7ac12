package cli

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

var historyView = view[*pb.History]{
	ref: func(h *pb.History) string { return "history/" + h.GetWhat() + "/" + h.GetPool() },
	columns: []Column[*pb.History]{
		{Header: "WHAT", Cell: func(_ formatter, h *pb.History) string { return h.GetWhat() }},
		{Header: "POOL", Cell: func(_ formatter, h *pb.History) string { return h.GetPool() }},
		{Header: "LAST-DAY", Cell: func(_ formatter, h *pb.History) string {
			if h.GetWhat() == "latency" {
				return formatSparkline(h.GetValues(), time.Microsecond.Seconds())
			}
			return formatSparkline(h.GetValues(), 1)
		}},
		{Header: "HIGHEST", Cell: func(f formatter, h *pb.History) string { return f.formatSample(h, slices.Max(h.GetValues())) }},
		{Header: "NOW", Cell: func(f formatter, h *pb.History) string { return f.formatSample(h, h.GetValues()[len(h.GetValues())-1]) }},
	},
}

// formatSample formats one sample of a history series in the unit of the series.
func (f formatter) formatSample(h *pb.History, value float64) string {
	switch {
	case value < 0:
		return "-"
	case h.GetWhat() == "behind":
		return time.Duration(value * float64(time.Second)).Round(time.Second).String()
	case h.GetWhat() == "latency":
		return f.formatLatency(value)
	case strings.HasSuffix(h.GetWhat(), "_ops"):
		return f.formatOpsRate(value)
	case strings.HasSuffix(h.GetWhat(), "_bytes"):
		return f.formatByteRate(value)
	}
	return f.formatSize(int64(value))
}

// samplesPerBar is the number of samples that one sparkline character represents.
const samplesPerBar = 3

// formatSparkline draws values as a sparkline. Each bar shows the maximum of samplesPerBar samples,
// scaled to the overall maximum or to minTop, whichever is higher. A dot marks unknown samples.
func formatSparkline(values []float64, minTop float64) string {
	bars, top := []rune("▁▂▃▄▅▆▇█"), slices.Max(append([]float64{minTop}, values...))
	var line strings.Builder
	for chunk := range slices.Chunk(values, samplesPerBar) {
		if highest := slices.Max(chunk); highest < 0 {
			line.WriteRune('·')
		} else {
			line.WriteRune(bars[int(highest/top*float64(len(bars)-1))])
		}
	}
	return line.String()
}

func (a *App) newHistoryCmd() *cobra.Command {
	return a.newCommand(commandSpec{
		use: "history", args: []arg{{"RESOURCE", completeResources}}, short: "Show space usage, I/O and replication lag over the last day",
		long: `Show the space usage and the I/O of the last day, and the lag of standbys. Nodes record a sample every ten minutes;
-o json prints all samples. For current rates, use cairn top. For more detail or longer periods, use Prometheus.

RESOURCE is share/NAME, volume/NAME, pool/NODE/POOL, node/NAME or cluster. Pools have no I/O figures.`,
		example:  "cairn history share/docs",
		features: withOutput | withProject,
		run: func(ctx context.Context, r *runner, args []string) error {
			resp, err := r.GetHistory(ctx, &pb.GetHistoryRequest{Resource: args[0]})
			if err != nil {
				return err
			}
			return r.print(historyView.newListResult(resp.GetSeries(), "no samples yet, or the nodes that have them do not respond"))
		},
	})
}

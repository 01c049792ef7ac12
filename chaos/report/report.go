// Package report renders the result of a chaos run as a self-contained HTML page or as a short text
// summary. It depends only on the recorded facts and verdicts.
package report

import (
	"cmp"
	_ "embed"
	"fmt"
	"html/template"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/cairn-storage/cairn/chaos/model"
	"github.com/cairn-storage/cairn/chaos/validate"
)

// Run is the data that a report displays.
type Run struct {
	Title    string // page title, such as the command that repeats the run
	Plan     []string
	Cannot   []string
	Notes    []string
	History  model.History
	Final    model.Final
	Verdicts []validate.Verdict
}

//go:embed page.html
var page string

// HTML writes the report as an HTML page.
func HTML(out io.Writer, r Run) error {
	parsed, err := template.New("page").Parse(page)
	if err != nil {
		return fmt.Errorf("report: %w", err)
	}
	if err := parsed.Execute(out, newPageData(r)); err != nil {
		return fmt.Errorf("report: %w", err)
	}
	return nil
}

// Text writes the verdicts, with one line for each check and each violation.
func Text(out io.Writer, r Run) error {
	var b strings.Builder
	for _, f := range measureFailovers(r.History) {
		fmt.Fprintf(&b, "          %s: %s (%s): no acknowledged write for %s\n", f.Share, f.After, f.How, f.Gap)
	}
	fmt.Fprintf(&b, "records: %s\n", strings.Join(formatAckCounts(r.History.Acks), ", "))
	for _, v := range r.Verdicts {
		verdict := "ok"
		if len(v.Violations) > 0 {
			verdict = fmt.Sprintf("%d VIOLATIONS", len(v.Violations))
		} else if v.Looked == 0 {
			verdict = "nothing to check"
		}
		fmt.Fprintf(&b, "%-18s %7d facts  %s\n", v.Check, v.Looked, verdict)
		for i, violation := range v.Violations {
			if i == maxPrintedViolations {
				fmt.Fprintf(&b, "    … and %d more\n", len(v.Violations)-maxPrintedViolations)
				break
			}
			fmt.Fprintf(&b, "    %s\n", violation)
		}
	}
	_, err := io.WriteString(out, b.String())
	return err
}

// maxPrintedViolations is the number of violations that Text prints per check.
const maxPrintedViolations = 10

// failover describes the write outage during one change of the active replica.
type failover struct {
	Share string
	After string // epoch or time after which the active replica changed
	How   string
	Gap   time.Duration
}

// formatAckCounts returns the number of acknowledged records for each protocol, as text.
func formatAckCounts(acks []model.Ack) []string {
	counts := map[string]int{}
	for _, ack := range acks {
		counts["over "+ack.Protocol]++
	}
	return formatCounts(counts)
}

// isBeforeTakeover reports whether the old active replica acknowledged the write. It compares
// epochs, or times if the acknowledgement has no epoch.
func isBeforeTakeover(ack model.Ack, t model.Takeover) bool {
	if !ack.HasEpoch() {
		return ack.Return <= t.At
	}
	return ack.Epoch <= t.From
}

func measureFailovers(h model.History) []failover {
	var all []failover
	for _, t := range h.Takeovers {
		f := failover{Share: t.Share, After: "after " + roundToMillisecond(t.At).String(), How: "failover, up to " + t.LeftBehind.String() + " left behind"}
		if t.From > 0 {
			f.After = fmt.Sprintf("after epoch %d", t.From)
		}
		if t.Planned {
			f.How = "planned"
		}
		last, first := time.Duration(0), time.Duration(1<<62)
		for _, ack := range h.Acks {
			switch {
			case ack.Share != t.Share:
			case isBeforeTakeover(ack, t):
				last = max(last, ack.Return)
			default:
				first = min(first, ack.Return)
			}
		}
		if last > 0 && first < 1<<62 {
			f.Gap = max(0, first-last).Round(time.Millisecond)
			all = append(all, f)
		}
	}
	return all
}

// lane is a row of the timeline.
type lane struct {
	Name  string
	Y     int
	Spans []span
}

// span is a bar on the timeline. Its position and width are in SVG units.
type span struct {
	X, W  float64
	Class string
	Title string
}

type pageData struct {
	Run
	Failovers []failover
	Lanes     []lane
	Ticks     []span
	Width     float64
	Height    int
	Bad       int
	Counts    []string
	Records   []string
}

const (
	width      = 1400.0
	laneHeight = 22
)

func newPageData(r Run) pageData {
	s := pageData{Run: r, Failovers: measureFailovers(r.History), Width: width}
	end := time.Second
	for _, op := range r.History.Operations {
		end = max(end, op.Return)
	}
	for _, f := range r.History.Faults {
		end = max(end, f.To)
	}
	x := func(at time.Duration) float64 { return width * float64(at) / float64(end) }
	lanes := map[string][]span{}
	add := func(name, class, title string, from, to time.Duration) {
		lanes[name] = append(lanes[name], span{x(from), max(1.5, x(to)-x(from)), class, title})
	}
	for _, f := range r.History.Faults {
		add("fault: "+f.Target, "fault", fmt.Sprintf("%s of %s, %s to %s", f.Kind, f.Target, roundToMillisecond(f.From), roundToMillisecond(f.To)), f.From, f.To)
	}
	for _, t := range r.History.Takeovers {
		add("roles: "+t.Share, "takeover", fmt.Sprintf("epoch %d ends at %s, planned: %t, left behind: %s", t.From, roundToMillisecond(t.At), t.Planned, t.LeftBehind), t.At, t.At)
	}
	for _, a := range r.History.Acks {
		add("writes: "+a.Share, fmt.Sprintf("epoch%d", a.Epoch%6), fmt.Sprintf("record %d over %s by %q in epoch %d, %s to %s", a.Record, a.Protocol, a.Node, a.Epoch, roundToMillisecond(a.Call), roundToMillisecond(a.Return)), a.Call, a.Return)
	}
	counts := map[string]int{}
	for _, op := range r.History.Operations {
		class := "done"
		if op.Outcome == model.Unknown {
			class = "unknown"
		} else if op.Output.Refusal != "" {
			class = "refused"
		}
		counts[string(op.Kind)+" "+class]++
		add("api: "+resourceKind(op.Resource), class, fmt.Sprintf("client %d, %s to %s: %s", op.Client, roundToMillisecond(op.Call), roundToMillisecond(op.Return), op), op.Call, op.Return)
	}
	s.Lanes, s.Counts, s.Records = layOutLanes(lanes), formatCounts(counts), formatAckCounts(r.History.Acks)
	s.Height = (len(s.Lanes) + 1) * laneHeight
	for at := time.Duration(0); at < end; at += max(time.Second, (end / 20).Round(time.Second)) {
		s.Ticks = append(s.Ticks, span{X: x(at), Title: at.String()})
	}
	for _, v := range r.Verdicts {
		s.Bad += len(v.Violations)
	}
	return s
}

// resourceKind returns the part of a resource name before the slash. It returns "slots" for a
// project in which clients concurrently create and delete shares.
func resourceKind(resource string) string {
	kind, _, named := strings.Cut(resource, "/")
	if !named && strings.Contains(kind, "-slot-") {
		return "slots"
	}
	return kind
}

func roundToMillisecond(d time.Duration) time.Duration { return d.Round(time.Millisecond) }

func layOutLanes(lanes map[string][]span) []lane {
	var all []lane
	for name, spans := range lanes {
		all = append(all, lane{Name: name, Spans: spans})
	}
	order := map[byte]int{'f': 0, 'r': 1, 'w': 2, 'a': 3}
	slices.SortFunc(all, func(a, b lane) int {
		return cmp.Or(cmp.Compare(order[a.Name[0]], order[b.Name[0]]), cmp.Compare(a.Name, b.Name))
	})
	for i := range all {
		all[i].Y = (i + 1) * laneHeight
	}
	return all
}

func formatCounts(counts map[string]int) []string {
	var all []string
	for what, n := range counts {
		all = append(all, fmt.Sprintf("%s: %d", what, n))
	}
	slices.Sort(all)
	return all
}

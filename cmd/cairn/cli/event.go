package cli

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// eventView defines the table of events. Its columns have minimum widths, because streamed rows are
// printed before later rows are known.
var eventView = view[*pb.Event]{
	ref: func(e *pb.Event) string { return "event/" + formatInt(e.GetSeq()) },
	columns: []Column[*pb.Event]{
		{Header: "SEQ", Min: 6, Cell: func(_ formatter, e *pb.Event) string { return formatInt(e.GetSeq()) }},
		{Header: "TIME", Min: 20, Cell: func(f formatter, e *pb.Event) string { return f.formatTime(e.GetAt()) }},
		{Header: "KIND", Min: 18, Cell: func(_ formatter, e *pb.Event) string { return e.GetKind() }},
		{Header: "RESOURCE", Min: 24, Cell: func(_ formatter, e *pb.Event) string { return e.GetResource() }},
		{Header: "INDEX", Wide: true, Min: 8, Cell: func(_ formatter, e *pb.Event) string { return formatInt(e.GetIndex()) }},
		{Header: "PROJECT", Wide: true, Min: 10, Cell: func(_ formatter, e *pb.Event) string { return e.GetProject() }},
		{Header: "ID", Wide: true, Min: 36, Cell: func(_ formatter, e *pb.Event) string { return e.GetId() }},
		{Header: "USER", Wide: true, Min: 8, Cell: func(_ formatter, e *pb.Event) string { return e.GetUser() }},
		{Header: "ADDRESS", Wide: true, Min: 15, Cell: func(_ formatter, e *pb.Event) string { return e.GetAddress() }},
		{Header: "VIA", Wide: true, Min: 6, Cell: func(_ formatter, e *pb.Event) string { return e.GetVia() }},
		{Header: "MESSAGE", Cell: func(_ formatter, e *pb.Event) string { return sanitizeLine(e.GetMessage()) }},
	},
}

func (a *App) newEventsCmd() *cobra.Command {
	var follow bool
	var since string
	var after uint64
	cmd := a.newCommand(commandSpec{
		use: "events", args: []arg{{"[RESOURCE]", completeResources}}, short: "Show the event log",
		long: `Show the event log, oldest first. Events are numbered without gaps (SEQ), and the numbers are the same on every node. -o
wide adds who requested the change, and from where; events without a user were caused by the cluster itself.

With RESOURCE, such as share/docs, only its history is shown, even if it was deleted. The history of a share or volume
includes its snapshots and replicas.

With --follow new events are printed as they happen, each once, until you interrupt the command. After a lost connection it
continues where it stopped. With -o json every event is one line. --project '*' also shows events of nodes and pools.`,
		example: `
cairn events share/docs
cairn events --since 10m
cairn events --follow --since 0s -o json
cairn events --after 1234`,
		features: withOutput | withProject | withStale | noDeadline,
		run: func(ctx context.Context, r *runner, args []string) error {
			from, err := parseSince(since, r.Now())
			if err != nil {
				return err
			}
			log := &eventPrinter{runner: r, lastSeq: after}
			if len(args) > 0 {
				if log.resource = args[0]; !strings.Contains(log.resource, "/") {
					return usagef("resource %q: want KIND/NAME, such as share/docs or node/n1", log.resource)
				}
			}
			err = log.printExistingEvents(ctx, from)
			switch {
			case follow && ctx.Err() != nil:
				return nil // Cancellation is the normal way to stop following.
			case err != nil:
				return err
			case follow:
				return log.followEvents(ctx)
			}
			return log.printNoteIfNoEvents()
		},
	})
	cmd.Flags().BoolVarP(&follow, "follow", "f", false, "keep printing new events as they happen")
	cmd.Flags().StringVar(&since, "since", "", "only events since this `TIME`: 10m for the last ten minutes, or RFC 3339")
	cmd.Flags().Uint64Var(&after, "after", 0, "only events after this `SEQ`")
	return cmd
}

// parseSince converts a duration such as "10m", or an RFC 3339 time, to an RFC 3339 time in UTC.
func parseSince(text string, now time.Time) (string, error) {
	if text == "" {
		return "", nil
	}
	if d, err := cairn.ParseDuration(text); err == nil && d >= 0 {
		return now.Add(-d).UTC().Format(time.RFC3339Nano), nil
	}
	t, err := time.Parse(time.RFC3339, text)
	if err != nil {
		return "", usagef("--since %q: want a duration such as 10m, or a time such as 2006-01-02T15:04:05Z", text)
	}
	return t.UTC().Format(time.RFC3339Nano), nil
}

// eventPrinter prints each event exactly once, in order.
type eventPrinter struct {
	*runner
	resource   string // resource whose events to print; "" for all
	lastSeq    uint64 // sequence number of the last event processed
	hasPrinted bool   // whether any event has been printed
}

// printExistingEvents prints the existing events, page by page.
func (l *eventPrinter) printExistingEvents(ctx context.Context, since string) error {
	for {
		page, err := l.ListEvents(ctx, &pb.ListEventsRequest{After: l.lastSeq, Read: l.readOptions(), Since: since, Resource: l.resource})
		if err != nil {
			return err
		}
		if l.resource != "" && page.GetResource() == "" {
			return fmt.Errorf("events of %s: this node runs an older version of Cairn that can only show all events: %w", l.resource, cairn.ErrUpgrade)
		}
		if !l.hasPrinted && l.lastSeq != 0 && l.lastSeq < page.GetCompleteAfter() {
			l.notef("warning: some events between %d and %d are no longer retained", l.lastSeq, page.GetCompleteAfter()+1)
		}
		// In later requests, identify the resource by the ID from this response, which stays valid
		// after a rename.
		l.resource = page.GetResource()
		events := page.GetEvents()
		if err := l.printNewEvents(events...); err != nil {
			return err
		}
		if len(events) == 0 || l.lastSeq >= page.GetNewest() {
			l.lastSeq = max(l.lastSeq, page.GetNewest())
			return nil
		}
	}
}

// printNoteIfNoEvents prints a note on stderr if there were no events.
func (l *eventPrinter) printNoteIfNoEvents() error {
	if l.hasPrinted || l.flags.output.style == "json" {
		return nil
	}
	return l.print(eventView.newListResult(nil, l.appendProjectName("no events")))
}

// printNewEvents prints the events that have not been printed yet.
func (l *eventPrinter) printNewEvents(events ...*pb.Event) error {
	var fresh []*pb.Event
	for _, event := range events {
		if event.GetSeq() > l.lastSeq {
			l.lastSeq = event.GetSeq()
			fresh = append(fresh, event)
		}
	}
	if len(fresh) == 0 {
		return nil
	}
	l.hasPrinted = true
	if l.flags.output.style == "json" {
		return l.printJSONLines(fresh)
	}
	err := l.print(eventView.newListResult(fresh, ""))
	l.flags.output.noHeaders = true // Print the header only once.
	return err
}

// printJSONLines prints one JSON object per line.
func (l *eventPrinter) printJSONLines(events []*pb.Event) error {
	for _, event := range events {
		line, err := marshalCompactJSON(event)
		if err != nil {
			return err
		}
		if _, err := l.Stdout.Write(append(line, '\n')); err != nil {
			return err
		}
	}
	return nil
}

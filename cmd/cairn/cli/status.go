package cli

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/proto"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// The exit codes of cairn status follow the convention of monitoring plugins (Nagios, Icinga,
// Checkmk).
const (
	exitWarning  = 1
	exitCritical = 2
	exitUnknown  = 3
)

const healthPageSize = 1000

// exitCodeError makes cairn status or cairn diff exit with a specific code. err is nil if the
// command printed its result.
type exitCodeError struct {
	code int
	err  error
}

func (e *exitCodeError) Error() string { return fmt.Sprintf("status: exit code %d", e.code) }

func (a *App) newStatusCmd() *cobra.Command {
	var listsAll bool
	cmd := a.newCommand(commandSpec{
		use: "status", short: "Show whether the cluster is healthy, and what to do if it is not", features: withOutput | withProject | ignoresCurrentProject,
		long: `Show the overall health of the cluster, then each problem and the next step to fix it. This works without a quorum. With
--project, or for a user who is bound to a project, the result covers that project's shares, volumes and groups. A cause that
affects more than three of them is shown once, with their number; --all lists each.

Exit codes follow the convention of monitoring plugins: 0 healthy; 1 degraded; 2 at risk or unavailable; 3 unknown, for
example because no node responds, or the project does not exist.`,
		run: func(ctx context.Context, r *runner, _ []string) error {
			resp, err := r.readHealth(ctx, listsAll)
			if err == nil && cairn.Health(resp.GetHealth()) == cairn.HealthHealthy {
				err = r.checkSelectedProjectExists(ctx)
			}
			if err != nil {
				return err
			}
			if err := r.print(newHealthResult(resp)); err != nil {
				return err
			}
			switch cairn.Health(resp.GetHealth()) {
			case cairn.HealthHealthy:
				return nil
			case cairn.HealthDegraded:
				return &exitCodeError{code: exitWarning}
			}
			return &exitCodeError{code: exitCritical}
		},
	})
	cmd.Flags().BoolVar(&listsAll, "all", false, "list every problem of every share, volume and group")
	run := cmd.RunE
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		err := run(cmd, args)
		if _, hasVerdict := errors.AsType[*exitCodeError](err); err == nil || hasVerdict {
			return err
		}
		return &exitCodeError{code: exitUnknown, err: err}
	}
	return cmd
}

// readHealth returns the health with its causes, or with all its conditions.
func (r *runner) readHealth(ctx context.Context, listsAll bool) (*pb.GetHealthResponse, error) {
	if !listsAll {
		return r.GetHealth(ctx, &pb.GetHealthRequest{})
	}
	resp, err := r.GetHealth(ctx, &pb.GetHealthRequest{PageSize: healthPageSize})
	for err == nil && resp.GetNextPageToken() != "" {
		var page *pb.GetHealthResponse
		page, err = r.GetHealth(ctx, &pb.GetHealthRequest{PageSize: healthPageSize, PageToken: resp.GetNextPageToken()})
		resp.Conditions, resp.NextPageToken = append(resp.Conditions, page.GetConditions()...), page.GetNextPageToken()
	}
	return resp, err
}

func newHealthResult(resp *pb.GetHealthResponse) result {
	res := result{messages: []proto.Message{resp}}
	seen := make(map[string]bool)
	for _, c := range resp.GetConditions() {
		if !seen[c.GetId()] {
			res.refs = append(res.refs, c.GetResource())
		}
		seen[c.GetId()] = true
	}
	res.text = func(out *bytes.Buffer, p printer) {
		fmt.Fprintf(out, "%s is %s\n", strings.Replace(resp.GetScope(), "/", " ", 1), formatHealth(resp.GetHealth()))
		causes, omitted := resp.GetCauses(), resp.GetOmittedFromCauses()
		if len(causes) == 0 { // The request has asked for all, or the node runs an older release.
			for _, c := range resp.GetConditions() {
				causes = append(causes, &pb.HealthCause{First: c, Count: 1})
			}
			omitted = resp.GetOmitted()
		}
		for _, cause := range causes {
			writeCause(out, p.formatter, cause)
		}
		if omitted > 0 {
			fmt.Fprintf(out, "\nand %d more; --project narrows the list\n", omitted)
		}
		if len(resp.GetCauses()) > 0 && (omitted > 0 || slices.ContainsFunc(causes, func(c *pb.HealthCause) bool { return c.GetCount() > 1 })) {
			out.WriteString("\nto list each problem, repeat the command with --all\n")
		}
		for _, note := range resp.GetNotes() {
			fmt.Fprintf(out, "\nnote: %s\n", sanitizeLine(note))
		}
		writeStateBackups(out, p.formatter, resp.GetStateBackups())
	}
	return res
}

func writeCause(out *bytes.Buffer, f formatter, cause *pb.HealthCause) {
	c, affected := cause.GetFirst(), cmp.Or(cause.GetResources(), cause.GetCount()) // Older nodes send only the count.
	resource := c.GetResource()
	if c.GetProject() != "" {
		resource += " in project " + c.GetProject()
	}
	if cause.GetCount() > 1 {
		kind, _, _ := strings.Cut(c.GetResource(), "/")
		resource = fmt.Sprintf("%d %ss", affected, kind)
	}
	fmt.Fprintf(out, "\n%s: %s\n", resource, sanitizeLine(formatCondition(f, c)))
	if cause.GetCount() > 1 {
		names := strings.Join(cause.GetExamples(), ", ")
		if more := affected - int64(len(cause.GetExamples())); more > 0 {
			names += fmt.Sprintf(" and %d more", more)
		}
		if cause.GetVaried() {
			names += ", with different messages"
		}
		fmt.Fprintf(out, "  affected: %s\n", names)
	}
	if c.GetLastSuccess() != "" {
		fmt.Fprintf(out, "  last run without an error: %s\n", f.formatTime(c.GetLastSuccess()))
	}
	fmt.Fprintf(out, "  next step: %s\n", c.GetNextStep())
}

func formatHealth(health string) string { return strings.ReplaceAll(health, "_", " ") }

func formatCondition(f formatter, c *pb.Condition) string {
	text := formatHealth(c.GetHealth())
	if c.GetSince() != "" {
		text += " since " + f.formatTime(c.GetSince())
	}
	return text + ": " + c.GetMessage()
}

// healthReporter is an API message that has a health status and conditions.
type healthReporter interface {
	GetHealth() string
	GetConditions() []*pb.Condition
}

// healthColumn returns the HEALTH column. Views put it last, so that the older columns keep their
// positions for scripts.
func healthColumn[T healthReporter]() Column[T] {
	return Column[T]{Header: "HEALTH", listOnly: true, Cell: func(_ formatter, item T) string { return item.GetHealth() }}
}

func conditionsColumn[T healthReporter]() Column[T] {
	return Column[T]{Header: "CONDITIONS", Wide: true, listOnly: true, Cell: func(f formatter, item T) string {
		var lines []string
		for _, c := range item.GetConditions() {
			lines = append(lines, sanitizeLine(formatCondition(f, c)))
		}
		return strings.Join(lines, "\n")
	}}
}

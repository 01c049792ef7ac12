package cli

import (
	"bytes"
	"context"
	"errors"
	"fmt"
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

// exitCodeError makes cairn status or cairn diff exit with a specific code. err is nil if the
// command printed its result.
type exitCodeError struct {
	code int
	err  error
}

func (e *exitCodeError) Error() string { return fmt.Sprintf("status: exit code %d", e.code) }

func (a *App) newStatusCmd() *cobra.Command {
	cmd := a.newCommand(commandSpec{
		use: "status", short: "Show whether the cluster is healthy, and what to do if it is not", features: withOutput | withProject,
		long: `Show the overall health of the cluster, then each problem and the next step to fix it. This works without a quorum. With
--project, or for a user who is bound to a project, the result covers that project's shares, volumes and groups.

Exit codes follow the convention of monitoring plugins: 0 healthy; 1 degraded; 2 at risk or unavailable; 3 unknown, for
example because no node responds.`,
		run: func(ctx context.Context, r *runner, _ []string) error {
			resp, err := r.GetHealth(ctx, &pb.GetHealthRequest{})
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
		for _, c := range resp.GetConditions() {
			resource := c.GetResource()
			if c.GetProject() != "" {
				resource += " in project " + c.GetProject()
			}
			fmt.Fprintf(out, "\n%s: %s\n", resource, sanitizeLine(formatCondition(p.formatter, c)))
			if c.GetLastSuccess() != "" {
				fmt.Fprintf(out, "  last run without an error: %s\n", p.formatTime(c.GetLastSuccess()))
			}
			fmt.Fprintf(out, "  next step: %s\n", c.GetNextStep())
		}
		if n := resp.GetOmitted(); n > 0 {
			fmt.Fprintf(out, "\nand %d more; --project narrows the list\n", n)
		}
		writeStateBackups(out, p.formatter, resp.GetStateBackups())
	}
	return res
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

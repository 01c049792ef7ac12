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

// The exit codes of cairn status are those of monitoring plugins (Nagios, Icinga, Checkmk).
const (
	exitWarning  = 1
	exitCritical = 2
	exitUnknown  = 3
)

// statusExit ends cairn status or cairn diff with an exit code of its own. err is nil if a verdict was printed.
type statusExit struct {
	code int
	err  error
}

func (e *statusExit) Error() string { return fmt.Sprintf("status: exit code %d", e.code) }

func (a *App) status() *cobra.Command {
	cmd := a.command(spec{
		use: "status", short: "Show whether the cluster is healthy, and what to do if it is not", takes: prints | inProject,
		long: `Show one verdict for the cluster, then everything that is wrong with the next step for each. This works without a quorum.
With --project, or for a user who is bound to a project, the verdict covers that project's shares, volumes and groups.

Exit codes, as monitoring plugins have them: 0 healthy; 1 degraded; 2 at risk or unavailable; 3 no verdict, for example because
no node responds.`,
		run: func(ctx context.Context, r *request, _ []string) error {
			answer, err := r.GetHealth(ctx, &pb.GetHealthRequest{})
			if err != nil {
				return err
			}
			if err := r.print(healthReport(answer)); err != nil {
				return err
			}
			switch cairn.Health(answer.GetHealth()) {
			case cairn.HealthHealthy:
				return nil
			case cairn.HealthDegraded:
				return &statusExit{code: exitWarning}
			}
			return &statusExit{code: exitCritical}
		},
	})
	run := cmd.RunE
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		err := run(cmd, args)
		if _, hasVerdict := errors.AsType[*statusExit](err); err == nil || hasVerdict {
			return err
		}
		return &statusExit{code: exitUnknown, err: err}
	}
	return cmd
}

func healthReport(answer *pb.GetHealthResponse) result {
	res := result{messages: []proto.Message{answer}}
	seen := make(map[string]bool)
	for _, c := range answer.GetConditions() {
		if !seen[c.GetId()] {
			res.refs = append(res.refs, c.GetResource())
		}
		seen[c.GetId()] = true
	}
	res.text = func(out *bytes.Buffer, p printer) {
		fmt.Fprintf(out, "%s is %s\n", strings.Replace(answer.GetScope(), "/", " ", 1), healthWords(answer.GetHealth()))
		for _, c := range answer.GetConditions() {
			resource := c.GetResource()
			if c.GetProject() != "" {
				resource += " in project " + c.GetProject()
			}
			fmt.Fprintf(out, "\n%s: %s\n", resource, oneLine(conditionWords(p.format, c)))
			if c.GetLastSuccess() != "" {
				fmt.Fprintf(out, "  last run without an error: %s\n", p.clock(c.GetLastSuccess()))
			}
			fmt.Fprintf(out, "  next step: %s\n", c.GetNextStep())
		}
		if n := answer.GetOmitted(); n > 0 {
			fmt.Fprintf(out, "\nand %d more; --project narrows the list\n", n)
		}
	}
	return res
}

func healthWords(health string) string { return strings.ReplaceAll(health, "_", " ") }

func conditionWords(f format, c *pb.Condition) string {
	text := healthWords(c.GetHealth())
	if c.GetSince() != "" {
		text += " since " + f.clock(c.GetSince())
	}
	return text + ": " + c.GetMessage()
}

// judged is a message that has health conditions.
type judged interface {
	GetHealth() string
	GetConditions() []*pb.Condition
}

// healthColumn comes last in a table, so that scripts find the older columns where they were.
func healthColumn[T judged]() Column[T] {
	return Column[T]{Header: "HEALTH", listed: true, Cell: func(_ format, item T) string { return item.GetHealth() }}
}

func conditionsColumn[T judged]() Column[T] {
	return Column[T]{Header: "CONDITIONS", Wide: true, listed: true, Cell: func(f format, item T) string {
		var lines []string
		for _, c := range item.GetConditions() {
			lines = append(lines, oneLine(conditionWords(f, c)))
		}
		return strings.Join(lines, "\n")
	}}
}

// Package doctor diagnoses problems of a server: on this machine, and on the network path to other
// nodes. It changes nothing, and every check has a deadline. The caller formats the findings.
package doctor

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/cairn-storage/cairn"
)

// Level is the severity of a finding.
type Level string

// Severity levels.
const (
	OK      Level = "ok"
	Advice  Level = "advice"  // the server works, but something should be improved
	Problem Level = "problem" // something does not work
)

// Finding is the result of one check. Its text is one line with the observed state, or with the
// problem, its cause and its remedy.
type Finding struct {
	Check string
	Level Level
	Text  string
}

// Check is one named diagnostic.
type Check struct {
	name string
	run  func(context.Context) Finding
}

// checkTimeout limits each check. All checks run concurrently.
const checkTimeout = 10 * time.Second

// Run runs all checks and returns their findings in the same order. A check that hangs, for example
// on an unresponsive disk, is abandoned and reported as a problem.
func Run(ctx context.Context, checks []Check) []Finding {
	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	results := make([]chan Finding, len(checks))
	for i, check := range checks {
		results[i] = make(chan Finding, 1)
		go func() { results[i] <- check.run(ctx) }()
	}
	findings := make([]Finding, len(checks))
	for i, check := range checks {
		select {
		case findings[i] = <-results[i]:
		case <-ctx.Done():
			select {
			case findings[i] = <-results[i]: // The check finished just at the deadline.
			default:
				findings[i] = problemFinding("no answer within %s; see what hangs: dmesg | tail", checkTimeout)
			}
		}
		findings[i].Check = check.name
	}
	return findings
}

func okFinding(format string, args ...any) Finding {
	return Finding{Level: OK, Text: fmt.Sprintf(format, args...)}
}

func adviceFinding(format string, args ...any) Finding {
	return Finding{Level: Advice, Text: fmt.Sprintf(format, args...)}
}

func problemFinding(format string, args ...any) Finding {
	return Finding{Level: Problem, Text: fmt.Sprintf(format, args...)}
}

// errorTextWithoutSentinel returns the text of err without a trailing sentinel error, which adds no
// information.
func errorTextWithoutSentinel(err error) string {
	text := err.Error()
	for _, kind := range cairn.Sentinels() {
		text = strings.TrimSuffix(text, ": "+kind.Error())
	}
	return text
}

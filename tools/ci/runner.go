package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"
)

const (
	runLimit  = 55 * time.Minute // a default run starts no unit that would end later
	unitLimit = 10 * time.Minute // a unit that takes longer must be divided
	// The timeouts of one try only end a check that hangs.
	unitTimeout = 2 * unitLimit
	gateTimeout = 40 * time.Minute
)

// A runner runs checks in sequence and summarizes them.
type runner struct {
	gate, units     []check
	records         records
	skips           skipList
	out             io.Writer
	started         time.Time
	shouldKeepGoing bool
	// loadUnits returns the units with their current inputs.
	loadUnits func() ([]check, error)
	// execute calls make, without the named tests, and returns the results of the tests that ran.
	execute func(ctx context.Context, args, omitted []string) (results, error)

	times, remarks []string // lines of the summary
	results        results
	hasFailed      bool
}

// run runs the named checks. Without names, it runs the gate and the due units that fit runLimit.
func (r *runner) run(ctx context.Context, names []string) error {
	if slices.Equal(names, []string{"plan"}) {
		for _, c := range r.gate {
			fmt.Fprintf(r.out, "GATE %-32s make %s\n", c.name, strings.Join(c.args, " "))
		}
		return r.printDue()
	}
	isLimited := len(names) == 0
	if isLimited {
		names = []string{"gate", "due"}
	}
	checks, err := r.selectChecks(names)
	if err != nil {
		return err
	}
	hasTime := func() bool { return !isLimited || time.Since(r.started)+unitLimit <= runLimit }
	for _, c := range checks {
		if ctx.Err() != nil || r.hasFailed && !r.shouldKeepGoing {
			if !c.isUnit() {
				r.remarks = append(r.remarks, "NOT RUN "+c.name)
			}
			continue
		}
		if !c.isUnit() {
			r.runCheck(ctx, c)
		} else if hasTime() && r.prepare(ctx, c) && hasTime() {
			err = errors.Join(err, r.runUnit(ctx, c))
		}
	}
	return errors.Join(err, r.summarize(), context.Cause(ctx))
}

func (c check) isUnit() bool { return c.inputs != "" }

func (r *runner) selectChecks(names []string) (selected []check, err error) {
	due, err := r.records.listDue(r.units, time.Now())
	if err != nil {
		return nil, err
	}
	for _, name := range names {
		switch name {
		case "gate":
			selected = append(selected, r.gate...)
		case "due":
			for _, unit := range due {
				selected = append(selected, unit.check)
			}
		default:
			matches := slices.DeleteFunc(slices.Concat(r.gate, r.units), func(c check) bool { return !isAtOrUnder(c.name, name) })
			if len(matches) == 0 {
				return nil, fmt.Errorf("check %q: does not exist; use gate, due, or a name from docs/testing.md", name)
			}
			selected = append(selected, matches...)
		}
	}
	return selected, nil
}

// prepare builds the check's tools, which takes minutes once on each machine, and reports success.
func (r *runner) prepare(ctx context.Context, c check) bool {
	if c.prepare == "" {
		return true
	}
	ctx, cancel := context.WithTimeout(ctx, unitTimeout)
	defer cancel()
	_, err := r.execute(ctx, []string{c.prepare}, nil)
	if err != nil {
		r.fail(c, err)
	}
	return err == nil
}

func (r *runner) fail(c check, err error) {
	r.hasFailed = true
	r.remarks = append(r.remarks, fmt.Sprintf("FAILED %s: %v", c.name, err))
}

// runUnit runs a unit and records its verdict. A run takes long enough for a developer to edit
// files meanwhile, so the verdict counts only if the inputs are the same before and after it.
func (r *runner) runUnit(ctx context.Context, c check) error {
	before, err := r.reloadUnit(c.name)
	if err != nil {
		return err
	}
	hasPassed := r.runCheck(ctx, before)
	after, err := r.reloadUnit(c.name)
	if err != nil || ctx.Err() != nil {
		return err
	}
	if after.inputs != before.inputs {
		r.remarks = append(r.remarks, fmt.Sprintf("NOT RECORDED %s: its inputs changed while it ran", c.name))
		return nil
	}
	return r.records.saveVerdict(after, hasPassed)
}

func (r *runner) reloadUnit(name string) (check, error) {
	units, err := r.loadUnits()
	if err != nil {
		return check{}, err
	}
	r.units = units
	i := slices.IndexFunc(units, func(c check) bool { return c.name == name })
	if i < 0 {
		return check{}, fmt.Errorf("check %s: its tests were removed during the run", name)
	}
	return units[i], nil
}

func (r *runner) runCheck(ctx context.Context, c check) (hasPassed bool) {
	began := time.Now()
	r.printHeading(c.name)
	tests, err := r.try(ctx, c, nil)
	if c.isUnit() && time.Since(began) > unitLimit {
		r.remarks = append(r.remarks, fmt.Sprintf("SLOW %s: took more than %s; divide it in tools/ci/checks.go", c.name, unitLimit))
	}
	if first := err; first != nil && c.retry != noRetry && ctx.Err() == nil {
		r.printHeading(c.name + ", second try")
		var retained results
		// A failure outside the tests, such as in TestMain, may have been caused by one that passed.
		if c.retry == retryUnpassed && tests.count(failed) > 0 {
			retained = tests.ofPassedTests()
		}
		if tests, err = r.try(ctx, c, retained); err == nil {
			r.remarks = append(r.remarks, fmt.Sprintf("FLAKY %s: %v", c.name, first))
		}
	}
	if err != nil {
		r.fail(c, err)
	}
	r.results = append(r.results, tests...)
	r.times = append(r.times, fmt.Sprintf("%-36s %5.0f s", c.name, time.Since(began).Seconds()))
	return err == nil
}

// try runs the check once, except for the tests whose results are retained from the first try.
func (r *runner) try(ctx context.Context, c check, retained results) (results, error) {
	timeout := gateTimeout
	if c.isUnit() {
		timeout = unitTimeout
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	tests, err := r.execute(ctx, c.args, retained.topLevelNames(passed))
	tests = append(tests, retained...)
	unlisted := r.skips.check(c.name, tests)
	switch {
	case tests.count(failed) > 0:
		err = errors.New(strings.Join(tests.topLevelNames(failed), " "))
	case err == nil && !c.isScript && tests.count(passed) == 0:
		err = errors.New("no test has passed")
	}
	return tests, errors.Join(err, unlisted)
}

func (r *runner) printHeading(text string) {
	fmt.Fprintf(r.out, "\n=== %s (%.0fs)\n", text, time.Since(r.started).Seconds())
}

func (r *runner) printDue() error {
	due, err := r.records.listDue(r.units, time.Now())
	if err != nil {
		return err
	}
	for _, unit := range due {
		why := "since " + unit.last.DueSince.Format("2006-01-02 15:04")
		if unit.last.HasFailed {
			why = "after a failure"
		}
		fmt.Fprintf(r.out, "DUE  %-32s %s: make %s\n", unit.name, why, strings.Join(unit.args, " "))
	}
	fmt.Fprintf(r.out, "units that `.ci/run due` would run: %d of %d\n", len(due), len(r.units))
	return nil
}

func (r *runner) summarize() error {
	r.printHeading("summary")
	fmt.Fprintln(r.out, strings.Join(r.times, "\n"))
	err := r.printDue()
	for _, remark := range r.remarks {
		fmt.Fprintln(r.out, remark)
	}
	fmt.Fprintf(r.out, "%d passed, %d failed, %d skipped\n", r.results.count(passed), r.results.count(failed), r.results.count(skipped))
	if r.hasFailed {
		return errors.Join(err, errors.New("a check has failed"))
	}
	return err
}

package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"
)

const (
	// A default run stops units at softLimit and everything else at hardLimit. With exitTimeout, it
	// ends by minute 75.
	softLimit   = 55 * time.Minute
	hardLimit   = 73 * time.Minute
	exitTimeout = 90 * time.Second
	noLimit     = 365 * day

	unitLimit   = 10 * time.Minute // a unit that takes longer must be divided
	unitTimeout = 2 * unitLimit    // of one try; it only ends a unit that hangs

	prepareTime   = 10 * time.Minute // estimate for building a unit's tools
	cachedTimeout = 20 * time.Second // enough to find them in the cache
)

var errTimeLimit = errors.New("stopped at the time limit")

// A runner runs checks in sequence and summarizes them.
type runner struct {
	gate, units     []check
	repository      repository
	skips           skipList
	out             io.Writer
	started         time.Time
	limit           time.Duration // replaces softLimit, unless it is 0
	shouldKeepGoing bool
	// loadUnits returns the units with their current inputs.
	loadUnits func() ([]check, error)
	// execute calls make, without the named tests, and returns the results of the tests that ran.
	execute func(ctx context.Context, args, omitted []string) (results, error)

	times, remarks []string // lines of the summary
	results        results
	hasFailed      bool
	isPrepared     map[string]bool // outcome of each preparation that was tried
}

// deadlines returns when units are stopped, and when the gate and second tries are.
func (r *runner) deadlines(names []string) (soft, hard time.Time) {
	if len(names) > 0 {
		return r.started.Add(cmp.Or(r.limit, noLimit)), r.started.Add(noLimit)
	}
	limit := cmp.Or(r.limit, softLimit)
	return r.started.Add(limit), r.started.Add(max(limit, hardLimit))
}

// run runs the named checks. Without names, it runs the gate and then due units.
func (r *runner) run(parent context.Context, names []string) error {
	if slices.Equal(names, []string{"plan"}) {
		for _, c := range r.gate {
			fmt.Fprintf(r.out, planFormat, "GATE", c.name, "", formatMake(c.args))
		}
		return r.printUnits()
	}
	soft, hard := r.deadlines(names)
	ctx, cancel := context.WithDeadlineCause(parent, hard, errTimeLimit)
	defer cancel()
	if len(names) == 0 {
		names = []string{"gate", "due"}
	}
	checks, err := r.selectChecks(names)
	if err != nil {
		return err
	}
	r.isPrepared = map[string]bool{}
	for _, c := range checks {
		switch {
		case ctx.Err() != nil || r.hasFailed && !r.shouldKeepGoing:
			if !c.isUnit() {
				r.hasFailed = true
				r.remarks = append(r.remarks, "NOT RUN "+c.name)
			}
		case !c.isUnit():
			r.runCheck(ctx, c, hard)
		case time.Now().Before(soft) && r.prepare(ctx, c, soft):
			err = errors.Join(err, r.runUnit(ctx, c, soft))
		}
	}
	return errors.Join(err, r.summarize(), context.Cause(parent))
}

func (c check) isUnit() bool { return c.isInput != nil }

func (r *runner) selectChecks(names []string) (selected []check, err error) {
	plan, err := r.repository.plan(r.units)
	if err != nil {
		return nil, err
	}
	for _, name := range names {
		switch name {
		case "gate":
			selected = append(selected, r.gate...)
		case "due":
			for _, unit := range plan {
				if unit.isDue {
					selected = append(selected, unit.check)
				}
			}
		default:
			matches := slices.DeleteFunc(slices.Concat(r.gate, r.units), func(c check) bool { return !isAtOrUnder(c.name, name) })
			if len(matches) == 0 {
				return nil, fmt.Errorf("check %q: does not exist; use gate, due, or a name from docs/development/testing.md", name)
			}
			selected = append(selected, matches...)
		}
	}
	return selected, nil
}

// prepare builds the check's tools, which takes minutes once on each machine, and reports success.
// If the build and the unit would not both end by the deadline, it only looks for cached tools.
func (r *runner) prepare(ctx context.Context, c check, deadline time.Time) bool {
	if c.prepare == "" {
		return true
	}
	if isPrepared, wasTried := r.isPrepared[c.prepare]; wasTried {
		return isPrepared
	}
	if left := time.Until(deadline); left < prepareTime+unitLimit {
		deadline = time.Now().Add(min(left, cachedTimeout))
	} else {
		deadline = deadline.Add(-unitLimit / 2)
	}
	r.printHeading("tools for " + c.name)
	_, err := r.executeUntil(ctx, deadline, unitTimeout, []string{c.prepare}, nil)
	if isInterruption(ctx, err) {
		r.remarks = append(r.remarks, fmt.Sprintf("NO TIME for `make %s`: the units that need it have not run", c.prepare))
	} else if err != nil {
		r.fail(c, err)
	}
	r.isPrepared[c.prepare] = err == nil
	return err == nil
}

// executeUntil calls make. The deadline interrupts it, whereas the timeout makes it fail.
func (r *runner) executeUntil(ctx context.Context, deadline time.Time, timeout time.Duration, args, omitted []string) (results, error) {
	cause := errTimeLimit
	if timeout < time.Until(deadline) {
		deadline, cause = time.Now().Add(timeout), fmt.Errorf("timed out after %s", timeout)
	}
	ctx, cancel := context.WithDeadlineCause(ctx, deadline, cause)
	defer cancel()
	return r.execute(ctx, args, omitted)
}

// isInterruption reports whether the time limit or a signal has caused the error.
func isInterruption(ctx context.Context, err error) bool {
	return err != nil && (errors.Is(err, errTimeLimit) || errors.Is(err, context.Cause(ctx)))
}

func (r *runner) fail(c check, err error) {
	r.hasFailed = true
	r.remarks = append(r.remarks, fmt.Sprintf("FAILED %s: %v", c.name, err))
}

// runUnit runs a unit and records its verdict. A run takes long enough for a developer to edit
// files meanwhile, so the verdict counts only if the inputs equal the commit's before and after it.
func (r *runner) runUnit(ctx context.Context, c check, deadline time.Time) error {
	history, err := r.repository.readHistory()
	if err != nil {
		return err
	}
	head := history[0].hash
	if c, err = r.reloadUnit(c.name); err != nil {
		return err
	}
	before, err := r.repository.listChanges(head)
	if err != nil {
		return err
	}
	outcome := r.runCheck(ctx, c, deadline)
	if outcome == skipped {
		return nil
	}
	after, err := r.repository.listChanges(head)
	if err != nil {
		return err
	}
	for _, file := range slices.Concat(before, after) {
		if c.isInput(file) {
			r.remarks = append(r.remarks, fmt.Sprintf("NOT RECORDED %s: its input %s differs from commit %.12s", c.name, file, head))
			return nil
		}
	}
	if outcome == passed {
		return r.repository.savePass(c.name, head)
	}
	// A failure revokes a pass with the same inputs, which would keep the unit from being due.
	plan, err := r.repository.plan([]check{c})
	if err != nil || plan[0].isDue {
		return err
	}
	return r.repository.savePass(c.name, "")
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

// runCheck returns skipped for a unit that was interrupted before anything failed. A second try may
// exceed the deadline, because only its end tells a flaky check from a broken one.
func (r *runner) runCheck(ctx context.Context, c check, deadline time.Time) verdict {
	began := time.Now()
	r.printHeading(c.name)
	tests, err := r.try(ctx, c, deadline, nil)
	isInterrupted := isInterruption(ctx, err)
	if c.isUnit() && time.Since(began) > unitLimit {
		r.remarks = append(r.remarks, fmt.Sprintf("SLOW %s: took more than %s; divide it in tools/ci", c.name, unitLimit))
	}
	if first := err; first != nil && !isInterrupted && c.retry != noRetry && ctx.Err() == nil {
		r.printHeading(c.name + ", second try")
		var retained results
		// A failure outside the tests, such as in TestMain, may have been caused by one that passed.
		if c.retry == retryUnpassed && tests.count(failed) > 0 {
			retained = tests.ofPassedTests()
		}
		if tests, err = r.try(ctx, c, r.started.Add(noLimit), retained); err == nil {
			r.remarks = append(r.remarks, fmt.Sprintf("FLAKY %s: %v", c.name, first))
		} else if isInterruption(ctx, err) {
			err = fmt.Errorf("%w; second try: %w", first, err)
		}
	}
	r.results = append(r.results, tests...)
	r.times = append(r.times, fmt.Sprintf("%-36s %5.0f s", c.name, time.Since(began).Seconds()))
	switch {
	case isInterrupted && c.isUnit():
		r.remarks = append(r.remarks, fmt.Sprintf("INTERRUPTED %s: %v", c.name, err))
		return skipped
	case err != nil:
		r.fail(c, err)
		return failed
	}
	return passed
}

// try runs the check once, except for the tests whose results are retained from the first try.
// A failed test or an unlisted skip takes precedence over a later interruption.
func (r *runner) try(ctx context.Context, c check, deadline time.Time, retained results) (results, error) {
	timeout := hardLimit
	if c.isUnit() {
		timeout = unitTimeout
	}
	tests, err := r.executeUntil(ctx, deadline, timeout, c.args, retained.topLevelNames(passed))
	tests = append(tests, retained...)
	unlisted := r.skips.check(c.name, tests)
	switch {
	case tests.count(failed) > 0:
		err = errors.New(strings.Join(tests.topLevelNames(failed), " "))
	case unlisted != nil && isInterruption(ctx, err):
		err = nil
	case err == nil && !c.isScript && tests.count(passed) == 0:
		err = errors.New("no test has passed")
	}
	return tests, errors.Join(err, unlisted)
}

func (r *runner) printHeading(text string) {
	fmt.Fprintf(r.out, "\n=== %s (%.0fs)\n", text, time.Since(r.started).Seconds())
}

const planFormat = "%-7s %-32s %-22s %s\n"

func (r *runner) printUnits() error {
	plan, err := r.repository.plan(r.units)
	if err != nil {
		return err
	}
	due := 0
	for _, unit := range plan {
		state := "PASSED"
		if unit.isDue {
			state = "DUE"
			due++
		}
		if unit.isChanged {
			state = "CHANGED"
		}
		fmt.Fprintf(r.out, planFormat, state, unit.name, unit.age, formatMake(unit.args))
	}
	fmt.Fprintf(r.out, "units that `.ci/run due` would run: %d of %d\n", due, len(plan))
	return nil
}

func (r *runner) summarize() error {
	r.printHeading("summary")
	fmt.Fprintln(r.out, strings.Join(r.times, "\n"))
	err := r.printUnits()
	for _, remark := range r.remarks {
		fmt.Fprintln(r.out, remark)
	}
	fmt.Fprintf(r.out, "%d passed, %d failed, %d skipped\n", r.results.count(passed), r.results.count(failed), r.results.count(skipped))
	if r.hasFailed {
		return errors.Join(err, errors.New("a check has failed"))
	}
	return err
}

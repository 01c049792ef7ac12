package main

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// machine runs checks in virtual time, and retains the records between runs.
type machine struct {
	clone
	limit, spent time.Duration // the flags -limit and -elapsed
	took         time.Duration // by the last run
	early        results       // of a target that is interrupted
	gate, units  []check
	durations    map[string]time.Duration // by target
	failures     map[string]int           // number of tries that will fail, by target
	editedDuring string                   // target during which the inputs of the first unit change
	log          strings.Builder
}

// withMachine provides a gate of 30 minutes, and three units of which two fit into a run.
func withMachine(t *testing.T, body func(*machine)) {
	synctest.Test(t, func(t *testing.T) {
		m := &machine{
			clone: newClone(t), gate: []check{{name: "test", args: []string{"test"}}},
			durations: map[string]time.Duration{"test": 30 * time.Minute}, failures: map[string]int{},
		}
		for _, name := range []string{"lab/1", "lab/2", "lab-sweep"} {
			m.units = append(m.units, newUnit(name))
			m.durations[name] = 9 * time.Minute
		}
		body(m)
	})
}

// run returns the targets that one run has started.
func (m *machine) run(shouldPass bool, names ...string) (started []string) {
	m.t.Helper()
	m.log.Reset()
	r := &runner{gate: m.gate, units: m.units, repository: m.repository, out: &m.log, started: time.Now().Add(-m.spent), limit: m.limit}
	r.loadUnits = func() ([]check, error) { return m.units, nil }
	r.execute = func(ctx context.Context, args, _ []string) (results, error) {
		started = append(started, args[0])
		if args[0] == m.editedDuring {
			m.write("lab/1", "edited")
		}
		select {
		case <-time.After(m.durations[args[0]]):
		case <-ctx.Done():
			return m.early, context.Cause(ctx)
		}
		if m.failures[args[0]]--; m.failures[args[0]] >= 0 {
			return results{{test: "TestA", verdict: failed}}, errors.New("exit status 2")
		}
		return results{{test: "TestA", verdict: passed}}, nil
	}
	if err := r.run(m.t.Context(), names); (err == nil) != shouldPass {
		m.t.Fatalf("run %v: %v\n%s", names, err, &m.log)
	}
	m.took = time.Since(r.started)
	return started
}

func (m *machine) expect(got []string, want ...string) {
	m.t.Helper()
	if !slices.Equal(got, want) {
		m.t.Fatalf("started %v, want %v\n%s", got, want, &m.log)
	}
}

func (m *machine) expectLog(text string) {
	m.t.Helper()
	if !strings.Contains(m.log.String(), text) {
		m.t.Fatalf("the log lacks %q:\n%s", text, &m.log)
	}
}

func TestTimeLimits(t *testing.T) {
	const minute = time.Minute
	failure := results{{test: "TestEarly", verdict: failed}}
	for name, c := range map[string]struct {
		change     func(m *machine, unit *check)
		shouldPass bool
		took       time.Duration
		log        string
	}{
		"a unit is interrupted":              {func(*machine, *check) {}, true, 55 * minute, "1 of 1\nINTERRUPTED lab/1"},
		"an interruption gets no second try": {func(_ *machine, u *check) { u.retry = retryAll }, true, 55 * minute, "INTERRUPTED"},
		"a shorter limit spares the gate":    {func(m *machine, _ *check) { m.limit = minute }, true, 50 * minute, "1 of 1\n1 passed"},
		"a longer limit":                     {func(m *machine, _ *check) { m.limit, m.spent = 80*minute, 25*minute }, true, 80 * minute, "INTERRUPTED"},
		"a slow installation":                {func(m *machine, _ *check) { m.spent = 20 * minute }, true, 70 * minute, "1 of 1\n1 passed"},
		"an unfinished gate":                 {func(m *machine, _ *check) { m.spent = 30 * minute }, false, 73 * minute, "FAILED test: stopped"},
		"no time for the gate":               {func(m *machine, _ *check) { m.spent = 73 * minute }, false, 73 * minute, "NOT RUN test"},
		"a failure before the interruption":  {func(m *machine, _ *check) { m.early = failure }, false, 55 * minute, "FAILED lab/1: TestEarly"},
		"a skip before the interruption":     {func(m *machine, _ *check) { m.early = results{{verdict: skipped}} }, false, 55 * minute, "FAILED lab/1: skips"},
		"a second try may end later":         {func(m *machine, u *check) { m.early, u.retry = failure, retryAll }, true, 64 * minute, "FLAKY lab/1"},
		"an unfinished second try": {func(m *machine, u *check) {
			m.limit, m.spent, m.failures[u.name], u.retry = 70*minute, 10*minute, 1, retryAll
		}, false, 73 * minute, "FAILED lab/1: TestA; second try: stopped"},
		"cached tools": {func(_ *machine, u *check) { u.prepare = "image" }, true, 55 * minute, "INTERRUPTED"},
		"no time for the tools": {func(m *machine, u *check) {
			u.prepare, m.durations["image"] = "image", 6*minute
			m.units = append(m.units, *u)
		}, true, 50*minute + cachedTimeout, "NO TIME for `make image`"},
		"time for the tools": {func(m *machine, u *check) {
			u.prepare, m.durations["image"], m.limit = "image", 6*minute, 70*minute
		}, true, 65 * minute, "0 of 1"},
		"slow tools": {func(m *machine, u *check) {
			u.prepare, m.durations["image"], m.limit = "image", time.Hour, 70*minute
		}, true, 65 * minute, "NO TIME"},
		"broken tools": {func(m *machine, u *check) { u.prepare, m.failures["image"] = "image", 1 }, false, 50 * minute, "FAILED lab/1"},
	} {
		t.Run(name, func(t *testing.T) {
			withMachine(t, func(m *machine) {
				m.units, m.durations["test"] = m.units[:1], 50*minute
				c.change(m, &m.units[0])
				m.run(c.shouldPass)
				m.expectLog(c.log)
				if m.took != c.took {
					m.t.Errorf("took %s, want %s", m.took, c.took)
				}
			})
		})
	}
}

func TestRunner(t *testing.T) {
	for name, body := range map[string]func(*machine){
		"a run follows the plan, and the next resumes it": func(m *machine) {
			m.run(true, "plan")
			var plan []string
			for line := range strings.Lines(m.log.String()) {
				plan = append(plan, strings.Fields(line)[1])
			}
			m.expect(m.run(true), plan[:4]...)
			m.expect(m.run(true), "test", plan[3])
			m.expect(m.run(true), "test")
		},
		"the record is sorted, and is not an input": func(m *machine) {
			m.units[0].isInput = func(string) bool { return true }
			head := m.commit()
			m.run(true, "lab/2", "lab/1")
			m.expect(strings.Split(m.read(passedFile), "\n"), "lab/1 "+head, "lab/2 "+head, "")
			m.commit()
			m.expect(m.run(true, "due"), "lab-sweep")
		},
		"the gate and due ignore the time limit": func(m *machine) {
			m.gate = slices.Repeat(m.gate, 3)
			m.expect(m.run(true, "gate"), "test", "test", "test")
			m.run(true, "gate", "due")
			m.expectLog("0 of 3")
		},
		"a name selects whole path elements": func(m *machine) {
			m.expect(m.run(true, "lab"), "lab/1", "lab/2")
			m.expect(m.run(false, "lab", "la"))
		},
		"a failure revokes an earlier pass": func(m *machine) {
			m.run(true, "due")
			m.failures["lab/2"] = 1
			m.expect(m.run(false, "lab/2"), "lab/2")
			m.expect(m.run(true, "due"), "lab/2")
		},
		"a failure with other inputs retains the last pass": func(m *machine) {
			m.run(true, "due")
			m.commit("lab/2")
			m.failures["lab/2"] = 1
			m.expect(m.run(false, "due"), "lab/2")
			m.expectLog("1 commits, 0 days      make lab/2")
			m.expect(m.run(true), "test", "lab/2")
		},
		"a pass counts only for committed inputs": func(m *machine) {
			m.write("lab/1", "edited")
			m.commit()
			m.write("lab/1", "restored while the unit runs")
			m.editedDuring = "lab/1"
			m.run(true, "due")
			m.expectLog("1 of 3\nNOT RECORDED lab/1")
		},
		"an edit during a unit leaves it due": func(m *machine) {
			m.editedDuring = "lab/1"
			m.run(true, "due")
			m.expectLog("1 of 3\nNOT RECORDED lab/1")
		},
		"a failed gate leaves every unit due": func(m *machine) {
			m.failures["test"] = 1
			m.expect(m.run(false), "test")
			m.expectLog("3 of 3\nFAILED test: TestA\n0 passed, 1 failed, 0 skipped\n")
		},
		"there is one second try": func(m *machine) {
			m.gate[0].retry, m.failures["test"] = retryAll, 3
			m.expect(m.run(false, "gate"), "test", "test")
			m.run(true, "gate")
			m.expectLog("FLAKY test: TestA\n1 passed, 0 failed")
		},
		"a unit that hangs fails": func(m *machine) {
			m.durations["lab/1"] = time.Hour
			m.run(false, "lab/1")
			m.expectLog("SLOW lab/1")
		},
		"a damaged record is an error": func(m *machine) {
			m.write(passedFile, "<<<<<<< HEAD\n")
			m.expect(m.run(false))
		},
	} {
		t.Run(name, func(t *testing.T) { withMachine(t, body) })
	}
}

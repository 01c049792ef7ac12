package main

import (
	"context"
	"errors"
	"os"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// machine runs checks in virtual time, and retains the records between runs.
type machine struct {
	t            *testing.T
	records      records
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
			t: t, records: records(t.TempDir()), gate: []check{{name: "test", args: []string{"test"}}},
			durations: map[string]time.Duration{"test": 30 * time.Minute}, failures: map[string]int{},
		}
		for _, name := range []string{"lab/1", "lab/2", "lab-sweep"} {
			m.units = append(m.units, check{name: name, args: []string{name}, inputs: "first"})
			m.durations[name] = 8 * time.Minute
		}
		body(m)
	})
}

// run returns the targets that one run has started.
func (m *machine) run(shouldPass bool, names ...string) (started []string) {
	m.t.Helper()
	m.log.Reset()
	r := &runner{gate: m.gate, units: m.units, records: m.records, out: &m.log, started: time.Now()}
	r.loadUnits = func() ([]check, error) { return m.units, nil }
	r.execute = func(ctx context.Context, args, _ []string) (results, error) {
		started = append(started, args[0])
		if args[0] == m.editedDuring {
			m.units = slices.Clone(m.units)
			m.units[0].inputs = "edited"
		}
		select {
		case <-time.After(m.durations[args[0]]):
		case <-ctx.Done():
			return nil, ctx.Err()
		}
		if m.failures[args[0]]--; m.failures[args[0]] >= 0 {
			return results{{test: "TestA", verdict: failed}}, errors.New("exit status 2")
		}
		return results{{test: "TestA", verdict: passed}}, nil
	}
	if err := r.run(m.t.Context(), names); (err == nil) != shouldPass {
		m.t.Fatalf("run %v: %v\n%s", names, err, &m.log)
	}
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

func TestOmittedUnitRunsFirstNextTime(t *testing.T) {
	withMachine(t, func(m *machine) {
		omitted := ""
		for range 10 {
			for i := range m.units {
				m.units[i].inputs += " changed"
			}
			started := m.run(true)
			if len(started) != 3 || omitted != "" && started[1] != omitted {
				m.t.Fatalf("started %v after omitting %q", started, omitted)
			}
			omitted = m.units[slices.IndexFunc(m.units, func(c check) bool { return !slices.Contains(started, c.name) })].name
			m.expectLog("DUE  " + omitted)
		}
		m.expect(m.run(true, "due"), omitted)
		m.expect(m.run(true), "test")
	})
}

func TestRunner(t *testing.T) {
	for name, body := range map[string]func(*machine){
		"the gate and due ignore the time limit": func(m *machine) {
			m.gate = slices.Repeat(m.gate, 3)
			m.expect(m.run(true), "test", "test", "test")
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
		"a unit that failed precedes older ones": func(m *machine) {
			m.run(true, "lab/2")
			m.failures["lab/2"] = 1
			m.run(false, "lab/2")
			m.expectLog("after a failure: make lab/2")
			m.expect(m.run(true)[:2], "test", "lab/2")
		},
		"a pass counts for the inputs that were tested": func(m *machine) {
			m.editedDuring = "test"
			m.run(true, "gate", "due")
			m.expectLog("0 of 3")
			m.units[0].inputs = "first"
			m.expect(m.run(true, "due"), "lab/1")
		},
		"an edit during a unit leaves it due": func(m *machine) {
			m.editedDuring = "lab/1"
			m.run(true, "due")
			m.expectLog("1 of 3\nNOT RECORDED lab/1")
		},
		"other arguments make a unit due": func(m *machine) {
			m.run(true, "due")
			m.units[0].args = []string{"lab/1", "CAIRN_SHARD=1/3"}
			m.expect(m.run(true, "due"), "lab/1")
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
		"preparing counts against the time limit": func(m *machine) {
			m.units[2].isPreferred, m.units[2].prepare, m.durations["image"] = true, "image", 16*time.Minute
			m.expect(m.run(true), "test", "image")
			m.expectLog("3 of 3")
		},
		"a unit that hangs fails": func(m *machine) {
			m.durations["lab/1"] = time.Hour
			m.run(false, "lab/1")
			m.expectLog("SLOW lab/1")
		},
		"a damaged record is an error": func(m *machine) {
			if err := os.WriteFile(m.records.path(m.units[0]), []byte(`{"Passed":`), 0o600); err != nil {
				m.t.Fatal(err)
			}
			m.expect(m.run(false))
		},
	} {
		t.Run(name, func(t *testing.T) { withMachine(t, body) })
	}
}

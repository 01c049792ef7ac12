package drivertest

import (
	"maps"
	"slices"
	"strings"
	"testing"
)

// Verbose is the flag that makes a test binary print the output format that Replay parses.
const Verbose = "-test.v=test2json"

// Replay reports the results of a subprocess as those of t. It recreates each subtest with its
// status and log, so that skipped clauses are visible and counted. The subprocess must have run
// only this test, with Verbose; out is its output and err its exit error.
func Replay(t *testing.T, out []byte, err error) {
	t.Helper()
	all := parseTestOutput(string(out))
	result := all[t.Name()]
	switch {
	case result != nil && result.status == skipped:
		t.Skip(result.trimmedOutput())
	case err != nil || result == nil || result.status != passed:
		t.Fatalf("subprocess failed: %v\n%s", err, strings.ReplaceAll(string(out), framingByte, ""))
	}
	if output := result.trimmedOutput(); output != "" {
		t.Log(output)
	}
	all.replaySubtests(t)
}

// testResult is the status and output of one test in the subprocess.
type testResult struct {
	name, parent string
	status       string
	output       strings.Builder
}

func (a *testResult) trimmedOutput() string { return strings.TrimSpace(a.output.String()) }

type testResults map[string]*testResult

const (
	framingByte = "\x16" // precedes each status line of package testing
	passed      = "PASS"
	skipped     = "SKIP"
)

// parseTestOutput parses the output of a test binary. It tolerates test output that lacks a final
// newline.
func parseTestOutput(out string) testResults {
	all, current := make(testResults), &testResult{}
	for _, row := range strings.Split(strings.ReplaceAll(out, framingByte, "\n"+framingByte), "\n") {
		line, framed := strings.CutPrefix(row, framingByte)
		if !framed {
			current.output.WriteString(row + "\n")
			continue
		}
		what, rest, _ := strings.Cut(strings.TrimLeft(line, " "), " ")
		verb, name, _ := strings.Cut(rest, " ")
		name, _, _ = strings.Cut(strings.TrimLeft(name, " "), " ") // Drop the duration that follows a status.
		switch {
		case what == "===" && name == "":
			current = &testResult{}
		case what == "===":
			current = all.getOrCreateResult(name)
		case what == "---":
			all.getOrCreateResult(name).status = strings.TrimSuffix(verb, ":")
		}
	}
	return all
}

// getOrCreateResult returns the result of the named test, and adds it if necessary. The parent is
// the nearest known ancestor, because a subtest's name may itself contain slashes.
func (all testResults) getOrCreateResult(name string) *testResult {
	if a := all[name]; a != nil {
		return a
	}
	a := &testResult{name: name}
	for ancestor := name; a.parent == ""; {
		i := strings.LastIndexByte(ancestor, '/')
		if i < 0 {
			break
		}
		if ancestor = ancestor[:i]; all[ancestor] != nil {
			a.parent = ancestor
		}
	}
	all[name] = a
	return a
}

// subtestNames returns the sorted names of the direct subtests of parent.
func (all testResults) subtestNames(parent string) (names []string) {
	for _, name := range slices.Sorted(maps.Keys(all)) {
		if all[name].parent == parent {
			names = append(names, name)
		}
	}
	return names
}

// replaySubtests recursively reports the results of t's subtests.
func (all testResults) replaySubtests(t *testing.T) {
	for _, name := range all.subtestNames(t.Name()) {
		t.Run(strings.TrimPrefix(name, t.Name()+"/"), func(t *testing.T) {
			a := all[name]
			all.replaySubtests(t)
			switch output := a.trimmedOutput(); {
			case a.status == skipped:
				t.Skip(output)
			case a.status != passed:
				t.Errorf("%s\n%s", a.status, output)
			case output != "":
				t.Log(output)
			}
		})
	}
}

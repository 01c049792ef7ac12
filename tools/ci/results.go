package main

import (
	"bytes"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// A verdict is the action with which `go test -json` ends a test.
type verdict string

const (
	passed  verdict = "pass"
	failed  verdict = "fail"
	skipped verdict = "skip"
)

type result struct {
	pkg, test string
	verdict   verdict
	message   string // last line that the test logged, which is the reason of a skip
}

func (r result) topLevelName() string {
	name, _, _ := strings.Cut(r.test, "/")
	return name
}

type results []result

// readResults reads the files *.json in dir, which have the format of `go test -json`.
// While tests are running, the last line of a file may be incomplete.
func readResults(dir string, isRunning bool) (all results, err error) {
	files, err := filepath.Glob(filepath.Join(dir, "*.json"))
	if err != nil {
		return nil, err
	}
	for _, file := range files {
		data, err := os.ReadFile(file)
		if err != nil {
			return all, err
		}
		if isRunning {
			data = data[:bytes.LastIndexByte(data, '\n')+1]
		}
		messages := map[string]string{}
		for line := range bytes.Lines(data) {
			var event struct{ Action, Package, Test, Output string }
			if err := json.Unmarshal(line, &event); err != nil {
				return all, fmt.Errorf("test event %.80q: %w", line, err)
			}
			key, text := event.Package+" "+event.Test, strings.TrimSpace(event.Output)
			switch v := verdict(event.Action); {
			case event.Test == "":
			case v == passed || v == failed || v == skipped:
				all = append(all, result{event.Package, event.Test, v, messages[key]})
			case text != "" && !strings.HasPrefix(text, "--- ") && !strings.HasPrefix(text, "=== "):
				messages[key] = text
			}
		}
	}
	return all, nil
}

// parseChaosSkips returns the faults and checks that `cairn chaos run` has omitted.
func parseChaosSkips(output string) (skips results) {
	for line := range strings.Lines(output) {
		if what, ok := strings.CutPrefix(line, "not done: "); ok {
			skips = append(skips, result{"chaos", "run", skipped, strings.TrimSpace(what)})
		}
	}
	return skips
}

func (all results) count(v verdict) (n int) {
	for _, r := range all {
		if r.verdict == v {
			n++
		}
	}
	return n
}

// topLevelNames returns the sorted names of the top-level tests that contain the verdict.
func (all results) topLevelNames(v verdict) (names []string) {
	for _, r := range all {
		if r.verdict == v {
			names = append(names, r.topLevelName())
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// ofPassedTests returns the results within the top-level tests that have passed. A name that has
// another verdict in another package does not count, because `go test -skip` applies to both.
func (all results) ofPassedTests() results {
	hasPassed := map[string]bool{}
	for _, r := range all {
		if before, isKnown := hasPassed[r.test]; before || !isKnown {
			hasPassed[r.test] = r.verdict == passed
		}
	}
	return slices.DeleteFunc(slices.Clone(all), func(r result) bool { return !hasPassed[r.topLevelName()] })
}

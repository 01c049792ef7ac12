package fsm

import (
	"flag"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
)

func TestEveryKindIsDefinedCompletely(t *testing.T) {
	source, err := os.ReadFile("../task.go")
	if err != nil {
		t.Fatal(err)
	}
	kinds := regexp.MustCompile(`TaskKind = "(.*?)"`).FindAllStringSubmatch(string(source), -1)
	if len(kinds) != len(operations) {
		t.Errorf("task.go has %d kinds, but %d are defined", len(kinds), len(operations))
	}
	for _, kind := range kinds {
		op := OperationOf(cairn.TaskKind(kind[1]))
		for part, isDefined := range map[string]bool{
			"requests":           len(op.requests) > 0,
			"runner":             op.Runner != "",
			"steps":              len(op.Steps) > 0,
			"activity":           op.Activity != "",
			"success":            op.succeeds != "",
			"point of no return": op.noReturn != "",
			"effect":             op.effect != 0,
			"lock":               op.lock != nil,
			"progress":           op.progress != nil || op.isExclusive,
			"wait":               op.waitsFor != nil,
			"permanent faults":   op.permanent.text != "",
			"abort":              op.abort != nil,
			"cancellation":       op.cancel.text != "" && strings.HasPrefix(op.cancel.text, "yes") == op.CanBeCancelled(),
			"failover":           op.failover.text != "",
		} {
			if !isDefined {
				t.Errorf("%s: does not define its %s", op.Kind, part)
			}
		}
	}
}

func tableRow(cells ...string) string { return "| " + strings.Join(cells, " | ") + " |\n" }

func tableHeader(cells ...string) string {
	return tableRow(cells...) + strings.Repeat("|---", len(cells)) + "|\n"
}

func tableOfKinds() string {
	table := tableHeader("kind", "run by", "succeeds when", "point of no return", "can be cancelled before it")
	for _, op := range operations {
		table += tableRow("`"+string(op.Kind)+"`", string(op.Runner), op.succeeds, op.noReturn, op.cancel.text)
	}
	return table
}

func tableOfFailures() string {
	table := tableHeader("task", "if a step fails", "if the active replica's node fails")
	for _, op := range operations {
		var codes []string
		for _, code := range op.permanent.codes {
			codes = append(codes, "`"+string(code)+"`")
		}
		failure := op.permanent.text
		if len(codes) > 0 {
			failure = strings.Join(codes, ", ") + ": " + failure
		}
		table += tableRow("`"+string(op.Kind)+"`", failure, op.failover.text)
	}
	return table
}

// tableOfLocks has a column for each kind that a lock can reject.
func tableOfLocks() string {
	columns := slices.DeleteFunc(Operations(), func(op *Operation) bool { return op.effect == ignoresLocks })
	header := []string{"running"}
	for _, op := range columns {
		header = append(header, string(op.Kind))
	}
	table := tableHeader(header...)
	for _, holder := range append(Operations(), &Operation{Kind: recovery, lock: &lock{allows: allowedInRecovery}}) {
		cells := []string{string(holder.Kind)}
		for _, op := range columns {
			cells = append(cells, map[bool]string{true: "yes", false: "-"}[holder.lock.allows&op.effect != 0])
		}
		if slices.Contains(cells, "-") {
			table += tableRow(cells...)
		}
	}
	return table
}

func TestTaskDocumentationIsGenerated(t *testing.T) {
	checkGeneratedTables(t, "../docs/tasks.md", map[string]string{"kind": tableOfKinds()})
	checkGeneratedTables(t, "../docs/development/task-rules.md", map[string]string{"task": tableOfFailures(), "running": tableOfLocks()})
}

// checkGeneratedTables compares or rewrites a page's tables, which are keyed by their first header.
func checkGeneratedTables(t *testing.T, path string, tables map[string]string) {
	t.Helper()
	page, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	want := string(page)
	for name, table := range tables {
		old := regexp.MustCompile(`(?m)^\| ` + name + ` \|.*\n(\|.*\n)*`)
		if !old.MatchString(want) {
			t.Fatalf("%s: has no table whose first column is %q", path, name)
		}
		want = old.ReplaceAllLiteralString(want, table)
	}
	if flag.Lookup("rewrite").Value.String() == "true" {
		if err := os.WriteFile(path, []byte(want), 0o644); err != nil {
			t.Fatal(err)
		}
	} else if want != string(page) {
		t.Errorf("%s: differs from the definitions; run: go test ./fsm -run %s -rewrite", path, t.Name())
	}
}

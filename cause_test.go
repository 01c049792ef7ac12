package cairn_test

import (
	"flag"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
)

var rewrite = flag.Bool("rewrite", false, "rewrite the generated table in docs/errors.md")

// causeTable returns a row for each constant in cause.go, from its comment and its arguments.
func causeTable(t *testing.T) string {
	t.Helper()
	file, err := parser.ParseFile(token.NewFileSet(), "cause.go", nil, parser.ParseComments)
	if err != nil {
		t.Fatal(err)
	}
	table, left := "| cause | arguments | reason | meaning |\n|---|---|---|---|\n", cairn.Causes()
	for node := range ast.Preorder(file) {
		spec, ok := node.(*ast.ValueSpec)
		if !ok || !strings.HasPrefix(spec.Names[0].Name, "Cause") {
			continue
		}
		cause := cairn.Cause(strings.Trim(spec.Values[0].(*ast.BasicLit).Value, `"`))
		meaning, reason, hasReason := strings.Cut(strings.Join(strings.Fields(spec.Doc.Text()), " "), " Reason: ")
		args, isListed := left[cause]
		if delete(left, cause); !hasReason || !isListed {
			t.Errorf("%s: needs an entry in Causes, and a comment that ends with \"Reason: ...\"", cause)
		}
		var quoted []string
		for _, name := range args {
			quoted = append(quoted, "`"+name+"`")
		}
		table += fmt.Sprintf("| `%s` | %s | %s | %s |\n", cause, strings.Join(quoted, ", "), strings.TrimSuffix(reason, "."), meaning)
	}
	if len(left) > 0 {
		t.Errorf("causes without a constant in cause.go: %v", left)
	}
	return table
}

func TestCausesAreDocumented(t *testing.T) {
	page, err := os.ReadFile("docs/errors.md")
	if err != nil {
		t.Fatal(err)
	}
	old, want := regexp.MustCompile(`(?m)^\| cause \|.*\n(\|.*\n)+`).FindString(string(page)), causeTable(t)
	if old != want && !*rewrite {
		t.Fatal("docs/errors.md is outdated; run: go test . -run CausesAreDocumented -rewrite")
	}
	if old != want {
		if err := os.WriteFile("docs/errors.md", []byte(strings.Replace(string(page), old, want, 1)), 0o644); err != nil {
			t.Fatal(err)
		}
	}
}

// inspectServerCode calls visit for each AST node of the packages whose messages reach API and file
// clients.
func inspectServerCode(t *testing.T, visit func(at token.Position, n ast.Node) bool) {
	t.Helper()
	files := token.NewFileSet()
	for _, dir := range []string{"actors", "backup", "barrier", "cluster", "drivers/webdav", "failover", "fsm", "gateway", "replication", "rpc/server", "schedule"} {
		err := filepath.WalkDir(dir, func(path string, _ fs.DirEntry, err error) error {
			if err != nil || !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go") {
				return err
			}
			file, err := parser.ParseFile(files, path, nil, parser.SkipObjectResolution)
			if err != nil {
				return err
			}
			ast.Inspect(file, func(n ast.Node) bool { return n != nil && visit(files.Position(n.Pos()), n) })
			return nil
		})
		if err != nil {
			t.Fatal(err)
		}
	}
}

// calledMethod returns the selector of a call such as x.y(), or nil.
func calledMethod(n ast.Node) *ast.SelectorExpr {
	call, ok := n.(*ast.CallExpr)
	if !ok {
		return nil
	}
	method, _ := call.Fun.(*ast.SelectorExpr)
	return method
}

func TestServerMessagesDoNotNameCLICommands(t *testing.T) {
	exempt := []string{
		// These files run inside a CLI command that an operator starts on the machine.
		"cluster/disk.go", "cluster/identity/store.go", "cluster/identity/token.go", "cluster/recovery.go", "cluster/restore.go",
		// The messages in explain.go are exempt because they name a restic command, not a Cairn
		// command.
		"backup/explain.go",
		"cluster/pools/row.go", // The fault of a missing pool gives operators the next step.
		// Health condition messages give operators the next steps.
		"rpc/server/conditions.go",
		// These files implement the "cairn why" command.
		"rpc/server/explain.go", "rpc/server/explainnetwork.go",
		// moves.go implements part of the "cairn why" command.
		"rpc/server/moves.go",
	}
	command := regexp.MustCompile("\\bcairn [a-z%]|[ (`]--[a-z%]")
	inspectServerCode(t, func(at token.Position, n ast.Node) bool {
		if method := calledMethod(n); method != nil && slices.Contains([]string{"addLine", "Info", "Warn"}, method.Sel.Name) {
			return false // Skip log lines and the output of "cairn why".
		}
		if text, ok := n.(*ast.BasicLit); ok && command.MatchString(text.Value) {
			t.Errorf("%s: %s names a command or flag; give the error a cause, and put the advice into cmd/cairn/cli/advice.go", at, text.Value)
		}
		return !slices.Contains(exempt, at.Filename)
	})
}

// TestCauseWrapArgumentCount checks that each call of Cause.Wrap passes the right number of values,
// which the compiler cannot check.
func TestCauseWrapArgumentCount(t *testing.T) {
	source, err := os.ReadFile("cause.go")
	if err != nil {
		t.Fatal(err)
	}
	causes := map[string]cairn.Cause{}
	for _, match := range regexp.MustCompile(`(Cause\w+) +Cause = "(\w+)"`).FindAllStringSubmatch(string(source), -1) {
		causes[match[1]] = cairn.Cause(match[2])
	}
	if len(causes) != len(cairn.Causes()) {
		t.Errorf("%d causes are declared, and Causes lists %d", len(causes), len(cairn.Causes()))
	}
	inspectServerCode(t, func(at token.Position, n ast.Node) bool {
		method := calledMethod(n)
		if method == nil || method.Sel.Name != "Wrap" {
			return true
		}
		if name, ok := method.X.(*ast.SelectorExpr); ok && causes[name.Sel.Name] != "" {
			if want := cairn.Causes()[causes[name.Sel.Name]]; len(n.(*ast.CallExpr).Args) != 1+len(want) {
				t.Errorf("%s: %s has the arguments %v", at, name.Sel.Name, want)
			}
		}
		return true
	})
}

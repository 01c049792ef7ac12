package main

import (
	"go/parser"
	"go/token"
	"slices"
	"strings"
	"testing"
)

const sampleSource = `// Package x is a test.
package x

import "os"

func f(op string) error {
	// failpoint: writing
	err := os.Remove("x")
	// failpoint: after(op) create take_away
	// failpoint: set op = "x"
	return err
}
`

// TestRewriteKeepsLineNumbers checks that comments become calls on the same lines and that the
// result parses.
func TestRewriteKeepsLineNumbers(t *testing.T) {
	s, err := rewriteSource("a/x/x.go", sampleSource)
	if err != nil {
		t.Fatal(err)
	}
	if want := []string{"a/x.writing", "a/x.after-create", "a/x.after-take-away"}; !slices.Equal(s.points, want) {
		t.Errorf("points %v, want %v", s.points, want)
	}
	lines := strings.Split(string(s.text), "\n")
	for number, want := range map[int]string{
		7: `	failpoint.At("a/x.writing")`, 8: `	err := os.Remove("x")`, 9: `	failpoint.In("a/x.after", op)`, 10: `	op = "x"`, 11: "	return err",
	} {
		if got := lines[number-1]; got != want {
			t.Errorf("line %d is %q, want %q", number, got, want)
		}
	}
	if _, err := parser.ParseFile(token.NewFileSet(), "x.go", s.text, parser.SkipObjectResolution); err != nil {
		t.Error(err)
	}
}

func TestInvalidFailpointsAreRejected(t *testing.T) {
	for _, what := range []string{"", "Upper", "two words", "name(op)", "name(op, x) a"} {
		if _, err := rewriteSource("x.go", "package x\n\n// failpoint: "+what+"\n"); err == nil {
			t.Errorf("failpoint %q was accepted", what)
		}
	}
	if _, err := listFailpoints([]source{{points: []string{"a.b"}}, {points: []string{"a.b"}}}); err == nil {
		t.Error("a duplicate name was accepted")
	}
}

// TestModuleFailpointsAreValid checks that every failpoint comment in this module can be rewritten,
// and that there are at least 60 failpoints.
func TestModuleFailpointsAreValid(t *testing.T) {
	sources, err := findSources("../../..")
	if err != nil {
		t.Fatal(err)
	}
	points, err := listFailpoints(sources)
	if err != nil {
		t.Fatal(err)
	}
	if len(points) < 60 {
		t.Errorf("%d failpoints, want at least 60", len(points))
	}
}

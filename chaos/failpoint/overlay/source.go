package main

import (
	"bytes"
	"fmt"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"strings"

	"github.com/cairn-storage/cairn/chaos/failpoint"
)

// A failpoint comment is alone on its line and has one of these forms:
//
//	// failpoint: NAME                         one failpoint, named FOLDER.NAME
//	// failpoint: NAME(EXPRESSION) VALUE ...   one per value, named FOLDER.NAME-VALUE, with - for _
//	// failpoint: set STATEMENT                a test-only statement, to reach code sooner
var (
	commentPattern = regexp.MustCompile(`^(\s*)// failpoint: (.*)$`)
	singlePattern  = regexp.MustCompile(`^[a-z][a-z-]*$`)
	familyPattern  = regexp.MustCompile(`^([a-z][a-z-]*)\((\S+)\)((?: \S+)+)$`)
)

const failpointImport = `; import "github.com/cairn-storage/cairn/chaos/failpoint"`

// source is a Go file that contains failpoints.
type source struct {
	path   string // path of the file, relative to the module root
	points []string
	text   []byte // file content with the comments replaced by calls
}

// findSources reads and rewrites all Go files below root that contain failpoints.
func findSources(root string) ([]source, error) {
	var found []source
	err := filepath.WalkDir(root, func(name string, entry fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case entry.IsDir() && name != root && (strings.HasPrefix(entry.Name(), ".") || entry.Name() == "testdata" || entry.Name() == "chaos"):
			return fs.SkipDir
		case entry.IsDir() || !strings.HasSuffix(name, ".go") || strings.HasSuffix(name, "_test.go"):
			return nil
		}
		text, err := os.ReadFile(name)
		if err != nil || !bytes.Contains(text, []byte("// failpoint: ")) {
			return err
		}
		inside, err := filepath.Rel(root, name)
		if err != nil {
			return err
		}
		s, err := rewriteSource(filepath.ToSlash(inside), string(text))
		found = append(found, s)
		return err
	})
	return found, err
}

// rewriteSource turns failpoint comments into calls. It preserves line numbers, so that the test
// binary's logs match the source.
func rewriteSource(name, text string) (source, error) {
	s := source{path: name}
	lines, calls := strings.Split(text, "\n"), 0
	for i, line := range lines {
		match := commentPattern.FindStringSubmatch(line)
		if match == nil {
			continue
		}
		statement, points, err := parseDirective(path.Dir(name), match[2])
		if err != nil {
			return s, fmt.Errorf("%s:%d: %w", name, i+1, err)
		}
		lines[i] = match[1] + statement
		s.points = append(s.points, points...)
		calls += min(1, len(points))
	}
	if calls > 0 {
		for i, line := range lines {
			if strings.HasPrefix(line, "package ") {
				lines[i] += failpointImport
				break
			}
		}
	}
	s.text = []byte(strings.Join(lines, "\n"))
	return s, nil
}

func parseDirective(folder, directive string) (statement string, points []string, err error) {
	if set, ok := strings.CutPrefix(directive, "set "); ok {
		return set, nil, nil
	}
	if singlePattern.MatchString(directive) {
		name := folder + "." + directive
		return fmt.Sprintf("failpoint.At(%q)", name), []string{name}, nil
	}
	match := familyPattern.FindStringSubmatch(directive)
	if match == nil {
		return "", nil, fmt.Errorf("failpoint %q: is neither a name nor a name with values", directive)
	}
	name := folder + "." + match[1]
	for value := range strings.FieldsSeq(match[3]) {
		points = append(points, name+"-"+failpoint.Spell(strings.ReplaceAll(value, "_", " ")))
	}
	return fmt.Sprintf("failpoint.In(%q, %s)", name, match[2]), points, nil
}

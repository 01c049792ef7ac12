package main

import (
	"bytes"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strings"
)

// A snapshot maps the path of each file to a digest of its content.
type snapshot map[string]string

// toolchain is the snapshot key that holds the Go version.
const toolchain = "(go)"

// readSnapshot reads a snapshot from a JSON file. It returns nil if the file does not exist.
func readSnapshot(file string) (s snapshot, err error) {
	data, err := os.ReadFile(file)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	if err := json.Unmarshal(data, &s); err != nil {
		return nil, fmt.Errorf("%s: %w; delete it to treat every file as changed", file, err)
	}
	return s, nil
}

// A tree is the repository: its files, and the packages of the main module by directory.
type tree struct {
	files    snapshot
	packages map[string]*goPackage
}

type goPackage struct {
	imports, testImports []string // directories of the imported packages
	tests, labTests      []string // names of the test functions
}

func loadTree(root string) (*tree, error) {
	t := &tree{files: snapshot{toolchain: runtime.Version()}, packages: map[string]*goPackage{}}
	if err := t.loadPackages(root); err != nil {
		return nil, err
	}
	names, err := commandOutput(root, "git", "ls-files", "-z", "--cached", "--others", "--exclude-standard")
	if err != nil {
		return nil, err
	}
	testFunc := regexp.MustCompile(`(?m)^func (Test\w+)\(t `)
	for name := range strings.SplitSeq(strings.TrimSuffix(string(names), "\x00"), "\x00") {
		data, err := os.ReadFile(filepath.Join(root, name))
		if errors.Is(err, fs.ErrNotExist) {
			continue // The file was deleted, but the deletion is not committed yet.
		}
		if err != nil {
			return nil, err
		}
		t.files[name] = fmt.Sprintf("%x", sha256.Sum256(data))
		if p := t.packages[path.Dir(name)]; p != nil && strings.HasSuffix(name, "_test.go") {
			list := &p.tests
			if strings.HasSuffix(name, "_lab_test.go") {
				list = &p.labTests
			}
			for _, match := range testFunc.FindAllSubmatch(data, -1) {
				*list = append(*list, string(match[1]))
			}
		}
	}
	return t, nil
}

func (t *tree) loadPackages(root string) error {
	list, err := commandOutput(root, "go", "list", "-e", "-tags", "lab", "-json=ImportPath,Module,Imports,TestImports,XTestImports", "./...")
	if err != nil {
		return err
	}
	for decoder := json.NewDecoder(bytes.NewReader(list)); decoder.More(); {
		var p struct {
			ImportPath                         string
			Module                             struct{ Path string }
			Imports, TestImports, XTestImports []string
		}
		if err := decoder.Decode(&p); err != nil {
			return fmt.Errorf("go list: %w", err)
		}
		dirs := func(importPaths ...string) (inside []string) {
			for _, importPath := range importPaths {
				if dir, ok := strings.CutPrefix(importPath+"/", p.Module.Path+"/"); ok {
					inside = append(inside, path.Clean(dir))
				}
			}
			return inside
		}
		for _, dir := range dirs(p.ImportPath) {
			t.packages[dir] = &goPackage{imports: dirs(p.Imports...), testImports: dirs(append(p.TestImports, p.XTestImports...)...)}
		}
	}
	return nil
}

func commandOutput(dir, name string, args ...string) ([]byte, error) {
	command := exec.Command(name, args...)
	command.Dir, command.Stderr = dir, os.Stderr
	out, err := command.Output()
	if err != nil {
		return nil, fmt.Errorf("%s %s: %w", name, args[0], err)
	}
	return out, nil
}

// owningPackage returns the package that a file belongs to, or "" for a document or a file outside
// all packages.
func (t *tree) owningPackage(file string) string {
	if isDocument(file) {
		return ""
	}
	for dir := path.Dir(file); dir != "."; dir = path.Dir(dir) {
		if t.packages[dir] != nil {
			return dir
		}
	}
	if path.Dir(file) == "." && path.Ext(file) == ".go" {
		return "."
	}
	return ""
}

func isDocument(file string) bool { return path.Ext(file) == ".md" && !isTestFile(file) }

func isTestFile(file string) bool {
	return strings.HasSuffix(file, "_test.go") || strings.Contains(file, "/testdata/")
}

// A change describes how the working tree differs from an earlier snapshot of its file digests.
type change struct {
	files    []string        // files that were added, modified or deleted
	isGlobal bool            // the toolchain, a dependency or the CI setup has changed
	packages map[string]int  // number of changed files in each package
	code     map[string]bool // packages with changed non-test files, which affect importers
}

func (t *tree) diffAgainstSnapshot(base snapshot) change {
	c := change{packages: map[string]int{}, code: map[string]bool{}}
	for file, digest := range t.files {
		if base[file] != digest {
			c.files = append(c.files, file)
		}
	}
	for file := range base {
		if _, ok := t.files[file]; !ok {
			c.files = append(c.files, file)
		}
	}
	slices.Sort(c.files)
	for _, file := range c.files {
		c.isGlobal = c.isGlobal || isAtOrUnder(file, toolchain, "go.mod", "go.sum", "Makefile", ".ci", "tools/ci")
		if dir := t.owningPackage(file); dir != "" {
			c.packages[dir]++
			c.code[dir] = c.code[dir] || !isTestFile(file)
		}
	}
	return c
}

// isAtOrUnder reports whether the file is one of the paths or lies in one of them.
func isAtOrUnder(file string, paths ...string) bool {
	return slices.ContainsFunc(paths, func(p string) bool { return file == p || strings.HasPrefix(file, p+"/") })
}

// findChangedImport searches the given packages and their transitive imports, breadth first. It
// returns the first package whose non-test code has changed, or "".
func (t *tree) findChangedImport(c change, roots []string) string {
	seen := map[string]bool{}
	for queue := slices.Clone(roots); len(queue) > 0; queue = queue[1:] {
		dir := queue[0]
		if c.code[dir] {
			return dir
		}
		if p := t.packages[dir]; p != nil && !seen[dir] {
			seen[dir] = true
			queue = append(queue, p.imports...)
		}
	}
	return ""
}

package main

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"go/build"
	"io/fs"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
)

// A tree has the packages of the main module, by directory.
type tree struct {
	goFiles  []string // of the packages
	packages map[string]*goPackage
	releases []string // versions, oldest first
}

type goPackage struct {
	imports, testImports []string // directories of the imported packages
	tests                []string // tests, examples and fuzz targets that need no lab or other build tag

	hasTestFiles, hasSweeps, hasLabTests, hasLabSweeps bool
}

// sweepPattern equals SWEEPS in the Makefile.
const sweepPattern = "(Crash|FullDisk)Sweep"

func loadTree(root string) (*tree, error) {
	t := &tree{packages: map[string]*goPackage{}}
	if err := t.loadReleases(filepath.Join(root, "RELEASES")); err != nil {
		return nil, err
	}
	if err := t.loadPackages(root); err != nil {
		return nil, err
	}
	names, err := repository(root).list("ls-files", "-z", "--cached", "--others", "--exclude-standard", "*.go")
	if err != nil {
		return nil, err
	}
	for _, name := range names {
		p := t.packages[path.Dir(name)]
		if p == nil {
			continue
		}
		t.goFiles = append(t.goFiles, name)
		if strings.HasSuffix(name, "_test.go") {
			if err := p.loadTests(filepath.Join(root, name)); err != nil {
				return nil, err
			}
		}
	}
	return t, nil
}

func (p *goPackage) loadTests(file string) error {
	data, err := os.ReadFile(file)
	if errors.Is(err, fs.ErrNotExist) {
		return nil // The file was deleted, but the deletion is not committed yet.
	}
	if err != nil {
		return err
	}
	isBuilt, err := build.Default.MatchFile(filepath.Split(file))
	if err != nil {
		return err
	}
	p.hasTestFiles = p.hasTestFiles || isBuilt
	sweep := regexp.MustCompile(sweepPattern)
	for _, match := range regexp.MustCompile(`\nfunc ((?:Test|Example|Fuzz)[^\s(]*)\(`).FindAllSubmatch(data, -1) {
		test := string(match[1])
		if isBuilt && test != "TestMain" {
			p.tests = append(p.tests, test)
		}
		switch {
		case !strings.HasSuffix(file, "_lab_test.go"):
			p.hasSweeps = p.hasSweeps || sweep.MatchString(test)
		case strings.HasSuffix(test, "Sweep"):
			p.hasLabSweeps = true
		case !strings.HasPrefix(test, "TestLabRecord"):
			p.hasLabTests = true
		}
	}
	return nil
}

func (t *tree) loadReleases(file string) error {
	data, err := os.ReadFile(file)
	if err != nil {
		return err
	}
	if t.releases = regexp.MustCompile(`(?m)^\d\S*`).FindAllString(string(data), -1); t.releases == nil {
		return fmt.Errorf("%s: lists no release", file)
	}
	return nil
}

func (t *tree) loadPackages(root string) error {
	list, err := commandOutput(root, "go", "list", "-e", "-tags", "lab,kubernetes,upgrade", "-json=ImportPath,Module,Imports,TestImports,XTestImports", "./...")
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
	command.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	out, err := command.Output()
	if err != nil {
		return nil, fmt.Errorf("%s %s: %w", name, args[0], err)
	}
	return out, nil
}

// owningPackage returns the package that a file belongs to, or "" for a file outside all packages.
func (t *tree) owningPackage(file string) string {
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

// matchInputs matches the build rules, the suite's paths, and the packages that the Go files in
// those paths import. Tests of imported packages do not count, but their test data may be shared.
func (t *tree) matchInputs(s suite) func(file string) bool {
	paths := slices.Concat([]string{"go.mod", "go.sum", "Makefile", ".ci", "tools/ci/checks.go", "tools/ci/core.go"}, s.own, s.packages, s.uses)
	compiled := map[string]bool{}
	for _, file := range t.goFiles {
		if isAtOrUnder(file, paths...) {
			t.addWithImports(compiled, path.Dir(file))
			if strings.HasSuffix(file, "_test.go") {
				t.addWithImports(compiled, t.packages[path.Dir(file)].testImports...)
			}
		}
	}
	return func(file string) bool {
		if isDocument(file) {
			return slices.Contains(paths, file) || slices.Contains(paths, "docs")
		}
		return isAtOrUnder(file, paths...) || compiled[t.owningPackage(file)] && !strings.HasSuffix(file, "_test.go")
	}
}

// matchOwn matches the inputs that the suite is about.
func (t *tree) matchOwn(s suite) func(file string) bool {
	return func(file string) bool {
		if isDocument(file) {
			return slices.Contains(s.own, file)
		}
		return isAtOrUnder(file, s.own...) || slices.Contains(s.packages, t.owningPackage(file))
	}
}

func isDocument(file string) bool {
	return path.Ext(file) == ".md" && !strings.Contains(file, "/testdata/")
}

func (t *tree) addWithImports(set map[string]bool, dirs ...string) {
	for _, dir := range dirs {
		if p := t.packages[dir]; p != nil && !set[dir] {
			set[dir] = true
			t.addWithImports(set, p.imports...)
		}
	}
}

// isAtOrUnder reports whether the name is one of the paths or lies in one of them.
func isAtOrUnder(name string, paths ...string) bool {
	return slices.ContainsFunc(paths, func(p string) bool { return p == "." || name == p || strings.HasPrefix(name, p+"/") })
}

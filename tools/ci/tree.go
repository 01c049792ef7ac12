package main

import (
	"bytes"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strings"
)

// A tree is the repository: its files, and the packages of the main module by directory.
type tree struct {
	files    map[string]string // mode and digest of each file
	packages map[string]*goPackage
	releases []string // versions, oldest first
}

type goPackage struct {
	imports, testImports []string // directories of the imported packages

	hasSweeps, hasLabTests, hasLabSweeps bool
}

// sweepPattern equals SWEEPS in the Makefile.
const sweepPattern = "(Crash|FullDisk)Sweep"

func loadTree(root string) (*tree, error) {
	t := &tree{files: map[string]string{}, packages: map[string]*goPackage{}}
	if err := t.loadReleases(filepath.Join(root, "RELEASES")); err != nil {
		return nil, err
	}
	if err := t.loadPackages(root); err != nil {
		return nil, err
	}
	names, err := commandOutput(root, "git", "ls-files", "-z", "--cached", "--others", "--exclude-standard")
	if err != nil {
		return nil, err
	}
	testFunc, sweep := regexp.MustCompile(`(?m)^func (Test\w+)\(`), regexp.MustCompile(sweepPattern)
	for name := range strings.SplitSeq(strings.TrimSuffix(string(names), "\x00"), "\x00") {
		data, mode, err := readEntry(filepath.Join(root, name))
		if errors.Is(err, fs.ErrNotExist) {
			continue // The file was deleted, but the deletion is not committed yet.
		}
		if err != nil {
			return nil, err
		}
		t.files[name] = fmt.Sprintf("%v %x", mode, sha256.Sum256(data))
		if p := t.packages[path.Dir(name)]; p != nil && strings.HasSuffix(name, "_test.go") {
			for _, match := range testFunc.FindAllStringSubmatch(string(data), -1) {
				switch test := match[1]; {
				case !strings.HasSuffix(name, "_lab_test.go"):
					p.hasSweeps = p.hasSweeps || sweep.MatchString(test)
				case strings.HasSuffix(test, "Sweep"):
					p.hasLabSweeps = true
				case !strings.HasPrefix(test, "TestLabRecord"):
					p.hasLabTests = true
				}
			}
		}
	}
	return t, nil
}

// readEntry returns what git stores of a file: its content, its type, and the executable bit.
func readEntry(file string) ([]byte, fs.FileMode, error) {
	info, err := os.Lstat(file)
	if err != nil {
		return nil, 0, err
	}
	switch mode := info.Mode() & (fs.ModeType | 0o100); mode.Type() {
	case fs.ModeDir: // a nested repository
		return nil, mode, nil
	case fs.ModeSymlink:
		target, err := os.Readlink(file)
		return []byte(target), mode, err
	default:
		data, err := os.ReadFile(file)
		return data, mode, err
	}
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

// digest covers the toolchain, the build rules, the paths, and the packages that the Go files in
// those paths import. Tests of imported packages do not count, but their test data may be shared. A
// document counts only if a path names it.
func (t *tree) digest(paths []string) string {
	paths = append([]string{"go.mod", "go.sum", "Makefile", ".ci"}, paths...)
	compiled := map[string]bool{}
	for file := range t.files {
		if p := t.packages[path.Dir(file)]; p != nil && path.Ext(file) == ".go" && isAtOrUnder(file, paths...) {
			t.addWithImports(compiled, path.Dir(file))
			if strings.HasSuffix(file, "_test.go") {
				t.addWithImports(compiled, p.testImports...)
			}
		}
	}
	sum := sha256.New()
	fmt.Fprintln(sum, runtime.Version())
	for _, file := range slices.Sorted(maps.Keys(t.files)) {
		if path.Ext(file) == ".md" && !strings.Contains(file, "/testdata/") && !slices.Contains(paths, file) {
			continue
		}
		if isAtOrUnder(file, paths...) || compiled[t.owningPackage(file)] && !strings.HasSuffix(file, "_test.go") {
			fmt.Fprintln(sum, file, t.files[file])
		}
	}
	return fmt.Sprintf("%x", sum.Sum(nil))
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

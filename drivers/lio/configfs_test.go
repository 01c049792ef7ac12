package lio

import (
	"bufio"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
)

// objects maps path patterns to the kinds of directory that configfs can create, longest path
// first.
var objects = []struct {
	kind string
	path *regexp.Regexp
}{
	{"rights", regexp.MustCompile(`^iscsi/[^/]+/tpgt_1/acls/[^/]+/lun_\d+$`)},
	{"host", regexp.MustCompile(`^iscsi/[^/]+/tpgt_1/acls/[^/]+$`)},
	{"lun", regexp.MustCompile(`^iscsi/[^/]+/tpgt_1/lun/lun_\d+$`)},
	{"portal", regexp.MustCompile(`^iscsi/[^/]+/tpgt_1/np/[^/]+$`)},
	{"group", regexp.MustCompile(`^iscsi/[^/]+/tpgt_1$`)},
	{"target", regexp.MustCompile(`^iscsi/[^/]+$`)},
	{"protocol", regexp.MustCompile(`^iscsi$`)},
	{"disk", regexp.MustCompile(`^core/(fileio|iblock)_\d+/[^/]+$`)},
	{"adapter", regexp.MustCompile(`^core/(fileio|iblock)_\d+$`)},
}

func configfsDirKind(dir string) string {
	for _, o := range objects {
		if o.path.MatchString(dir) {
			return o.kind
		}
	}
	return ""
}

// fakeConfigfs simulates configfs in memory. The contents of new directories were recorded from a
// real kernel (testdata/objects.txt). The rules for removal match the behavior seen in the lab
// test.
type fakeConfigfs struct {
	// recorded holds the entries that a real kernel puts in each kind of new directory.
	// Subdirectories end with "/".
	recorded map[string][]string
	nodes    map[string]string // file contents by path; "/" for a directory, "->path" for a link
	created  map[string]bool   // directories that Mkdir has created explicitly
	device   bool
}

func newFakeConfigfs(t *testing.T) *fakeConfigfs {
	t.Helper()
	file, err := os.Open("testdata/objects.txt")
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()
	k := &fakeConfigfs{recorded: make(map[string][]string), nodes: map[string]string{"core": "/"}, created: make(map[string]bool)}
	for scanner := bufio.NewScanner(file); scanner.Scan(); {
		kind, name, _ := strings.Cut(scanner.Text(), " ")
		k.recorded[kind] = append(k.recorded[kind], name)
	}
	return k
}

func pathError(op, name string, err error) error { return &fs.PathError{Op: op, Path: name, Err: err} }

func (k *fakeConfigfs) Mkdir(dir string) error {
	kind := configfsDirKind(dir)
	switch parent := path.Dir(dir); {
	case k.nodes[dir] != "":
		return pathError("mkdir", dir, syscall.EEXIST)
	case parent != "." && k.nodes[parent] != "/":
		return pathError("mkdir", dir, syscall.ENOENT)
	case k.recorded[kind] == nil && kind != "portal":
		return pathError("mkdir", dir, syscall.EPERM)
	}
	k.nodes[dir], k.created[dir] = "/", true
	for _, name := range k.recorded[kind] {
		text := "0"
		if strings.HasSuffix(name, "/") {
			text = "/"
		}
		k.nodes[path.Join(dir, name)] = text
	}
	return nil
}

func (k *fakeConfigfs) Remove(name string) error {
	if k.nodes[name] == "" {
		return pathError("remove", name, syscall.ENOENT)
	}
	for other, text := range k.nodes {
		inside := strings.HasPrefix(other, name+"/")
		switch {
		case text == "->"+name:
			return pathError("remove", name, syscall.EBUSY)
		case inside && (k.created[other] || strings.HasPrefix(text, "->")):
			return pathError("remove", name, syscall.ENOTEMPTY)
		}
	}
	maps.DeleteFunc(k.nodes, func(other, _ string) bool { return other == name || strings.HasPrefix(other, name+"/") })
	delete(k.created, name)
	return nil
}

func (k *fakeConfigfs) Link(to, name string) error {
	if k.nodes[to] != "/" || k.nodes[path.Dir(name)] != "/" {
		return pathError("symlink", name, syscall.ENOENT)
	}
	k.nodes[name] = "->" + to
	return nil
}

func (k *fakeConfigfs) Target(name string) (string, error) {
	to, ok := strings.CutPrefix(k.nodes[name], "->")
	if !ok {
		return "", pathError("readlink", name, syscall.ENOENT)
	}
	return to, nil
}

func (k *fakeConfigfs) Write(name, text string) error {
	if k.nodes[name] == "" {
		return pathError("write", name, syscall.ENOENT)
	}
	k.nodes[name] = text
	return nil
}

func (k *fakeConfigfs) Read(name string) (string, error) {
	if k.nodes[name] == "" {
		return "", pathError("read", name, syscall.ENOENT)
	}
	return k.nodes[name] + "\n", nil
}

func (k *fakeConfigfs) List(dir string) (names []string, err error) {
	if k.nodes[dir] != "/" {
		return nil, pathError("open", dir, syscall.ENOENT)
	}
	for name, text := range k.nodes {
		if path.Dir(name) == dir && text == "/" {
			names = append(names, path.Base(name))
		}
	}
	slices.Sort(names)
	return names, nil
}

func (k *fakeConfigfs) Device(string) (bool, error) { return k.device, nil }

// crashingFiles simulates a process crash by failing every change from a given call onward.
type crashingFiles struct {
	Files
	calls    int
	failFrom int // number of the first call that fails; 0 for none
}

func (d *crashingFiles) runUnlessCrashed(do func() error) error {
	if d.calls++; d.failFrom > 0 && d.calls >= d.failFrom {
		return fmt.Errorf("call %d: %w", d.calls, syscall.EIO)
	}
	return do()
}

func (d *crashingFiles) Mkdir(dir string) error {
	return d.runUnlessCrashed(func() error { return d.Files.Mkdir(dir) })
}
func (d *crashingFiles) Remove(name string) error {
	return d.runUnlessCrashed(func() error { return d.Files.Remove(name) })
}
func (d *crashingFiles) Link(to, name string) error {
	return d.runUnlessCrashed(func() error { return d.Files.Link(to, name) })
}
func (d *crashingFiles) Write(name, text string) error {
	return d.runUnlessCrashed(func() error { return d.Files.Write(name, text) })
}

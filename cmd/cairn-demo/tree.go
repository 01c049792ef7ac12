package main

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"io/fs"
	"maps"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"github.com/cairn-storage/cairn/drivers/tool"
)

// minFiles is the smallest source tree that the demonstration accepts.
const minFiles = 10_000

// tree is a directory of real files on this machine. Only regular files and directories count.
type tree struct {
	root  string
	files []string // file paths, slash-separated and sorted
	dirs  []string // directory paths, parents before children
	bytes int64
}

// listSourceTree lists the files and directories under root. If root is "", it uses the source of
// the Go distribution.
func listSourceTree(ctx context.Context, root string) (tree, error) {
	if root == "" {
		out, err := tool.NewMachine().Run(ctx, tool.Cmd{Name: "go", Args: []string{"env", "GOROOT"}})
		if err != nil {
			return tree{}, fmt.Errorf("source of the Go distribution: %w; give another tree with --source", err)
		}
		root = filepath.Join(strings.TrimSpace(string(out.Stdout)), "src")
	}
	root, err := filepath.EvalSymlinks(root) // In packaged Go distributions, src is a symbolic link.
	if err != nil {
		return tree{}, fmt.Errorf("source tree: %w", err)
	}
	t := tree{root: root}
	if err := filepath.WalkDir(root, t.addEntry); err != nil {
		return tree{}, fmt.Errorf("source tree: %w", err)
	}
	if len(t.files) < minFiles {
		return tree{}, fmt.Errorf("source tree %s: has %d files, and the demonstration wants %d; give a larger one with --source", root, len(t.files), minFiles)
	}
	return t, nil
}

func (t *tree) addEntry(path string, entry fs.DirEntry, err error) error {
	if err != nil {
		return err
	}
	name, err := filepath.Rel(t.root, path)
	if err != nil || name == "." {
		return err
	}
	name = filepath.ToSlash(name)
	switch {
	case entry.IsDir():
		t.dirs = append(t.dirs, name)
	case entry.Type().IsRegular():
		info, err := entry.Info()
		if err != nil {
			return err
		}
		t.files = append(t.files, name)
		t.bytes += info.Size()
	}
	return nil
}

// firstFiles returns a tree with only the first n files.
func (t *tree) firstFiles(n int) tree {
	few, known := tree{root: t.root, files: t.files[:min(n, len(t.files))]}, map[string]bool{}
	for _, name := range few.files {
		for dir := path.Dir(name); dir != "."; dir = path.Dir(dir) {
			known[dir] = true
		}
	}
	few.dirs = slices.Sorted(maps.Keys(known))
	return few
}

// sum is the SHA-256 of a file.
type sum [sha256.Size]byte

func checksumOf(text string) sum { return sha256.Sum256([]byte(text)) }

// manifest maps the path of every file in a share to its checksum.
type manifest map[string]sum

// digest returns one checksum over all paths and file checksums, in path order.
func (m manifest) digest() string {
	hash := sha256.New()
	for _, name := range slices.Sorted(maps.Keys(m)) {
		sum := m[name]
		fmt.Fprintf(hash, "%s  %q\n", hex.EncodeToString(sum[:]), name)
	}
	return hex.EncodeToString(hash.Sum(nil))[:16]
}

// renameDir updates the paths of all files below a renamed directory.
func (m manifest) renameDir(from, to string) {
	for name, sum := range maps.Clone(m) {
		if rest, ok := strings.CutPrefix(name, from+"/"); ok {
			delete(m, name)
			m[to+"/"+rest] = sum
		}
	}
}

// difference lists the files in which two manifests differ.
type difference struct{ missing, extra, changed []string }

func (m manifest) compare(other manifest) difference {
	var d difference
	for _, name := range slices.Sorted(maps.Keys(m)) {
		switch sum, ok := other[name]; {
		case !ok:
			d.missing = append(d.missing, name)
		case sum != m[name]:
			d.changed = append(d.changed, name)
		}
	}
	for _, name := range slices.Sorted(maps.Keys(other)) {
		if _, ok := m[name]; !ok {
			d.extra = append(d.extra, name)
		}
	}
	return d
}

// err returns an error that names the first differing file, or nil if there is none.
func (d difference) err() error {
	switch {
	case len(d.changed) > 0:
		return fmt.Errorf("mismatch: %d files have another content, the first is %q", len(d.changed), d.changed[0])
	case len(d.missing) > 0:
		return fmt.Errorf("mismatch: %d files are missing, the first is %q", len(d.missing), d.missing[0])
	case len(d.extra) > 0:
		return fmt.Errorf("mismatch: %d files should not be there, the first is %q", len(d.extra), d.extra[0])
	}
	return nil
}

func (d difference) String() string {
	return fmt.Sprintf("%d files changed, %d gone, %d new", len(d.changed), len(d.missing), len(d.extra))
}

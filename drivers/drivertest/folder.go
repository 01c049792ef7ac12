package drivertest

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/cairn-storage/cairn/drivers"
)

// Folder implements the parts of Storage that are common to all directory-based pools.
type Folder struct{ Path string }

// Plant implements Storage. It creates an unmanaged directory in the pool and returns its path.
func (f Folder) Plant(name string) (string, error) {
	root := filepath.Join(f.Path, name)
	return root, os.Mkdir(root, 0o755)
}

// Break implements Storage. It replaces the pool directory with an empty one, as if its disk were
// unmounted.
func (f Folder) Break() (func() error, error) {
	away := f.Path + ".unmounted"
	repair := func() error { return errors.Join(os.Remove(f.Path), os.Rename(away, f.Path)) }
	return repair, errors.Join(os.Rename(f.Path, away), os.Mkdir(f.Path, 0o755))
}

// ClassifyEntries is a helper for implementing Storage.Survey. For each replica, layout returns the
// expected paths and the directories to scan, relative to the replica's directory. Any unexpected
// entry in those directories is debris.
func (f Folder) ClassifyEntries(objects []drivers.Object, layout func(drivers.Object) (known, dirs []string)) (foreign map[string]string, debris []string, err error) {
	known, dirs := map[string]bool{".cairn-pool": true, ".cairn-work": true}, []string{".", ".cairn-work"}
	for _, object := range objects {
		id := string(object.ID)
		if _, err := os.Lstat(filepath.Join(f.Path, id)); err != nil {
			// An incomplete or partly deleted replica is in the work directory, where its contents
			// are not checked.
			known[".cairn-work/"+id] = true
			continue
		}
		known[id] = true
		paths, below := layout(object)
		for _, path := range paths {
			known[filepath.Join(id, path)] = true
		}
		for _, dir := range below {
			dirs = append(dirs, filepath.Join(id, dir))
		}
	}
	foreign = make(map[string]string)
	for _, dir := range dirs {
		entries, err := os.ReadDir(filepath.Join(f.Path, dir))
		if err != nil {
			return nil, nil, fmt.Errorf("survey: %w", err)
		}
		for _, entry := range entries {
			switch name := filepath.Join(dir, entry.Name()); {
			case known[name]:
			case dir == "." && !strings.HasPrefix(name, ".cairn"):
				foreign[name] = filepath.Join(f.Path, name)
			default:
				debris = append(debris, name)
			}
		}
	}
	return foreign, debris, nil
}

package ganesha

import (
	"context"
	"debug/elf"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/tool"
)

// Name prefixes of the shared libraries to look for. libDirs lists the directories to search in
// addition to the binary's own run path.
const (
	libBtrfs   = "libbtrfsutil.so"
	libGanesha = "libganesha_nfsd.so"
)

var libDirs = []string{"/usr/local/lib64", "/usr/local/lib", "/usr/lib64", "/usr/lib", "/usr/lib/ganesha", "/usr/lib64/ganesha"}

// CheckPool implements drivers.PoolChecker.
func (e *Exporter) CheckPool(info drivers.Info) error {
	switch {
	case info.Enforcement != drivers.EnforcedByFileSystem && !e.config.IgnoreSize:
		return errors.New("the size of a share is not enforced there; to accept that, set nfs.ignore_size = true")
	case info.SameUUID:
		return errors.New("snapshots and clones there have the UUID of their origin, by which Ganesha tells file systems apart; use server = \"kernel\"")
	case info.Layout == drivers.LayoutSubvolume && !e.config.Subvolumes:
		return CheckSubvolumes(e.config.Binary)
	}
	return nil
}

// retryUntilListed repeats export for about 1.5 s while Ganesha does not find the file system.
// Another program lists new subvolumes, and a failure would show the new share as faulty.
func retryUntilListed(ctx context.Context, export func() error) error {
	for pause := 50 * time.Millisecond; ; pause *= 2 {
		err := export()
		if err == nil || pause > time.Second || !strings.Contains(err.Error(), "resolve_posix_filesystem") {
			return err
		}
		select {
		case <-time.After(pause):
		case <-ctx.Done():
			return err
		}
	}
}

// CheckSubvolumes returns nil if the Ganesha binary was built with btrfs subvolume support, without
// which it serves only subvolumes that are mounted. It returns cairn.ErrNotSupported if support is
// certainly missing. Any other error means that the answer is unknown.
func CheckSubvolumes(binary string) error {
	path, err := tool.Find(binary)
	if err != nil {
		return fmt.Errorf("ganesha: %w", err)
	}
	libraries, dirs, err := readELFDependencies(path)
	if err != nil {
		return err
	}
	for _, library := range slices.Clone(libraries) { // The btrfs code is in Ganesha's own shared library.
		if !strings.HasPrefix(library, libGanesha) {
			continue
		}
		more, err := findLibraryDependencies(library, append(dirs, libDirs...))
		if err != nil {
			return err
		}
		libraries = append(libraries, more...)
	}
	if !slices.ContainsFunc(libraries, func(name string) bool { return strings.HasPrefix(name, libBtrfs) }) {
		return fmt.Errorf("ganesha: %s was built without libbtrfsutil, so it finds no btrfs subvolumes: %w", path, cairn.ErrNotSupported)
	}
	return nil
}

func findLibraryDependencies(name string, dirs []string) ([]string, error) {
	for _, dir := range dirs {
		libraries, _, err := readELFDependencies(filepath.Join(dir, name))
		if errors.Is(err, fs.ErrNotExist) {
			continue
		}
		return libraries, err
	}
	return nil, fmt.Errorf("ganesha: %s: is in none of %s", name, strings.Join(dirs, ", "))
}

// readELFDependencies returns the shared libraries that a program or library needs, and its run
// path directories.
func readELFDependencies(path string) (libraries, dirs []string, err error) {
	file, err := elf.Open(path)
	if err != nil {
		return nil, nil, fmt.Errorf("ganesha: %s: %w", path, err)
	}
	defer file.Close()
	if libraries, err = file.ImportedLibraries(); err != nil {
		return nil, nil, fmt.Errorf("ganesha: %s: %w", path, err)
	}
	for _, tag := range []elf.DynTag{elf.DT_RUNPATH, elf.DT_RPATH} {
		texts, err := file.DynString(tag)
		if err != nil {
			return nil, nil, fmt.Errorf("ganesha: %s: %w", path, err)
		}
		for _, text := range texts {
			for _, dir := range strings.Split(text, ":") {
				dirs = append(dirs, strings.ReplaceAll(dir, "$ORIGIN", filepath.Dir(path)))
			}
		}
	}
	return libraries, dirs, nil
}

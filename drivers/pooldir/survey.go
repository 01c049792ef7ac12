package pooldir

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/image"
)

// surveyTimeout limits how long Survey measures directories before it returns a partial page. A
// single directory that takes longer is reported without a size.
const surveyTimeout = 5 * time.Second

// CheckForeign validates the name of an unmanaged directory. It must be a direct child of the pool
// and not a reserved name.
func CheckForeign(name string) error {
	switch {
	case name == "", name == ".", name == "..", len(name) > cairn.MaxNameLength:
	case strings.ContainsAny(name, "/\x00"), strings.HasPrefix(name, ".cairn-"):
	default:
		return nil
	}
	return fmt.Errorf("name %q: want the name of a directory directly in the pool: %w", name[:min(len(name), 40)], cairn.ErrInvalid)
}

// Survey implements drivers.Surveyor by listing the pool's directories that have no ownership mark.
// used returns the bytes that one directory uses.
func Survey(ctx context.Context, path string, pool cairn.PoolID, after string, limit int, used func(ctx context.Context, dir string) (int64, error)) (found []drivers.Foreign, more bool, err error) {
	if err := Check(path, pool); err != nil {
		return nil, false, err
	}
	entries, err := os.ReadDir(path)
	if err != nil {
		return nil, false, err
	}
	counting, cancel := context.WithTimeout(ctx, surveyTimeout)
	defer cancel()
	for _, entry := range entries { // ReadDir sorts the entries by name.
		name := entry.Name()
		if name <= after || !entry.IsDir() || name == "lost+found" || strings.HasPrefix(name, ".cairn-") {
			continue
		}
		if len(found) == limit || len(found) > 0 && counting.Err() != nil {
			return found, true, nil
		}
		object, err := inspectUnmanagedDir(counting, filepath.Join(path, name), used)
		switch {
		case errors.Is(err, errManaged), errors.Is(err, os.ErrNotExist):
			// The directory is managed or was deleted concurrently.
			continue
		case ctx.Err() != nil:
			return nil, false, ctx.Err()
		case counting.Err() != nil && len(found) > 0:
			return found, true, nil // Leave this directory to the next page, which gets a new timeout.
		case counting.Err() != nil:
			object.Size = -1
		case err != nil:
			object.Unfit = err.Error()
		}
		object.Name = name
		found = append(found, object)
	}
	return found, false, nil
}

var errManaged = errors.New("has an ownership mark")

func inspectUnmanagedDir(ctx context.Context, dir string, used func(context.Context, string) (int64, error)) (object drivers.Foreign, err error) {
	switch _, err := ReadMark[struct{}](dir); {
	case err == nil:
		return object, errManaged
	case !errors.Is(err, ErrNoMark):
		return object, err
	case len(filepath.Base(dir)) == 36 && strings.Count(filepath.Base(dir), "-") == 4:
		return object, fmt.Errorf("is named like a replica, whose ownership mark may have been lost")
	}
	size, ok, err := image.Detect(dir)
	if err != nil || ok {
		return drivers.Foreign{Format: cairn.FormatBlock, Size: size}, err
	}
	object.Format = cairn.FormatFiles
	object.Size, err = used(ctx, dir)
	return object, err
}

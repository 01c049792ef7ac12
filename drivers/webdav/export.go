package webdav

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"net/url"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/tree"
	"github.com/cairn-storage/cairn/internal/iostat"
)

// export is one directory served over WebDAV.
type export struct {
	owner *Exporter
	path  string // URL path, without the trailing slash
	root  *os.Root
	// staging is the directory in which changes are prepared, or nil if the spec has none.
	// stagingDir is the same directory, opened for renames to and from root.
	staging    *os.Root
	stagingDir *os.File
	garbage    garbageQueue
	settings   atomic.Pointer[settings]
	memoryUsed int64 // this export's usage of the Exporter's memory budget; guarded by the budget's mutex

	io iostat.Counters

	requests gate // tracks every request in progress, so that Unexport can drain them
	writes   gate // tracks every commit in progress, so that writes can be blocked
	// renameMu makes the stat, the space check and the rename of a commit atomic, and likewise the
	// check for names outside the share and a change of attributes. It is never held during fsync.
	renameMu sync.Mutex
	links    linkIndex

	ctx   context.Context // canceled to abort the requests in progress
	abort context.CancelFunc
}

func (e *Exporter) openExport(ctx context.Context, spec drivers.ExportSpec) (*export, error) {
	x := &export{owner: e, path: exportPath(spec), links: linkIndex{paths: make(map[tree.ID][]string)}}
	x.ctx, x.abort = context.WithCancel(context.WithoutCancel(ctx))
	if err := x.openDirs(ctx, spec); err != nil {
		x.close()
		return nil, err
	}
	return x, nil
}

func exportPath(spec drivers.ExportSpec) string {
	switch {
	case spec.Standby:
		return "/replicas/" + url.PathEscape(string(spec.ID.Replica))
	case spec.ID.Snapshot != "":
		return "/snapshots/" + url.PathEscape(string(spec.ID.Snapshot))
	}
	return "/shares/" + url.PathEscape(string(spec.Share))
}

func (x *export) openDirs(ctx context.Context, spec drivers.ExportSpec) (err error) {
	if x.root, err = os.OpenRoot(spec.Root); errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("root: %w: %w", cairn.ErrNotFound, err)
	} else if err != nil {
		return fmt.Errorf("root: %w", err)
	}
	if spec.Staging == "" {
		return nil
	}
	if x.staging, err = os.OpenRoot(spec.Staging); err != nil {
		return fmt.Errorf("staging: %w", err)
	}
	if x.stagingDir, err = x.staging.Open("."); err != nil {
		return fmt.Errorf("staging: %w", err)
	}
	if err := checkSameDevice(x.root, x.staging); err != nil {
		return err
	}
	return x.clearStagingDir(ctx, stagingPrefix(spec.ID.Replica))
}

// checkSameDevice returns an error if a and b are on different file systems, which would make every
// upload fail.
func checkSameDevice(a, b *os.Root) error {
	var devices [2]uint64
	for i, root := range []*os.Root{a, b} {
		info, err := root.Stat(".")
		if err != nil {
			return err
		}
		if stat, ok := info.Sys().(*syscall.Stat_t); ok {
			devices[i] = uint64(stat.Dev)
		}
	}
	if devices[0] != devices[1] {
		return fmt.Errorf("staging %s is not on the file system of %s: %w", b.Name(), a.Name(), cairn.ErrInvalid)
	}
	return nil
}

// stagingPrefix returns the name prefix of a replica's entries in the staging directory, which
// replicas may share.
func stagingPrefix(id cairn.ReplicaID) string { return "webdav-" + string(id) + "-" }

func (x *export) newStagingName() string {
	return stagingPrefix(x.settings.Load().spec.ID.Replica) + rand.Text()
}

// clearStagingDir removes the staging entries left by a crash. They are unacknowledged uploads or
// deleted files, or records of a change that it first finishes.
func (x *export) clearStagingDir(ctx context.Context, prefix string) error {
	// failpoint: opening
	entries, err := fs.ReadDir(x.staging.FS(), ".")
	if err != nil {
		return fmt.Errorf("staging: %w", err)
	}
	for _, found := range entries {
		if !strings.HasPrefix(found.Name(), prefix) {
			continue
		}
		if strings.HasSuffix(found.Name(), drivers.RecoverySuffix) {
			// The names have equal contents either way, so a full disk must not prevent the export.
			if err := x.finishRelink(ctx, entry{dir: x.stagingDir, name: found.Name()}); err != nil && ctx.Err() == nil {
				x.owner.config.Logger.Warn("webdav: a crash may have split the hard links of a file", "export", x.path, "err", err)
			}
		}
		if err := ctx.Err(); err != nil {
			return err
		}
		if err := tree.Remove(ctx, int(x.stagingDir.Fd()), found.Name(), tree.DoAlways); err != nil {
			return fmt.Errorf("staging: %w", err)
		}
	}
	return nil
}

// canReuseFor reports whether the export can serve spec by changing only its settings. That
// requires the same directories, neither moved nor replaced since they were opened.
func (x *export) canReuseFor(spec drivers.ExportSpec) bool {
	current := x.settings.Load().spec
	if x.ctx.Err() != nil || current.Root != spec.Root || current.Staging != spec.Staging || current.Share != spec.Share || current.Standby != spec.Standby {
		return false
	}
	opened, err := x.root.Stat(".")
	if err != nil {
		return false
	}
	named, err := os.Stat(spec.Root)
	return err == nil && os.SameFile(opened, named)
}

// applySettings installs new settings while no commit is in progress, so that no later commit uses
// the old ones. For a writable export it loads the locks and, if it enforces the size, counts the
// used bytes, unless it already tracks them. Neither is kept while the export is read-only, because
// other writers may then change the replica.
func (x *export) applySettings(ctx context.Context, next *settings) error {
	release, err := x.writes.closeAndDrain(ctx)
	if err != nil {
		return fmt.Errorf("writes in progress: %w: %w", cairn.ErrTimeout, err)
	}
	defer release()
	if next.spec.EnforceSize && !next.isReadOnly() {
		if current := x.settings.Load(); current != nil && current.usage != nil {
			next.usage = current.usage
		} else if next.usage, err = x.measureUsageAndIndexLinks(ctx); err != nil {
			return fmt.Errorf("count used bytes: %w", err)
		}
		next.usage.setSizeLimit(next.spec.Size)
	}
	switch current := x.settings.Load(); {
	case next.isReadOnly():
		next.locks = newLockTable()
	case current != nil && !current.isReadOnly():
		next.locks = current.locks
	default:
		if next.locks, err = x.loadLocks(next.spec.Share); err != nil {
			return err
		}
	}
	x.settings.Store(next)
	return nil
}

// measureUsage walks root and returns a spaceTracker with its current usage. It records the
// hard-linked files in seen.
func measureUsage(ctx context.Context, root *os.Root, seen seenFiles) (*spaceTracker, error) {
	top, err := root.Open(".")
	if err != nil {
		return nil, err
	}
	defer top.Close()
	en := entry{dir: top, name: "."}
	size, below, err := en.measureTreeSize(ctx, seen)
	if err != nil {
		return nil, err
	}
	l := &spaceTracker{used: size}
	own, err := en.metadataOverhead(l)
	l.overhead = own + below
	return l, err
}

// close releases the export's open directories. No request may be in progress.
func (x *export) close() {
	x.abort()
	if x.stagingDir != nil {
		_ = x.stagingDir.Close() // The directory was opened read-only, so Close loses no data.
	}
	for _, root := range []*os.Root{x.staging, x.root} {
		if root != nil {
			_ = root.Close()
		}
	}
}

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
)

// export is one directory that is served.
type export struct {
	owner *Exporter
	path  string // of its URLs, without the last slash
	root  *os.Root
	// staging is nil where the spec has none. Entries are renamed between it and root through stagingDir.
	staging    *os.Root
	stagingDir *os.File
	left       leftovers
	terms      atomic.Pointer[terms]
	memoryUsed int64 // part of the owner's memory budget, whose mutex guards it

	requests gate       // every request is inside
	writes   gate       // every commit is inside
	placing  sync.Mutex // makes "what is there, does it fit, rename" one step; held for no fsync

	ctx context.Context // ends when the requests shall be cut
	cut context.CancelFunc
}

func (e *Exporter) open(ctx context.Context, spec drivers.ExportSpec) (*export, error) {
	x := &export{owner: e, path: exportPath(spec)}
	x.ctx, x.cut = context.WithCancel(context.WithoutCancel(ctx))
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
	if err := sameDevice(x.root, x.staging); err != nil {
		return err
	}
	return x.emptyStaging(ctx, stagingPrefix(spec.ID.Replica))
}

// sameDevice finds out now what would else be the fault of every upload.
func sameDevice(a, b *os.Root) error {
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

// stagingPrefix marks what is ours in a staging directory that replicas may share.
func stagingPrefix(id cairn.ReplicaID) string { return "webdav-" + string(id) + "-" }

func (x *export) stagingName() string {
	return stagingPrefix(x.terms.Load().spec.ID.Replica) + rand.Text()
}

// emptyStaging removes what a crash has left. Nothing of it was acknowledged, or it was deleted.
func (x *export) emptyStaging(ctx context.Context, prefix string) error {
	// failpoint: opening
	entries, err := fs.ReadDir(x.staging.FS(), ".")
	if err != nil {
		return fmt.Errorf("staging: %w", err)
	}
	for _, entry := range entries {
		if !strings.HasPrefix(entry.Name(), prefix) {
			continue
		}
		if err := ctx.Err(); err != nil {
			return err
		}
		if err := tree.Remove(ctx, int(x.stagingDir.Fd()), entry.Name(), tree.Freely); err != nil {
			return fmt.Errorf("staging: %w", err)
		}
	}
	return nil
}

// serves reports whether spec can be had by a change of terms: the same directories, not moved or replaced since.
func (x *export) serves(spec drivers.ExportSpec) bool {
	now := x.terms.Load().spec
	if x.ctx.Err() != nil || now.Root != spec.Root || now.Staging != spec.Staging || now.Share != spec.Share || now.Standby != spec.Standby {
		return false
	}
	opened, err := x.root.Stat(".")
	if err != nil {
		return false
	}
	named, err := os.Stat(spec.Root)
	return err == nil && os.SameFile(opened, named)
}

// adopt makes next the terms of the export while no commit is in progress, so that none under the old terms follows.
// Used bytes are counted, and locks read, unless they are known: the replica may have been written by others while it was read-only.
func (x *export) adopt(ctx context.Context, next *terms) error {
	release, err := x.writes.hold(ctx)
	if err != nil {
		return fmt.Errorf("writes in progress: %w: %w", cairn.ErrTimeout, err)
	}
	defer release()
	if next.spec.EnforceSize && !next.readOnly() {
		if now := x.terms.Load(); now != nil && now.ledger != nil {
			next.ledger = now.ledger
		} else if next.ledger, err = count(ctx, x.root); err != nil {
			return fmt.Errorf("count used bytes: %w", err)
		}
		next.ledger.resize(next.spec.Size)
	}
	switch now := x.terms.Load(); {
	case next.readOnly():
		next.locks = newLockTable()
	case now != nil && !now.readOnly():
		next.locks = now.locks
	default:
		if next.locks, err = x.recall(next.spec.Share); err != nil {
			return err
		}
	}
	x.terms.Store(next)
	return nil
}

// count says what is used now.
func count(ctx context.Context, root *os.Root) (*ledger, error) {
	top, err := root.Open(".")
	if err != nil {
		return nil, err
	}
	defer top.Close()
	en := entry{dir: top, name: "."}
	size, below, err := en.measure(ctx)
	if err != nil {
		return nil, err
	}
	l := &ledger{used: size.Used}
	own, err := en.overhead(l)
	l.overhead = own + below
	return l, err
}

// close gives back what open took; no request may be in progress.
func (x *export) close() {
	x.cut()
	if x.stagingDir != nil {
		_ = x.stagingDir.Close() // opened for reading: nothing can be lost
	}
	for _, root := range []*os.Root{x.staging, x.root} {
		if root != nil {
			_ = root.Close()
		}
	}
}

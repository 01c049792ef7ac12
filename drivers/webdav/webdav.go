// Package webdav serves replicas and mounted snapshots over WebDAV (RFC 4918), as an http.Handler
// for the node's HTTPS port.
//
// Reads, locks and properties build on golang.org/x/net/webdav. This package implements the methods
// that modify files, because the library's PUT, MOVE and COPY write in place, remove the
// destination first and cannot return 507. Every change is prepared in the staging directory, made
// durable, and published by one rename in a commit section. Just before the rename, the commit
// checks again that the replica is writable. A slow request is thus rejected if a fence, a demotion
// or a revoked rule overtook it.
//
// The package knows nothing about TLS setup, leases (see drivers.Guard) or the directory layout of
// pools. Client locks must survive a restart, so they are stored in the exported directory.
package webdav

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

// stallTimeout is how long a transfer may make no progress before it is aborted.
const stallTimeout = 2 * time.Minute

// Config configures an Exporter. All fields are required except Named.
type Config struct {
	BaseURL string // https://host:port as clients reach it
	Guard   drivers.Guard
	Logger  *slog.Logger
	// Named returns the ID of the share to serve at /files/PROJECT/NAME, or "" if there is none.
	Named func(project, name string) cairn.ShareID
}

// Exporter implements drivers.Exporter, drivers.Quiescer and http.Handler. It starts no goroutines.
type Exporter struct {
	config   Config
	stall    time.Duration
	disk     disk
	counters counters
	memory   memoryBudget

	mu      sync.RWMutex
	exports map[drivers.ExportID]*export
	// paths lists the exports of each URL path; the first one serves requests. A node may have two
	// replicas of one share.
	paths  map[string][]*export
	fences map[cairn.ReplicaID]uint64
}

// disk holds the functions that make data durable. Tests replace them to observe the calls.
type disk struct {
	sync    func(*os.File) error
	syncAll func(*os.File) error // syncs the whole file system that contains the file
}

func syncfs(file *os.File) error { return unix.Syncfs(int(file.Fd())) }

var (
	_ drivers.Exporter = (*Exporter)(nil)
	_ drivers.Quiescer = (*Exporter)(nil)

	_ drivers.StandbyServer = (*Exporter)(nil)
	_ drivers.LockKeeper    = (*Exporter)(nil)
)

// CheckPool implements drivers.PoolChecker.
func (*Exporter) CheckPool(info drivers.Info) error {
	if info.Layout == drivers.LayoutFileSystem {
		return errors.New("the pool has no staging directory for uploads next to its replicas")
	}
	return nil
}

// New returns an exporter that serves nothing yet.
func New(config Config) *Exporter {
	config.BaseURL = strings.TrimSuffix(config.BaseURL, "/")
	return &Exporter{
		config:  config,
		stall:   stallTimeout,
		disk:    disk{sync: (*os.File).Sync, syncAll: syncfs},
		exports: make(map[drivers.ExportID]*export),
		paths:   make(map[string][]*export),
		fences:  make(map[cairn.ReplicaID]uint64),
	}
}

// Export starts serving spec, or updates the settings of an existing export. When it opens the
// directory, it removes the replica's stale entries from the staging directory, counts the used
// bytes and loads the locks. A repeated export of the same directory skips these steps.
//
// It returns cairn.ErrInvalid for a spec that cannot be served, cairn.ErrNotFound if Root certainly
// does not exist, and cairn.ErrStale for an epoch below the exported or fenced one.
func (e *Exporter) Export(ctx context.Context, spec drivers.ExportSpec) ([]cairn.ExportLocation, error) {
	next, err := newSettings(spec)
	if err != nil {
		return nil, fmt.Errorf("export %s: %w", spec.ID, err)
	}
	current, minEpoch := e.lookupExport(spec.ID)
	if spec.Epoch < minEpoch {
		return nil, fmt.Errorf("export %s: epoch %d is below %d: %w", spec.ID, spec.Epoch, minEpoch, cairn.ErrStale)
	}
	if current != nil && !current.canReuseFor(spec) {
		if err := e.Unexport(ctx, spec.ID); err != nil {
			return nil, err
		}
		current = nil
	}
	opened := current == nil
	if opened {
		if current, err = e.openExport(ctx, spec); err != nil {
			return nil, fmt.Errorf("export %s: %w", spec.ID, err)
		}
	}
	if err := current.applySettings(ctx, next); err != nil {
		if opened {
			current.close()
		}
		return nil, fmt.Errorf("export %s: %w", spec.ID, err)
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	e.exports[spec.ID] = current
	e.addRoute(current)
	return []cairn.ExportLocation{{
		URL:       e.config.BaseURL + current.path + "/",
		Preferred: !next.isReadOnly(),
		ReadOnly:  next.isReadOnly(),
	}}, nil
}

// lookupExport returns the export with the given ID, or nil, and the lowest epoch that Export
// accepts for it.
func (e *Exporter) lookupExport(id drivers.ExportID) (*export, uint64) {
	e.mu.RLock()
	defer e.mu.RUnlock()
	x, minEpoch := e.exports[id], e.fences[id.Replica]
	if x != nil {
		minEpoch = max(minEpoch, x.settings.Load().spec.Epoch)
	}
	return x, minEpoch
}

// addRoute registers x under its URL path. If several exports share the path, a writable one takes
// precedence, then the higher epoch, then a standby's newer replicated snapshot.
func (e *Exporter) addRoute(x *export) {
	served := append(slices.DeleteFunc(e.paths[x.path], func(o *export) bool { return o == x }), x)
	slices.SortFunc(served, func(a, b *export) int {
		s, t := a.settings.Load(), b.settings.Load()
		return cmp.Or(cmp.Compare(s.routingPriority(), t.routingPriority()), cmp.Compare(t.spec.Epoch, s.spec.Epoch),
			cmp.Compare(s.spec.ID.Replica, t.spec.ID.Replica), cmp.Compare(t.spec.ID.Snapshot, s.spec.ID.Snapshot))
	})
	e.paths[x.path] = served
}

// drainTimeout is how long requests in progress may continue after Unexport is called.
const drainTimeout = time.Second

// Unexport rejects new requests, aborts those that do not finish within drainTimeout, including
// downloads, and returns when the last one has ended. When a share moves to another node, only
// clients with large transfers therefore see an error.
//
// If ctx is done first, the export serves nothing but is still listed, and another Unexport call
// resumes the wait.
func (e *Exporter) Unexport(ctx context.Context, id drivers.ExportID) error {
	x, _ := e.lookupExport(id)
	if x == nil {
		return nil
	}
	rest := time.AfterFunc(drainTimeout, x.abort)
	_, err := x.requests.closeAndDrain(ctx)
	rest.Stop()
	x.abort()
	if err != nil {
		return fmt.Errorf("unexport %s: requests in progress: %w: %w", id, cairn.ErrTimeout, err)
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.exports[id] != x {
		return nil // A concurrent call has removed the export.
	}
	delete(e.exports, id)
	if rest := slices.DeleteFunc(e.paths[x.path], func(o *export) bool { return o == x }); len(rest) > 0 {
		e.paths[x.path] = rest
	} else {
		delete(e.paths, x.path)
	}
	x.close()
	return nil
}

// Exports returns the specs of all exports, sorted by replica and then snapshot.
func (e *Exporter) Exports(context.Context) ([]drivers.ExportSpec, error) {
	e.mu.RLock()
	defer e.mu.RUnlock()
	specs := make([]drivers.ExportSpec, 0, len(e.exports))
	for _, x := range e.exports {
		spec := x.settings.Load().spec
		spec.Rules = slices.Clone(spec.Rules)
		specs = append(specs, spec)
	}
	slices.SortFunc(specs, func(a, b drivers.ExportSpec) int { return compareIDs(a.ID, b.ID) })
	return specs, nil
}

// Fence rejects all writes from epochs lower than the given one, even after a later Export. It
// returns when no commit of such an epoch is in progress. Running uploads are rejected when they
// commit.
func (e *Exporter) Fence(ctx context.Context, id cairn.ReplicaID, below uint64) error {
	e.mu.Lock()
	e.fences[id] = max(e.fences[id], below)
	x := e.exports[drivers.ExportID{Replica: id}]
	e.mu.Unlock()
	if x == nil || x.settings.Load().spec.Epoch >= below {
		return nil
	}
	release, err := x.writes.closeAndDrain(ctx)
	if err != nil {
		return fmt.Errorf("fence %s: writes in progress: %w: %w", id, cairn.ErrTimeout, err)
	}
	release()
	return nil
}

// Quiesce blocks the export's commits until resume is called or ctx is done. Reads continue, and so
// do uploads until they are ready to be published.
func (e *Exporter) Quiesce(ctx context.Context, id drivers.ExportID) (resume func(), err error) {
	x, _ := e.lookupExport(id)
	if x == nil {
		return func() {}, nil
	}
	release, err := x.writes.closeAndDrain(ctx)
	if err != nil {
		return nil, fmt.Errorf("quiesce %s: writes in progress: %w: %w", id, cairn.ErrTimeout, err)
	}
	stop := context.AfterFunc(ctx, release)
	return func() { stop(); release() }, nil
}

// InUse reports whether a request is in progress on the export.
func (e *Exporter) InUse(_ context.Context, id drivers.ExportID) (bool, error) {
	x, _ := e.lookupExport(id)
	return x != nil && x.requests.hasActiveOperations(), nil
}

// minWritableEpoch returns the lowest epoch that may write to the replica.
func (e *Exporter) minWritableEpoch(id cairn.ReplicaID) uint64 {
	e.mu.RLock()
	defer e.mu.RUnlock()
	return e.fences[id]
}

func compareIDs(a, b drivers.ExportID) int {
	return cmp.Or(cmp.Compare(a.Replica, b.Replica), cmp.Compare(a.Snapshot, b.Snapshot))
}

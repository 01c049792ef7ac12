// Package volumefs stores a file share in an XFS file system on a synchronous volume. The node of
// the primary mounts it, and passes a directory to the exporter for NFS or SMB. See DESIGN.md.
package volumefs

import (
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/google/uuid"
	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/calls"
	"github.com/cairn-storage/cairn/internal/block/localdisk"
)

// Config configures a Mounter.
type Config struct {
	// Dir holds the mount points. Only this node may use it.
	Dir string
	// TempDir receives unnamed files with the blocks that the mounts of snapshots change.
	TempDir string
	Guard   drivers.Guard
	// Broken is called when an exported file system has failed. The caller must list the protocol's
	// exports again, and repeat the replica's export.
	Broken func(cairn.Protocol, cairn.ReplicaID)
	// Synced, if set, receives why the periodic sync of a replica fails, and nil when that has ended.
	Synced func(cairn.ReplicaID, error)
	Logger *slog.Logger
}

// Mounter owns the mounted volumes of one node. It is safe for concurrent use.
type Mounter struct {
	config Config
	loops  *localdisk.Loops

	mu      sync.Mutex
	exports map[drivers.ExportID]*export
}

// New returns a Mounter, and removes the mounts of an earlier process, whose devices have failed.
func New(config Config) (*Mounter, error) {
	left, err := os.ReadDir(config.Dir)
	if errors.Is(err, fs.ErrNotExist) || os.Geteuid() != 0 {
		left, err = nil, nil
	}
	for _, entry := range left {
		err = errors.Join(err, removeMount(filepath.Join(config.Dir, entry.Name())))
	}
	if err != nil {
		return nil, fmt.Errorf("file systems of an earlier process: %w", err)
	}
	return &Mounter{config: config, loops: &localdisk.Loops{Logger: config.Logger}, exports: make(map[drivers.ExportID]*export)}, nil
}

// mountSpec mounts the replica or snapshot that the spec names. It formats only a blank volume of a
// new share.
func (m *Mounter) mountSpec(ctx context.Context, spec drivers.ExportSpec, mode mode) (*fileSystem, error) {
	source, ok := spec.Primary.(primary)
	if !ok {
		return nil, fmt.Errorf("its primary cannot be mounted: %w", cairn.ErrNotSupported)
	}
	if err := os.MkdirAll(filepath.Dir(m.config.Dir), 0o755); err != nil {
		return nil, err
	}
	if err := os.MkdirAll(m.config.Dir, 0o700); err != nil {
		return nil, err
	}
	v := volume{current: new(currentPrimary), logger: m.config.Logger.With("share", spec.Share)}
	v.current.set(source)
	if spec.ID.Snapshot != "" {
		if isTemporary := uuid.Validate(string(spec.ID.Snapshot)) != nil; isTemporary && mode == bulk {
			v.loopIndex = backupLoopIndex(spec.Share)
		}
		return m.mountSnapshot(ctx, v, source, spec.ID.Snapshot)
	}
	v.device, v.uuid, v.mayServe = v.current, shareUUID(spec), func() bool { return m.config.Guard.Check(spec.ID.Replica, spec.Epoch) == nil }
	if err := m.config.Guard.Check(spec.ID.Replica, spec.Epoch); err != nil {
		return nil, err
	}
	if spec.IsNew {
		if err := m.formatIfBlank(ctx, v); err != nil {
			return nil, fmt.Errorf("create the file system: %w", err)
		}
	}
	return m.mount(ctx, v, mode)
}

func (m *Mounter) mountSnapshot(ctx context.Context, v volume, source primary, id cairn.SnapshotID) (*fileSystem, error) {
	snapshot, err := source.OpenSnapshot(ctx, id)
	if err != nil {
		return nil, err
	}
	writable, err := newOverlay(snapshot, m.config.TempDir)
	if err != nil {
		return nil, err
	}
	// A snapshot never changes, so reading it needs no lease.
	v.device, v.release, v.uuid, v.mayServe = writable, writable.Close, toUUID(string(id)), func() bool { return true }
	return m.mount(ctx, v, readOnly)
}

// backupLoopIndex is the same on all nodes, because restic stores the metadata of all files again when
// their device number changes. It is above the numbers in ordinary use, and fits with 63 partitions.
func backupLoopIndex(share cairn.ShareID) int {
	const first = 8192
	return first + int(crc32.ChecksumIEEE([]byte(share))%first)
}

// shareUUID changes with each rollback, which invalidates all file handles and client records.
func shareUUID(spec drivers.ExportSpec) uuid.UUID {
	if spec.RolledBackAt == 0 {
		return toUUID(string(spec.Share))
	}
	return toUUID(fmt.Sprint(spec.Share, "@", spec.RolledBackAt))
}

// toUUID derives a UUID from an ID that is not one, such as that of a temporary snapshot.
func toUUID(id string) uuid.UUID {
	if parsed, err := uuid.Parse(id); err == nil {
		return parsed
	}
	return uuid.NewSHA1(uuid.Nil, []byte(id))
}

// Use mounts a snapshot, or a replica that is not exported, while it calls use with the directory
// of its files. The changes to a replica are durable when Use returns nil. All I/O fails once ctx
// is done.
func (m *Mounter) Use(ctx context.Context, spec drivers.ExportSpec, use func(root string) error) (err error) {
	if spec.ID.Snapshot == "" {
		e, err := m.lockExport(ctx, spec.ID)
		if err != nil {
			return err
		}
		defer m.unlockExport(spec.ID, e)
		if e.fs != nil {
			return fmt.Errorf("%s: is exported: %w", spec.ID, cairn.ErrInUse)
		}
	}
	mounting, cancel := m.untilBlocked(ctx, spec)
	f, err := m.mountSpec(mounting, spec, bulk)
	cancel()
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, f.close()) }()
	defer context.AfterFunc(ctx, f.loop.Fail)()
	f.loop.Drain() // The caller retries with the next primary.
	if err := use(f.root()); err != nil || f.mode == readOnly {
		return err
	}
	return f.sync(ctx)
}

// findMount returns the file system of an exported replica, or nil, and the share's size.
func (m *Mounter) findMount(id cairn.ReplicaID) (*fileSystem, int64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if e := m.exports[drivers.ExportID{Replica: id}]; e != nil {
		return e.fs, e.size
	}
	return nil, 0
}

// Sync writes to the volume what clients have written to an exported replica.
func (m *Mounter) Sync(ctx context.Context, id cairn.ReplicaID) error {
	var e export
	m.update(func() {
		if found := m.exports[drivers.ExportID{Replica: id}]; found != nil {
			e = *found
		}
	})
	if e.fs == nil || e.fs.mode != writeBack && e.fs.mode != periodic {
		return nil
	}
	ctx, cancel := m.untilBlocked(ctx, e.spec)
	defer cancel()
	defer e.fs.loop.Limiter().Lift()()
	return e.fs.sync(ctx)
}

// Used returns the size of an exported replica minus its own free space, so that a full
// share has used all of its size. It returns false if the replica is not mounted.
func (m *Mounter) Used(ctx context.Context, id cairn.ReplicaID) (used int64, isMounted bool, err error) {
	f, size := m.findMount(id)
	if f == nil || size == 0 {
		return 0, false, nil
	}
	var free int64
	if err = calls.RunWithContext(ctx, func() (err error) { free, err = f.freeBlocks(); return err }); err == nil && f.isBroken.Load() {
		err = unix.EIO // XFS still reports its last counters.
	}
	switch current, _ := m.findMount(id); {
	case current != f: // It was unmounted meanwhile.
		return 0, false, nil
	case err != nil:
		return 0, true, fmt.Errorf("usage of the file system: %w", err)
	}
	return max(size-free*blockSize, 0), true, nil
}

// Devices returns the device of each mounted replica.
func (m *Mounter) Devices() map[cairn.ReplicaID]string {
	devices := make(map[cairn.ReplicaID]string)
	m.mu.Lock()
	defer m.mu.Unlock()
	for id, e := range m.exports {
		if id.Snapshot == "" && e.fs != nil {
			devices[id.Replica] = e.fs.loop.Path()
		}
	}
	return devices
}

// Close calls stopServers, which must end all use of the exports, and then unmounts them.
func (m *Mounter) Close(stopServers func() error) error {
	m.mu.Lock()
	for _, e := range m.exports {
		if e.fs != nil {
			e.fs.isBroken.Store(true) // A failure from now on is expected.
			e.fs.loop.Limiter().SetRate(cairn.Rate{})
		}
	}
	m.mu.Unlock()
	hung := time.AfterFunc(stopTimeout, func() { _ = m.loops.Close() }) // The call below reports errors.
	err := stopServers()
	hung.Stop()
	ctx, cancel := context.WithTimeout(context.Background(), stopTimeout)
	defer cancel()
	m.mu.Lock()
	ids := slices.Collect(maps.Keys(m.exports))
	m.mu.Unlock()
	var group errgroup.Group
	for _, id := range ids {
		group.Go(func() error {
			e, err := m.lockExport(ctx, id)
			if err != nil {
				return err
			}
			defer m.unlockExport(id, e)
			m.syncBeforeUnmount(context.Background(), e)
			return m.unmountExport(e)
		})
	}
	err = errors.Join(err, group.Wait(), m.loops.Close())
	_ = os.Remove(m.config.Dir) // It may not exist, and New cleans up what is left in it.
	return err
}

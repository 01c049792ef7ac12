package dir

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"sync"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/image"
	"github.com/cairn-storage/cairn/drivers/internal/cow"
)

// A volume's snapshot is either a full copy or layered. The directory of a layered snapshot has a
// layerRef instead of a disk image, so a reader that opens the snapshot's Root fails. Package cow
// describes the layers.

var _ drivers.LayeredPool = (*Pool)(nil)

const layerRefFile = "layer"

// layerRef is the content of a layered snapshot's only file.
type layerRef struct {
	Layer uint64 `json:"layer"`
	Size  int64  `json:"size"`
	Used  int64  `json:"used"` // the bytes that the volume had allocated
}

// readLayerRef returns the layerRef of a volume's ready snapshot, or nil for a full copy.
func (o *op) readLayerRef(snap cairn.SnapshotID) (*layerRef, error) {
	dir := o.snapshotDir(o.id, snap)
	ref, err := readOptionalJSON[layerRef](filepath.Join(dir, layerRefFile))
	if ref == nil && err == nil {
		_, _, err = image.Size(dir) // A snapshot that has lost its layerRef is not a full copy.
	}
	return ref, err
}

// readOptionalJSON decodes a file. It returns nil if the file does not exist.
func readOptionalJSON[T any](path string) (*T, error) {
	data, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	} else if err != nil {
		return nil, err
	}
	value := new(T)
	if err := json.Unmarshal(data, value); err != nil {
		return nil, fmt.Errorf("%s: %w: %w", path, cairn.ErrCorrupt, err)
	}
	return value, nil
}

// mayLayer reports whether a new snapshot of the replica may be layered.
func (p *Pool) mayLayer(isVolume, isExclusive bool) bool {
	return isVolume && isExclusive && !p.directWrites
}

// mayReceiveInPlace reports whether a received snapshot may be layered. A standby has no writers that
// would wait for a reflink copy.
func (p *Pool) mayReceiveInPlace(isVolume, isExclusive bool) bool {
	return p.mayLayer(isVolume, isExclusive) && !p.reflink
}

// mapCacheSize limits the memory for the maps of all layers in a pool.
const mapCacheSize = 16 << 20

func newMapCache() *cow.Cache { return cow.NewCache(mapCacheSize) }

// openVolumes holds the one cow.Volume of each volume, which its exporter and all calls share.
type openVolumes struct{ byID sync.Map }

type openVolume struct {
	mu     sync.Mutex
	volume *cow.Volume // nil until it is opened
	isGone bool        // The entry has left the map.
}

// get returns a replica's volume, and calls open if it is not open yet.
func (vs *openVolumes) get(id cairn.ReplicaID, open func() (*cow.Volume, error)) (_ *cow.Volume, err error) {
	found, _ := vs.byID.LoadOrStore(id, &openVolume{})
	entry := found.(*openVolume)
	entry.mu.Lock()
	if entry.isGone {
		entry.mu.Unlock()
		return vs.get(id, open)
	}
	defer entry.mu.Unlock()
	if entry.volume == nil {
		entry.volume, err = open()
	}
	return entry.volume, err
}

// close closes a replica's volume. It must follow each step that moves the disk image. If it came
// first, a concurrent reader could open the old image again, and writers would preserve its blocks.
func (vs *openVolumes) close(id cairn.ReplicaID) {
	found, ok := vs.byID.Load(id)
	if !ok {
		return
	}
	entry := found.(*openVolume)
	entry.mu.Lock()
	defer entry.mu.Unlock()
	if entry.volume != nil {
		_ = entry.volume.Close() // Whatever had to be durable was synced.
	}
	entry.volume, entry.isGone = nil, true
	vs.byID.CompareAndDelete(id, entry)
}

// forget calls cow.Volume.Forget if the replica's volume is open.
func (vs *openVolumes) forget(id cairn.ReplicaID, path string) {
	if found, ok := vs.byID.Load(id); ok {
		entry := found.(*openVolume)
		entry.mu.Lock()
		defer entry.mu.Unlock()
		if entry.volume != nil {
			entry.volume.Forget(path)
		}
	}
}

// closeAll first seals the volumes, which close cannot do, because their paths may have changed by then.
func (vs *openVolumes) closeAll(log *slog.Logger) {
	for id, found := range vs.byID.Range {
		if v := found.(*openVolume).volume; v != nil {
			if err := v.Seal(); err != nil {
				log.Warn("dir: cannot store the checksums of a volume's block maps", "replica", id, "err", err)
			}
		}
		vs.close(id.(cairn.ReplicaID))
	}
}

// volume returns the cow.Volume of o's replica, which must be a ready volume.
func (o *op) volume() (*cow.Volume, error) {
	return o.volumes.get(o.id, func() (*cow.Volume, error) {
		// The volume outlives this call, so its steps must not depend on the call's context.
		steps := &op{Pool: o.Pool, ctx: context.Background(), id: o.id}
		v, err := openVolumeIn(o.replicaDir(o.id), steps.runModifyingStep, o.mapCache(), o.log)
		if err == nil {
			v.HasReflinks = o.reflink
		}
		return v, err
	})
}

// openVolumeIn opens the volume in a replica's directory.
//
// The copies of the maps are in the staging directory, because each release that does not maintain them
// empties it when it opens the pool. After a rollback they are thus absent, and never outdated.
func openVolumeIn(home string, step cow.Step, maps *cow.Cache, log *slog.Logger) (*cow.Volume, error) {
	return cow.Open(image.Path(filepath.Join(home, "data")), filepath.Join(home, "layers"), filepath.Join(home, "staging"), step, maps, log)
}

// hasLayers reports whether the replica is a volume with layers. Its disk image must then be
// changed in place, and its snapshots must be read with openSnapshot.
func (o *op) hasLayers(m marker) (bool, error) {
	if !m.Volume || !m.Shared {
		return false, nil
	}
	v, err := o.volume()
	return err == nil && v.Len() > 0, err
}

// isReflinked reports whether the replica is a volume whose layers may be replaced by reflink copies.
func (p *Pool) isReflinked(m marker) bool { return m.Volume && m.Shared && p.reflink }

// isComparedByBlocks reports whether the replica is a volume whose snapshots cannot be compared as trees.
// The copies that replace layers do not have the times of the live file.
func (o *op) isComparedByBlocks(m marker) (bool, error) {
	if o.isReflinked(m) {
		return true, nil
	}
	return o.hasLayers(m)
}

// openSnapshot opens a volume's ready snapshot of either kind.
func (o *op) openSnapshot(snap cairn.SnapshotID) (drivers.VolumeReader, error) {
	ref, err := o.readLayerRef(snap)
	switch {
	case err != nil:
		return nil, err
	case ref == nil:
		return cow.OpenFile(image.Path(o.snapshotDir(o.id, snap)))
	}
	return o.openLayeredSnapshot(*ref)
}

func (o *op) openLayeredSnapshot(ref layerRef) (*cow.Snapshot, error) {
	v, err := o.volume()
	if err != nil {
		return nil, err
	}
	return v.Snapshot(ref.Layer, ref.Size)
}

// checkIsReadyVolume returns cairn.ErrPrecondition unless the replica is a ready volume.
func (o *op) checkIsReadyVolume(f replicaState) error {
	if err := f.checkReady(o.replicaDir(o.id)); err != nil || f.Volume {
		return err
	}
	return fmt.Errorf("is not a volume: %w", cairn.ErrPrecondition)
}

// OpenWriteHook implements drivers.LayeredPool.
func (p *Pool) OpenWriteHook(ctx context.Context, id cairn.ReplicaID) (drivers.WriteHook, error) {
	return runWithReplicaLock(ctx, p, id, "open volume", func(o *op) (drivers.WriteHook, error) {
		f, err := o.findReplica()
		if err != nil {
			return nil, err
		}
		if err := o.checkIsReadyVolume(f); err != nil {
			return nil, err
		}
		if err := o.finishIntent(f.marker); err != nil {
			return nil, err
		}
		return o.volume()
	})
}

// OpenVolumeSnapshot implements drivers.LayeredPool.
func (p *Pool) OpenVolumeSnapshot(ctx context.Context, id cairn.ReplicaID, snap cairn.SnapshotID) (drivers.VolumeReader, error) {
	return runReadOnlyCall(ctx, p, id, "open snapshot "+string(snap), func(o *op) (drivers.VolumeReader, error) {
		f, release, err := o.pinSendSnapshots(drivers.SendSpec{Snapshot: snap})
		if errors.Is(err, cairn.ErrInUse) { // The deletion may have committed already.
			err = cmp.Or(o.checkSnapshotExists(id, snap), err)
		}
		if err != nil {
			return nil, err
		}
		defer release()
		if err := o.checkIsReadyVolume(f); err != nil {
			return nil, err
		}
		volume, err := o.openSnapshot(snap)
		if file, ok := volume.(cow.File); ok && err == nil {
			return fullCopyReader{file}, nil
		}
		return volume, err
	})
}

// fullCopyReader fails once its snapshot is deleted, so that its user closes it and frees the space.
type fullCopyReader struct{ cow.File }

// ReadAt implements io.ReaderAt.
func (r fullCopyReader) ReadAt(p []byte, offset int64) (int, error) {
	if err := r.checkExists(); err != nil {
		return 0, err
	}
	return r.File.ReadAt(p, offset)
}

// DataRanges implements drivers.VolumeReader.
func (r fullCopyReader) DataRanges(within drivers.Range) ([]drivers.Range, error) {
	if err := r.checkExists(); err != nil {
		return nil, err
	}
	found, err := r.File.DataRanges(within)
	if info, statErr := r.Stat(); statErr != nil || info.Size() < r.Size() {
		return []drivers.Range{within}, statErr // The end of a truncated file is no hole, and reads of it fail.
	}
	return found, err
}

func (r fullCopyReader) checkExists() error {
	opened, err := r.Stat()
	if err != nil {
		return err
	}
	current, err := os.Lstat(r.Name())
	if errors.Is(err, fs.ErrNotExist) || err == nil && !os.SameFile(opened, current) {
		return cow.ErrDeleted
	}
	return err
}

// ReadVolumeSnapshot returns the contents of the volume snapshot in dir, which is
// <pool>/<replica>/snapshots/<id>. It is for tools that inspect a pool without opening it, and
// changes nothing. A server may overwrite a block after a read has located it, so the call reads until
// two results agree.
func ReadVolumeSnapshot(dir string) (data []byte, err error) {
	for range 10 {
		previous := data
		if data, err = readVolumeSnapshotOnce(dir); err == nil && previous != nil && bytes.Equal(data, previous) {
			return data, nil
		}
	}
	return nil, cmp.Or(err, fmt.Errorf("snapshot %s: keeps changing: %w", dir, cairn.ErrBusy))
}

func readVolumeSnapshotOnce(dir string) ([]byte, error) {
	ref, err := readOptionalJSON[layerRef](filepath.Join(dir, layerRefFile))
	if err != nil {
		return nil, err
	} else if ref == nil {
		return os.ReadFile(image.Path(dir))
	}
	v, err := openVolumeIn(filepath.Dir(filepath.Dir(dir)), nil, newMapCache(), slog.Default())
	if err != nil {
		return nil, err
	}
	defer v.Close()
	snapshot, err := v.Snapshot(ref.Layer, ref.Size)
	if err != nil {
		return nil, err
	}
	data := make([]byte, ref.Size)
	_, err = snapshot.ReadAt(data, 0)
	return data, err
}

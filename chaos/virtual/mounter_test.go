package virtual

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block"
)

// Nothing can be mounted in virtual time. The file system of a share on a volume is therefore a
// superblock and the records of a volume. It has no cache, and all its I/O uses the real primary.
const (
	superblock  = "\n" // at offset 0; an empty line is not a record
	mountSuffix = ".mount"
	recordsFile = "records"
)

// mounter implements replica.Mounter.
type mounter struct{ *process }

// mountedPrimary is what package volumefs needs of a primary.
type mountedPrimary interface {
	block.Device
	OpenSnapshot(context.Context, cairn.SnapshotID) (block.Snapshot, error)
}

// mount formats the blank volume of a new share, and fails for any other blank volume. Like a real
// mount, it writes, and so waits for enough mirrors.
func (m mounter) mount(ctx context.Context, spec drivers.ExportSpec) error {
	if err := m.guard.Check(spec.ID.Replica, spec.Epoch); err != nil {
		return err
	}
	device, first := spec.Primary.(mountedPrimary), make([]byte, len(superblock))
	if err := device.Read(ctx, first, 0); err != nil {
		return err
	}
	if string(first) != superblock && !spec.IsNew {
		return fmt.Errorf("the volume has no file system: %w", cairn.ErrCorrupt)
	}
	return writeDurably(ctx, device, []byte(superblock), 0)
}

func writeDurably(ctx context.Context, device block.Device, data []byte, offset int) error {
	if err := device.Write(ctx, data, int64(offset)); err != nil {
		return err
	}
	return device.Flush(ctx)
}

func (mounter) Sync(context.Context, cairn.ReplicaID) error { return nil }

// Use passes the records as a file in a directory, and writes those of a replica back.
func (m mounter) Use(ctx context.Context, spec drivers.ExportSpec, use func(root string) error) error {
	device := spec.Primary.(mountedPrimary)
	if spec.ID.Snapshot != "" {
		snapshot, err := device.OpenSnapshot(ctx, spec.ID.Snapshot)
		if err != nil {
			return err
		}
		return errors.Join(m.withRecords(ctx, snapshot, use), snapshot.Close())
	}
	if _, isServed := m.exporter.writableExport(spec.Share); isServed {
		return fmt.Errorf("%s: is exported: %w", spec.ID, cairn.ErrInUse)
	}
	if err := m.mount(ctx, spec); err != nil {
		return err
	}
	return m.withRecords(ctx, device, func(root string) error {
		if err := use(root); err != nil {
			return err
		}
		lines, err := os.ReadFile(filepath.Join(root, recordsFile))
		if err != nil {
			return err
		}
		return writeDurably(ctx, device, imageOf(string(lines)), recordsStart)
	})
}

func (m mounter) withRecords(ctx context.Context, from block.Reader, use func(root string) error) error {
	image, root := make([]byte, maxRecords*recordSize), m.newFilePath()+mountSuffix
	if err := from.Read(ctx, image, recordsStart); err != nil {
		return err
	}
	m.must(os.Mkdir(root, 0o700))
	m.must(os.WriteFile(filepath.Join(root, recordsFile), bytes.ReplaceAll(image, []byte{0}, nil), 0o600))
	return errors.Join(use(root), os.RemoveAll(root))
}

// restoreMounted writes a backup into the directory of mounter.Use.
func (b backupCopier) restoreMounted(ctx context.Context, root, lines string) error {
	time.Sleep(b.world.randomDuration(scale * time.Second))
	return b.pool.modifyWithRandomFaults(ctx, func() error { return os.WriteFile(filepath.Join(root, recordsFile), []byte(lines), 0o600) })
}

func (m mounter) Wrap(_ cairn.Protocol, inner drivers.Exporter) drivers.Exporter {
	return mountingExporter{inner, m}
}

type mountingExporter struct {
	drivers.Exporter
	mounter mounter
}

func (mountingExporter) ServesPrimary() bool { return true }

// Quiesce stands in for the packet filter, which delays the responses of a real server.
func (e mountingExporter) Quiesce(ctx context.Context, id drivers.ExportID) (resume func(), err error) {
	return e.mounter.exporter.Quiesce(ctx, id)
}

func (e mountingExporter) Export(ctx context.Context, spec drivers.ExportSpec) ([]cairn.ExportLocation, error) {
	if served, _ := e.mounter.exporter.writableExport(spec.Share); spec.Primary != nil && spec.ID.Snapshot == "" && served.Primary != spec.Primary {
		if err := e.mounter.mount(ctx, spec); err != nil {
			return nil, err
		}
	}
	return e.Exporter.Export(ctx, spec)
}

// writeMounted makes a stable write to a share on a volume that this process serves.
func (p *process) writeMounted(share cairn.ShareID, record int) error {
	p.exporter.mu.Lock()
	spec, isServed := p.exporter.writableExportLocked(share)
	isQuiesced := p.exporter.quiesced[spec.ID] > 0
	p.exporter.mu.Unlock()
	if !isServed || isQuiesced || spec.Primary == nil || p.dead.Load() {
		return errNotExported
	}
	ctx, cancel := context.WithTimeout(p.ctx, scale*10*time.Second)
	defer cancel()
	if err := writeDurably(ctx, spec.Primary.(mountedPrimary), []byte(recordText(record)+"\n"), recordOffset(record)); err != nil || !p.dead.Load() {
		return err
	}
	return errDead
}

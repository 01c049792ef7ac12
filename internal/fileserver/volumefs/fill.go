package volumefs

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/internal/block"
)

// Fill creates a file system for the share on a device that has no primary yet, and calls fill with
// the empty directory for its files. It overwrites whatever the device has, and so never mounts
// foreign blocks. The files are durable when sync or Fill returns nil. All I/O fails once ctx is
// done.
func (m *Mounter) Fill(ctx context.Context, share cairn.ShareID, device block.Device, fill func(root string, sync func() error) error) (err error) {
	if err := errors.Join(os.MkdirAll(filepath.Dir(m.config.Dir), 0o755), os.MkdirAll(m.config.Dir, 0o700)); err != nil {
		return err
	}
	v := volume{device: device, uuid: toUUID(string(share)), mayServe: func() bool { return true }, logger: m.config.Logger.With("share", share)}
	if err = device.Write(ctx, make([]byte, blockSize), 0); err == nil {
		err = m.formatIfBlank(ctx, v)
	}
	if err != nil {
		return fmt.Errorf("create the file system: %w", err)
	}
	f, err := m.mount(ctx, v, bulk)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, f.close()) }()
	defer context.AfterFunc(ctx, f.loop.Fail)()
	f.loop.Drain() // No other primary can follow.
	if err := fill(f.root(), func() error { return f.sync(ctx) }); err != nil {
		return err
	}
	return f.sync(ctx)
}

// Root returns the directory with the files of an exported replica, or "" if it has no working mount.
func (m *Mounter) Root(id cairn.ReplicaID) string {
	if f, _ := m.findMount(id); f != nil && !f.isBroken.Load() {
		return f.root()
	}
	return ""
}

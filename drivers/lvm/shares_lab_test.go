//go:build lab

package lvm_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/archive"
	"github.com/cairn-storage/cairn/drivers/dir"
	"github.com/cairn-storage/cairn/drivers/drivertest"
	"github.com/cairn-storage/cairn/drivers/lvm"
	"github.com/cairn-storage/cairn/drivers/mounts"
	"github.com/cairn-storage/cairn/drivers/tool"
)

// shareStorage implements drivertest.Storage for a thin pool of file shares.
type shareStorage struct {
	storage
	kind, dir string // file system type, and parent directory of the mount points
}

func newLabShareStorage(t *testing.T, kind string) shareStorage {
	return shareStorage{storage{newLabMachineWithSize(t, 1300<<20, "1200m")}, kind, t.TempDir()}
}

// Open opens the pool and stats every replica, as a node does when it starts.
func (s shareStorage) Open(ctx context.Context, step drivertest.Step) (drivers.Pool, error) {
	cfg := s.poolConfig(step)
	cfg.FileSystem, cfg.Mounts = s.kind, s.dir
	p, err := lvm.OpenShares(ctx, cfg)
	if err != nil {
		return nil, err
	}
	objects, err := p.List(ctx)
	if err != nil {
		return nil, errors.Join(err, p.Close())
	}
	for _, object := range objects {
		if _, err := p.Stat(ctx, object.ID); err != nil {
			slog.Info("stat after a start", "replica", object.ID, "error", err)
		}
	}
	return p, nil
}

func (s shareStorage) Close(p drivers.Pool) error { return p.(*lvm.Shares).Close() }

func (s shareStorage) runCommand(name string, args ...string) error {
	_, err := s.Run(context.Background(), tool.Cmd{Name: name, Args: args})
	return err
}

func (s shareStorage) Plant(name string) (string, error) {
	device, err := s.storage.Plant(name)
	if err != nil {
		return "", err
	}
	return filepath.Join(s.dir, name), s.runCommand("mkfs."+s.kind, "-q", device)
}

func (s shareStorage) Survey(objects []drivers.Object) (foreign map[string]string, debris []string, err error) {
	foreign, debris, err = s.storage.Survey(objects)
	for name, device := range foreign {
		foreign[name] = filepath.Join(s.dir, filepath.Base(device))
	}
	return foreign, debris, err
}

// unmountAndReset unmounts all shares and then resets the pool.
func (s shareStorage) unmountAndReset() error {
	all, err := mounts.Read(mounts.Own)
	if err != nil {
		return err
	}
	for point := range all {
		if strings.HasPrefix(point, s.dir+"/") {
			err = errors.Join(err, s.runCommand("umount", point))
		}
	}
	return errors.Join(err, s.machine.resetPool())
}

// shareData implements drivertest.Data. It temporarily mounts volumes that are not mounted, such as
// unused snapshots.
type shareData struct {
	drivertest.Tree
	storage shareStorage
}

func (d shareData) withMounted(root, options string, use func() error) error {
	all, err := mounts.Read(mounts.Own)
	if _, there := all[root]; err != nil || there {
		return errors.Join(err, use())
	}
	name := filepath.Base(root)
	at := d.storage.group + "/" + name
	if _, err := d.storage.runLVM("lvchange", "-a", "y", "-K", at); err != nil {
		return err
	}
	if err := os.MkdirAll(root, 0o700); err != nil {
		return err
	}
	if err := d.storage.runCommand("mount", "-t", d.storage.kind, "-o", options, "/dev/"+at, root); err != nil {
		return err
	}
	err = errors.Join(use(), d.storage.runCommand("umount", root))
	if strings.Contains(name, "+") {
		_, closeErr := d.storage.runLVM("lvchange", "-a", "n", at)
		err = errors.Join(err, closeErr)
	}
	return err
}

func (d shareData) Fill(root, seed string) error {
	options := map[string]string{"xfs": "nouuid", "ext4": "rw"}[d.storage.kind]
	return d.withMounted(root, options, func() error { return d.Tree.Fill(root, seed) })
}

func (d shareData) Fingerprint(root string) (print string, err error) {
	options := map[string]string{"xfs": "ro,nouuid,norecovery", "ext4": "ro,noload"}[d.storage.kind]
	err = d.withMounted(root, options, func() error {
		print, err = d.Tree.Fingerprint(root)
		return err
	})
	return print, err
}

func (s shareStorage) newHarness() drivertest.Harness {
	return drivertest.Harness{
		New: func(t *testing.T) (drivertest.Storage, func()) {
			return s, func() {
				if err := s.unmountAndReset(); err != nil {
					t.Error(err)
				}
			}
		},
		Data: drivertest.WithoutEdgeCases(shareData{drivertest.Tree{Except: "lost+found"}, s}), Patience: s.patience, Every: s.every,
	}
}

// TestLabSharesCrash tests a sample of the crash points of some operations.
func TestLabSharesCrash(t *testing.T) {
	for _, kind := range []string{"xfs", "ext4"} {
		t.Run(kind, func(t *testing.T) {
			s := newLabShareStorage(t, kind)
			s.every = 960
			drivertest.CrashSweep(t, s.newHarness())
		})
	}
}

// TestLabShares runs the conformance clauses that depend most on the kernel.
// TestLabFileShareConformanceSweep runs every clause.
func TestLabShares(t *testing.T) {
	for _, kind := range []string{"xfs", "ext4"} {
		t.Run(kind, func(t *testing.T) {
			h := newLabShareStorage(t, kind).newHarness()
			h.Clauses = []string{"send: what is sent is what is received", "send: changed", "seal", "resize"}
			drivertest.Conformance(t, h)
		})
	}
}

// TestLabFileShareConformanceSweep runs the whole conformance suite on file shares. It takes many
// minutes under emulation, so only `make lab-sweep` runs it.
func TestLabFileShareConformanceSweep(t *testing.T) {
	for _, kind := range []string{"xfs", "ext4"} {
		t.Run(kind, func(t *testing.T) { drivertest.Conformance(t, newLabShareStorage(t, kind).newHarness()) })
	}
}

// mixedShareData is test data for both LVM shares and plain directories, which need no mount.
type mixedShareData struct{ shareData }

func (w mixedShareData) Fill(root, seed string) error {
	if strings.HasPrefix(root, w.storage.dir+"/") {
		return w.shareData.Fill(root, seed)
	}
	return w.Tree.Fill(root, seed)
}

func (w mixedShareData) Fingerprint(root string) (string, error) {
	if strings.HasPrefix(root, w.storage.dir+"/") {
		return w.shareData.Fingerprint(root)
	}
	return w.Tree.Fingerprint(root)
}

// TestLabExchangeSkipsUnchangedFiles checks that a large file that is unchanged since the base is
// not read. Otherwise clients would wait too long when a share moves to another pool.
func TestLabExchangeSkipsUnchangedFiles(t *testing.T) {
	s := newLabShareStorage(t, "xfs")
	p, err := s.Open(t.Context(), nil)
	must(t, err)
	object, err := p.Create(t.Context(), drivers.CreateSpec{ID: "r1", Epoch: 1, Size: 512 << 20, Format: cairn.FormatFiles})
	must(t, err)
	const size = 64 << 20
	must(t, os.WriteFile(filepath.Join(object.Root, "large"), bytes.Repeat([]byte("x"), size), 0o600))
	written, snap := time.Now(), cairn.SnapshotID("")
	// Take snapshots for 3 seconds, so that the file is well older than the base snapshot. A file
	// that changed just before the base is always read.
	for i := 0; time.Since(written) < 3*time.Second || i < 2; i++ {
		snap = cairn.SnapshotID(fmt.Sprint("s", i))
		_, err := p.(*lvm.Shares).CreateSnapshot(t.Context(), "r1", 1, snap)
		must(t, err)
	}
	must(t, os.WriteFile(filepath.Join(object.Root, "small"), []byte("new"), 0o600))
	_, err = p.(*lvm.Shares).CreateSnapshot(t.Context(), "r1", 1, "last")
	must(t, err)
	before := bytesRead(t)
	must(t, p.(*lvm.Shares).Send(t.Context(), "r1", drivers.SendSpec{Snapshot: "last", Base: snap, Version: archive.Version, Exchange: true}, io.Discard))
	if read := bytesRead(t) - before; read > size/4 {
		t.Errorf("%d bytes were read for a change of 3 bytes, next to an unchanged file of %d", read, size)
	}
	must(t, errors.Join(s.Close(p), s.unmountAndReset()))
}

// bytesRead returns the number of bytes that this process has read, including from the page cache.
func bytesRead(t *testing.T) (n int64) {
	data, err := os.ReadFile("/proc/self/io")
	must(t, err)
	_, err = fmt.Sscanf(string(data), "rchar: %d", &n)
	must(t, err)
	return n
}

// TestLabExchangeWithDirPool replicates shares to a dir pool and back.
func TestLabExchangeWithDirPool(t *testing.T) {
	for _, kind := range []string{"xfs", "ext4"} {
		t.Run(kind, func(t *testing.T) {
			other, err := dir.Open(t.Context(), dir.Config{Path: t.TempDir(), PoolID: "node-2/dir", Logger: slog.New(slog.DiscardHandler)})
			must(t, err)
			s := newLabShareStorage(t, kind)
			p, err := s.Open(t.Context(), nil)
			must(t, err)
			shares, files := p.(*lvm.Shares), drivertest.WithoutEdgeCases(mixedShareData{shareData{drivertest.Tree{Except: "lost+found"}, s}})
			drivertest.Exchange(t, files, shares, other, "a")
			drivertest.Exchange(t, files, other, shares, "b")
			must(t, errors.Join(s.Close(p), s.unmountAndReset(), other.Close()))
		})
	}
}

package backup

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/tool"
	"github.com/cairn-storage/cairn/internal/testkit/disktest"
)

// newClusterOnBtrfs returns a cluster whose repository is on a file system with checksums. toggle
// flips a bit of a file on the disk, so that reads fail with EIO, and returns a function for the repair.
func newClusterOnBtrfs(t *testing.T) (c *cluster, toggle func(file string) (undo func())) {
	const size = 128 << 20
	dir := t.TempDir()
	device := disktest.Device(t, dir, size)
	disktest.Run(t, "mkfs.btrfs", "-q", device)
	disk := disktest.Mount(t, "-o", "max_inline=0", device)
	c = newCluster(t, "docs")
	must(t, errors.Join(os.CopyFS(disk, os.DirFS(c.r.Location)), os.RemoveAll(c.r.Location), os.Symlink(disk, c.r.Location)))
	image, err := os.OpenFile(filepath.Join(dir, "image"), os.O_RDWR, 0)
	must(t, err)
	defer image.Close()
	blocks, err := unix.Mmap(int(image.Fd()), 0, size, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
	must(t, err)
	t.Cleanup(func() { must(t, unix.Munmap(blocks)) })
	return c, func(file string) func() {
		data, err := os.ReadFile(file)
		must(t, err)
		disktest.Run(t, "sync", "--file-system", file)
		offset := bytes.Index(blocks, data[:64])
		flip := func() {
			blocks[offset] ^= 1
			disktest.Run(t, "dd", "if="+file, "iflag=nocache", "count=0")
		}
		flip()
		if _, err := os.ReadFile(file); !errors.Is(err, unix.EIO) {
			t.Fatalf("read of the damaged file: %v", err)
		}
		return flip
	}
}

func TestNativeUnreadablePackStopsBackups(t *testing.T) {
	t.Parallel()
	for name, isRepaired := range map[string]bool{"the storage recovers": true, "the file is given up": false} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c, toggle := newClusterOnBtrfs(t)
			b := c.backUp("docs")
			undo := toggle(b.data)
			c.verify(cairn.VerifyData)
			c.expectCondition(filepath.Base(b.data) + " cannot be read (file 1 of 1): input/output error")
			c.expectRejection("could reuse its damaged file")
			if isRepaired {
				undo()
			} else {
				must(t, os.Remove(b.data))
			}
			if c.verify(cairn.VerifyStructure); !isRepaired {
				c.expectBackups(b.id + "!")
				b = c.backUp("docs")
				c.settle()
			}
			c.expectCondition("")
			must(t, c.restore("docs", b.id))
		})
	}
}

func TestNativeCheckFindsUnreadableMetadata(t *testing.T) {
	t.Parallel()
	c, toggle := newClusterOnBtrfs(t)
	b := c.backUp("docs")
	for file, isFound := range map[string]func(findings) bool{
		b.index:    func(f findings) bool { return f.isIndexWrong },
		b.snapshot: func(f findings) bool { return f.badSnapshot == b.id },
		b.tree:     func(f findings) bool { return len(f.corruptPacks) == 1 },
	} {
		undo := toggle(file)
		if f, err := c.r.findDamage(t.Context()); err != nil || !isFound(f) || !strings.HasSuffix(f.example, "input/output error") {
			t.Errorf("%s: findings %+v, %v", file, f, err)
		}
		undo()
	}
}

func TestNativeOutageConfirmsNoDamage(t *testing.T) {
	t.Parallel()
	c, toggle := newClusterOnBtrfs(t)
	b := c.backUp("docs")
	for _, outage := range []struct {
		name  string
		start func()
	}{
		{"that has ended", func() {}},
		{"of all packs", func() { toggle(b.data); toggle(b.tree) }},
		{"of the repository", func() { must(t, os.Remove(c.r.Location)) }},
	} {
		outage.start()
		if got := c.r.confirmUnreadable(t.Context(), storedFile{kindPack, filepath.Base(b.data)[:10]}); got != nil {
			t.Errorf("an outage %s: %v", outage.name, got)
		}
	}
}

func TestIOErrorOfRestoreRequestsVerification(t *testing.T) {
	t.Parallel()
	const line = "Load(<data/f43f6ee636>, 6291816, 0) returned error, retrying after 552.330144ms: ReadFull: read /mnt/data/f4/f43f: input/output error\n"
	c := newCluster(t, "docs")
	err := c.r.translateResticError(tool.NewExitError(tool.Cmd{Name: "restic"}, exitFatal, nil, []byte(line)))
	c.owner.store.reportRestore(t.Context(), c.r, "b", err)
	c.expectCondition("cannot be restored")
	c.settle()
	c.expectCondition("")
}

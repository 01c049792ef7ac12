package backup

import (
	"crypto/rand"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/internal/testkit/disktest"
)

func TestNativeRestoreFailsIfAttributesAreLost(t *testing.T) {
	btrfs, ext4 := disktest.Mount(t, disktest.Formatted(t, "btrfs")), disktest.Mount(t, disktest.Formatted(t, "ext4"))
	ramfs := disktest.Mount(t, "-t", "ramfs", "none")
	for name, c := range map[string]struct {
		target, attribute string
		size              int
		lacksDigest       bool // as in the backups of release 0.3.0
		want              error
		warnings          int
	}{
		"fits":                        {target: ext4, attribute: "user.stream", size: 100},
		"fits, old backup":            {target: btrfs, attribute: "user.stream", size: 10_000, lacksDigest: true},
		"too large":                   {target: ext4, attribute: "user.stream", size: 10_000, want: cairn.ErrPrecondition},
		"too large, old backup":       {target: ext4, attribute: "user.stream", size: 10_000, lacksDigest: true, want: cairn.ErrPrecondition},
		"not supported":               {target: ramfs, attribute: aclAttribute, size: 100, want: cairn.ErrPrecondition},
		"name is not UTF-8":           {target: ext4, attribute: "user.a=caf\xe9", size: 100},
		"unlistable name":             {target: ext4, attribute: "user.a=b", size: 100},
		"unlistable name, too large":  {target: ext4, attribute: "user.a=b", size: 10_000, want: cairn.ErrPrecondition},
		"unlistable name, old backup": {target: ext4, attribute: "user.a=b", size: 100, lacksDigest: true, warnings: 1},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			r, from, to := newRepository(t), filepath.Join(btrfs, name), filepath.Join(c.target, name+".restored")
			file := filepath.Join(from, "d\xe9", "private")
			must(t, errors.Join(os.MkdirAll(filepath.Dir(file), 0o700), os.Mkdir(to, 0o700), os.WriteFile(file, []byte("text"), 0o600)))
			must(t, errors.Join(unix.Setxattr(file, c.attribute, make([]byte, c.size), 0), unix.Setxattr(filepath.Dir(file), "user.empty", nil, 0)))
			b, err := r.SaveFiles(t.Context(), newTestBackupMetadata(21), from)
			must(t, err)
			if c.lacksDigest {
				b.attributes = ""
				b, err = r.runBackup(t.Context(), b, resticCmd{dir: from, args: []string{"."}})
				must(t, err)
			}
			warnings, err := r.RestoreTree(t.Context(), b.ID, to, nil)
			if !errors.Is(err, c.want) || len(warnings) != c.warnings || err != nil && !strings.Contains(err.Error(), "cannot store all extended attributes") {
				t.Errorf("got %v and the warnings %q, want %v and %d", err, warnings, c.want, c.warnings)
			}
		})
	}
}

func TestNativeDeletionFreesSpaceInFullRepository(t *testing.T) {
	const mib = 1 << 20
	r, dir, disk := newRepository(t), t.TempDir(), disktest.Mount(t, "-t", "tmpfs", "-o", "size=120m", "none")
	must(t, os.CopyFS(disk, os.DirFS(r.Location)))
	r.Location = disk
	write := func(path string, size int64) {
		data := make([]byte, size)
		_, _ = rand.Read(data) // rand.Read never fails.
		must(t, os.WriteFile(path, data, 0o600))
	}
	free := func() int64 {
		var st unix.Statfs_t
		must(t, unix.Statfs(disk, &st))
		return int64(st.Bavail) * st.Bsize
	}
	write(filepath.Join(dir, "archive"), 4*mib)
	write(filepath.Join(dir, "work"), 90*mib)
	oldest, err := r.SaveFiles(t.Context(), newTestBackupMetadata(21), dir)
	must(t, errors.Join(err, os.Remove(filepath.Join(dir, "work"))))
	newest, err := r.SaveFiles(t.Context(), newTestBackupMetadata(22), dir)
	must(t, err)
	write(filepath.Join(disk, "other"), free()-mib)
	if err := r.Delete(t.Context(), oldest.ID); err != nil || free() < 80*mib {
		t.Errorf("Delete() = %v, and %d MiB are free", err, free()/mib)
	}
	must(t, r.RestoreFiles(t.Context(), newest.ID, t.TempDir()))
}

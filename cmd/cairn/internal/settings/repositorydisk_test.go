package settings

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/internal/testkit/disktest"
)

func TestNativeRepositoryOnDiskOfPoolIsFound(t *testing.T) {
	first, second := disktest.Formatted(t, "ext4"), disktest.Formatted(t, "btrfs")
	ext4, btrfs, tmpfs := disktest.Mount(t, first), disktest.Mount(t, second), disktest.Mount(t, "-t", "tmpfs", "none")
	disktest.Run(t, "btrfs", "subvolume", "create", btrfs+"/backups")
	if err := errors.Join(os.Mkdir(ext4+"/bound", 0o700), os.Symlink(ext4, tmpfs+"/link")); err != nil {
		t.Fatal(err)
	}
	for name, test := range map[string]struct{ repository, pool, want string }{
		"another disk":    {btrfs, ext4, ""},
		"one file system": {ext4 + "/backups", ext4 + "/pool", "disk " + filepath.Base(first)},
		"a link":          {tmpfs + "/link/backups", ext4, "disk " + filepath.Base(first)},
		"a subvolume":     {disktest.Mount(t, "-o", "subvol=backups", second), btrfs, "disk " + filepath.Base(second)},
		"a bind mount":    {disktest.Mount(t, "--bind", ext4+"/bound"), ext4, ""},
		"no device":       {tmpfs, ext4, ""},
		"a volume group":  {ext4, "absent/thin", ""},
	} {
		got, err := findCommonDisk(test.repository, &cairn.Pool{Storage: cairn.PoolStorage{Location: test.pool}})
		if got != test.want || err != nil {
			t.Errorf("%s: got %q, %v; want %q", name, got, err, test.want)
		}
	}
}

func TestDisksBelowStackedDevices(t *testing.T) {
	sysfs := t.TempDir()
	var err error
	for _, dir := range []string{"sda/slaves", "sda/sda2", "sdb/slaves", "md0/slaves", "dm-0/slaves"} {
		err = errors.Join(err, os.MkdirAll(filepath.Join(sysfs, dir), 0o700))
	}
	for link, target := range map[string]string{"md0/slaves/sda2": "sda/sda2", "md0/slaves/sdb": "sdb", "dm-0/slaves/md0": "md0"} {
		err = errors.Join(err, os.Symlink("../../"+target, filepath.Join(sysfs, link)))
	}
	got, listErr := listDisksOfDevice(filepath.Join(sysfs, "dm-0"))
	if err := errors.Join(err, listErr); err != nil || !slices.Equal(got, []string{"disk sda", "disk sdb"}) {
		t.Errorf("got %q, %v", got, err)
	}
}

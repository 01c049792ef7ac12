package newpool

import (
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/cairn-storage/cairn/drivers/tool"
	"github.com/cairn-storage/cairn/internal/testkit/disktest"
)

func TestNativeFormattedDiskIsRecognized(t *testing.T) {
	for name, kind := range fileSystems() {
		t.Run(name, func(t *testing.T) {
			foreign, run := disktest.Mount(t, disktest.Formatted(t, name)), tool.NewMachine()
			if id, err := FormattedUUID(t.Context(), run, foreign); id != "" || err != nil {
				t.Errorf("a disk of the operator: got %q, %v", id, err)
			}
			expect(t, checkKernelSupport(name), "")
			expect(t, checkKernelSupport("no"+name), "kernel cannot mount it")
			device, other := disktest.Device(t, t.TempDir(), kind.minSize), disktest.Device(t, t.TempDir(), kind.minSize)
			want, err := Format(t.Context(), run, Disk{device, name})
			if err != nil {
				t.Fatal(err)
			}
			path, both := t.TempDir(), []string{other, device}
			expect(t, mountOneOf(t.Context(), run, nil, want, path), "no local disk")
			expect(t, mountOneOf(t.Context(), run, both[:1], want, path), "no local disk")
			expect(t, mountOneOf(t.Context(), run, both, want, path), "")
			if id, err := FormattedUUID(t.Context(), run, path); id != want || err != nil {
				t.Errorf("got %q, %v; want %q", id, err, want)
			}
			disktest.Run(t, "umount", "--lazy", path)
			disktest.Run(t, "dd", "if="+device, "of="+other, "bs=1M", "count=1", "conv=fsync")
			expect(t, mountOneOf(t.Context(), run, both, want, path), "copies of one disk")
		})
	}
}

func TestSearchOmitsVolumesAndPathsOfMultipathDisks(t *testing.T) {
	image := filepath.Join(createTree(t, map[string]string{"image": ""}), "image")
	class := createTree(t, map[string]string{
		"sda/holders/dm-0": "", "sda/sda1/holders/": "", "sdb/holders/dm-0": "", "dm-0/holders/": "", "sdc/holders/": "",
		"nbd0/": "", "zd0/": "", "loop0/loop/backing_file": image + "\n", "loop1/loop/backing_file": "/unreachable\n", "loop2/": "",
	})
	expect(t, os.Symlink("sda/sda1", filepath.Join(class, "sda1")), "")
	got, err := listMountableDevices(class, func() ([]string, error) {
		return []string{"/dev/sda", "/dev/sda1", "/dev/sdb", "/dev/sdc", "/dev/dm-0"}, nil
	})
	if want := []string{"/dev/dm-0", "/dev/loop0", "/dev/sdc"}; err != nil || !slices.Equal(got, want) {
		t.Errorf("got %v, %v; want %v", got, err, want)
	}
}

func TestDriverMustMatchFileSystem(t *testing.T) {
	for request, want := range map[[2]string]string{
		{"btrfs", ""}: "btrfs", {"btrfs", "btrfs"}: "btrfs", {"dir", "xfs"}: "xfs", {"dir", "ext4"}: "ext4",
		{"btrfs", "xfs"}: "", {"dir", ""}: "", {"dir", "vfat"}: "", {"lvm", "xfs"}: "",
	} {
		if got, err := NewDisk("/dev/sdb", request[0], request[1]); got.FileSystem != want || (err == nil) != (want != "") {
			t.Errorf("%q: got %+v, %v; want %q", request, got, err, want)
		}
	}
}

package diskimage

import (
	"os"
	"os/exec"
	"strings"
	"testing"
)

func TestTruncatedFileSystemIsDetected(t *testing.T) {
	const size = 320 << 20
	for name, line := range map[string]string{
		"ext2": "mkfs.ext2 -q -N 16 -b 1024 disk.raw", "ext4": "mkfs.ext4 -q -b 4096 disk.raw", "XFS": "mkfs.xfs -q disk.raw", "btrfs": "mkfs.btrfs -q disk.raw",
		"exFAT": "mkfs.exfat disk.raw", "NTFS": "mkntfs -FQq disk.raw", "ISO 9660": "genisoimage -quiet -o disk.raw source",
	} {
		t.Run(name, func(t *testing.T) {
			if _, err := exec.LookPath(strings.Fields(line)[0]); err != nil {
				t.Skip(err)
			}
			f := newFixture(t)
			path := f.writeFile("disk.raw", nil)
			f.must(os.Truncate(path, size))
			f.runCommand(line, nil)
			image, err := Open(t.Context(), path, Options{})
			f.must(err)
			image.Close()

			f.must(os.Truncate(path, image.Size-4096))
			want := strings.TrimRight(name, "24") + " file system describes"
			if _, err := Open(t.Context(), path, Options{}); err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("got %v, want a rejection with %q", err, want)
			}
			image, err = Open(t.Context(), path, Options{Format: Raw})
			f.must(err)
			defer image.Close()
			if len(image.Warnings) != 1 || !strings.Contains(image.Warnings[0], want) {
				t.Errorf("warnings with a declared format = %q, want one with %q", image.Warnings, want)
			}
		})
	}
}

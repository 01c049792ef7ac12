package mounts

import (
	"strings"
	"testing"
)

func TestParseMountinfo(t *testing.T) {
	text := `21 1 8:1 / / rw,relatime shared:1 - ext4 /dev/vda rw
30 21 0:30 / /tank/a\040b rw shared:3 - zfs tank/a rw,xattr,noacl
37 21 0:30 / /srv/share rw shared:3 - zfs tank/a rw,xattr,noacl
38 21 8:1 /srv/dir /mnt rw shared:3 - ext4 /dev/vda rw
39 21 0:44 / /mnt rw shared:3 - tmpfs tmpfs rw
40 21 253:4 / /sealed rw,nosuid,nodev - xfs /dev/mapper/data-r1 ro,norecovery
41 21 253:5 / /bound ro,nosuid,nodev - xfs /dev/mapper/data-r2 rw,nouuid
73 21 0:45 / /nameless rw,relatime - tmpfs  rw
` + "74 21 8:17 / /media/a\u00a0b rw - vfat /dev/sdb1 rw\n"
	got, err := Parse(text)
	if err != nil {
		t.Fatal(err)
	}
	for point, want := range map[string]Mount{
		"/tank/a b":  {30, Device{0, 30}, "/", "/tank/a b", "zfs", "tank/a", false},
		"/srv/share": {37, Device{0, 30}, "/", "/srv/share", "zfs", "tank/a", false},
		"/mnt":       {39, Device{0, 44}, "/", "/mnt", "tmpfs", "tmpfs", false},
		"/sealed":    {40, Device{253, 4}, "/", "/sealed", "xfs", "/dev/mapper/data-r1", true},
		"/bound":     {41, Device{253, 5}, "/", "/bound", "xfs", "/dev/mapper/data-r2", false},
		"/nameless":  {73, Device{0, 45}, "/", "/nameless", "tmpfs", "", false},

		"/media/a\u00a0b": {74, Device{8, 17}, "/", "/media/a\u00a0b", "vfat", "/dev/sdb1", false},
	} {
		if got[point] != want {
			t.Errorf("%s: %+v; want %+v", point, got[point], want)
		}
	}
	for _, bad := range []string{"x", "a 1 8:1 / / rw - ext4 /dev/vda rw", "1 1 8 / / rw - ext4 /dev/vda rw", "1 1 8:1 / / rw - ext4 /dev/vda", "1 1 8:1 / / rw"} {
		if got, err := Parse(bad); err == nil {
			t.Errorf("Parse of %q: %v; want an error", bad, got)
		}
	}
}

// FuzzParse checks that Parse either fails or returns at least one mount and at most one per line.
func FuzzParse(f *testing.F) {
	f.Add("29 1 253:0 / / rw,relatime shared:1 - ext4 /dev/root rw\n36 29 0:31 / /tank/a\\040b rw - zfs tank/a rw\n")
	f.Add("1 2 3:4 \\04 \\400 x - y z ro")
	f.Fuzz(func(t *testing.T, text string) {
		mounts, err := Parse(text)
		if err != nil {
			return
		}
		if lines := strings.Count(strings.TrimSpace(text), "\n") + 1; len(mounts) > lines || len(mounts) == 0 {
			t.Errorf("%d mounts of %d lines", len(mounts), lines)
		}
	})
}

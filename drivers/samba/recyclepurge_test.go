package samba

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn/drivers"
)

func TestPurgeRecycleBin(t *testing.T) {
	if os.Getuid() != 0 {
		t.Skip("needs root and smbd: apt-get install samba libnss-wrapper")
	}
	const fileSize, day = 1 << 20, 24 * time.Hour
	for name, test := range map[string]struct {
		age        time.Duration
		used, left int64
		diskSize   string // of a file system that enforces the share's size
	}{
		"recent":           {age: 6 * day, used: 90 * fileSize, left: 4},
		"expired":          {age: 8 * day},
		"almost full":      {used: 91*fileSize + fileSize/2, left: 2},
		"full":             {used: 100 * fileSize},
		"full and expired": {age: 8 * day, used: 91 * fileSize},
		"full file system": {diskSize: "5m", used: 100 * fileSize, left: 3},
		"outdated usage":   {diskSize: "100m", used: 100 * fileSize, left: 4},
		"full pool":        {diskSize: "5m", used: 5 * fileSize, left: 4},
	} {
		t.Run(name, func(t *testing.T) {
			check := func(err error) {
				t.Helper()
				if err != nil {
					t.Fatal(err)
				}
			}
			r := &recycler{size: 100 * fileSize, retention: 7 * day, used: func(drivers.ExportID) int64 { return test.used }}
			r.root, r.quota.size = t.TempDir(), r.size
			if test.diskSize != "" {
				check(unix.Mount("tmpfs", r.root, "tmpfs", 0, "size="+test.diskSize))
				defer func() { check(unix.Unmount(r.root, 0)) }()
				r.quota.size = 0
			}
			check(prepareRecycleBin(r.root, accessList{writers: []Account{{Name: "ann"}}}))
			dir, live := filepath.Join(r.root, binName, "ann", "plans"), filepath.Join(r.root, "live")
			check(os.Mkdir(dir, 0o700))
			for _, path := range []string{dir + "/a", dir + "/b", dir + "/c", dir + "/d", live} {
				check(os.WriteFile(path, make([]byte, fileSize), 0o600))
				check(os.Chtimes(path, time.Unix(0, 1), time.Unix(0, 1))) // Only the time of the deletion counts.
			}
			check(os.Symlink(r.root, filepath.Join(dir, "link")))
			for _, later := range []time.Duration{0, 2 * time.Hour} { // The usage is not measured again.
				check(r.purge(t.Context(), time.Now().Add(test.age+later)))
			}
			if left, _ := filepath.Glob(dir + "/?"); int64(len(left)) != test.left {
				t.Errorf("the bin has %q, want %d files", left, test.left)
			}
			for _, path := range []string{live, filepath.Dir(dir)} {
				_, err := os.Stat(path)
				check(err)
			}
		})
	}
}

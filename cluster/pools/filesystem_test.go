package pools

import (
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
)

func TestMissingPoolDirectoryHasItsParentsFileSystem(t *testing.T) {
	for name, c := range map[string]struct {
		path    string
		want    bool
		wantErr string
	}{
		"below a mount point":   {path: "/proc/cairn-pool", want: true},
		"on the system disk":    {path: "/cairn-pool-of-no-test/"},
		"parent is missing too": {path: "/proc/cairn-disk/pool", wantErr: "/proc/cairn-disk: no such file"},
	} {
		t.Run(name, func(t *testing.T) {
			got, err := isOnOwnFileSystem(c.path)
			if got != c.want || (err == nil) != (c.wantErr == "") || err != nil && !strings.Contains(err.Error(), c.wantErr) {
				t.Errorf("isOnOwnFileSystem(%q) = %t, %v; want %t, %q", c.path, got, err, c.want, c.wantErr)
			}
		})
	}
}

// /proc stands for a disk, and /proc/self for a directory on a file system other than the root's.
func TestReplacementMustBeMountedLikeTheOldDisk(t *testing.T) {
	for name, test := range map[string]struct {
		old, next  string
		isAccepted bool
	}{
		"mounted again":             {"/proc", "/proc", true},
		"empty mount point":         {"/proc", "/proc/self", false},
		"directory on another disk": {"/proc/self", "/proc/self", true},
	} {
		t.Run(name, func(t *testing.T) {
			p := &Pool{dataDir: t.TempDir(), Config: Config{Name: "data", Path: test.next}}
			mustSucceed(t, recordPoolUsed(p.dataDir, Config{Name: "data", Path: test.old}))
			if err := p.checkMounted(); (err == nil) != test.isAccepted {
				t.Errorf("got %v, want it accepted: %t", err, test.isAccepted)
			}
		})
	}
}

func TestRejoinedNodeRejectsAnEmptyMountPoint(t *testing.T) {
	const huge, onSystemDisk = 1 << 60, "/cairn-pool-of-no-test"
	formatted := cairn.Pool{Total: 1, Storage: cairn.PoolStorage{UUID: "b1946ac9"}}
	for name, test := range map[string]struct {
		former        cairn.Pool
		path, wantErr string
	}{
		"larger than the system disk":   {cairn.Pool{Total: huge}, onSystemDisk, "is on the system disk"},
		"was on the system disk":        {cairn.Pool{Total: 1 << 20}, onSystemDisk, ""},
		"smaller disk is mounted":       {cairn.Pool{Total: huge}, "/proc", ""},
		"directory on a smaller disk":   {cairn.Pool{Total: huge}, "/proc/self", ""},
		"formatted, and mounted again":  {formatted, "/proc", ""},
		"formatted, on a parent's disk": {formatted, "/proc/self", "nothing is mounted"},
		"driver without a mounted path": {cairn.Pool{Total: huge}, "", ""},
	} {
		t.Run(name, func(t *testing.T) {
			err := earlierUse{former: &test.former}.checkMounted(test.path)
			if (err == nil) != (test.wantErr == "") || err != nil && !strings.Contains(err.Error(), test.wantErr) {
				t.Errorf("got %v, want %q", err, test.wantErr)
			}
		})
	}
}

package pools

import (
	"log/slog"
	"os"
	"path/filepath"
	"slices"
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
			mustSucceed(t, (&Pool{dataDir: p.dataDir, Config: Config{Name: "data", Path: test.old}}).recordUse())
			if err := p.checkMounted(); (err == nil) != test.isAccepted {
				t.Errorf("got %v, want it accepted: %t", err, test.isAccepted)
			}
		})
	}
}

func TestFailedWriteRetainsTheOldMarkerFile(t *testing.T) {
	p := &Pool{dataDir: t.TempDir(), Config: Config{Name: "data", Path: "/proc/self"}}
	mustSucceed(t, p.recordUse())
	temporary := filepath.Join(p.dataDir, "pools", ".data.tmp")
	mustSucceed(t, os.Symlink("/dev/full", temporary))
	if names, err := ListOpenedBefore(p.dataDir); err != nil || !slices.Equal(names, []string{"data"}) {
		t.Errorf("pools = %q, %v; want only data", names, err)
	}
	var log strings.Builder
	p.Config.Path, p.Config.Logger = "/proc", slog.New(slog.NewTextHandler(&log, nil))
	mustSucceed(t, p.recordUse())
	if !strings.Contains(log.String(), "no space left") {
		t.Errorf("log = %q, want the failed write", &log)
	}
	if mount, err := readEarlierMount(p.dataDir, "data"); err != nil || mount != cairn.MountParent {
		t.Errorf("marker file says %q, %v; want %q", mount, err, cairn.MountParent)
	}
}

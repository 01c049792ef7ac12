//go:build lab

// Package labdisk provides in-memory disks for lab tests, which avoid the cost of emulated I/O.
package labdisk

import (
	"os"
	"path/filepath"
	"testing"
)

// New creates a zero-filled file of the given size for a zpool or a loop device, and returns its
// path. The file and its private directory are removed when the test ends, so a zpool on it must be
// destroyed first. The file retains every write, so a test cannot detect a missing flush of the
// disk's cache.
func New(t testing.TB, size int64) string {
	t.Helper()
	dir, err := os.MkdirTemp("/dev/shm", "disk")
	if err != nil {
		t.Fatalf("disk: %v", err)
	}
	t.Cleanup(func() {
		if err := os.RemoveAll(dir); err != nil {
			t.Errorf("disk: %v", err)
		}
	})
	disk := filepath.Join(dir, "disk")
	if err := os.WriteFile(disk, nil, 0o600); err != nil {
		t.Fatalf("disk: %v", err)
	}
	if err := os.Truncate(disk, size); err != nil {
		t.Fatalf("disk: %v", err)
	}
	return disk
}

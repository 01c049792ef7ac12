package volume

import (
	"os"
	"path/filepath"
	"sync"
	"testing"

	"github.com/cairn-storage/cairn/internal/block/blockfile"
)

// A system call with a bare descriptor could reach another file that has reused its number. Only
// the race detector notices that reliably.
func TestFileMayBeClosedDuringUse(t *testing.T) {
	for name, use := range map[string]func(*Store) error{
		"sync":        func(s *Store) error { return s.File.SyncData() },
		"zero":        func(s *Store) error { return s.File.Zero(0, 4096, true, false) },
		"drop cache":  (*Store).DropCache,
		"direct read": func(s *Store) error { return s.ReadDisk(make([]byte, 4096), 0) },
		"cached read": func(s *Store) error { s.TryRead(make([]byte, 4096), 0); return nil },
		"is lost":     func(s *Store) error { isLost(s.File); return nil },
		"file ID":     func(s *Store) error { _, err := s.File.FileID(); return err },
		"cache ID":    func(s *Store) error { _, err := s.File.CacheID(); return err },
	} {
		t.Run(name, func(t *testing.T) {
			path := filepath.Join(t.TempDir(), "disk")
			must(t, os.WriteFile(path, make([]byte, 4096), 0o600))
			for range 200 {
				device, err := blockfile.OpenDevice(path, false)
				must(t, err)
				s := &Store{Snapshotted: blockfile.Snapshotted{Device: device}}
				must(t, use(s))
				var user sync.WaitGroup
				user.Go(func() { _ = use(s) }) // It fails if Close comes first.
				user.Go(func() { _ = device.Close() })
				user.Wait()
			}
		})
	}
}

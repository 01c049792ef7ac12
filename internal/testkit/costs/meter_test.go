package costs

import (
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"
)

func TestOnlyCallsOfTheHostsWriteAreNotSuspended(t *testing.T) {
	for name, test := range map[string]struct {
		object string
		call   uint32
		length uint64
		want   bool
	}{
		"record of the log":      {"mirror-log-r1", unix.SYS_PWRITE64, 8 << 10, true},
		"extension of the log":   {"mirror-log-r1", unix.SYS_PWRITE64, 128 << 10, true},
		"read of the log":        {"mirror-log-r1", unix.SYS_PREAD64, 8 << 10, false},
		"page of stamps":         {"mirror-r1", unix.SYS_PWRITE64, 4 << 10, true},
		"sync of stamps":         {"mirror-r1", unix.SYS_FDATASYNC, 0, true},
		"stamps of a new mirror": {"mirror-r1", unix.SYS_PWRITE64, 128 << 10, false},
		"checksums":              {"mirror-sums-r1", unix.SYS_PWRITE64, 4 << 10, false},
		"sync of data":           {"r1", unix.SYS_FDATASYNC, 0, false},
	} {
		t.Run(name, func(t *testing.T) {
			dir := filepath.Join(t.TempDir(), "pool", test.object)
			if err := os.MkdirAll(dir, 0o700); err != nil {
				t.Fatal(err)
			}
			file, err := os.Create(filepath.Join(dir, "data"))
			if err != nil {
				t.Fatal(err)
			}
			defer file.Close()
			n := &notification{thread: uint32(os.Getpid()), call: test.call, args: [6]uint64{0: uint64(file.Fd()), 2: test.length}}
			if got := mayServeProbe(n); got != test.want {
				t.Errorf("mayServeProbe = %v, want %v", got, test.want)
			}
		})
	}
}

package suite

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// memoryGroup is a cgroup that limits the memory of its processes, including their page cache.
type memoryGroup struct {
	limitFile string
	launcher  string // shell script that runs its arguments in the group
}

func createMemoryGroup(b *testing.B) *memoryGroup {
	b.Helper()
	own, err := os.ReadFile("/proc/self/cgroup")
	mustSucceed(b, err)
	var parent, limitFile string
	for line := range strings.SplitSeq(string(own), "\n") {
		if _, path, isV1 := strings.Cut(line, ":memory:"); isV1 {
			parent, limitFile = "memory"+path, "memory.limit_in_bytes"
			break
		}
		if path, isV2 := strings.CutPrefix(line, "0::"); isV2 {
			// A group that has processes cannot pass a controller on, so create a sibling.
			parent, limitFile = filepath.Dir(path), "memory.max"
		}
	}
	dir, err := os.MkdirTemp(filepath.Join("/sys/fs/cgroup", parent), "cairn-bench-")
	mustSucceed(b, err)
	b.Cleanup(func() { mustSucceed(b, os.Remove(dir)) })
	g := &memoryGroup{limitFile: filepath.Join(dir, limitFile), launcher: filepath.Join(b.TempDir(), "launcher")}
	mustSucceed(b, os.WriteFile(g.launcher, fmt.Appendf(nil, `echo $$ >'%s/cgroup.procs' && exec "$@"`, dir), 0o600))
	return g
}

func (g *memoryGroup) setLimit(b *testing.B, sizeMiB int) {
	b.Helper()
	if err := os.WriteFile(g.limitFile, fmt.Append(nil, sizeMiB*mib), 0o600); err != nil {
		b.Fatalf("memory limit: %v; if the servers need more, raise CAIRN_BENCH_MEMORY_MIB", err)
	}
}

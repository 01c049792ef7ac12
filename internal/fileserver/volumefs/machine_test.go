package volumefs

import (
	"strings"
	"testing"
	"testing/fstest"
)

func TestTightMemoryLimitOfCgroupV1IsRejected(t *testing.T) {
	const version1 = "5:devices:/\n4:memory:/cairn\n0::/\n"
	for name, test := range map[string]struct{ groups, dir, limit, rejection string }{
		"version 2":    {"0::/cairn\n", "cairn/", "419430400", ""},
		"no limit":     {version1, "cairn/", "9223372036854771712", ""},
		"half of all":  {version1, "cairn/", "4294967296", ""},
		"tight":        {version1, "cairn/", "419430400", "limits its server to 400MiB"},
		"in container": {version1, "", "419430400", "limits its server to 400MiB"},
		"unreadable":   {version1, "cairn/", "?", "memory limit"},
	} {
		t.Run(name, func(t *testing.T) {
			err := checkMemoryLimit(fstest.MapFS{
				"proc/self/cgroup": {Data: []byte(test.groups)},
				"sys/fs/cgroup/memory/" + test.dir + "memory.stat": {Data: []byte("cache 0\nhierarchical_memory_limit " + test.limit + "\ntotal_cache 0\n")},
			}, 8<<30)
			if (err == nil) != (test.rejection == "") || err != nil && !strings.Contains(err.Error(), test.rejection) {
				t.Errorf("got %v, want %q", err, test.rejection)
			}
		})
	}
}

package nfs

import (
	"strings"
	"testing"
)

// FuzzExportfs checks that parseExportfs returns only paths below the root, and that a parsed table
// has no diff with itself.
func FuzzExportfs(f *testing.F) {
	f.Add("/cairn/a  10.0.0.0/8(sync,wdelay,fsid=1,rw)\n/srv  *(ro)\n/cairn/a  fd00::/64(ro)\n")
	f.Add("/cairn/a b(c\n")
	f.Fuzz(func(t *testing.T, out string) {
		table, err := parseExportfs([]byte(out), "/cairn")
		if err != nil {
			return
		}
		for g := range table {
			if !strings.HasPrefix(g.path, "/cairn/") {
				t.Errorf("parseExportfs returned %q, which is not below the root", g.path)
			}
		}
		if list := diffTables(table, table); len(list) != 0 {
			t.Errorf("diff of a table with itself = %v, want none", list)
		}
	})
}

package main

import (
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

func loadRepository(t *testing.T) *tree {
	t.Helper()
	if _, err := os.Stat("../../.git"); err != nil {
		t.Skipf("not a clone: %v", err)
	}
	tree, err := loadTree("../..")
	if err != nil {
		t.Fatal(err)
	}
	return tree
}

func TestChangesMakeUnitsDue(t *testing.T) {
	before := loadRepository(t)
	watched := slices.DeleteFunc(suites(before), func(s suite) bool {
		return !slices.Contains([]string{"openstack", "sweep/drivers/zfs", "lab/drivers/zfs"}, s.name)
	})
	const all, zfs = "openstack sweep/drivers/zfs lab/drivers/zfs", "sweep/drivers/zfs lab/drivers/zfs"
	for name, c := range map[string]struct{ file, want string }{
		"a document":             {"drivers/zfs/DESIGN.md", ""},
		"a document that is run": {"docs/openstack.md", "openstack"},
		"a new file":             {"drivers/zfs/new.go", all},
		"a test":                 {"drivers/zfs/sim_test.go", zfs},
		"an import":              {"drivers/tool/tool.go", all},
		"the root package":       {"share.go", all},
		"the test of an import":  {"drivers/tool/tool_test.go", ""},
		"the import of a test":   {"deploy/lab/labdisk/new.go", zfs},
		"an embedded file":       {"console/web/new.js", "openstack"},
		"the lab":                {"deploy/lab/init", "lab/drivers/zfs"},
		"a dependency":           {"go.mod", all},
	} {
		t.Run(name, func(t *testing.T) {
			after := &tree{files: maps.Clone(before.files), packages: before.packages}
			after.files[c.file] = "changed"
			var due []string
			for _, s := range watched {
				if before.digest(s.paths) != after.digest(s.paths) {
					due = append(due, s.name)
				}
			}
			if got := strings.Join(due, " "); got != c.want {
				t.Errorf("due: %q, want %q", got, c.want)
			}
		})
	}
}

// TestChecksMatchRepository fails if a rename leaves a check without its input or its target.
func TestChecksMatchRepository(t *testing.T) {
	tree := loadRepository(t)
	for _, s := range suites(tree) {
		for _, path := range s.paths {
			if _, err := os.Stat(filepath.Join("../..", path)); err != nil {
				t.Errorf("%s: %v", s.name, err)
			}
		}
	}
	makefile, err := os.ReadFile("../../Makefile")
	if err != nil {
		t.Fatal(err)
	}
	wanted := []string{"= " + sweepPattern + "\n"}
	for _, c := range slices.Concat(gateChecks(tree), unitChecks(tree)) {
		for _, arg := range c.args {
			if !strings.HasPrefix(arg, "-") && !strings.Contains(arg, "=") {
				wanted = append(wanted, "\n"+arg+":")
			}
		}
	}
	for _, text := range wanted {
		if !strings.Contains(string(makefile), text) {
			t.Errorf("the Makefile lacks %q", text)
		}
	}
}

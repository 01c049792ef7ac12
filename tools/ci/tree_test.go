package main

import (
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
	tree := loadRepository(t)
	watched := slices.DeleteFunc(suites(tree), func(s suite) bool {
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
		"the arguments":          {"tools/ci/checks.go", all},
		"a dependency":           {"go.mod", all},
	} {
		t.Run(name, func(t *testing.T) {
			var due []string
			for _, s := range watched {
				if tree.matchInputs(s)(c.file) {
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
		for _, path := range slices.Concat(s.own, s.packages, s.uses) {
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

func TestOwnFilesExcludeImports(t *testing.T) {
	tree := loadRepository(t)
	for file, want := range map[string]string{
		"drivers/zfs/zfs.go":         "race/pools sweep/drivers/zfs lab/drivers/zfs lab-sweep/drivers/zfs",
		"drivers/zfs/DESIGN.md":      "",
		"internal/block/mirror/a.go": "histories",
		"fsm/new.go":                 "race/cluster",
		"Makefile":                   "",
	} {
		var owners []string
		for _, s := range suites(tree) {
			if tree.matchOwn(s)(file) {
				owners = append(owners, s.name)
			}
		}
		if got := strings.Join(owners, " "); got != want {
			t.Errorf("%s: belongs to %q, want %q", file, got, want)
		}
	}
}

// TestDivisionForgetsNoTest compares the checks with what `make race` and `make system` select.
func TestDivisionForgetsNoTest(t *testing.T) {
	tree := loadRepository(t)
	for name, recipe := range map[string]string{
		"race": `go list -f '{{if or .TestGoFiles .XTestGoFiles}}{{.ImportPath}}/{{end}}' $(UNIT) | sed "s|^$$(go list -m)|.|" | ` +
			`grep -vx ./chaos/virtual/; grep -ohP '^func \K(?!TestMain\b)(Test|Example|Fuzz)\w*' chaos/virtual/*_test.go`,
		"system": `go list -f '{{range .TestGoFiles}}{{$$.Dir}}/{{println .}}{{end}}{{range .XTestGoFiles}}{{$$.Dir}}/{{println .}}{{end}}' ./systemtest/... | ` +
			`grep . | xargs -d '\n' grep -ohP '^func \K(?!TestMain\b)(Test|Example|Fuzz)\w*'`,
	} {
		t.Run(name, func(t *testing.T) {
			t.Setenv("MAKEFLAGS", "")
			out, err := commandOutput("../..", "make", "-s", "--eval", "selected: ; "+recipe, "selected")
			if err != nil {
				t.Fatal(err)
			}
			surplus := map[string]int{}
			for item := range strings.FieldsSeq(string(out)) {
				surplus[filepath.Clean(item)] = -1
			}
			for _, c := range slices.Concat(gateChecks(tree), unitChecks(tree)) {
				if _, list, ok := strings.Cut(c.args[len(c.args)-1], "="); ok && isAtOrUnder(c.name, name) {
					for item := range strings.FieldsSeq(strings.ReplaceAll(list, "|", " ")) {
						surplus[filepath.Clean(item)]++
					}
				}
			}
			for item, n := range surplus {
				if n != 0 {
					t.Errorf("%s: the checks run it %+d times, compared with make", item, n)
				}
			}
		})
	}
}

func TestCoreMustExist(t *testing.T) {
	tree := loadRepository(t)
	if err := checkCore(tree); err != nil {
		t.Fatal(err)
	}
	delete(tree.packages, corePackages()[0])
	tree.packages["systemtest"].tests = coreSystemTests()[1:]
	for _, name := range []string{corePackages()[0], coreSystemTests()[0]} {
		if err := checkCore(tree); err == nil || !strings.Contains(err.Error(), name) {
			t.Errorf("got %v, want an error about %s", err, name)
		}
	}
}

func TestSkipsMatchDividedChecks(t *testing.T) {
	skips, err := readSkipList("../../.ci/skips")
	if err != nil {
		t.Fatal(err)
	}
	for name, skip := range map[string]result{
		raceCheck("chaos", nil).name: {"cairn/chaos/bugs", "TestRepro", skipped, "run make bugs"},
		systemCheck("2", nil).name:   {"cairn/systemtest", "TestFailpoints", skipped, "run make failpoints"},
	} {
		if err := skips.check(name, results{skip}); err != nil {
			t.Error(err)
		}
	}
}

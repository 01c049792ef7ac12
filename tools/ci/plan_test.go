package main

import (
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

func newFakeRepository() *tree {
	t := &tree{files: snapshot{}, packages: map[string]*goPackage{
		"drivers/tool": {tests: []string{"TestRun"}},
		"drivers/zfs":  {imports: []string{"drivers/tool"}, tests: []string{"TestCrashSweep"}, labTests: []string{"TestLabAdoptAndRelease"}},
		"drivers/sim":  {labTests: []string{"TestLabRecordZFS"}},
		"usage":        {testImports: []string{"drivers/sim"}, tests: []string{"TestUsage"}},
		"cmd/cairn":    {imports: []string{"drivers/zfs", "usage"}},
	}}
	for _, file := range []string{"go.mod", "drivers/tool/tool.go", "drivers/zfs/zfs.go", "drivers/zfs/DESIGN.md", "drivers/zfs/testdata/a.txt", "drivers/sim/sim.go"} {
		t.files[file] = "1"
	}
	return t
}

func TestPlanSelectsAffectedChecks(t *testing.T) {
	const (
		servers   = "upgrade-2a9d78e full all; upgrade-d41cd92 full all"
		zfs       = "lab full ./drivers/zfs; race full ./drivers/zfs; sweep full ./drivers/zfs"
		labSample = "lab sample ./drivers/zfs:TestLabAdoptAndRelease,TestLabTuning"
	)
	for name, test := range map[string]struct{ file, want string }{
		"nothing":        {"", ""},
		"a document":     {"drivers/zfs/DESIGN.md", ""},
		"a driver":       {"drivers/zfs/zfs.go", "chaos full all; " + zfs + "; " + servers},
		"a deleted file": {"drivers/zfs/gone.go", "chaos full all; " + zfs + "; " + servers},
		"test data":      {"drivers/zfs/testdata/a.txt", zfs},
		"a test's import": {
			"drivers/sim/sim.go", "race full ./usage",
		},
		"an import": {
			"drivers/tool/tool.go",
			"chaos full all; " + labSample + "; race full ./drivers/tool; race full ./drivers/zfs; sweep sample ./drivers/zfs; " + servers,
		},
		"a dependency": {
			"go.mod",
			"chaos full all; " + labSample + "; race full ./drivers/tool; race full ./drivers/zfs; race full ./usage; sweep sample ./drivers/zfs; " +
				servers + "; virtual sample all",
		},
		"the packaging": {"deploy/packages/build", "packages full all"},
	} {
		t.Run(name, func(t *testing.T) {
			tree := newFakeRepository()
			base := maps.Clone(tree.files)
			if test.file != "" {
				base[test.file] = "0"
			}
			lines := strings.Split(strings.TrimSpace(newPlan(tree, tree.diffAgainstSnapshot(base)).String()), "\n")
			if got := strings.Join(lines[len(mandatorySteps()):], "; "); got != test.want {
				t.Errorf("got  %s\nwant %s", got, test.want)
			}
		})
	}
}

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

// TestPlanForFullChangeFitsBudget plans this repository as if every file had changed. The plan must
// fit the time limit, include every budgeted step, and be deterministic.
func TestPlanForFullChangeFitsBudget(t *testing.T) {
	tree := loadRepository(t)
	p := newPlan(tree, tree.diffAgainstSnapshot(nil))
	cost := mandatoryCost
	for _, j := range p.jobs {
		switch {
		case j.depth == omitted && j.step == "race":
			t.Errorf("the race step's budget does not cover %s", j.dir)
		case j.depth == omitted:
			if !strings.Contains(strings.SplitAfter(p.explain(), "test-all")[1], j.makefileArgument(full)) {
				t.Errorf("%s %s is omitted silently", j.step, j.makefileArgument(full))
			}
		case j.depth == full:
			cost += max(j.sampleCost, j.fullCost)
		default:
			cost += j.sampleCost
		}
	}
	if cost > 56*60 {
		t.Errorf("the plan takes %d s", cost)
	}
	for step := range timeBudgetsByStep() {
		if !strings.Contains(p.String(), "\n"+step+" ") {
			t.Errorf("step %s is not selected", step)
		}
	}
	if again := newPlan(tree, tree.diffAgainstSnapshot(nil)); again.String() != p.String() {
		t.Errorf("two plans of one tree differ:\n%s\n%s", p, again)
	}
}

// TestChecksReferToExistingTestsAndPaths fails if a rename leaves a check with a test or path that
// no longer exists.
func TestChecksReferToExistingTestsAndPaths(t *testing.T) {
	tree := loadRepository(t)
	for _, c := range allChecks(tree) {
		for _, name := range c.sampleTests {
			if !slices.Contains(tree.packages[c.dir].labTests, name) {
				t.Errorf("%s has no lab test %s", c.dir, name)
			}
		}
		for _, path := range slices.Concat(c.paths, c.roots) {
			if _, err := os.Stat(filepath.Join("../..", path)); err != nil {
				t.Errorf("step %s: %v", c.step, err)
			}
		}
	}
}

func TestDamagedSnapshotIsAnError(t *testing.T) {
	file := filepath.Join(t.TempDir(), "passed")
	if base, err := readSnapshot(file); base != nil || err != nil {
		t.Errorf("missing snapshot file: %v, %v", base, err)
	}
	if err := os.WriteFile(file, []byte(`{"go.mod":`), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := readSnapshot(file); err == nil {
		t.Error("a truncated snapshot file was accepted")
	}
}

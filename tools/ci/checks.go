package main

import (
	"cmp"
	"maps"
	"slices"
	"strings"
)

// All costs are estimates, in seconds of wall time on two processors. docs/testing.md has the same
// budget.
const (
	mandatoryCost = 1150 // cost of the steps that always run, including a full compilation
	budget        = 2150 // total cost allowed for the selected steps
)

// mandatorySteps lists the steps that run for every change.
func mandatorySteps() []string { return []string{"lint", "test", "native", "system", "demo"} }

// stepBudgets divides the budget among the steps, so that each of them runs even if everything has
// changed. A step that is not listed runs only in the time that the others leave.
func stepBudgets() map[string]int {
	return map[string]int{
		"race": 1050, "sweep": 120, "lab": 360, "virtual": 100, "chaos": 180, "failpoints": 105,
		"upgrade-d41cd92": 115, "upgrade-2a9d78e": 110,
	}
}

// A check is one step for one package, or a step that tests the whole server.
type check struct {
	step string
	dir  string // the package; "" if the step is not divided by package
	// paths lists files and directories, in addition to the package, whose changes count as direct
	// changes to the check.
	paths []string
	// roots are the packages that the check compiles. A change to their code or imports selects the
	// check at sample depth.
	roots []string

	sampleCost  int
	fullCost    int      // 0 if the check has only one depth
	sampleTests []string // lab tests to run at sample depth; nil means all
}

const server = "cmd/cairn"

// allChecks lists every check that a plan can select.
func allChecks(t *tree) []check {
	checks := []check{
		{step: "upgrade-d41cd92", sampleCost: 115, roots: []string{server}, paths: []string{"systemtest/upgrade_test.go"}},
		{step: "upgrade-2a9d78e", sampleCost: 110, roots: []string{server}, paths: []string{"systemtest/upgrade_test.go"}},
		{step: "chaos", sampleCost: 180, roots: []string{server}},
		{step: "virtual", sampleCost: 100, fullCost: 320, roots: t.testRoots("chaos/virtual"), paths: []string{"chaos/virtual", "cluster", "failover"}},
		{step: "failpoints", sampleCost: 105, paths: []string{
			"actors", "cluster", "chaos/failpoint",
			"systemtest/failpoint_test.go", "systemtest/failpointbackup_test.go", "systemtest/failpointlife_test.go",
		}},
		{step: "bugs", sampleCost: 420, paths: []string{"chaos/bugs"}},
		{step: "smbtorture", sampleCost: 180, paths: []string{"drivers/samba"}},
		{step: "packages", sampleCost: 600, paths: []string{"deploy/packages"}},
		{step: "bench", sampleCost: 420, paths: []string{"bench", "cluster/consensus", "cluster/raftlog"}},
	}
	for _, dir := range slices.Sorted(maps.Keys(t.packages)) {
		p := t.packages[dir]
		add := func(step string, c check) {
			c.step, c.dir, c.roots = step, dir, append(t.testRoots(dir), c.roots...)
			checks = append(checks, c)
		}
		// This condition matches UNIT in the Makefile.
		if len(p.tests) > 0 && !isAtOrUnder(dir, "systemtest") && dir != "drivers/samba" {
			add("race", check{sampleCost: raceCost(dir)})
		}
		if isAtOrUnder(dir, "actors", "drivers") && slices.ContainsFunc(p.tests, isSweepTest) {
			full := sweepCost(dir)
			add("sweep", check{sampleCost: 3 + full/8, fullCost: 3 + full})
		}
		if slices.ContainsFunc(p.labTests, func(name string) bool { return !strings.HasPrefix(name, "TestLabRecord") }) {
			add("lab", labCheck(dir))
		}
	}
	return checks
}

// testRoots returns the package and the packages that its tests import.
func (t *tree) testRoots(dir string) []string {
	roots := []string{dir}
	if p := t.packages[dir]; p != nil {
		roots = append(roots, p.testImports...)
	}
	return roots
}

func isSweepTest(test string) bool {
	return strings.Contains(test, "Crash") || strings.Contains(test, "FullDiskSweep")
}

// raceCost estimates the seconds that a package's tests take with the race detector, including
// compilation.
func raceCost(dir string) int {
	return 5 + map[string]int{
		"actors/replica": 100, "fsm": 60, "drivers/lvm": 60, "drivers/btrfs": 50, "drivers/dir": 45, "cluster": 40,
		"chaos/virtual": 35, "cmd/cairn/cli": 30, "rpc/server": 25, "drivers/webdav": 20, "failover": 20, "cmd/cairn/node": 15,
		"barrier": 15, "cluster/raftlog": 15, "drivers/sim": 12, "drivers/drivertest": 10, "replication": 10,
		"cluster/consensus": 10, "drivers/zfs": 8, "cmd/cairn/internal/admission": 8, "cmd/cairn/internal/diskimage": 8,
	}[dir]
}

func sweepCost(dir string) int {
	return cmp.Or(map[string]int{"drivers/lvm": 200, "drivers/btrfs": 180, "drivers/dir": 140, "actors/replica": 150, "drivers/zfs": 40}[dir], 5)
}

// labCheck returns the costs and the fixed sample of a package's lab tests. The costs assume three
// concurrent guests.
func labCheck(dir string) check {
	c, ok := map[string]check{
		"actors/replica":    {sampleCost: 20, fullCost: 60, sampleTests: []string{"TestLabCopyOfShare"}},
		"deploy/lab":        {sampleCost: 60, fullCost: 600, sampleTests: []string{"TestLabManage"}, roots: []string{server}},
		"deploy/lab/netlab": {sampleCost: 20, fullCost: 120, sampleTests: []string{"TestLabPartition"}},
		"drivers/dir":       {sampleCost: 25, fullCost: 180, sampleTests: []string{"TestLabQuota"}},
		"drivers/ganesha":   {sampleCost: 30, fullCost: 240, sampleTests: []string{"TestLabOpenFiles"}},
		"drivers/lio":       {sampleCost: 35, fullCost: 360, sampleTests: []string{"TestLabConformance", "TestLabKernelInitiator"}},
		"drivers/lvm":       {sampleCost: 50, fullCost: 480, sampleTests: []string{"TestLabRequirements"}},
		"drivers/nfs":       {sampleCost: 50, fullCost: 480, sampleTests: []string{"TestLabServe"}},
		"drivers/zfs":       {sampleCost: 70, fullCost: 720, sampleTests: []string{"TestLabAdoptAndRelease", "TestLabTuning"}},
	}[dir]
	if !ok {
		c.sampleCost = 120
	}
	return c
}

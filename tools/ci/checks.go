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
	budget        = 2185 // seconds allowed for all selected CI steps together
)

// mandatorySteps lists the steps that run for every change.
func mandatorySteps() []string { return []string{"lint", "test", "native", "system", "demo"} }

// timeBudgetsByStep returns each CI step's share of the time budget, in seconds, so that every
// listed step runs even if everything has changed. An unlisted step runs only in the time left
// over.
func timeBudgetsByStep() map[string]int {
	return map[string]int{
		"race": 1165, "sweep": 55, "lab": 165, "virtual": 100, "chaos": 180, "failpoints": 105,
		"upgrade-d41cd92": 105, "upgrade-2a9d78e": 100, "openstack": 215,
	}
}

// A check is the unit that CI can select: one CI step, such as the race tests, for one package or
// for the whole server.
type check struct {
	step string
	dir  string // directory of the package to test; "" if the CI step is not divided by package
	// paths lists extra files and directories to watch. A change to one of them selects the check,
	// as a change to the package itself does.
	paths []string
	// roots are the packages that the check compiles. A change to their code or imports selects the
	// check's short (sample) run.
	roots []string

	sampleCost  int
	fullCost    int      // estimated seconds for the full run; 0 if it is the same as the short run
	sampleTests []string // names of the VM tests to include in the short run; nil means all
}

const server = "cmd/cairn"

// allChecks lists every check that a plan can select.
func allChecks(t *tree) []check {
	checks := []check{
		{step: "upgrade-d41cd92", sampleCost: 105, roots: []string{server}, paths: []string{"systemtest/upgrade_test.go"}},
		{step: "upgrade-2a9d78e", sampleCost: 100, roots: []string{server}, paths: []string{"systemtest/upgrade_test.go"}},
		{step: "chaos", sampleCost: 180, roots: []string{server}},
		{step: "virtual", sampleCost: 100, fullCost: 320, roots: t.packageAndTestImports("chaos/virtual"), paths: []string{"chaos/virtual", "cluster", "failover"}},
		{step: "failpoints", sampleCost: 105, paths: []string{
			"actors", "cluster", "internal/shareserver", "chaos/failpoint",
			"systemtest/failpoint_test.go", "systemtest/failpointbackup_test.go", "systemtest/failpointlife_test.go", "systemtest/failpointnetwork_test.go",
		}},
		{step: "bugs", sampleCost: 420, paths: []string{"chaos/bugs"}},
		{step: "smbtorture", sampleCost: 180, paths: []string{"drivers/samba"}},
		{step: "openstack", sampleCost: 215, paths: []string{
			"rpc/openstack", "rpc/pb", "rpc/server", "cmd/cairn/internal/imagecopy", "systemtest/openstack_test.go", "systemtest/testdata/tempest",
		}},
		{step: "packages", sampleCost: 600, paths: []string{"deploy/packages"}},
		{step: "kubernetes", sampleCost: 900, paths: []string{"deploy/kubernetes", "rpc/csi", "internal/kubeapi", "cmd/cairn/internal/kubeserver"}},
		{step: "bench", sampleCost: 600, paths: []string{"bench", "cluster/consensus", "cluster/raftlog"}},
	}
	for _, dir := range slices.Sorted(maps.Keys(t.packages)) {
		p := t.packages[dir]
		add := func(step string, c check) {
			c.step, c.dir, c.roots = step, dir, append(t.packageAndTestImports(dir), c.roots...)
			checks = append(checks, c)
		}
		// Select the same packages as the Makefile's UNIT variable.
		if len(p.tests) > 0 && !isAtOrUnder(dir, "systemtest") && dir != "drivers/samba" {
			add("race", check{sampleCost: raceTestSeconds(dir)})
		}
		if isAtOrUnder(dir, "actors", "drivers") && slices.ContainsFunc(p.tests, isCrashOrFullDiskTest) {
			full := crashAndFullDiskTestSeconds(dir)
			add("sweep", check{sampleCost: 3 + full/8, fullCost: 3 + full})
		}
		if slices.ContainsFunc(p.labTests, func(name string) bool { return !strings.HasPrefix(name, "TestLabRecord") }) {
			add("lab", labCheckForPackage(dir))
		}
	}
	return checks
}

// packageAndTestImports returns the package and the packages that its tests import.
func (t *tree) packageAndTestImports(dir string) []string {
	roots := []string{dir}
	if p := t.packages[dir]; p != nil {
		roots = append(roots, p.testImports...)
	}
	return roots
}

func isCrashOrFullDiskTest(test string) bool {
	return strings.Contains(test, "Crash") || strings.Contains(test, "FullDiskSweep")
}

// raceTestSeconds estimates the seconds that a package's tests take with the race detector,
// including compilation.
func raceTestSeconds(dir string) int {
	return 5 + map[string]int{
		"actors/replica": 100, "fsm": 60, "drivers/lvm": 60, "drivers/btrfs": 50, "drivers/dir": 45, "cluster": 40,
		"chaos/virtual": 35, "cmd/cairn/cli": 30, "rpc/server": 25, "drivers/webdav": 20, "failover": 20, "cmd/cairn/node": 15,
		"barrier": 15, "cluster/raftlog": 15, "drivers/sim": 12, "drivers/drivertest": 10, "replication": 10,
		"cluster/consensus": 10, "drivers/zfs": 8, "cmd/cairn/internal/admission": 8, "cmd/cairn/internal/diskimage": 8,
	}[dir]
}

func crashAndFullDiskTestSeconds(dir string) int {
	return cmp.Or(map[string]int{"drivers/lvm": 200, "drivers/btrfs": 180, "drivers/dir": 140, "actors/replica": 150, "drivers/zfs": 40}[dir], 5)
}

// labCheckForPackage returns the estimated durations of a package's lab (VM) tests, and the tests
// of its short run. The estimates assume three concurrent VMs.
func labCheckForPackage(dir string) check {
	c, ok := map[string]check{
		"actors/replica":     {sampleCost: 20, fullCost: 60, sampleTests: []string{"TestLabCopyOfShare"}},
		"deploy/lab":         {sampleCost: 60, fullCost: 2400, sampleTests: []string{"TestLabManage"}, roots: []string{server}},
		"deploy/lab/netlab":  {sampleCost: 20, fullCost: 120, sampleTests: []string{"TestLabPartition"}},
		"drivers/dir":        {sampleCost: 25, fullCost: 180, sampleTests: []string{"TestLabQuota"}},
		"drivers/ganesha":    {sampleCost: 30, fullCost: 240, sampleTests: []string{"TestLabOpenFiles"}},
		"drivers/lio":        {sampleCost: 35, fullCost: 360, sampleTests: []string{"TestLabConformance", "TestLabKernelInitiator"}},
		"drivers/lvm":        {sampleCost: 50, fullCost: 480, sampleTests: []string{"TestLabRequirements"}},
		"drivers/nfs":        {sampleCost: 50, fullCost: 480, sampleTests: []string{"TestLabServe"}},
		"drivers/zfs":        {sampleCost: 70, fullCost: 720, sampleTests: []string{"TestLabAdoptAndRelease", "TestLabTuning"}},
		"internal/localdisk": {sampleCost: 20},
	}[dir]
	if !ok {
		c.sampleCost = 120
	}
	return c
}

package main

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
)

// A check is one call of make. The checks outside the gate are called units.
type check struct {
	name    string
	args    []string // arguments of make
	prepare string   // target that builds the cached tools which the check needs; may be ""
	retry   retryPolicy
	// isScript is set if the check runs no Go tests. Any other check fails if no test has passed.
	isScript bool
	// isPreferred puts a unit before those that became due at the same time.
	isPreferred bool
	inputs      string // digest of the files that a unit depends on
}

// retryPolicy specifies the second try. Only real processes and virtual machines get one, because
// they depend on the machine's load.
type retryPolicy int

const (
	noRetry retryPolicy = iota
	retryAll
	retryUnpassed // repeat only the tests that have not passed
)

// gateChecks returns the checks that always run.
func gateChecks(t *tree) []check {
	return []check{
		{name: "lint", args: []string{"lint"}, isScript: true},
		{name: "demo", args: []string{"demo"}, retry: retryAll, isScript: true},
		{name: "test", args: []string{"test"}},
		// These tests mostly wait, which leaves the processors to the compiler.
		{name: "native", args: []string{"-j2", "test-root", "race-build"}, retry: retryAll},
		{name: "race", args: []string{"race"}},
		{name: "system", args: []string{"system"}, retry: retryUnpassed},
		{name: "chaos", args: []string{"chaos"}, retry: retryAll, isScript: true},
		upgradeCheck(t.releases[len(t.releases)-1]),
	}
}

func upgradeCheck(release string) check {
	return check{name: "upgrade/" + release, args: []string{"upgrade", "FROM=" + release}, retry: retryAll}
}

// A suite is a check before it is divided into units. Add a shard if a unit nears unitLimit.
type suite struct {
	check
	shards int
	paths  []string // files and directories; the imports of their packages count too
}

// unitChecks returns the checks that run when they are due.
func unitChecks(t *tree) (units []check) {
	for _, s := range suites(t) {
		s.inputs = t.digest(s.paths)
		for i := range s.shards {
			unit := s.check
			if s.shards > 1 {
				unit.name += fmt.Sprint("/", i+1)
				unit.args = append(slices.Clone(s.args), fmt.Sprintf("CAIRN_SHARD=%d/%d", i+1, s.shards))
			}
			units = append(units, unit)
		}
	}
	return units
}

// server is the main file of the binary, through which a suite depends on all of the server's code.
const server = "cmd/cairn/main.go"

func suites(t *tree) []suite {
	system := []string{server, "systemtest"}
	all := []suite{
		{check{name: "virtual", args: []string{"virtual"}, isPreferred: true}, 3, []string{"chaos/virtual"}},
		{check{name: "operations", args: []string{"operations"}, isPreferred: true}, 4, []string{"chaos/virtual"}},
		{check{name: "lasting", args: []string{"lasting"}, isPreferred: true}, 3, []string{"chaos/virtual"}},
		{check{name: "lasting-real", args: []string{"lasting-real"}, retry: retryAll, isScript: true}, 7, []string{server}},
		{check{name: "bugs", args: []string{"bugs", "BUGS=all"}}, 6, []string{"."}},
		{check{name: "failpoints", args: []string{"failpoints"}, retry: retryAll}, 8, append(system, "chaos/failpoint")},
		{check{name: "smbtorture", args: []string{"smbtorture"}, retry: retryAll}, 1, []string{"drivers/samba"}},
		{check{name: "openstack", args: []string{"openstack"}, retry: retryAll}, 1, append(system, "rpc/openstack", "docs/openstack.md")},
		{check{name: "tempest", args: []string{"tempest"}, retry: retryAll}, 6, system},
		{check{name: "bench", args: []string{"bench-check"}, retry: retryAll}, 1, []string{server, "bench", "docs/performance.md"}},
		{check{name: "packages", args: []string{"packages-test"}, retry: retryAll, isScript: true}, 1, []string{
			server, "LICENSE", "cmd/cairn-demo", "deploy/packages", "deploy/monitoring",
			"docs/tutorial.md", "docs/operations/install.md", "docs/operations/nodes.md", "docs/operations/disaster.md", "docs/operations/ca.md", "docs/operations/monitoring.md",
		}},
		{check{name: "kubernetes", args: []string{"test-kubernetes"}, prepare: "kubernetes-tools", retry: retryAll}, 1, []string{server, "LICENSE", "deploy/kubernetes", "docs/kubernetes.md"}},
	}
	for _, release := range t.releases[:len(t.releases)-1] {
		all = append(all, suite{upgradeCheck(release), 1, append(system, "RELEASES", "tools/release")})
	}
	for _, dir := range slices.Sorted(maps.Keys(t.packages)) {
		all = append(all, packageSuites(dir, t.packages[dir])...)
	}
	return all
}

// packageSuites derives the suites from the names of a package's tests, so that none is forgotten.
func packageSuites(dir string, p *goPackage) (all []suite) {
	shards := map[string]int{
		"lab/deploy/lab": 7, "lab/drivers/nfs": 2, "lab/drivers/lvm": 2, "lab/drivers/zfs": 2,
		"lab-sweep/actors/replica": 2, "lab-sweep/drivers/lvm": 12, "lab-sweep/drivers/zfs": 10,
	}
	lab := []string{dir, "deploy/lab/lab", "deploy/lab/image", "deploy/lab/init", "deploy/lab/suite"}
	if dir == "deploy/lab" {
		lab = append(lab, server)
	}
	add := func(c check, paths []string) { all = append(all, suite{c, cmp.Or(shards[c.name], 1), paths}) }
	if p.hasSweeps {
		add(check{name: "sweep/" + dir, args: []string{"sweep", "SWEPT=./" + dir}, isPreferred: true}, []string{dir})
	}
	if p.hasLabTests {
		add(check{name: "lab/" + dir, args: []string{"lab-test", "PKG=./" + dir}, prepare: "lab", retry: retryAll}, lab)
	}
	if p.hasLabSweeps {
		add(check{name: "lab-sweep/" + dir, args: []string{"lab-sweep", "PKG=./" + dir}, prepare: "lab", retry: retryAll}, lab)
	}
	return all
}

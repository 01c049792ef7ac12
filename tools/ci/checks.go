package main

import (
	"fmt"
	"maps"
	"slices"
	"strings"
)

// A check is one call of make. The checks outside the gate are called units.
type check struct {
	name    string
	args    []string // arguments of make
	prepare string   // target that builds the cached tools which the check needs; may be ""
	retry   retryPolicy
	// isScript is set if the check runs no Go tests. Any other check fails if no test has passed.
	isScript bool
	// isFrequent marks the units that find regressions at the lowest cost.
	isFrequent bool
	// isInput and isOwn match the files that a unit depends on, and those that it is about.
	isInput, isOwn func(file string) bool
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
		raceCheck("core", corePackages()),
		systemCheck("core", coreSystemTests()),
		upgradeCheck(t.releases[len(t.releases)-1]),
	}
}

func upgradeCheck(release string) check {
	return check{name: "upgrade/" + release, args: []string{"upgrade", "FROM=" + release}, retry: retryAll}
}

// A suite is a check before it is divided into units. Add a shard if a unit nears unitLimit.
type suite struct {
	check
	shards int // 0 means 1

	// These paths are the inputs, with all that they import. A document counts only if it is named,
	// and "docs" names all. A change in the first two puts the suite before others.
	own      []string // files and directories that the suite is about
	packages []string // likewise, but without the packages below them
	uses     []string // other files and directories
}

// unitChecks returns the checks that run when they are due.
func unitChecks(t *tree) (units []check) {
	for _, s := range suites(t) {
		s.isInput, s.isOwn = t.matchInputs(s), t.matchOwn(s)
		for i := range max(s.shards, 1) {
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
	binary, system, virtual := []string{server}, []string{server, "systemtest"}, []string{"chaos/virtual"}
	chaos := []string{"chaos/fault", "chaos/local", "chaos/scenarios", "chaos/traffic", "chaos/validate"}
	all := slices.Concat(raceSuites(t), systemSuites(t), []suite{
		{check: check{name: "native", args: []string{"test-root"}, retry: retryAll, isFrequent: true}, packages: nativePackages(t), uses: binary},
		{check: check{name: "chaos", args: []string{"chaos"}, retry: retryAll, isScript: true, isFrequent: true}, own: chaos, uses: binary},
		{check: check{name: "histories", args: []string{"histories"}}, own: []string{"internal/block", "internal/testkit/replay"}},
		{check: check{name: "virtual", args: []string{"virtual"}}, shards: 3, own: virtual},
		{check: check{name: "operations", args: []string{"operations"}}, shards: 4, own: virtual},
		{check: check{name: "lasting", args: []string{"lasting"}}, shards: 4, own: virtual},
		{check: check{name: "lasting-pairs", args: []string{"lasting-pairs"}}, shards: 10, own: []string{"chaos/virtual", "internal/policy"}},
		{check: check{name: "lasting-real", args: []string{"lasting-real"}, retry: retryAll, isScript: true}, shards: 7, own: []string{"chaos/fault", "chaos/internal/lasting"}, uses: binary},
		{check: check{name: "two-servers", args: []string{"two-servers"}}, shards: 4, own: []string{"chaos/virtual", "internal/testkit/sitefault"}},
		{check: check{name: "two-servers-real", args: []string{"two-servers-real"}, retry: retryAll}, shards: 12, uses: system, own: []string{
			"internal/testkit/sitefault", "systemtest/twoservers_test.go", "systemtest/twoserverssite_test.go",
		}},
		{check: check{name: "bugs", args: []string{"bugs", "BUGS=all"}}, shards: 6, own: []string{"chaos/bugs"}, uses: []string{"."}},
		{check: check{name: "failpoints", args: []string{"failpoints"}, retry: retryAll}, shards: 8, uses: system, own: []string{
			"chaos/failpoint", "systemtest/failpoint_test.go", "systemtest/failpointnetwork_test.go",
		}},
		{check: check{name: "costs/ext4", args: []string{"costs", "RUN=ext4"}, retry: retryAll}, uses: system, own: []string{
			"internal/testkit/costs", "systemtest/costsfixture_test.go", "systemtest/costsoperations_test.go",
		}},
		{check: check{name: "smbtorture", args: []string{"smbtorture"}, retry: retryAll}, own: []string{"drivers/samba"}},
		{check: check{name: "openstack", args: []string{"openstack"}, retry: retryAll}, own: []string{"rpc/openstack", "docs/openstack.md"}, uses: system},
		{check: check{name: "tempest", args: []string{"tempest"}, retry: retryAll}, shards: 6, own: []string{"rpc/openstack"}, uses: system},
		{check: check{name: "tempest-writable", args: []string{"tempest-writable"}, retry: retryAll}, own: []string{"rpc/openstack", "internal/fileserver/dedicated"}, uses: system},
		{check: check{name: "bench", args: []string{"bench-check"}, retry: retryAll}, own: []string{"bench", "docs/performance.md"}, uses: binary},
		{check: check{name: "reboots", args: []string{"reboots-test"}, prepare: "lab", retry: retryAll, isScript: true}, shards: 2, own: []string{
			"rpc/attach", "deploy/lab/reboots", "deploy/lab/reboots-guest",
		}, uses: []string{server, "deploy/lab/image", "deploy/packages/cairn.service"}},
		{check: check{name: "apt", args: []string{"apt-test"}, isScript: true}, own: []string{"deploy/packages", "docs/operations/install.md"}, uses: []string{
			server, "deploy/kubernetes/oci.sh",
		}},
		debSuite("bookworm"), debSuite("trixie"), debSuite("mixed"),
		guestSuite("disks"), guestSuite("pair"), guestSuite("three"),
		{check: check{name: "kubernetes", args: []string{"test-kubernetes"}, prepare: "kubernetes-tools", retry: retryAll}, uses: []string{server, "LICENSE"}, own: []string{
			"deploy/kubernetes", "rpc/csi", "docs/kubernetes.md",
		}},
	})
	for _, release := range t.releases[:len(t.releases)-1] {
		all = append(all, suite{check: upgradeCheck(release), own: []string{"RELEASES", "tools/release", "systemtest/upgrade_test.go"}, uses: system})
	}
	for _, dir := range slices.Sorted(maps.Keys(t.packages)) {
		all = append(all, packageSuites(dir, t.packages[dir])...)
	}
	return all
}

// debSuite returns the test of the deb on a release of Debian, or on a mixed cluster.
func debSuite(release string) suite {
	return suite{
		check: check{name: "packages/" + release, args: []string{"packages-test", "DEBIAN=" + release}, retry: retryAll, isScript: true},
		own:   []string{"deploy/packages", "docs/operations/install.md"},
		uses: []string{
			server, "LICENSE", "cmd/cairn-demo", "deploy/monitoring",
			"docs/tutorial.md", "docs/two-servers.md",
			"docs/operations/nodes.md", "docs/operations/disaster.md", "docs/operations/ca.md", "docs/operations/monitoring.md",
		},
	}
}

// guestSuite returns a part of the test with libvirt.
func guestSuite(part string) suite {
	return suite{
		check: check{name: "guest/" + part, args: []string{"guest-test", "PARTS=" + part}, retry: retryAll, isScript: true},
		own:   []string{"deploy/packages", "cmd/cairn/internal/libvirt", "cmd/cairn/cli/volume_libvirt.go", "rpc/attach", "docs/virtual-machines.md"},
		uses:  []string{server},
	}
}

// nativePackages returns the packages of `make test-root`.
func nativePackages(t *tree) []string {
	dirs := []string{"drivers/fence", "drivers/samba"}
	for dir, p := range t.packages {
		if slices.ContainsFunc(p.tests, func(test string) bool { return strings.HasPrefix(test, "TestNative") }) {
			dirs = append(dirs, dir)
		}
	}
	return dirs
}

// packageSuites derives the suites from the names of a package's tests, so that none is forgotten.
func packageSuites(dir string, p *goPackage) (all []suite) {
	shards := map[string]int{
		"lab/deploy/lab": 15, "lab/drivers/nfs": 2, "lab/drivers/lvm": 2, "lab/drivers/zfs": 2,
		"lab-sweep/actors/replica": 2, "lab-sweep/drivers/lvm": 12, "lab-sweep/drivers/zfs": 16,
	}
	lab := []string{"deploy/lab/lab", "deploy/lab/image", "deploy/lab/init", "deploy/lab/suite"}
	if dir == "deploy/lab" {
		lab = append(lab, server)
	}
	add := func(c check, uses []string) {
		all = append(all, suite{check: c, shards: shards[c.name], packages: []string{dir}, uses: uses})
	}
	if p.hasSweeps {
		add(check{name: "sweep/" + dir, args: []string{"sweep", "SWEPT=./" + dir}}, nil)
	}
	if p.hasLabTests {
		add(check{name: "lab/" + dir, args: []string{"lab-test", "PKG=./" + dir}, prepare: "lab", retry: retryUnpassed}, lab)
	}
	if p.hasLabSweeps {
		add(check{name: "lab-sweep/" + dir, args: []string{"lab-sweep", "PKG=./" + dir}, prepare: "lab", retry: retryAll}, lab)
	}
	return all
}

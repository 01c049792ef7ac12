package main

import (
	"fmt"
	"maps"
	"slices"
	"strings"
)

// corePackages returns the packages that the gate tests under the race detector. They import
// neither gRPC nor the server, which take minutes to compile for it.
func corePackages() []string {
	return []string{
		"internal/block/mirror", "internal/block/checksum", "internal/block/volume",
		"actors", "cluster/consensus", "cluster/lease", "cluster/raftlog",
	}
}

// coreSystemTests returns the system tests of the gate.
func coreSystemTests() []string {
	return []string{
		"TestAcknowledgedChangesSurvivePowerLoss",
		"TestBackupAndRestore",
		"TestCommandsEnforceRoles",
		"TestDamagedBlockNeverLeavesDisk",
		"TestDataSurvivesWholeClusterRestart",
		"TestNFSFailover",
		"TestPartitionFencesOldActive",
		"TestQuickStart",
		"TestReleasedDataStillLoads",
		"TestRoleTableCoversEveryCommand",
		"TestSyncVolumeSurvivesNodeFailures",
		"TestSyncedDataSurvivesPromotionAndFailover",
	}
}

// checkCore keeps a rename from silently moving a test out of the gate.
func checkCore(t *tree) error {
	missing := slices.Concat(without(corePackages(), racePackages(t)), without(coreSystemTests(), systemTests(t)))
	if len(missing) > 0 {
		return fmt.Errorf("gate: %s: no such tests; update tools/ci/core.go", strings.Join(missing, ", "))
	}
	return nil
}

func without(all, omitted []string) []string {
	return slices.DeleteFunc(all, func(name string) bool { return slices.Contains(omitted, name) })
}

// racePackages returns the packages of the Makefile's UNIT that have tests.
func racePackages(t *tree) []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(t.packages)), func(dir string) bool {
		return !t.packages[dir].hasTestFiles || isAtOrUnder(dir, "systemtest") || dir == "drivers/samba"
	})
}

func divide(tests []string, count int) [][]string {
	shards := make([][]string, count)
	for i, test := range tests {
		shards[i%count] = append(shards[i%count], test)
	}
	return shards
}

func raceCheck(name string, dirs []string) check {
	return check{name: "race/" + name, args: []string{"race", "UNIT=./" + strings.Join(dirs, " ./")}, isFrequent: true}
}

// raceSuites puts each package outside the core into the first group that contains it. The
// simulation is too slow for one unit, so its tests are divided.
func raceSuites(t *tree) (all []suite) {
	const virtual = "chaos/virtual"
	for i, tests := range divide(slices.Sorted(slices.Values(t.packages[virtual].tests)), 4) {
		c := raceCheck(fmt.Sprint("virtual/", i+1), []string{virtual})
		c.args = append(c.args, "RUN="+strings.Join(tests, "|"))
		all = append(all, suite{check: c, packages: []string{virtual}})
	}
	rest := without(racePackages(t), append(corePackages(), virtual))
	for _, group := range []struct {
		name  string
		roots []string
	}{
		{"actors", []string{"actors", "barrier", "failover", "replication"}},
		{"cluster", []string{"cluster", "fsm"}},
		{"pools", []string{"drivers/btrfs", "drivers/dir", "drivers/lvm", "drivers/zfs"}},
		{"drivers", []string{"drivers"}},
		{"rpc", []string{"rpc"}},
		{"cmd", []string{"cmd"}},
		{"chaos", []string{"chaos"}},
		{"other", []string{"."}},
	} {
		var dirs []string
		dirs, rest = partition(rest, func(dir string) bool { return isAtOrUnder(dir, group.roots...) })
		all = append(all, suite{check: raceCheck(group.name, dirs), packages: dirs})
	}
	return all
}

func systemTests(t *tree) (tests []string) {
	for dir, p := range t.packages {
		if isAtOrUnder(dir, "systemtest") {
			tests = append(tests, p.tests...)
		}
	}
	slices.Sort(tests)
	return slices.Compact(tests)
}

func systemCheck(name string, tests []string) check {
	return check{name: "system/" + name, args: []string{"system-servers", "RUN=" + strings.Join(tests, "|")}, retry: retryUnpassed, isFrequent: true}
}

// systemSuites divides the tests outside the core. They read documents and files all over the tree.
func systemSuites(t *tree) (all []suite) {
	for i, tests := range divide(without(systemTests(t), coreSystemTests()), 4) {
		all = append(all, suite{check: systemCheck(fmt.Sprint(i+1), tests), packages: []string{"systemtest"}, uses: []string{".", "docs", "deploy/proxmox"}})
	}
	browser := check{name: "system/browser", args: []string{"build", "console-test"}, retry: retryUnpassed, isFrequent: true}
	return append(all, suite{check: browser, own: []string{"console", "systemtest/browser"}, uses: []string{"."}})
}

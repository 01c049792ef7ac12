//go:build upgrade

package systemtest

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn/chaos/local"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// `make upgrade` sets these environment variables.
const (
	earlierEnv  = "CAIRN_EARLIER"          // path of the earlier program
	includesEnv = "CAIRN_EARLIER_INCLUDES" // versions from the file RELEASES in that program's history
)

// TestUpgrade runs each case whose features the earlier program has.
func TestUpgrade(t *testing.T) {
	earlier, included := os.Getenv(earlierEnv), strings.Fields(os.Getenv(includesEnv))
	if earlier == "" || len(included) == 0 {
		t.Fatalf("needs %s and %s: use make upgrade", earlierEnv, includesEnv)
	}
	for _, c := range []struct {
		name, since string
		run         func(t *testing.T, earlier string)
	}{
		{"Rolling", "0.1.0", testRollingUpgrade},
		{"Task", "0.1.0", testUpgradeWithTask},
		{"Snapshots", "0.1.0", testUpgradeKeepsSnapshots},
		{"SnapshotFiles", "0.1.0", testUpgradeSnapshotFiles},
		{"RunningTasks", "0.3.0", testRollingUpgradeWithTasks},
		{"LayeredSnapshots", "0.3.0", testUpgradeLayeredSnapshots},
		{"SyncVolume", "0.3.0", testUpgradeSyncVolume},
		{"ShareServers", "0.3.0", testUpgradeShareServers},
		{"OpenStack", "0.3.0", testUpgradeOpenStack},
		{"Checksums", "0.4.0", testUpgradeChecksums},
		{"MirroredShare", "0.4.0", testUpgradeMirroredShare},
		{"AfterCrash", "0.5.0", testUpgradeAfterCrash},
		{"Witness", "0.5.0", testUpgradeWitness},
		{"Growth", "0.5.0", testUpgradeGrowth},
		{"ClusterRestart", "0.5.0", testUpgradeByClusterRestart},
	} {
		if slices.Contains(included, c.since) {
			t.Run(c.name, func(t *testing.T) {
				t.Parallel()
				c.run(t, earlier)
			})
		}
	}
}

// readHelp returns the help text of a program's command.
func readHelp(t *testing.T, program string, command ...string) string {
	t.Helper()
	help, err := exec.CommandContext(t.Context(), program, append(command, "--help")...).Output()
	if err != nil {
		t.Fatal(err)
	}
	return string(help)
}

// restartWith stops a server, unless it is down already, and starts it with another program.
func (c *cluster) restartWith(s *local.Server, program string) {
	c.t.Helper()
	c.mustSucceed(s.Stop(c.t.Context()))
	s.Use(program)
	c.mustSucceed(c.Revive(c.t.Context(), s))
}

// testRollingUpgrade follows docs/upgrading.md to upgrade two of three servers one at a time,
// downgrades them, and then upgrades all three. Clients write throughout, and no write may fail.
// New features become available once the last node is upgraded, after which a downgrade is
// impossible.
func testRollingUpgrade(t *testing.T, earlier string) {
	c := newClusterWithConfig(t, local.Config{Executable: earlier, FirstRelease: true, Patience: 3})
	c.mustSucceed(c.Start(t.Context(), 3))
	docs := c.createReplicatedShare("docs", 3)
	c.mustRun(nil, "share", "create", "single", "--size", "1GiB")
	cfg, err := c.ClientConfig(c.Servers()...)
	c.mustSucceed(err)
	writer := startMetadataWriter(t, cfg, "single")
	var files []string
	for i, step := range []struct {
		program string
		servers []*local.Server
	}{{binary, c.Servers()[:2]}, {earlier, c.Servers()[:2]}, {binary, c.Servers()}} {
		for _, s := range step.servers {
			c.mustRun(nil, "node", "drain", s.Name)
			c.waitUntil(time.Minute, s.Name+" to stop serving docs", func(ctx context.Context) (bool, error) {
				share, err := docs.getShare(ctx)
				return err == nil && share.GetReplicas()[0].GetNode() != s.Name, err
			})
			c.mustSucceed(s.Stop(t.Context()))
			name := fmt.Sprintf("file-%d-%s", i, s.Name)
			docs.writeFile(name, name)
			files = append(files, name)
			writer.awaitWrites(20)
			s.Use(step.program)
			c.mustSucceed(c.Revive(t.Context(), s))
			c.mustRun(nil, "node", "drain", s.Name, "--undo")
			docs.awaitReplicasInSync(3)
			c.checkCommandsWaitForTasks(name)
			c.runCommandsOfFirstRelease(name)
			writer.awaitWrites(20)
		}
	}
	written, slowest := writer.stopAndWait()
	t.Logf("%d writes while servers were replaced seven times, the slowest took %s", written, slowest.Round(time.Millisecond))
	for _, name := range files {
		docs.expectFile(name, name)
	}
	api, err := c.API()
	c.mustSucceed(err)
	_, err = api.Groups().CreateGroup(t.Context(), &cairnv1.CreateGroupRequest{Name: "new"})
	c.mustSucceed(err)
	c.awaitSameState()
}

// checkCommandsWaitForTasks checks that commands of the current CLI return only after their task
// has finished, whichever versions the nodes run.
func (c *cluster) checkCommandsWaitForTasks(name string) {
	c.t.Helper()
	defer c.UseExecutable(c.UseExecutable(binary))
	var share cairnv1.Share
	if c.mustRun(&share, "share", "create", name, "--size", "16MiB"); share.GetStatus() != "available" {
		c.t.Errorf("after share create: %v", &share)
	}
	if c.mustRun(&share, "share", "extend", name, "32MiB"); share.GetSize() != 32<<20 {
		c.t.Errorf("after share extend: %v", &share)
	}
	c.mustRun(nil, "task", "wait", name)
	c.mustRun(nil, "share", "delete", name, "--now", "--yes")
	c.runCLI("share", "show", name).expectFailure(c.t, exitNotFound, name)
}

// runCommandsOfFirstRelease checks that a new leader adds nothing to these requests that an old node
// cannot decode.
func (c *cluster) runCommandsOfFirstRelease(name string) {
	c.t.Helper()
	defer c.UseExecutable(c.UseExecutable(binary))
	for line := range strings.Lines(`type create X --spec snapshot_support=true --spec create_share_from_snapshot_support=true --spec revert_to_snapshot_support=true
		quota set X --shares 5
		user create X --role member --project X --out ` + filepath.Join(c.t.TempDir(), "user.toml") + `
		share create X --size 32MiB --type X
		share set X --description text
		share shrink X 16MiB
		access allow X ip 192.0.2.1 rw
		snapshot create X s
		share revert X s --yes
		share create X-clone --from-snapshot X/s
		share delete X-clone --now --yes
		snapshot delete X s --yes
		access deny X ip 192.0.2.1
		share rename X X-new
		share delete X-new --now --yes
		user delete X --yes
		type delete X --yes`) {
		c.mustRun(nil, strings.Fields(strings.ReplaceAll(line, " X", " "+name))...)
	}
}

// testUpgradeWithTask checks that the CLI can wait for a task of the earlier release before and
// after the upgrade, and that the task finishes after the upgrade.
func testUpgradeWithTask(t *testing.T, earlier string) {
	c := newClusterWithConfig(t, local.Config{Executable: earlier, FirstRelease: true, Patience: 3})
	c.mustSucceed(c.Start(t.Context(), 1))
	c.UseExecutable(binary)
	c.checkCommandsWaitForTasks("before")
	s := c.Servers()[0]
	c.runCLI("share", "manage", "late", "--pool", s.Name+"/data", "--object", "late", "--size", "16MiB").expectFailure(t, exitNotFound, "keeps trying")
	c.runCLI("task", "wait", "late").expectFailure(t, exitNotFound, "keeps trying")
	var started, ended cairnv1.Task
	c.mustRun(&started, "task", "show", "late")

	c.mustSucceed(s.Stop(t.Context()))
	c.mustSucceed(createUnmanagedDir(filepath.Join(s.PoolDir(), "late")))
	s.Use(binary)
	c.mustSucceed(c.Revive(t.Context(), s))
	// The task stays blocked until the node inspects the pool again.
	c.waitUntil(time.Minute, "the end of the task", func(context.Context) (bool, error) {
		return c.runCLI("task", "wait", started.GetId()).code == 0, nil
	})
	if c.mustRun(&ended, "task", "show", started.GetId()); ended.GetKind() != "manage" || ended.GetState() != "succeeded" {
		t.Errorf("the task after the upgrade: %v", &ended)
	}
}

// testRollingUpgradeWithTasks starts tasks under the earlier release, and upgrades one node after
// the other. The tasks wait for the node of their shares, which is upgraded last.
func testRollingUpgradeWithTasks(t *testing.T, earlier string) {
	c := newClusterWithConfig(t, local.Config{Executable: earlier, Patience: 3})
	c.mustSucceed(c.Start(t.Context(), 3))
	moved := c.createShare("move", "16MiB")
	c.putFile(moved, "file", []byte("data"))
	last := c.activeServer(moved)
	requests := map[string]string{
		"extend":      "share extend extend 32MiB",
		"shrink":      "share shrink shrink 8MiB",
		"snapshot":    "snapshot create snapshot first",
		"allow":       "access allow allow user bob rw",
		"delete":      "share delete delete --now --yes",
		"unmanage":    "share unmanage unmanage",
		"add-replica": "replica add add-replica",
	}
	for name := range requests {
		c.mustRun(nil, "share", "create", name, "--size", "16MiB", "--near", "move")
	}
	// A deletion waits for a node that is down only if the share may have clients.
	c.mustRun(nil, "access", "allow", "delete", "user", "bob", "rw")
	c.mustRun(nil, "share", "move", "move", "--cut-over", "manual")
	c.mustSucceed(last.Stop(t.Context()))
	for _, request := range requests {
		c.mustRun(nil, strings.Fields(request+" --wait=false")...)
	}
	api, err := c.API()
	c.mustSucceed(err)
	listed, err := api.Tasks().ListTasks(t.Context(), &cairnv1.ListTasksRequest{})
	c.mustSucceed(err)
	running := slices.DeleteFunc(listed.GetTasks(), func(task *cairnv1.Task) bool { return task.GetState() != "running" })
	if len(running) != len(requests)+1 {
		t.Fatalf("want a move and %d other tasks, have %v", len(requests), running)
	}

	for _, s := range c.Servers() {
		if s != last {
			c.mustSucceed(s.Stop(t.Context()))
			s.Use(binary)
			c.mustSucceed(s.Start())
			c.mustSucceed(c.AwaitUp(t.Context(), s))
		}
	}
	c.restartWith(last, binary)
	c.UseExecutable(binary)
	c.mustRun(nil, "share", "move", "move", "--cut-over")
	for _, task := range running {
		if c.mustRun(task, "task", "wait", task.GetId()); task.GetState() != "succeeded" {
			t.Errorf("after the upgrade: %v", task)
		}
	}
	if got := c.getFile(moved, "file"); string(got) != "data" {
		t.Errorf("the moved share has %q", got)
	}
	c.awaitSameState()
}

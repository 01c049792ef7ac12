package systemtest

import (
	"context"
	"errors"
	"os/exec"
	"regexp"
	"strings"
	"testing"
	"time"
)

// followAdvice waits until a command recommends one that starts with the given words, and runs that.
func (c *cluster) followAdvice(line, words string) {
	c.t.Helper()
	var advice []string
	c.waitUntil(time.Minute, "the advice to run "+words, func(ctx context.Context) (bool, error) {
		cmd := exec.CommandContext(ctx, binary, append(strings.Fields(line), "--config", c.AdminFile())...)
		output, _ := cmd.CombinedOutput() // Most of these commands fail.
		if advice = regexp.MustCompile("(?m)cairn (" + words + "[^`\n]*)`?$").FindStringSubmatch(string(output)); advice == nil {
			return false, errors.New(string(output))
		}
		return true, nil
	})
	c.runCLI(strings.Fields(advice[1])...).expectSuccess(c.t)
}

// TestNextStepsOfNodesHelp runs the commands that errors and the status recommend.
func TestNextStepsOfNodesHelp(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	create := "volume create single 16MiB --zone " + c.Server("n3").Zone()
	c.mustRun(nil, "node", "drain", "n3")
	c.followAdvice(create, "node drain n3")
	c.mustRun(nil, "pool", "freeze", "n3/data")
	c.followAdvice(create, "pool thaw")
	c.mustRun(nil, "node", "drain", "n3")
	c.mustRun(nil, "volume", "create", "db", "16MiB", "--type", "mirrored")
	c.followAdvice("status --project default", "node drain n3")

	db := &replicatedShare{c, "volume/db", ""}
	db.awaitReplicasInSync(3)
	c.followAdvice("node ok-to-stop "+db.activeServer().Name, "node drain")
	c.followAdvice("status", "node drain")

	spare, err := c.Join(t.Context())
	c.mustSucceed(err)
	c.mustRun(nil, "volume", "create", "old", "16MiB", "--zone", spare.Zone())
	c.mustRun(nil, "volume", "delete", "old")
	c.followAdvice("node retire "+spare.Name+" --dry-run", "volume delete")
	c.mustRun(nil, "node", "maintenance", "n3")
	c.mustSucceed(c.Server("n3").Stop(t.Context()))
	c.followAdvice("status", "node maintenance n3")
	c.followAdvice("status", "node remove n3 --force --dry-run") // This waits until the node counts as down.
	c.runCLI("node", "remove", "n3").expectFailure(t, exitConflict, "cairn node remove n3 --force")
	c.followAdvice("status", "replica add")
}

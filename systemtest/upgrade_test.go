package systemtest

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/cairn-storage/cairn/chaos/local"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// earlierEnv is the program of an earlier version, which make upgrade builds.
const earlierEnv = "CAIRN_EARLIER"

// TestUpgrade upgrades two of three servers of an earlier version one after the other, as docs/operations/nodes.md says, goes back, and then upgrades all.
// Clients write all the time, and no write fails. What is new can be used as soon as the last node is upgraded; then there is no way back.
func TestUpgrade(t *testing.T) {
	earlier := os.Getenv(earlierEnv)
	if earlier == "" {
		t.Skip("runs with `make upgrade`")
	}
	c := prepareWith(t, local.Config{Executable: earlier, FirstRelease: true, Patience: 3})
	c.check(c.Start(t.Context(), 3))
	docs := c.makeCopied("docs", 3)
	c.must(nil, "share", "create", "single", "--size", "1GiB")
	cfg, err := c.ClientConfig(c.Servers()...)
	c.check(err)
	writer := startWriter(t, cfg, "single")
	var files []string
	for i, step := range []struct {
		program string
		servers []*local.Server
	}{{binary, c.Servers()[:2]}, {earlier, c.Servers()[:2]}, {binary, c.Servers()}} {
		for _, s := range step.servers {
			c.must(nil, "node", "drain", s.Name)
			c.await(time.Minute, s.Name+" to serve docs no more", func(ctx context.Context) (bool, error) {
				share, err := docs.show(ctx)
				return err == nil && share.GetReplicas()[0].GetNode() != s.Name, err
			})
			c.check(s.Stop(t.Context()))
			name := fmt.Sprintf("file-%d-%s", i, s.Name)
			docs.write(name, name)
			files = append(files, name)
			writer.flow(20)
			s.Use(step.program)
			c.check(c.Revive(t.Context(), s))
			c.must(nil, "node", "drain", s.Name, "--undo")
			docs.awaitSync(3)
			c.checkWaiting(name)
			writer.flow(20)
		}
	}
	written, slowest := writer.end()
	t.Logf("%d writes while servers were replaced seven times, the slowest took %s", written, slowest.Round(time.Millisecond))
	for _, name := range files {
		docs.expect(name, name)
	}
	api, err := c.API()
	c.check(err)
	_, err = api.Groups().CreateGroup(t.Context(), &cairnv1.CreateGroupRequest{Name: "new"})
	c.check(err)
	c.agree()
}

// checkWaiting runs commands of this version, which must return only when they are done, whichever
// versions the nodes have.
func (c *cluster) checkWaiting(name string) {
	c.t.Helper()
	defer c.Use(c.Use(binary))
	var share cairnv1.Share
	if c.must(&share, "share", "create", name, "--size", "16MiB"); share.GetStatus() != "available" {
		c.t.Errorf("after share create: %v", &share)
	}
	if c.must(&share, "share", "extend", name, "32MiB"); share.GetSize() != 32<<20 {
		c.t.Errorf("after share extend: %v", &share)
	}
	c.must(nil, "task", "wait", name)
	c.must(nil, "share", "delete", name, "--now", "--yes")
	c.cli("share", "show", name).refused(c.t, exitNotFound, name)
}

// TestUpgradeWithTask: a task that the earlier version started can be waited for under both versions,
// and finishes after the upgrade.
func TestUpgradeWithTask(t *testing.T) {
	earlier := os.Getenv(earlierEnv)
	if earlier == "" {
		t.Skip("runs with `make upgrade`")
	}
	c := prepareWith(t, local.Config{Executable: earlier, FirstRelease: true, Patience: 3})
	c.check(c.Start(t.Context(), 1))
	c.Use(binary)
	c.checkWaiting("before")
	s := c.Servers()[0]
	c.cli("share", "manage", "late", "--pool", s.Name+"/data", "--object", "late", "--size", "16MiB").refused(t, exitNotFound, "keeps trying")
	c.cli("task", "wait", "late").refused(t, exitNotFound, "keeps trying")
	var started, ended cairnv1.Task
	c.must(&started, "task", "show", "late")

	c.check(s.Stop(t.Context()))
	c.check(plantForeign(filepath.Join(s.PoolDir(), "late")))
	s.Use(binary)
	c.check(c.Revive(t.Context(), s))
	c.await(time.Minute, "the end of the task", func(context.Context) (bool, error) { // it is blocked until the node has looked again
		return c.cli("task", "wait", started.GetId()).code == 0, nil
	})
	if c.must(&ended, "task", "show", started.GetId()); ended.GetKind() != "manage" || ended.GetState() != "succeeded" {
		t.Errorf("the task after the upgrade: %v", &ended)
	}
}

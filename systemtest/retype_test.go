package systemtest

import (
	"context"
	"strings"
	"testing"
	"time"

	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// TestChangeShareType changes a share to a type that its pool supports, to one that only another
// node supports, and to one that no node supports.
func TestChangeShareType(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 2)
	docs := c.createShare("docs", "1GiB")
	c.putFile(docs, "file", []byte("one"))
	c.mustRun(nil, "snapshot", "create", "docs", "s")
	from := c.activeServer(docs)
	to := c.runningServersExcept(from, "docs")[0]
	c.mustRun(nil, "type", "create", "here", "--spec", "snapshot_support=true")
	c.mustRun(nil, "type", "create", "plain")
	for name, node := range map[string]string{"there": to.Name, "nowhere": "n9"} {
		c.mustRun(nil, "type", "create", name, "--spec", "snapshot_support=true", "--spec", `placement:filter=node.name == "`+node+`"`)
	}

	var now cairnv1.Share
	c.mustRun(&now, "share", "set", "docs", "--type", "here")
	if now.GetType() != "here" || now.GetMove() != nil {
		t.Errorf("after an in-place type change: %v", &now)
	}
	c.runCLI("share", "set", "docs", "--type", "plain").expectFailure(t, exitPrecondition, "snapshots")
	c.runCLI("share", "set", "docs", "--type", "nowhere").expectFailure(t, exitPrecondition, "nor by a move")
	c.runCLI("share", "set", "docs", "--type", "there", "--stay").expectFailure(t, exitPrecondition, "would have to move")
	if o := c.runCLI("share", "set", "docs", "--type", "there"); o.code != 0 || !strings.Contains(o.stdout+o.stderr, to.Name) {
		t.Fatalf("%s: exit %d: %s%s", o.command, o.code, o.stdout, o.stderr)
	}
	c.waitUntil(time.Minute, "the new type", func(context.Context) (bool, error) {
		c.mustRun(&now, "share", "show", "docs")
		return now.GetType() == "there", nil
	})
	if node := now.GetReplicas()[0].GetNode(); node != to.Name || len(now.GetReplicas()) != 1 {
		t.Errorf("the share is at %v, want %s", now.GetReplicas(), to.Name)
	}
	if got := c.getFile(docs, "file"); string(got) != "one" {
		t.Errorf("after the move the file reads %q", got)
	}
}

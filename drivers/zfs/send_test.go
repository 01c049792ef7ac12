package zfs_test

import (
	"context"
	"io"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/tool"
	"github.com/cairn-storage/cairn/drivers/zfs"
)

// TestCancelledSendDoesNotBlockDeletion checks that a snapshot can be deleted after a Send was
// cancelled just before it placed its hold.
func TestCancelledSendDoesNotBlockDeletion(t *testing.T) {
	m, _ := newSimMachine(t)
	f := newFixture(t, m, nil)
	f.mustCreate("r1", nil)
	f.mustSnapshot("r1", "s1")
	ctx, cancel := context.WithCancel(f.Context())
	defer cancel()
	f.openPool(func(cfg *zfs.Config) { cfg.Runner = cancelOnHoldRunner{cfg.Runner, cancel} })
	f.expectError("Send", f.p.Send(ctx, "r1", drivers.SendSpec{Snapshot: "s1"}, io.Discard), cairn.ErrUnknownOutcome)
	must(t, f.p.DeleteSnapshot(f.Context(), "r1", 1, "s1"))
}

// cancelOnHoldRunner cancels the caller's context at "zfs hold", and lets the command succeed.
type cancelOnHoldRunner struct {
	zfs.Runner
	cancel func()
}

func (l cancelOnHoldRunner) Run(ctx context.Context, c tool.Cmd) (tool.Result, error) {
	if c.Name == "zfs" && c.Args[0] == "hold" {
		l.cancel()
		ctx = context.WithoutCancel(ctx)
	}
	return l.Runner.Run(ctx, c)
}

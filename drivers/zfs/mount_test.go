package zfs_test

import (
	"context"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/tool"
	"github.com/cairn-storage/cairn/drivers/zfs"
)

// TestCreateToleratesConcurrentMount checks that Create succeeds if a concurrent query mounts the
// dataset just before "zfs create" or "zfs mount" would.
func TestCreateToleratesConcurrentMount(t *testing.T) {
	m, _ := newSimMachine(t)
	for _, verb := range []string{"create", "mount"} {
		t.Run(verb, func(t *testing.T) {
			f := newFixture(t, m, nil)
			if verb == "mount" {
				f.mustCreate("r1", nil)
				f.runZFS("unmount", f.s.dataset+"/r1")
			}
			f.openPool(func(cfg *zfs.Config) { cfg.Runner = mountRaceRunner{cfg.Runner, verb} })
			object, err := f.p.Create(f.Context(), drivers.CreateSpec{ID: "r1", Epoch: 1, Size: gib / 8})
			if err != nil || !object.Ready {
				t.Errorf("Create() = %+v, %v; want a ready replica", object, err)
			}
		})
		t.Run(verb+" of a busy dataset", func(t *testing.T) {
			f := newFixture(t, m, nil)
			f.mustCreate("r1", nil)
			f.runZFS("unmount", f.s.dataset+"/r1")
			f.openPool(func(cfg *zfs.Config) { cfg.Runner = busyMountRunner{cfg.Runner} })
			_, err := f.p.Stat(f.Context(), "r1")
			f.expectError("Stat", err, cairn.ErrInUse)
		})
	}
}

// mountRaceRunner simulates another caller that mounts the dataset just before the command does.
type mountRaceRunner struct {
	zfs.Runner
	verb string
}

func (o mountRaceRunner) Run(ctx context.Context, c tool.Cmd) (tool.Result, error) {
	result, err := o.Runner.Run(ctx, c)
	if err == nil && c.Name == "zfs" && c.Args[0] == o.verb && strings.HasSuffix(c.Args[len(c.Args)-1], "/r1") {
		return failWithMountBusy(c)
	}
	return result, err
}

// busyMountRunner fails every mount with a "busy" error.
type busyMountRunner struct{ zfs.Runner }

func (b busyMountRunner) Run(ctx context.Context, c tool.Cmd) (tool.Result, error) {
	if c.Name == "zfs" && c.Args[0] == "mount" {
		return failWithMountBusy(c)
	}
	return b.Runner.Run(ctx, c)
}

func failWithMountBusy(c tool.Cmd) (tool.Result, error) {
	return tool.Result{}, &tool.ExitError{Cmd: c.String(), Code: 1, Stderr: []byte("cannot mount '" + c.Args[len(c.Args)-1] + "': mountpoint or dataset is busy\n")}
}

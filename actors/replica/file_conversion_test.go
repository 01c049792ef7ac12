package replica

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/block"
)

const (
	convertedText                 = "the only copy"
	convertedInto cairn.ReplicaID = "r-volume"
)

// conversionFixture has the NFS share "a" with one file. It is its own Mounter, whose file system is
// that file's content at the start of the volume, because a real mount needs root.
type conversionFixture struct {
	*fixture
	Mounter
	nfs *memoryExporter
	// duringFill, if set, runs before the files are copied.
	duringFill func(ctx context.Context, device block.Device) error
	fills      int
	// afterWithdrawal, if set, runs before the last pass.
	afterWithdrawal func()
}

func (*conversionFixture) Wrap(_ cairn.Protocol, inner drivers.Exporter) drivers.Exporter {
	return primaryExporter{inner.(*memoryExporter)}
}

func (*conversionFixture) Root(cairn.ReplicaID) string { return "" }

func (f *conversionFixture) Fill(ctx context.Context, _ cairn.ShareID, device block.Device, fill func(string, func() error) error) error {
	f.fills++
	return runWithFaults(ctx, f.faults, "fill", func() error {
		if f.duringFill != nil {
			if err := f.duringFill(ctx, device); err != nil {
				return err
			}
		}
		root := f.TempDir()
		if err := fill(root, func() error { return runWithFaults(ctx, f.faults, "sync files", func() error { return nil }) }); err != nil {
			return err
		}
		data, err := os.ReadFile(filepath.Join(root, "file"))
		return errors.Join(err, device.Write(ctx, data, 0))
	})
}

// withdrawingApplier runs the old replica's actor while the target's actor waits for it. A client
// writes convertedText at the last moment.
type withdrawingApplier struct {
	Applier
	f *conversionFixture
}

func (a withdrawingApplier) Apply(ctx context.Context, meta fsm.Meta, c fsm.Command) (fsm.Result, error) {
	if advance, ok := c.(*fsm.AdvanceConversion); !ok || !advance.IsPrepared {
		return a.Applier.Apply(ctx, meta, c)
	}
	f := a.f
	_, _ = f.actor.Reconcile(ctx, "r-a") // The tests cause errors.
	result, err := a.Applier.Apply(ctx, meta, c)
	if root := f.served().Root; root != "" {
		err = errors.Join(err, os.WriteFile(filepath.Join(root, "file"), []byte(convertedText), 0o600))
	} else if !f.faults.dead {
		f.Error("the share was not served during the copy")
	}
	_, _ = f.actor.Reconcile(ctx, "r-a")
	if f.faults.dead {
		return result, errDead
	}
	if f.afterWithdrawal != nil {
		f.afterWithdrawal()
	}
	return result, err
}

func newConversionFixture(t *testing.T) *conversionFixture {
	f := &conversionFixture{fixture: newOfflineFixture(t)}
	pool := *f.View().Pool(poolOne)
	pool.Protocols, pool.Capabilities = []cairn.Protocol{cairn.ProtocolNFS}, slices.Sorted(slices.Values(append(drivers.CapabilitiesOf(f.pool), cairn.CapVolumeNFS)))
	f.mustApply(t, &fsm.RegisterPools{Node: node1, Pools: []cairn.Pool{pool}})
	f.startConverter()
	t.Cleanup(func() { mustSucceed(t, f.actor.Close(context.Background())) })
	f.requestShare("a", func(c *fsm.CreateShare) { c.Share.Protocol, c.Share.Size = cairn.ProtocolNFS, cairn.MinVolumeShareSize })
	f.reconcileShareUntilStable("a")
	mustSucceed(t, os.WriteFile(filepath.Join(f.served().Root, "file"), []byte(convertedText), 0o600))
	f.mustApply(t, &fsm.RetypeShare{Share: "s-a", Type: cairn.LocalShareType, Task: "convert", To: fsm.Placement{ID: convertedInto, Pool: poolOne}, DesiredReplicas: 1, IsConversion: true})
	return f
}

func (f *conversionFixture) startConverter() {
	f.nfs = &memoryExporter{specs: make(map[drivers.ExportID]drivers.ExportSpec), do: func(ctx context.Context, call string, do func() error) error {
		return runWithFaults(ctx, f.faults, call, do)
	}}
	f.cfg.Exporters, f.cfg.Mounter = map[cairn.Protocol]drivers.Exporter{cairn.ProtocolNFS: f.nfs}, f
	f.cfg.Boot, f.cfg.Wake = "boot", func(actors.Key) {}
	f.cfg.DialMirror = func(context.Context, cairn.NodeID) (net.Conn, error) { return nil, cairn.ErrUnavailable }
	cfg := f.cfg
	cfg.Applier = withdrawingApplier{cfg.Applier, f}
	f.actor = New(cfg)
}

func (f *conversionFixture) served() drivers.ExportSpec {
	return f.nfs.specs[drivers.ExportID{Replica: f.shareRow("a").Active}]
}

// reconcileBoth ignores errors, because the tests cause them.
func (f *conversionFixture) reconcileBoth(ctx context.Context) {
	for _, id := range []cairn.ReplicaID{convertedInto, "r-a"} {
		_, _ = f.actor.Reconcile(ctx, string(id))
	}
}

// finish runs the actors until the task has ended, and checks that one replica serves the file.
func (f *conversionFixture) finish() *cairn.Task {
	f.Helper()
	for deadline := time.Now().Add(time.Minute); ; f.reconcileBoth(f.Context()) {
		v := f.View()
		if len(slices.Collect(v.ReplicasOf("s-a"))) == 1 && !v.Task("s-a").Running() && v.Replica(v.Share("s-a").Active).Settled() && len(f.nfs.specs) == 1 {
			break
		}
		if time.Now().After(deadline) {
			f.Fatalf("the conversion does not end: %+v", v.DescribeTask(v.Task("s-a")))
		}
	}
	task, spec, data := f.View().Task("s-a"), f.served(), make([]byte, len(convertedText))
	var err error
	if task.State == cairn.TaskSucceeded {
		err = spec.Primary.(block.Device).Read(f.Context(), data, 0)
	} else if data, err = os.ReadFile(filepath.Join(spec.Root, "file")); describeObjects(f, f.pool) != "r-a" {
		f.Errorf("the pool has %s, want only the old replica", describeObjects(f, f.pool))
	}
	if err != nil || string(data) != convertedText || spec.IsNew || f.shareRow("a").IsOnVolume != (task.State == cairn.TaskSucceeded) {
		f.Fatalf("the task has %s, and %+v serves %q: %v", task.State, spec, data, err)
	}
	return task
}

func TestFileConversionSurvivesCrashes(t *testing.T) {
	t.Parallel()
	for point, hasCrashed := 1, true; hasCrashed; point++ {
		hasCrashed = false
		t.Run(fmt.Sprint(point), func(t *testing.T) {
			f := newConversionFixture(t)
			mustSucceed(t, os.WriteFile(filepath.Join(f.served().Root, "file"), []byte("an older text"), 0o600))
			f.faults.points, f.faults.crashAt = 0, point
			ctx, die := context.WithCancel(t.Context())
			defer die()
			f.actor.cfg.Applier = dyingApplier{f.actor.cfg.Applier, die}
			for !f.faults.dead && f.View().PendingConversion("s-a") != nil {
				f.reconcileBoth(ctx)
			}
			hasCrashed = f.faults.dead
			f.restartProcess()
			f.startConverter()
			if task := f.finish(); task.State != cairn.TaskSucceeded {
				t.Fatalf("the task has %s: %s", task.State, task.Fault.Message)
			}
		})
	}
}

// dyingApplier ends the pass of a process that has crashed, which would otherwise retry its result.
type dyingApplier struct {
	Applier
	die func()
}

func (a dyingApplier) Apply(ctx context.Context, meta fsm.Meta, c fsm.Command) (fsm.Result, error) {
	result, err := a.Applier.Apply(ctx, meta, c)
	if errors.Is(err, errDead) {
		a.die()
	}
	return result, err
}

func TestFileConversionReturnsToTheOldReplica(t *testing.T) {
	t.Parallel()
	failOnce := func(call string, err error) func(*conversionFixture) {
		return func(f *conversionFixture) {
			f.faults.before = func(_ context.Context, name string) error {
				if name != call {
					return nil
				}
				f.faults.before = nil
				return err
			}
		}
	}
	for name, test := range map[string]struct {
		prepare func(*conversionFixture)
		state   cairn.TaskState
		text    string
	}{
		"the unexport fails": {failOnce("unexport", unix.EIO), cairn.TaskFailed, "unexport"},
		"the pool is full":   {failOnce("create", cairn.ErrNoSpace), cairn.TaskFailed, "create the volume"},
		"the mount fails":    {failOnce("fill", unix.EIO), cairn.TaskFailed, "input/output error"},
		"the sync fails":     {failOnce("sync files", unix.ENOSPC), cairn.TaskFailed, "extend the share"},
		"a user cancels the last pass": {func(f *conversionFixture) {
			f.afterWithdrawal = func() {
				if err := f.tryApply(&fsm.StopTask{Share: "s-a", Task: "convert"}); err != nil || len(f.nfs.specs) > 0 {
					f.Errorf("the last pass starts with the exports %v: %v", f.nfs.specs, err)
				}
			}
		}, cairn.TaskCancelled, ""},
		"the file system hides a failed write": {func(f *conversionFixture) {
			f.duringFill = func(ctx context.Context, device block.Device) error {
				_ = device.Write(ctx, make([]byte, 4096), -4096) // The conversion must notice this itself.
				return nil
			}
		}, cairn.TaskFailed, "the new volume has failed"},
		"the copy stalls": {func(f *conversionFixture) {
			f.duringFill = func(ctx context.Context, _ block.Device) error { <-ctx.Done(); return nil }
			f.actor.cfg.StepTimeout = 300 * time.Millisecond
		}, cairn.TaskFailed, "no progress"},
		"a user cancels the copy": {func(f *conversionFixture) {
			f.duringFill = func(ctx context.Context, _ block.Device) error {
				err := f.tryApply(&fsm.StopTask{Share: "s-a", Task: "convert"})
				<-ctx.Done()
				return err
			}
		}, cairn.TaskCancelled, ""},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := newConversionFixture(t)
			test.prepare(f)
			if task := f.finish(); task.State != test.state || !strings.Contains(task.Fault.Message, test.text) {
				t.Fatalf("the task has %s (%s), want %s (%s)", task.State, task.Fault.Message, test.state, test.text)
			}
		})
	}
}

// A node whose view still shows the conversion must not overwrite the volume that clients use.
func TestFileConversionIsNotRepeatedFromAStaleView(t *testing.T) {
	t.Parallel()
	f := newConversionFixture(t)
	f.reconcileShareUntilStable("a")
	stale := f.View()
	f.finish()
	if err := f.actor.newReconcileSubject(stale, stale.Replica(convertedInto)).convertFiles(t.Context()); !errors.Is(err, cairn.ErrStale) || f.fills != 1 {
		t.Fatalf("got %v after %d copies, want a stale attempt", err, f.fills)
	}
	f.finish()
}

package zfs_test

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/drivertest"
	"github.com/cairn-storage/cairn/drivers/tool"
	"github.com/cairn-storage/cairn/drivers/tool/transcript"
	"github.com/cairn-storage/cairn/drivers/zfs"
)

const poolID cairn.PoolID = "node-1/tank"

const gib = 1 << 30

// machine is a real or simulated host with the zfs and zpool tools and one zpool.
type machine struct {
	zfs.Runner
	zpool  string
	export func() (repair func() error, err error) // runs the equivalent of "zpool export"
	// whether the tools are simulated, in which case limits and readonly do not stop writers
	simulated bool
	timeout   time.Duration // test timeout for drivertest.Harness
	// If recorded is not nil, it fails the test when the driver runs a command that appears in no
	// transcript.
	recorded *transcript.Recorded
	serial   *atomic.Int64
}

func (m machine) runTool(name string, args ...string) (string, error) {
	result, err := m.Run(context.Background(), tool.Cmd{Name: name, Args: args})
	return string(result.Stdout), err
}

// newHarness returns a harness that gives every test its own dataset.
func (m machine) newHarness() drivertest.Harness {
	return drivertest.Harness{
		New: func(t *testing.T) (drivertest.Storage, func()) {
			s := storage{machine: m, dataset: fmt.Sprintf("%s/t%d", m.zpool, m.serial.Add(1))}
			return s, func() {
				if _, err := m.runTool("zfs", "destroy", "-r", s.dataset); err != nil && !strings.Contains(err.Error(), "does not exist") {
					t.Error(err)
				}
			}
		},
		Pretends: m.simulated,
		Patience: m.timeout,
		Data:     automountTree{drivertest.Tree{Except: ".zfs"}},
	}
}

// automountTree is test data that accesses a directory before fingerprinting it. ZFS mounts a
// snapshot only on first access.
type automountTree struct{ drivertest.Tree }

func (d automountTree) Fingerprint(root string) (string, error) {
	if _, err := os.Stat(root + "/."); err != nil {
		return "", err
	}
	return d.Tree.Fingerprint(root)
}

// storage implements drivertest.Storage with a dataset.
type storage struct {
	machine
	dataset string
}

func (s storage) poolConfig(step drivertest.Step) zfs.Config {
	if s.recorded != nil {
		s.Runner = s.recorded
	}
	return zfs.Config{Dataset: s.dataset, PoolID: poolID, Runner: stepRunner{s.machine, step}, Logger: slog.New(slog.DiscardHandler)}
}

func (s storage) Open(ctx context.Context, step drivertest.Step) (drivers.Pool, error) {
	p, err := zfs.Open(ctx, s.poolConfig(step))
	if err != nil {
		return nil, err // Avoid returning an interface that holds a nil *zfs.Pool.
	}
	return p, nil
}

func (s storage) Close(p drivers.Pool) error { return p.(*zfs.Pool).Close() }

func (s storage) Plant(name string) (string, error) {
	if _, err := s.runTool("zfs", "create", s.dataset+"/"+name); err != nil {
		return "", err
	}
	return s.mountpoint(name), nil
}

// mountpoint returns the mount point of a child dataset.
func (s storage) mountpoint(name string) string {
	root, err := s.runTool("zfs", "get", "-Hp", "-o", "value", "mountpoint", s.dataset+"/"+name)
	if err != nil {
		return err.Error()
	}
	return strings.TrimSpace(root)
}

func (s storage) PlantSnapshot(id cairn.ReplicaID, name string) error {
	_, err := s.runTool("zfs", "snapshot", fmt.Sprintf("%s/%s@%s", s.dataset, id, name))
	return err
}

func (s storage) Break() (func() error, error) { return s.export() }

// Survey reports every dataset, snapshot and hold that does not belong to the given replicas,
// either as unmanaged or as debris (garbage that the driver left). Cairn properties on an unmanaged
// dataset count as debris.
func (s storage) Survey(objects []drivers.Object) (map[string]string, []string, error) {
	known, ready := make(map[string]bool), make(map[string]bool)
	for _, object := range objects {
		ready[string(object.ID)] = object.Ready
		known[string(object.ID)] = true
		for _, snap := range object.Snapshots {
			known[string(object.ID)+"@"+string(snap.ID)] = true
		}
	}
	out, err := s.runTool("zfs", "list", "-Hp", "-r", "-t", "filesystem,volume,snapshot", "-o", "name,cairn:id,cairn:state,cairn:epoch,userrefs,defer_destroy,cairn:snapshot,cairn:was,cairn:receiving,mountpoint", s.dataset)
	if err != nil {
		return nil, nil, err
	}
	hasSnapshots := make(map[string]bool) // datasets that have snapshots
	for line := range strings.Lines(out) {
		if at, _, ok := strings.Cut(strings.TrimPrefix(line, s.dataset+"/"), "@"); ok {
			hasSnapshots[at] = true
		}
	}
	foreign, debris := make(map[string]string), []string(nil)
	for line := range strings.Lines(out) {
		column := strings.Split(strings.TrimSuffix(line, "\n"), "\t")
		name, id, mark, refs := strings.TrimPrefix(column[0], s.dataset), column[1], strings.Join(column[2:4], ""), column[4]
		name = strings.TrimPrefix(name, "/")
		at, snap, isSnapshot := strings.Cut(name, "@")
		state := column[2]
		switch {
		case name == "":
		case state == "deleted" && isSnapshot && column[6] == "-":
			foreign[id+"@"+snap] = filepath.Join(s.mountpoint(at), ".zfs", "snapshot", snap)
		case state == "deleted" && (hasSnapshots[name] || column[5] == "on"):
		case known[name] && refs != "0" && refs != "-":
			debris = append(debris, name+" is held")
		case known[name], known[id] && !ready[id] && (name == id+"-in" || name == id+"-in/data"):
		case known[id] && !isSnapshot && state == "aside" && hasSnapshots[name]:
		case known[id] && isSnapshot && (known[id+"@"+snap] || column[5] == "on"):
			// The snapshot is expected, or awaits deferred destruction.
		case isSnapshot && column[7] != "-" && known[id+"@"+path.Base(column[7])]:
		case known[id] && isSnapshot && column[6] == "-" && column[7] == "-" && column[8] != snap:
			foreign[name] = filepath.Join(s.mountpoint(at), ".zfs", "snapshot", snap)
		case id == "-" && !isSnapshot && mark == "--":
			foreign[name] = column[9]
		default:
			debris = append(debris, name)
		}
	}
	return foreign, debris, nil
}

// stepRunner runs every modifying command through a drivertest.Step, which can inject faults.
type stepRunner struct {
	machine
	step drivertest.Step
}

func (s stepRunner) Run(ctx context.Context, c tool.Cmd) (result tool.Result, err error) {
	if isReadOnlyCommand(c) {
		return s.machine.Run(ctx, c)
	}
	stepErr := s.step(c.String(), func() error {
		result, err = s.machine.Run(ctx, c)
		return err
	})
	return result, stepErr
}

func (s stepRunner) Stream(ctx context.Context, c tool.Cmd, stdin io.Reader, stdout io.Writer) (result tool.Result, err error) {
	if isReadOnlyCommand(c) {
		return s.machine.Stream(ctx, c, stdin, stdout)
	}
	stepErr := s.step(c.String(), func() error {
		result, err = s.machine.Stream(ctx, c, stdin, stdout)
		return err
	})
	return result, stepErr
}

func isReadOnlyCommand(c tool.Cmd) bool {
	return c.Name == "cat" || slices.Contains([]string{"list", "get", "holds", "send", "sync"}, c.Args[0])
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

package nodepools

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster/pools"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/dir"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/testkit/stepfault"
	peerv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/peer/v1"
)

// testNode is the Host and the Cluster of a Manager. It has real files, pools and a real state machine.
type testNode struct {
	*testing.T
	faults     *stepfault.Injector
	root       string
	machine    *fsm.Machine
	index      uint64
	committing sync.Mutex

	// The rest belongs to the current process.
	*Manager
	ctx       context.Context
	kill      func()
	running   sync.WaitGroup
	requests  chan struct{}
	announced atomic.Bool
	opened    sync.Map // *dir.Pool
	inUse     sync.Map // the IDs of the pools that the actors have
}

func (n *testNode) must(err error) {
	n.Helper()
	if err != nil {
		n.Fatal(err)
	}
}

func (n *testNode) commit(c fsm.Command) fsm.Result {
	n.committing.Lock()
	defer n.committing.Unlock()
	n.index++
	return n.machine.Apply(n.index, fsm.Encode(fsm.Meta{At: time.Now().UnixNano()}, c))
}

func (n *testNode) Announced() bool                              { return n.announced.Load() }
func (n *testNode) View() *fsm.View                              { return n.machine.View() }
func (n *testNode) Machine() *fsm.Machine                        { return n.machine }
func (n *testNode) ReservedPlaces() (string, map[string]string)  { return "", nil }
func (n *testNode) WatchPool(ctx context.Context, _ *pools.Pool) { <-ctx.Done() }

func (n *testNode) ReadView(context.Context) (*fsm.View, error) {
	return n.View(), n.faults.Do("read", func() error { return nil })
}

func (n *testNode) ReadRecords(ctx context.Context) (records []cairn.Pool, _ error) {
	v, err := n.ReadView(ctx)
	for row := range v.PoolsOf("n1") {
		records = append(records, *row)
	}
	return records, err
}

func (n *testNode) Apply(_ context.Context, _ fsm.Meta, c fsm.Command) (result fsm.Result, _ error) {
	err := n.faults.Do(strings.TrimPrefix(fmt.Sprintf("%T", c), "*fsm."), func() error { result = n.commit(c); return nil })
	return result, err
}

func (n *testNode) OpenDriver(ctx context.Context, id cairn.PoolID, spec Spec, wasUsed bool) (drivers.Pool, error) {
	var pool *dir.Pool
	open := func() (err error) {
		if pool, err = dir.Open(ctx, dir.Config{Path: spec.Path(), PoolID: id, MustExist: wasUsed, Logger: n.Logger}); err == nil {
			n.opened.Store(pool, true)
		}
		return err
	}
	if wasUsed { // It changes nothing, and cluster/pools retries it.
		err := open()
		return pool, err
	}
	err := n.faults.Do("create", open)
	if err != nil && pool != nil {
		err = errors.Join(err, pool.Close())
	}
	return pool, err
}

func (n *testNode) SetPool(id cairn.PoolID, driver drivers.Pool, _ pools.Set) {
	n.inUse.Store(id, driver != nil)
}

func (n *testNode) RegisterLater() {
	select {
	case n.requests <- struct{}{}:
	default:
	}
}

func (n *testNode) Register(ctx context.Context) error {
	release, err := n.Pin(ctx)
	if err != nil {
		return err
	}
	defer release()
	command := &fsm.RegisterPools{Node: "n1"}
	for _, p := range n.Current() {
		row, err := p.Describe(ctx, nil, nil)
		if err != nil {
			return err
		}
		spec := n.FindSpec(row.Name)
		row.Storage, row.ReservedPercent, row.OverSubscriptionPercent = spec.Storage, spec.ReservedPercent, spec.OverSubscriptionPercent
		command.Pools = append(command.Pools, row)
	}
	result, err := n.Apply(ctx, fsm.Meta{}, command)
	if err = cmp.Or(err, result.Err); err == nil {
		n.announced.Store(true)
	}
	return err
}

// restart kills the process, and starts another one.
func (n *testNode) restart() {
	n.stop()
	n.ctx, n.kill = n.faults.Start(n.Context())
	n.requests = make(chan struct{}, 1)
	n.announced.Store(false)
	n.inUse.Clear()
	n.Manager = &Manager{Node: "n1", NodeName: "n1", Host: n, Cluster: n, Logger: slog.New(slog.DiscardHandler), File: File{
		DataDir: filepath.Join(n.root, "state"), Validate: func(s Spec) error { return cairn.CheckName("pool", s.Name) },
		First: Spec{"data", "dir", cairn.PoolStorage{Location: filepath.Join(n.root, "data"), IsAdded: true}, 0, 100},
	}}
	n.must(n.Open(n.ctx))
	n.writer.writeFile = n.faults.WriteFile
	for _, p := range n.Current() {
		n.SetPool(p.ID, p.Driver(), nil)
	}
	n.running.Go(func() { n.Manager.Run(n.ctx) })
	n.running.Go(func() {
		for n.ctx.Err() == nil {
			var retry <-chan time.Time
			if n.Register(n.ctx) != nil {
				retry = time.After(time.Second)
			}
			select {
			case <-retry:
			case <-n.requests:
			case <-n.ctx.Done():
			}
		}
	})
	n.settle()
}

func (n *testNode) settle() { <-time.After(time.Minute) }

func (n *testNode) stop() {
	if n.Manager == nil {
		return
	}
	n.kill()
	n.running.Wait()
	n.settle()
	for pool := range n.opened.Range {
		pool.(*dir.Pool).Close()
	}
	n.opened.Clear()
}

func (n *testNode) add(name string) error {
	_, err := n.Add(n.ctx, &peerv1.AddStorageRequest{Pool: "n1/" + name, Driver: "dir", Location: filepath.Join(n.root, name), ReservedPercent: 7, OverSubscriptionPercent: 100})
	return err
}

func (n *testNode) remove(name string) error {
	if err := n.Remove(n.ctx, cairn.MakePoolID("n1", name), false); !errors.Is(err, cairn.ErrNotFound) {
		return err
	}
	return nil
}

// check verifies that the node, its actors and the cluster agree, and returns the names of the pools.
func (n *testNode) check() string {
	n.Helper()
	var open, known, used []string
	for _, p := range n.Current() {
		open = append(open, p.Config.Name)
		n.must(p.MissingDiskError())
	}
	for row := range n.View().PoolsOf("n1") {
		known = append(known, row.Name)
	}
	for id, isUsed := range n.inUse.Range {
		if _, name := id.(cairn.PoolID).Split(); isUsed.(bool) {
			used = append(used, name)
		}
	}
	if slices.Sort(open); !slices.Equal(open, known) || !slices.Equal(open, slices.Sorted(slices.Values(used))) {
		n.Errorf("the node has %v, the cluster knows %v, and the actors use %v", open, known, used)
	}
	// A record that was deleted and registered again would not be frozen.
	if row := n.View().Pool("n1/kept"); row == nil || !row.Frozen || row.ReservedPercent != 7 {
		n.Errorf("the record of another pool is %+v", row)
	}
	return strings.Join(open, " ")
}

// checkListed verifies the invariant: a restart would open each pool that the cluster knows.
func (n *testNode) checkListed() {
	n.Helper()
	listed, isComplete, _ := n.File.readList()
	for row := range n.View().PoolsOf("n1") {
		if isComplete && findSpec(listed, row.Name).Name == "" {
			n.Errorf("the cluster knows pool %s, but the list has %v", row.Name, listed)
		}
	}
}

// TestOperationsSurviveFaults injects each fault at each step. The node must agree with the cluster
// while the fault lasts, and after a restart. Repeating the command must complete it.
func TestOperationsSurviveFaults(t *testing.T) {
	addNew := func(n *testNode) error { return n.add("new") }
	for name, c := range map[string]struct {
		list      string // replaces the list before a restart
		operation func(*testNode) error
		want      string
		isDamaged bool
	}{
		"add":          {operation: addNew, want: "data kept new"},
		"remove first": {operation: func(n *testNode) error { return n.remove("data") }, want: "kept"},
		"damaged list": {list: `[{"Name": "ke`, operation: addNew, want: "data kept new", isDamaged: true},
		"lost entries": {list: `[]`, operation: func(*testNode) error { return nil }, want: "data kept"},
		"deleted list": {list: "-", operation: func(*testNode) error { return nil }, want: "data kept"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			stepfault.Sweep(t, func(t *testing.T, faults *stepfault.Injector) {
				n := &testNode{T: t, faults: faults, root: t.TempDir(), machine: fsm.New()}
				defer n.stop()
				list := filepath.Join(n.root, "state", listFile)
				n.must(os.Mkdir(filepath.Dir(list), 0o700))
				n.must(n.commit(&fsm.InitCluster{Cluster: cairn.Cluster{ID: "c", Name: "c"}, Admin: cairn.User{Name: "admin", Role: cairn.UserAdmin}}).Err)
				n.must(n.commit(&fsm.RegisterNode{Node: cairn.Node{ID: "n1", Name: "n1", Address: "127.0.0.1:1", CommandVersion: fsm.CurrentVersion}}).Err)
				n.restart()
				n.must(n.add("kept"))
				n.settle()
				n.must(n.commit(&fsm.FreezePool{Pool: "n1/kept", Frozen: true}).Err)

				if faults.Arm(); c.list != "" {
					if n.must(os.Remove(list)); c.list != "-" {
						n.must(os.WriteFile(list, []byte(c.list), 0o600))
					}
					n.restart()
				}
				err := c.operation(n)
				n.settle()
				if n.checkListed(); n.ctx.Err() != nil {
					n.restart()
				}
				if got := n.check(); err == nil && got != c.want {
					t.Errorf("after a success, the pools are %q", got)
				}

				faults.Heal()
				n.must(c.operation(n))
				n.restart()
				if got := n.check(); got != c.want {
					t.Errorf("the pools are %q, want %q", got, c.want)
				}
				if err := n.CheckList(n.ctx); (err != nil) != c.isDamaged {
					t.Errorf("the report of damage is %v", err)
				}
				if text, _ := os.ReadFile(list + ".damaged"); c.isDamaged && string(text) != c.list {
					t.Errorf("the preserved list is %q", text)
				}
			})
		})
	}
}

func TestPoolsOfNodeWithoutList(t *testing.T) {
	file := File{First: Spec{Name: "data"}}
	added := cairn.PoolStorage{IsAdded: true}
	for name, c := range map[string]struct {
		records []cairn.Pool
		want    string
	}{
		"new node":                {nil, "data"},
		"first pool is added":     {[]cairn.Pool{{Name: "data", Storage: added}}, "data"},
		"first pool was removed":  {[]cairn.Pool{{Name: "fast", Storage: added}}, "fast"},
		"first pool in old file":  {[]cairn.Pool{{Name: "data"}, {Name: "fast", Storage: added}}, "fast data"},
		"other pool in that file": {[]cairn.Pool{{Name: "tank"}}, ""},
	} {
		var got []string
		for _, spec := range file.listFromRecords(c.records) {
			got = append(got, spec.Name)
		}
		if strings.Join(got, " ") != c.want {
			t.Errorf("%s: got %v, want %q", name, got, c.want)
		}
	}
}

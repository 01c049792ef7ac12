package replica

import (
	"bytes"
	"fmt"
	"maps"
	"slices"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/drivertest/testseed"
	"github.com/cairn-storage/cairn/fsm"
)

// restoreState ends all processes, and begins again with an earlier state of the cluster. Only the first node is there then.
func (f *fleet) restoreState(t testing.TB, saved *fsm.Snapshot, first cairn.NodeID) {
	t.Helper()
	var stream bytes.Buffer
	machine := fsm.New()
	if _, err := saved.WriteTo(&stream); err != nil {
		t.Fatal(err)
	}
	if err := machine.Restore(&stream); err != nil {
		t.Fatal(err)
	}
	f.state.machine = machine
	for _, m := range f.nodes {
		f.restart(m)
		m.cut = true
	}
	f.must(t, &fsm.RestoreState{Node: first})
	f.rejoin(t, first)
}

// rejoin lets a node come back whose data directory was lost.
func (f *fleet) rejoin(t testing.TB, id cairn.NodeID) {
	t.Helper()
	if node := f.View().Node(id); node.Lost {
		token := cairn.TokenID(fmt.Sprintf("again-%s-%d", id, f.index))
		f.must(t, &fsm.CreateJoinToken{Token: cairn.JoinToken{ID: token, Node: id, Name: node.Name, SecretHash: make([]byte, 32), ExpiresAt: 1 << 60, Rejoin: true}})
		f.must(t, &fsm.ConsumeJoinToken{ID: token, SecretHash: make([]byte, 32), KeyHash: make([]byte, 32)})
	}
	f.must(t, &fsm.RegisterNode{Node: *f.View().Node(id)})
	f.nodes[id].cut = false
	f.settle()
}

// TestRestoredState: the state of the cluster is from before what happens here, and the pools are not. The share goes on with what was served last.
func TestRestoredState(t *testing.T) {
	for _, test := range []struct {
		name   string
		before func(*fleet) // under way when the state is saved
		since  func(*fleet)
	}{
		{"writes", nil, nil},
		{"another replica was promoted", nil, func(f *fleet) { f.promote("r2") }},
		{"another replica has taken over", nil, func(f *fleet) {
			f.down("node-1")
			f.failover("r2", "kept")
		}},
		{"a replica that had taken over gave the share back", func(f *fleet) { f.promote("r2") }, func(f *fleet) { f.promote("r1") }},
		{"a revert was under way", func(f *fleet) {
			f.must(f, &fsm.CreateSnapshot{Snapshot: cairn.Snapshot{ID: "p1", Share: fleetShare, Name: "p1"}})
			f.wait()
			f.must(f, &fsm.RevertShare{ID: fleetShare, Snapshot: "p1", Task: "t-revert"})
		}, nil},
		{"a promotion was under way", func(f *fleet) {
			f.must(f, &fsm.PromoteShare{Share: fleetShare, Replica: "r2", Task: "t-promote"})
		}, nil},
	} {
		for pools, open := range map[string]func(*member) drivers.Pool{
			"pools that seal": func(m *member) drivers.Pool { return &memoryPool{memory: m.disk, do: m.step} },
			"directories":     func(m *member) drivers.Pool { return memoryDir{&memoryPool{memory: m.disk, loose: true, do: m.step}} },
		} {
			t.Run(test.name+" on "+pools, func(t *testing.T) {
				f := newFleetOn(t, 3, cairn.FailoverAuto, drivers.CapabilitiesOf(&memoryPool{}), open)
				f.write("old")
				f.wait()
				if test.before != nil {
					test.before(f)
				}
				saved := f.machine.Snapshot()
				f.settle()
				f.write("newer")
				f.wait()
				if test.since != nil {
					test.since(f)
				}
				f.must(t, &fsm.SetSize{ID: fleetShare, Kind: cairn.TaskExtend, Size: 256 * mib, Task: "t-size"})
				f.wait()
				f.write("in no sync point")

				f.restoreState(t, saved, "node-1")
				f.rejoin(t, "node-3")
				if m := f.served(); m != nil {
					t.Fatalf("%s serves the share before node-2 has said what it has", m.id)
				}
				f.rejoin(t, "node-2")
				for range 3 {
					f.wait()
				}
				active := f.View().Share(fleetShare).Active
				data := f.data(active)
				if f.served() == nil || data != "in no sync point" && f.kept()["in no sync point"] == "" {
					t.Errorf("%s is active with %q, and diverged snapshots have %v", active, data, f.kept())
				}
				if data != "in no sync point" && pools != "directories" {
					t.Errorf("%s is active with %q", active, data)
				}
				for r := range f.View().ReplicasOf(fleetShare) {
					if r.State == cairn.ReplicaOutOfSync {
						t.Errorf("%s is %s: %s", r.ID, r.State, r.Have.Fault.Message)
					}
				}
				if size := f.View().Share(fleetShare).Size; size != 256*mib {
					t.Errorf("the share has %s", cairn.FormatSize(size))
				}
			})
		}
	}
}

// TestRestoredStateThroughEverything: whatever the history, and whenever in it the state was saved, what was served last is served again, and nothing that
// clients were told is stored is gone from all disks.
func TestRestoredStateThroughEverything(t *testing.T) {
	seeds := []uint64{*simSeed}
	if *simSeed == 0 {
		first := testseed.Get(t)
		t.Logf("seeds %d and the 39 after it", first)
		seeds = []uint64{5923216653865988052, 10906595708445840262} // a standby that was rolled back looks as if it had taken over
		seeds = append(seeds, 17597926054206627696)                 // a standby lacks a snapshot that is older than one without a row
		for i := range uint64(40) {
			seeds = append(seeds, first+i)
		}
	}
	for _, seed := range seeds {
		playHavoc(t, seed, 20, func(h *havoc) {
			h.finish = func() { h.restoreAll(t) }
		})
	}
}

// restoreAll goes on for a while, and then restores the state of some moment.
func (h *havoc) restoreAll(t testing.TB) {
	saved := h.machine.Snapshot()
	for range 1 + h.random.IntN(12) {
		if h.random.IntN(4) == 0 {
			saved = h.machine.Snapshot()
			h.note("the state is saved")
		}
		h.count++
		h.act()
		h.check()
	}
	served, told := "", slices.Clone(h.owed)
	if m := h.served(); m != nil {
		served = h.data(h.View().Share(fleetShare).Active)
		told = append(told, served)
	}
	for _, m := range h.nodes {
		m.between, m.viewer.old = nil, nil
	}
	there := h.everywhere()
	nodes := slices.Sorted(maps.Keys(h.nodes))
	h.random.Shuffle(len(nodes), func(i, j int) { nodes[i], nodes[j] = nodes[j], nodes[i] })
	h.note("the state is restored, at %s first", nodes[0])
	h.restoreState(t, saved, nodes[0])
	for _, id := range nodes[1:] {
		h.note("%s joins again", id)
		h.rejoin(t, id)
	}
	for range 5 {
		h.wait()
		h.note("an interval passes")
	}
	if data := h.data(h.View().Share(fleetShare).Active); served != "" && data != served && h.kept()[served] == "" {
		t.Errorf("serves %q, and %q was served when the state was restored", data, served)
	}
	now := h.everywhere()
	for _, text := range told {
		if there[text] && !now[text] {
			t.Errorf("%q was acknowledged, and is on no disk any more", text)
		}
	}
	h.owed, h.last = nil, "" // what rows of snapshots said of it is gone
	clear(h.missed)
	clear(h.gone)
	for range 3 {
		h.operate()
	}
}

// everywhere is all that the disks hold.
func (h *havoc) everywhere() map[string]bool {
	all := make(map[string]bool)
	for _, m := range h.nodes {
		maps.Copy(all, h.texts(m))
	}
	return all
}

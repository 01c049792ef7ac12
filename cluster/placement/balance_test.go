package placement

import (
	"fmt"
	"reflect"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// testCluster is a state machine with nodes n1, n2, …, each with one 100 GiB pool.
type testCluster struct {
	machine *fsm.Machine
	index   uint64
}

func newTestCluster(t testing.TB, nodes int) *testCluster {
	f := &testCluster{machine: fsm.New()}
	f.mustApply(t, &fsm.InitCluster{
		Cluster: cairn.Cluster{ID: "cluster-1", Name: "test", CAFingerprint: strings.Repeat("0", 64)},
		Admin:   cairn.User{Name: "admin", Role: cairn.UserAdmin, Serial: "01"},
	})
	for i := range nodes {
		id := cairn.NodeID(fmt.Sprint("n", i+1))
		if i > 0 {
			token, hash := cairn.TokenID("token-"+id), make([]byte, 32)
			f.mustApply(t, &fsm.CreateJoinToken{Token: cairn.JoinToken{ID: token, Node: id, Name: string(id), SecretHash: hash, ExpiresAt: 1 << 62}})
			f.mustApply(t, &fsm.ConsumeJoinToken{ID: token, SecretHash: hash, KeyHash: hash})
		}
		f.mustApply(t, &fsm.RegisterNode{Node: cairn.Node{ID: id, Name: string(id), Address: "a", CommandVersion: fsm.CurrentVersion}})
		p := *newCandidate(string(id), "data").Pool
		p.ID, p.Node = cairn.MakePoolID(id, "data"), id
		p.Capabilities = []cairn.Capability{cairn.CapClone, cairn.CapReplicate, cairn.CapResize, cairn.CapRevert, cairn.CapSnapshot}
		f.mustApply(t, &fsm.RegisterPools{Node: id, Pools: []cairn.Pool{p}})
	}
	return f
}

func (f *testCluster) mustApply(t testing.TB, c fsm.Command) {
	t.Helper()
	data := fsm.Encode(fsm.Meta{At: 1, Actor: "test"}, c)
	f.index++
	if result := f.machine.Apply(f.index, data); result.Err != nil {
		t.Fatalf("%T: %v", c, result.Err)
	}
}

// createShare creates a share with a replica on each of the given nodes.
func (f *testCluster) createShare(t testing.TB, name string, size int64, nodes ...int) {
	t.Helper()
	c := &fsm.CreateShare{Share: cairn.Share{
		ID: cairn.ShareID(name), Project: cairn.DefaultProject, Name: name, Format: cairn.FormatFiles, Protocol: cairn.ProtocolWebDAV, Type: cairn.DefaultType, Size: size,
	}}
	for _, n := range nodes {
		c.Replicas = append(c.Replicas, fsm.Placement{ID: cairn.ReplicaID(fmt.Sprint(name, "-", n)), Pool: cairn.MakePoolID(cairn.NodeID(fmt.Sprint("n", n)), "data")})
	}
	f.mustApply(t, c)
	f.reportCreated(t, c.Share.ID)
}

func (f *testCluster) reportCreated(t testing.TB, id cairn.ShareID) {
	t.Helper()
	for old := range f.machine.View().ReplicasOf(id) {
		row := f.machine.View().Replica(old.ID)
		f.mustApply(t, &fsm.ReportReplica{Node: row.Node, Replica: row.ID, Generation: row.Generation, Epoch: row.Epoch, Have: cairn.ReplicaHave{Presence: cairn.Present, Size: row.Want.Size}})
	}
}

func (f *testCluster) candidates() []Candidate {
	return Candidates(f.machine.View(), func(cairn.PoolID) int64 { return -1 })
}

func TestBalanceMovesLargestReplicaOfFullestPool(t *testing.T) {
	f := newTestCluster(t, 3)
	f.createShare(t, "a", 40*gib, 1)
	f.createShare(t, "b", 20*gib, 1, 2)
	f.createShare(t, "c", 10*gib, 1)
	var got []string
	for _, s := range Balance(f.machine.View(), f.candidates()) {
		got = append(got, fmt.Sprintf("%s to %s", s.From.ID, s.To))
	}
	// The pools then have 30, 20 and 40 GiB provisioned.
	if want := []string{"a-1 to n3/data"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

// The state machine must accept every move, no two replicas of a share may end up on one node, the
// highest utilization must not rise, and the plan must be deterministic.
func TestRandomReplicaMovePlansAreValid(t *testing.T) {
	rapid.Check(t, func(r *rapid.T) {
		f := newTestCluster(t, rapid.IntRange(2, 5).Draw(r, "nodes"))
		for i := range rapid.IntRange(0, 12).Draw(r, "shares") {
			nodes := rapid.SliceOfNDistinct(rapid.IntRange(1, len(slices.Collect(f.machine.View().Nodes()))), 1, 2, rapid.ID).Draw(r, "copies")
			f.createShare(t, fmt.Sprint("s", i), rapid.Int64Range(1, 8).Draw(r, "size")*gib, nodes...)
		}
		v, before := f.machine.View(), f.candidates()
		shifts := Balance(v, before)
		if again := Balance(v, before); !reflect.DeepEqual(shifts, again) {
			r.Fatalf("Balance() is not deterministic: %v, then %v", shifts, again)
		}
		fullest := func(all []Candidate) (highest int64) {
			for _, c := range all {
				highest = max(highest, c.Provisioned)
			}
			return highest
		}
		for _, s := range shifts {
			for other := range v.ReplicasOf(s.Share.ID) {
				if other.ID != s.From.ID && other.Node == v.Pool(s.To).Node {
					r.Fatalf("%s would be on the same node as %s", s.From.ID, other.ID)
				}
			}
			f.mustApply(t, &fsm.MoveShare{Share: s.Share.ID, Task: cairn.TaskID("t-" + s.Share.ID), From: s.From.ID, To: fsm.Placement{ID: "new-" + s.From.ID, Pool: s.To}})
		}
		moved := slices.Clone(before)
		for _, s := range shifts {
			for i := range moved {
				switch moved[i].Pool.ID {
				case s.From.Pool:
					moved[i].Provisioned -= s.Share.Size
				case s.To:
					moved[i].Provisioned += s.Share.Size
				}
			}
		}
		if fullest(moved) > fullest(before) {
			r.Fatalf("a pool would be fuller than the fullest one was: %v", shifts)
		}
	})
}

// Adding one share to a balanced cluster must move about as many bytes as that share has.
func TestAddingOneShareMovesFewBytes(t *testing.T) {
	const largest = 8 * gib
	rapid.Check(t, func(r *rapid.T) {
		nodes := rapid.IntRange(2, 5).Draw(r, "nodes")
		node, size := rapid.IntRange(1, nodes), rapid.Int64Range(1, 8)
		type location struct {
			size int64
			node int
		}
		var locations []location
		balance := func() (moved int64) {
			f := newTestCluster(t, nodes)
			for i, h := range locations {
				f.createShare(t, fmt.Sprint(i), h.size, h.node)
			}
			for _, s := range Balance(f.machine.View(), f.candidates()) {
				var i int
				if _, err := fmt.Sscan(string(s.Share.ID), &i); err != nil {
					r.Fatal(err)
				}
				if _, err := fmt.Sscanf(string(s.To), "n%d/", &locations[i].node); err != nil {
					r.Fatal(err)
				}
				moved += s.Share.Size
			}
			return moved
		}
		for range rapid.IntRange(0, 30).Draw(r, "shares") {
			locations = append(locations, location{size.Draw(r, "size") * gib, node.Draw(r, "node")})
		}
		for range 10 {
			if balance() == 0 {
				break
			}
		}
		if balance() != 0 {
			r.Fatal("the pools never become balanced")
		}
		more := location{size.Draw(r, "more") * gib, node.Draw(r, "where")}
		locations = append(locations, more)
		if moved := balance(); moved > more.size+largest {
			r.Fatalf("adding %d GiB moved %d GiB", more.size/gib, moved/gib)
		}
	})
}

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

// fleet is a state machine with nodes n1, n2, … that have a pool of 100 GiB each, and shares.
type fleet struct {
	machine *fsm.Machine
	index   uint64
}

func newFleet(t testing.TB, nodes int) *fleet {
	f := &fleet{machine: fsm.New()}
	f.must(t, &fsm.InitCluster{
		Cluster: cairn.Cluster{ID: "cluster-1", Name: "test", CAFingerprint: strings.Repeat("0", 64)},
		Admin:   cairn.User{Name: "admin", Role: cairn.UserAdmin, Serial: "01"},
	})
	for i := range nodes {
		id := cairn.NodeID(fmt.Sprint("n", i+1))
		if i > 0 {
			token, hash := cairn.TokenID("token-"+id), make([]byte, 32)
			f.must(t, &fsm.CreateJoinToken{Token: cairn.JoinToken{ID: token, Node: id, Name: string(id), SecretHash: hash, ExpiresAt: 1 << 62}})
			f.must(t, &fsm.ConsumeJoinToken{ID: token, SecretHash: hash, KeyHash: hash})
		}
		f.must(t, &fsm.RegisterNode{Node: cairn.Node{ID: id, Name: string(id), Address: "a", CommandVersion: fsm.CurrentVersion}})
		p := *pool(string(id), "data").Pool
		p.ID, p.Node = cairn.MakePoolID(id, "data"), id
		p.Capabilities = []cairn.Capability{cairn.CapClone, cairn.CapReplicate, cairn.CapResize, cairn.CapRevert, cairn.CapSnapshot}
		f.must(t, &fsm.RegisterPools{Node: id, Pools: []cairn.Pool{p}})
	}
	return f
}

func (f *fleet) must(t testing.TB, c fsm.Command) {
	t.Helper()
	data := fsm.Encode(fsm.Meta{At: 1, Actor: "test"}, c)
	f.index++
	if result := f.machine.Apply(f.index, data); result.Err != nil {
		t.Fatalf("%T: %v", c, result.Err)
	}
}

// share makes one with copies on these nodes.
func (f *fleet) share(t testing.TB, name string, size int64, nodes ...int) {
	t.Helper()
	c := &fsm.CreateShare{Share: cairn.Share{
		ID: cairn.ShareID(name), Project: cairn.DefaultProject, Name: name, Format: cairn.FormatFiles, Protocol: cairn.ProtocolWebDAV, Type: cairn.DefaultType, Size: size,
	}}
	for _, n := range nodes {
		c.Replicas = append(c.Replicas, fsm.Placement{ID: cairn.ReplicaID(fmt.Sprint(name, "-", n)), Pool: cairn.MakePoolID(cairn.NodeID(fmt.Sprint("n", n)), "data")})
	}
	f.must(t, c)
	for _, where := range c.Replicas {
		row := f.machine.View().Replica(where.ID)
		f.must(t, &fsm.ReportReplica{Node: row.Node, Replica: row.ID, Generation: row.Generation, Epoch: row.Epoch, Have: cairn.ReplicaHave{Presence: cairn.Present, Size: size}})
	}
}

func (f *fleet) candidates() []Candidate {
	return Candidates(f.machine.View(), func(cairn.PoolID) int64 { return -1 })
}

func TestBalance(t *testing.T) {
	f := newFleet(t, 3)
	f.share(t, "a", 40*gib, 1)
	f.share(t, "b", 20*gib, 1, 2)
	f.share(t, "c", 10*gib, 1)
	var got []string
	for _, s := range Balance(f.machine.View(), f.candidates()) {
		got = append(got, fmt.Sprintf("%s to %s", s.From.ID, s.To))
	}
	if want := []string{"a-1 to n3/data"}; !slices.Equal(got, want) { // then 30, 20 and 40 GiB are promised
		t.Errorf("got %q, want %q", got, want)
	}
}

// TestBalanceProperties: the state machine takes every move, no two copies meet on a node, no pool gets fuller than the fullest one was, and the answer is
// always the same.
func TestBalanceProperties(t *testing.T) {
	rapid.Check(t, func(r *rapid.T) {
		f := newFleet(t, rapid.IntRange(2, 5).Draw(r, "nodes"))
		for i := range rapid.IntRange(0, 12).Draw(r, "shares") {
			nodes := rapid.SliceOfNDistinct(rapid.IntRange(1, len(slices.Collect(f.machine.View().Nodes()))), 1, 2, rapid.ID).Draw(r, "copies")
			f.share(t, fmt.Sprint("s", i), rapid.Int64Range(1, 8).Draw(r, "size")*gib, nodes...)
		}
		v, before := f.machine.View(), f.candidates()
		shifts := Balance(v, before)
		if again := Balance(v, before); !reflect.DeepEqual(shifts, again) {
			r.Fatalf("another answer: %v, then %v", shifts, again)
		}
		fullest := func(all []Candidate) (most int64) {
			for _, c := range all {
				most = max(most, c.Provisioned)
			}
			return most
		}
		for _, s := range shifts {
			for other := range v.ReplicasOf(s.Share.ID) {
				if other.ID != s.From.ID && other.Node == v.Pool(s.To).Node {
					r.Fatalf("%s would meet %s", s.From.ID, other.ID)
				}
			}
			f.must(t, &fsm.MoveShare{Share: s.Share.ID, Task: cairn.TaskID("t-" + s.Share.ID), From: s.From.ID, To: fsm.Placement{ID: "new-" + s.From.ID, Pool: s.To}})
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

// TestSmallChangeMovesLittle: one more share in a cluster that is even moves about as many bytes as it has.
func TestSmallChangeMovesLittle(t *testing.T) {
	const largest = 8 * gib
	rapid.Check(t, func(r *rapid.T) {
		nodes := rapid.IntRange(2, 5).Draw(r, "nodes")
		node, size := rapid.IntRange(1, nodes), rapid.Int64Range(1, 8)
		type home struct {
			size int64
			node int
		}
		var homes []home
		balance := func() (moved int64) {
			f := newFleet(t, nodes)
			for i, h := range homes {
				f.share(t, fmt.Sprint(i), h.size, h.node)
			}
			for _, s := range Balance(f.machine.View(), f.candidates()) {
				var i int
				if _, err := fmt.Sscan(string(s.Share.ID), &i); err != nil {
					r.Fatal(err)
				}
				if _, err := fmt.Sscanf(string(s.To), "n%d/", &homes[i].node); err != nil {
					r.Fatal(err)
				}
				moved += s.Share.Size
			}
			return moved
		}
		for range rapid.IntRange(0, 30).Draw(r, "shares") {
			homes = append(homes, home{size.Draw(r, "size") * gib, node.Draw(r, "node")})
		}
		for range 10 {
			if balance() == 0 {
				break
			}
		}
		if balance() != 0 {
			r.Fatal("it never gets even")
		}
		more := home{size.Draw(r, "more") * gib, node.Draw(r, "where")}
		homes = append(homes, more)
		if moved := balance(); moved > more.size+largest {
			r.Fatalf("%d GiB more, and %d GiB are moved", more.size/gib, moved/gib)
		}
	})
}

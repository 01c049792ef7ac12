package placement

import (
	"fmt"
	"reflect"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// markStandbysInSync reports every standby as in sync.
func (f *testCluster) markStandbysInSync(t testing.TB) {
	t.Helper()
	for r := range f.machine.View().Replicas() {
		if r.Role == cairn.RoleStandby {
			f.mustApply(t, &fsm.ReportReplica{Node: r.Node, Replica: r.ID, Generation: r.Generation, Epoch: r.Epoch, Have: cairn.ReplicaHave{Presence: cairn.Present, Size: r.Want.Size, InSync: true}})
		}
	}
}

func describeRoleChanges(v *fsm.View) (texts []string) {
	for _, turn := range BalanceRoles(v) {
		texts = append(texts, fmt.Sprintf("%s from %s to %s", turn.Share.ID, turn.From.Node, turn.To.Node))
	}
	return texts
}

func TestBalanceRolesSpreadsActiveReplicas(t *testing.T) {
	for _, c := range []struct {
		name   string
		shares [][]int // per share: the nodes with a replica, the active one first
		after  func(*testCluster)
		want   []string
	}{
		{"a returning node regains active replicas", [][]int{{1, 3}, {1, 3}, {1, 2}, {2, 3}, {2, 3}, {2, 1}}, nil, []string{"s0 from n1 to n3", "s3 from n2 to n3"}},
		{"a difference of one share is balanced", [][]int{{1, 2}, {1, 2}, {2, 1}}, nil, nil},
		{"by way of another node", [][]int{{1, 2}, {1, 2}, {1, 2}, {2, 3}, {2, 3}}, nil, []string{"s3 from n2 to n3", "s0 from n1 to n2"}},
		{"without standbys nothing changes", [][]int{{1}, {1}, {1}}, nil, nil},
		{"a draining node gets nothing", [][]int{{1, 3}, {1, 3}, {1, 3}}, func(f *testCluster) { f.mustApply(t, &fsm.DrainNode{Node: "n3", Draining: true}) }, nil},
	} {
		t.Run(c.name, func(t *testing.T) {
			f := newTestCluster(t, 3)
			for i, nodes := range c.shares {
				f.createShare(t, fmt.Sprint("s", i), gib, nodes...)
			}
			f.markStandbysInSync(t)
			if c.after != nil {
				c.after(f)
			}
			if got := describeRoleChanges(f.machine.View()); !slices.Equal(got, c.want) {
				t.Errorf("got %q, want %q", got, c.want)
			}
		})
	}
}

// The state machine must accept every planned promotion, the highest load must not rise, and the
// plan must be deterministic. Afterwards, promoting a standby of any remaining share must not
// improve the balance.
func TestRandomPromotionPlansAreValid(t *testing.T) {
	rapid.Check(t, func(r *rapid.T) {
		f := newTestCluster(t, rapid.IntRange(2, 5).Draw(r, "nodes"))
		all := len(slices.Collect(f.machine.View().Nodes()))
		for i := range rapid.IntRange(0, 20).Draw(r, "shares") {
			f.createShare(t, fmt.Sprint("s", i), gib, rapid.SliceOfNDistinct(rapid.IntRange(1, all), 1, 3, rapid.ID).Draw(r, "copies")...)
		}
		f.markStandbysInSync(t)
		v := f.machine.View()
		turns := BalanceRoles(v)
		if again := BalanceRoles(v); !reflect.DeepEqual(turns, again) {
			r.Fatalf("BalanceRoles() is not deterministic: %v, then %v", turns, again)
		}
		serves := map[cairn.NodeID]int{}
		at := map[cairn.ShareID]cairn.NodeID{}
		for share := range v.Shares("") {
			at[share.ID] = v.Replica(share.Active).Node
			serves[at[share.ID]]++
		}
		busiest := 0
		for _, n := range serves {
			busiest = max(busiest, n)
		}
		changed := map[cairn.ShareID]bool{}
		for _, turn := range turns {
			if turn.From.Node != at[turn.Share.ID] || changed[turn.Share.ID] {
				r.Fatalf("%s changes twice, or from the wrong node: %v", turn.Share.ID, turns)
			}
			f.mustApply(t, &fsm.PromoteShare{Share: turn.Share.ID, Replica: turn.To.ID, Task: cairn.TaskID("t-" + turn.Share.ID)})
			changed[turn.Share.ID] = true
			at[turn.Share.ID] = turn.To.Node
			serves[turn.From.Node]--
			serves[turn.To.Node]++
		}
		for node, n := range serves {
			if n > busiest {
				r.Fatalf("%s serves %d shares, but the previous maximum was %d", node, n, busiest)
			}
		}
		for share := range v.Shares("") {
			for standby := range v.ReplicasOf(share.ID) {
				if !changed[share.ID] && serves[at[share.ID]]-serves[standby.Node] > 1 {
					r.Fatalf("%s stays on %s with %d shares, and %s has %d", share.ID, at[share.ID], serves[at[share.ID]], standby.Node, serves[standby.Node])
				}
			}
		}
	})
}

// BenchmarkBalanceRoles rebalances 100,000 shares over 200 nodes, 50 of which have no active
// replica.
func BenchmarkBalanceRoles(b *testing.B) {
	const nodes, empty, shares = 200, 50, 100_000
	node := func(n int) cairn.NodeID { return cairn.NodeID(fmt.Sprintf("0190f3c2-7e7a-7b3e-9a54-%012x", n)) }
	for b.Loop() {
		serves, routes := map[cairn.NodeID]int{}, make([]route, (nodes-empty)*nodes)
		for i := range shares {
			at := i % len(routes)
			r := &routes[at]
			r.from, r.to = node(empty+at%(nodes-empty)), node(at/(nodes-empty))
			r.changes = append(r.changes, RoleChange{Share: &cairn.Share{ID: cairn.ShareID(fmt.Sprint(i))}})
			serves[r.from]++
		}
		if turns := selectBalancingPromotions(serves, routes); len(turns) < shares/5 {
			b.Fatalf("%d turns", len(turns))
		}
	}
}

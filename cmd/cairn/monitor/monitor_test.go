package monitor

import (
	"fmt"
	"iter"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/testutil/promlint"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/calls"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/usage"
)

// testState is the state machine of a cluster with one node and one pool.
type testState struct {
	*fsm.Machine
	t     *testing.T
	index uint64
}

func newTestState(t *testing.T) *testState {
	s := &testState{Machine: fsm.New(), t: t}
	s.mustApply(&fsm.InitCluster{
		Cluster: cairn.Cluster{ID: "cluster-1", Name: "test", CAFingerprint: strings.Repeat("0", 64)},
		Admin:   cairn.User{Name: "admin", Role: cairn.UserAdmin, Serial: "01"},
	}, &fsm.RegisterNode{Node: cairn.Node{ID: "id-1", Name: "n1", Address: "127.0.0.1:1", CommandVersion: fsm.CurrentVersion}},
		&fsm.RegisterPools{Node: "id-1", Pools: []cairn.Pool{{
			ID: "id-1/data", Node: "id-1", Name: "data", Driver: "dir", Total: 1 << 40, ReservedPercent: 50, OverSubscriptionPercent: 200, Protocols: []cairn.Protocol{cairn.ProtocolWebDAV},
			Capabilities: []cairn.Capability{cairn.CapClone, cairn.CapReplicate, cairn.CapResize, cairn.CapRevert, cairn.CapSnapshot},
		}}})
	return s
}

func (s *testState) mustApply(commands ...fsm.Command) {
	s.t.Helper()
	for _, c := range commands {
		data := fsm.Encode(fsm.Meta{At: time.Now().UnixNano(), Actor: "user/admin"}, c)
		s.index++
		if err := s.Apply(s.index, data).Err; err != nil {
			s.t.Fatalf("%T: %v", c, err)
		}
	}
}

func (s *testState) createShare(name string) {
	s.t.Helper()
	s.mustApply(&fsm.CreateShare{Share: cairn.Share{
		ID: cairn.ShareID("s-" + name), Project: cairn.DefaultProject, Name: name, Format: cairn.FormatFiles, Protocol: cairn.ProtocolWebDAV, Type: cairn.DefaultType, Size: 1 << 20,
	}, Replicas: []fsm.Placement{{ID: cairn.ReplicaID("r-" + name), Pool: "id-1/data"}}})
}

func (s *testState) reportShareReady(name string) {
	s.t.Helper()
	r := s.View().Replica(cairn.ReplicaID("r-" + name))
	s.mustApply(&fsm.ReportReplica{Node: "id-1", Replica: r.ID, Generation: r.Generation, Epoch: r.Epoch, Have: cairn.ReplicaHave{
		Presence: cairn.Present, Size: r.Want.Size, InSync: true, Locations: []cairn.ExportLocation{{URL: "https://127.0.0.1/"}},
	}})
}

func (s *testState) newFakeMetricsSource() Node {
	return Node{
		ID: "id-1", State: s, Leads: func() bool { return true }, Free: func() map[cairn.PoolID]int64 { return map[cairn.PoolID]int64{"id-1/data": 7} },
		Usage: func(_ cairn.PoolID, at usage.Place) (usage.Reading, bool) {
			switch at.Replica {
			case "r-docs":
				return usage.Reading{Bytes: 1000, At: time.Now()}, true
			case "r-old":
				return usage.Reading{Bytes: 1000, At: time.Now().Add(-2 * time.Hour)}, true
			}
			return usage.Reading{}, false
		},
		Lags: func() map[cairn.ReplicaID]time.Duration { return nil },
		Calls: func(cairn.PoolID) iter.Seq2[calls.Kind, calls.Total] {
			return func(yield func(calls.Kind, calls.Total) bool) {
				yield(calls.Kind{Verb: "create", Outcome: "ok"}, calls.Total{Calls: 3, Took: time.Second})
			}
		},
	}
}

// expectMetrics compares all metrics of a collector with want, and lints them for Prometheus
// conventions.
func expectMetrics(t *testing.T, c prometheus.Collector, want string) {
	t.Helper()
	registry := prometheus.NewPedanticRegistry()
	registry.MustRegister(c)
	families, err := registry.Gather()
	if err != nil {
		t.Fatal(err)
	}
	if problems, err := promlint.NewWithMetricFamilies(families).Lint(); err != nil || len(problems) > 0 {
		t.Errorf("%v, %v", problems, err)
	}
	var got strings.Builder
	for _, family := range families {
		for _, m := range family.GetMetric() {
			var labels []string
			for _, l := range m.GetLabel() {
				labels = append(labels, l.GetValue())
			}
			value := fmt.Sprint(m.GetGauge().GetValue())
			if s := m.GetSummary(); s != nil {
				value = fmt.Sprintf("%d in %gs", s.GetSampleCount(), s.GetSampleSum())
			}
			fmt.Fprintf(&got, "%s %s: %s\n", strings.TrimPrefix(family.GetName(), "cairn_"), strings.Join(labels, " "), value)
		}
	}
	if got.String() != strings.TrimLeft(want, "\n") {
		t.Errorf("got\n%swant%s", &got, want)
	}
}

func TestConditionMetrics(t *testing.T) {
	s := newTestState(t)
	s.createShare("docs")
	s.reportShareReady("docs")
	expectMetrics(t, NewConditions(s.newFakeMetricsSource()), "")
	s.mustApply(&fsm.ReportLoops{Node: "id-1", Failing: []cairn.LoopFailure{
		{Node: "id-1", ID: cairn.LoopID{Loop: cairn.LoopBackup, Instance: "s-docs"}, Owner: "s-docs", Message: "unplugged"},
		{Node: "id-1", ID: cairn.LoopID{Loop: cairn.LoopWebhook, Instance: "one"}, Owner: "id-1", Message: "410"},
		{Node: "id-1", ID: cairn.LoopID{Loop: cairn.LoopWebhook, Instance: "two"}, Owner: "id-1", Message: "500"},
	}})
	expectMetrics(t, NewConditions(s.newFakeMetricsSource()), `
health_condition at_risk default backup_failing share/docs: 1
health_condition degraded  webhook_failing node/n1: 1
`)
	follower := s.newFakeMetricsSource()
	follower.Leads = func() bool { return false }
	expectMetrics(t, NewConditions(follower), "")
}

func TestShareServerMetrics(t *testing.T) {
	s := newTestState(t)
	s.mustApply(
		&fsm.DeclareServerSupport{Node: "id-1", Support: cairn.ShareServerSupport{Networks: []cairn.PhysicalNetwork{{Name: "lan", Kinds: []cairn.SegmentKind{cairn.SegmentFlat}}}}},
		&fsm.CreateSegmentRange{Range: cairn.SegmentRange{
			Name: "lan", Physical: "lan", Kind: cairn.SegmentFlat, Project: "web", IPv4: cairn.Addressing{CIDR: "10.0.0.0/24", First: "10.0.0.2", Last: "10.0.0.9"},
		}},
		&fsm.CreateShareNetwork{Network: cairn.ShareNetwork{ID: "net", Project: "web", Details: cairn.Details{Name: "office"}}, Subnets: []fsm.NewSubnet{{Subnet: cairn.Subnet{ID: "subnet"}}}},
		&fsm.ManageShareServer{ID: "server-1", Name: "one", Network: "net", Node: "id-1"},
		&fsm.ManageShareServer{ID: "server-2", Name: "two", Network: "net", Node: "id-1"},
		&fsm.ReportShareServer{Node: "id-1", ID: "server-2", Generation: 1, Fault: cairn.Fault{Code: cairn.FaultExport, Message: "wrong password"}})
	expectMetrics(t, NewShareServers(s.newFakeMetricsSource()), `
share_servers active: 0
share_servers deleting: 0
share_servers error: 1
share_servers starting: 1
share_servers updating: 0
`)
	expectMetrics(t, NewConditions(s.newFakeMetricsSource()), "health_condition degraded web share_server_fault share-server/two: 1\n")
}

func TestPoolMetrics(t *testing.T) {
	s := newTestState(t)
	s.createShare("docs")
	expectMetrics(t, NewPools(s.newFakeMetricsSource()), `
driver_call_duration_seconds ok n1/data create: 3 in 1s
pool_free_bytes n1/data: 7
pool_healthy n1/data: 1
pool_promisable_bytes n1/data: 1.099511627776e+12
pool_promised_bytes n1/data: 1.048576e+06
pool_repaired_bytes_total n1/data: 0
pool_size_bytes n1/data: 1.099511627776e+12
`)
}

// TestShareMetrics checks that unknown or stale usage is omitted rather than reported as 0, and
// that status transitions report their duration.
func TestShareMetrics(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newTestState(t)
		c := NewShares(s.newFakeMetricsSource())
		for _, name := range []string{"docs", "new", "old"} {
			s.createShare(name)
			s.reportShareReady(name)
		}
		s.createShare("slow")
		time.Sleep(time.Minute)
		s.mustApply(&fsm.SetSize{ID: "s-docs", Kind: cairn.TaskExtend, Size: 2 << 20, Task: "t"}, &fsm.DeleteShare{ID: "s-old"})
		expectMetrics(t, c, `
share_size_bytes default share/docs: 1.048576e+06
share_size_bytes default share/new: 1.048576e+06
share_size_bytes default share/old: 1.048576e+06
share_size_bytes default share/slow: 1.048576e+06
share_transition_seconds default share/docs extending: 0
share_transition_seconds default share/old deleting: 0
share_transition_seconds default share/slow creating: 60
share_used_bytes default share/docs: 1000
`)
		time.Sleep(time.Minute)
		s.reportShareReady("slow")
		expectMetrics(t, c, `
share_size_bytes default share/docs: 1.048576e+06
share_size_bytes default share/new: 1.048576e+06
share_size_bytes default share/old: 1.048576e+06
share_size_bytes default share/slow: 1.048576e+06
share_transition_seconds default share/docs extending: 60
share_transition_seconds default share/old deleting: 60
share_used_bytes default share/docs: 1000
`)
	})
}

// TestNumberOfShareMetricSeriesIsBounded checks that only the fullest shares get series when there
// are too many.
func TestNumberOfShareMetricSeriesIsBounded(t *testing.T) {
	all := make([]reading, maxShares+2)
	for i := range all {
		all[i].value = float64(i)
	}
	if kept := topReadings(all, func(r reading) float64 { return r.value }); len(kept) != maxShares || kept[0].value != maxShares+1 || kept[maxShares-1].value != 2 {
		t.Errorf("topReadings() returned %d readings, from %v to %v; want the maxShares highest", len(kept), kept[0].value, kept[len(kept)-1].value)
	}
}

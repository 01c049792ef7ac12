package cleanstop

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster"
	"github.com/cairn-storage/cairn/fsm"
)

// fixture is node n1 of five voters, with a real state machine. The actors take a step at each read.
type fixture struct {
	*testing.T
	machine *fsm.Machine
	// electedAt is when the cluster has a leader.
	electedAt time.Time
	act       func(*cairn.Task)
	// handedOver lists the targets of the promotions, and then "leadership".
	handedOver []string
}

func newFixture(t *testing.T) *fixture {
	f := &fixture{T: t, machine: fsm.New()}
	f.act = func(task *cairn.Task) { f.reportReplicas(task.Share) }
	f.mustApply(&fsm.InitCluster{Cluster: cairn.Cluster{ID: "c", Name: "c", CAFingerprint: strings.Repeat("0", 64)}, Admin: cairn.User{Name: "a", Role: cairn.UserAdmin, Serial: "01"}})
	hash := make([]byte, 32)
	for _, id := range []cairn.NodeID{"n1", "n2", "n3", "n4", "n5"} {
		token := cairn.JoinToken{ID: cairn.TokenID(id), Node: id, Name: string(id), SecretHash: hash, ExpiresAt: 1 << 62}
		f.mustApply(&fsm.CreateJoinToken{Token: token})
		f.mustApply(&fsm.ConsumeJoinToken{ID: token.ID, SecretHash: hash, KeyHash: hash})
		f.register(id, fsm.CurrentVersion)
		f.mustApply(&fsm.RegisterPools{Node: id, Pools: []cairn.Pool{{
			ID: cairn.MakePoolID(id, "p"), Node: id, Name: "p", Driver: "zfs", Total: 1 << 40, OverSubscriptionPercent: 100,
			Capabilities: []cairn.Capability{cairn.CapFence, cairn.CapLiveSnapshot, cairn.CapReplicate, cairn.CapSnapshot},
			Protocols:    []cairn.Protocol{cairn.ProtocolNBD, cairn.ProtocolNFS, cairn.ProtocolWebDAV},
		}}})
	}
	f.addShare("a", cairn.FailoverAuto, cairn.ProtocolWebDAV)
	return f
}

func (f *fixture) register(id cairn.NodeID, version uint32) {
	f.mustApply(&fsm.RegisterNode{Node: cairn.Node{ID: id, Name: string(id), Address: "a", CommandVersion: version}})
}

// addShare creates a share that is active on n1, with standbys on n2 and n3.
func (f *fixture) addShare(name string, failover cairn.FailoverPolicy, protocol cairn.Protocol) {
	f.mustApply(&fsm.CreateType{Type: cairn.ShareType{Name: name, Format: cairn.FormatFiles, Replication: cairn.ReplicationDR, Failover: failover, Snapshots: true}})
	c := fsm.CreateShare{Share: cairn.Share{ID: cairn.ShareID(name), Project: cairn.DefaultProject, Name: name, Format: cairn.FormatFiles, Protocol: protocol, Type: name, Size: 1 << 20}}
	for _, node := range []cairn.NodeID{"n1", "n2", "n3"} {
		c.Replicas = append(c.Replicas, fsm.Placement{ID: cairn.ReplicaID(name + "-" + string(node)), Pool: cairn.MakePoolID(node, "p")})
	}
	if protocol.Traits().Gated {
		f.mustApply(&fsm.CreateFencedShare{Create: c})
	} else {
		f.mustApply(&c)
	}
	f.reportReplicas(c.Share.ID)
}

// attachVolume creates a volume on n2, and attaches it to a host.
func (f *fixture) attachVolume(host string) {
	f.mustApply(&fsm.CreateType{Type: cairn.ShareType{Name: "v", Format: cairn.FormatBlock}})
	f.mustApply(&fsm.CreateShare{
		Share:    cairn.Share{ID: "v", Project: cairn.DefaultProject, Name: "v", Format: cairn.FormatBlock, Protocol: cairn.ProtocolNBD, Type: "v", Size: 1 << 20},
		Replicas: []fsm.Placement{{ID: "v-n2", Pool: cairn.MakePoolID("n2", "p")}},
	})
	f.reportReplicas("v")
	f.mustApply(&fsm.AllowAccess{Rule: cairn.AccessRule{
		ID: "r", Share: "v", Kind: cairn.AccessHost, Who: host, Level: cairn.AccessRW, Secret: cairn.HashSecret([]byte("salt"), "secret"),
	}})
}

func (f *fixture) reportReplicas(id cairn.ShareID) {
	for r := range f.machine.View().ReplicasOf(id) {
		r = f.machine.View().Replica(r.ID)
		c := &fsm.ReportReplica{Node: r.Node, Replica: r.ID, Generation: r.Generation, Epoch: r.Epoch}
		c.Have = cairn.ReplicaHave{Presence: cairn.Present, Size: r.Want.Size, InSync: r.Role == cairn.RoleStandby, Synced: r.Want.SyncTo}
		if r.Want.Sealed {
			c.Have.Sealed = cairn.SnapshotID(fmt.Sprint("last-", r.Epoch))
		}
		f.mustApply(c)
	}
}

func (f *fixture) mustApply(c fsm.Command) {
	f.Helper()
	if err := f.machine.Apply(f.machine.View().Index()+1, fsm.Encode(fsm.Meta{At: time.Now().UnixNano(), Actor: "test"}, c)).Err; err != nil {
		f.Fatalf("%T: %v", c, err)
	}
}

func (f *fixture) Announced() bool                   { return true }
func (f *fixture) Machine() *fsm.Machine             { return f.machine }
func (f *fixture) AwaitVoters(context.Context) error { return nil }

func (f *fixture) Status() cluster.Status {
	status := cluster.Status{Node: "n1", Leader: "n1"}
	for node := range f.machine.View().Nodes() {
		status.Members = append(status.Members, cluster.Member{Node: node, Votes: true})
	}
	return status
}

func (f *fixture) ReadView(context.Context) (*fsm.View, error) {
	if time.Now().Before(f.electedAt) {
		return nil, cairn.ErrUnavailable
	}
	for task := range f.machine.View().Tasks("") {
		if task.Running() {
			f.act(task)
		}
	}
	return f.machine.View(), nil
}

func (f *fixture) Apply(_ context.Context, _ fsm.Meta, c fsm.Command) (fsm.Result, error) {
	if c, ok := c.(*fsm.HandOverShare); ok {
		f.handedOver = append(f.handedOver, string(c.Promotion.Replica))
	}
	f.mustApply(c)
	return fsm.Result{}, nil
}

func (f *fixture) HandOverLeadership(ctx context.Context) error {
	if ctx.Err() == nil {
		f.handedOver = append(f.handedOver, "leadership")
	}
	return ctx.Err()
}

func TestCleanStop(t *testing.T) {
	apply := func(commands ...fsm.Command) func(*fixture) {
		return func(f *fixture) {
			for _, c := range commands {
				f.mustApply(c)
			}
		}
	}
	add := func(failover cairn.FailoverPolicy, protocol cairn.Protocol) func(*fixture) {
		return func(f *fixture) { f.addShare("b", failover, protocol) }
	}
	stopWithHost := func(host string) func(*fixture) {
		return func(f *fixture) {
			f.attachVolume(host)
			apply(&fsm.ReportStopping{Node: "n4"}, &fsm.ReportStopping{Node: "n5"})(f)
		}
	}
	for name, test := range map[string]struct {
		arrange func(*fixture)
		want    string        // targets of the promotions
		takes   time.Duration // in virtual time, rounded down to seconds
	}{
		"shares are spread": {arrange: add(cairn.FailoverAuto, cairn.ProtocolWebDAV), want: "a-n2 b-n3"},
		"a group stays together": {want: "a-n2 b-n2", arrange: func(f *fixture) {
			f.addShare("b", cairn.FailoverAuto, cairn.ProtocolWebDAV)
			f.mustApply(&fsm.CreateGroup{Group: cairn.Group{ID: "g", Project: cairn.DefaultProject, Name: "g"}, Members: []cairn.ShareID{"a", "b"}})
		}},
		"a standby's node is busier": {want: "a-n3", arrange: func(f *fixture) {
			f.addShare("b", cairn.FailoverAuto, cairn.ProtocolWebDAV)
			f.mustApply(&fsm.PromoteShare{Share: "b", Replica: "b-n2", Task: "t"})
			for f.machine.View().Task("b").Running() {
				f.reportReplicas("b")
			}
		}},
		"manual failover":                       {arrange: add(cairn.FailoverManual, cairn.ProtocolWebDAV), want: "a-n2"},
		"no service address":                    {arrange: add(cairn.FailoverAuto, cairn.ProtocolNFS), want: "a-n2"},
		"a standby is draining":                 {arrange: apply(&fsm.DrainNode{Node: "n2", Draining: true}), want: "a-n3"},
		"a standby is stopping":                 {arrange: apply(&fsm.ReportStopping{Node: "n2"}), want: "a-n3"},
		"a majority stops":                      {arrange: apply(&fsm.ReportStopping{Node: "n4"}, &fsm.ReportStopping{Node: "n5"})},
		"no quorum":                             {arrange: func(f *fixture) { f.electedAt = time.Now().Add(time.Hour) }, takes: electionTimeout},
		"an election":                           {arrange: func(f *fixture) { f.electedAt = time.Now().Add(2 * time.Second) }, want: "a-n2", takes: 2 * time.Second},
		"an older node":                         {arrange: func(f *fixture) { f.register("n5", fsm.CleanStopVersion-1) }},
		"a promotion hangs":                     {arrange: func(f *fixture) { f.act = func(*cairn.Task) {} }, want: "a-n2", takes: timeout},
		"a host has a quorum without this node": {arrange: func(f *fixture) { f.attachVolume("n2") }, want: "a-n3"},
		"a host needs this node":                {arrange: stopWithHost("n2"), takes: hostsTimeout},
		"a host is stopping":                    {arrange: stopWithHost("n4")},
		"a host is no node":                     {arrange: stopWithHost("web1")},
		"a host stops later": {takes: 20 * time.Second, arrange: func(f *fixture) {
			stopWithHost("n2")(f)
			time.AfterFunc(20*time.Second, func() { f.mustApply(&fsm.ReportStopping{Node: "n2"}) })
		}},
		"promotions fail and the node registers again": {want: "a-n2 a-n3", arrange: func(f *fixture) {
			f.act = func(task *cairn.Task) {
				f.mustApply(&fsm.StopTask{Share: task.Share, Task: task.ID})
				f.register("n1", fsm.CurrentVersion)
			}
		}},
		"a promotion fails late": {want: "a-n2", takes: 2 * startTimeout, arrange: func(f *fixture) {
			f.act = func(task *cairn.Task) {
				if time.Since(time.Unix(0, task.StartedAt)) >= 2*startTimeout {
					f.mustApply(&fsm.StopTask{Share: task.Share, Task: task.ID})
				}
			}
		}},
		"a snapshot goes first": {want: "a-n2", takes: busyTimeout, arrange: func(f *fixture) {
			f.mustApply(&fsm.CreateSnapshot{Snapshot: cairn.Snapshot{ID: "s", Share: "a", Name: "s"}})
			f.act = func(task *cairn.Task) {
				if f.machine.View().Snapshot("s") != nil {
					f.mustApply(&fsm.DeleteSnapshot{ID: "s"})
				}
				f.reportReplicas(task.Share)
			}
		}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f, startedAt := newFixture(t), time.Now()
				test.arrange(f)
				Run(t.Context(), f, slog.New(slog.NewTextHandler(t.Output(), nil)))
				want := append(strings.Fields(test.want), "leadership")
				if took := time.Since(startedAt).Truncate(time.Second); !slices.Equal(f.handedOver, want) || took != test.takes {
					t.Errorf("handed over %q in %s, want %q in %s", f.handedOver, took, want, test.takes)
				}
			})
		})
	}
}

// TestRestartHandsOverManyShares has four rounds of promotions, each of which takes 20 s.
func TestRestartHandsOverManyShares(t *testing.T) {
	const shares, promotionTime = 4 * maxPromotions, 20 * time.Second
	for name, test := range map[string]struct {
		run          func(context.Context, Member, *slog.Logger)
		hangs        bool
		wantRemained int
		takes        time.Duration
	}{
		"restart":          {run: HandOverBeforeRestart, takes: 4 * promotionTime},
		"promotions hang":  {run: HandOverBeforeRestart, hangs: true, wantRemained: shares, takes: timeout},
		"stop by a signal": {run: Run, wantRemained: shares - maxPromotions, takes: promotionTime},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f, startedAt := newFixture(t), time.Now()
				for i := range shares - 1 {
					f.addShare(fmt.Sprint("b", i), cairn.FailoverAuto, cairn.ProtocolWebDAV)
				}
				f.act = func(task *cairn.Task) {
					if !test.hangs && time.Since(time.Unix(0, task.StartedAt)) >= promotionTime {
						f.reportReplicas(task.Share)
					}
				}
				test.run(t.Context(), f, slog.New(slog.DiscardHandler))
				remained, view := 0, f.machine.View()
				for s := range view.Shares("") {
					if view.Replica(s.Active).Node == "n1" {
						remained++
					}
				}
				if took := time.Since(startedAt).Truncate(5 * time.Second); remained != test.wantRemained || took != test.takes {
					t.Errorf("%d shares remain after %s, want %d after %s", remained, took, test.wantRemained, test.takes)
				}
			})
		})
	}
}

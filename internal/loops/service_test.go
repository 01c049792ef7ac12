package loops

import (
	"context"
	"errors"
	"net/netip"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// addStandbyOfNFSShare gives n1 the standby of a share that has a service address.
func (f *fixture) addStandbyOfNFSShare() {
	hash := make([]byte, 32)
	f.mustApply(&fsm.CreateJoinToken{Token: cairn.JoinToken{ID: "t", Node: "n2", Name: "n2", SecretHash: hash, ExpiresAt: 1 << 62}},
		&fsm.ConsumeJoinToken{ID: "t", SecretHash: hash, KeyHash: hash},
		&fsm.RegisterNode{Node: cairn.Node{ID: "n2", Name: "n2", Address: "127.0.0.2:1", CommandVersion: fsm.CurrentVersion}})
	for _, node := range []cairn.NodeID{"n1", "n2"} {
		pool := *f.View().Pool("n1/data")
		pool.ID, pool.Node, pool.Protocols = cairn.MakePoolID(node, "data"), node, []cairn.Protocol{cairn.ProtocolNFS, cairn.ProtocolWebDAV}
		pool.Capabilities = []cairn.Capability{cairn.CapFence, cairn.CapLiveSnapshot, cairn.CapReplicate, cairn.CapSnapshot}
		f.mustApply(&fsm.RegisterPools{Node: node, Pools: []cairn.Pool{pool}})
	}
	f.mustApply(&fsm.CreateType{Type: cairn.ShareType{Name: "auto", Format: cairn.FormatFiles, Replication: cairn.ReplicationDR, Failover: cairn.FailoverAuto}},
		&fsm.CreateFencedShare{Address: "10.0.0.9/24", Create: fsm.CreateShare{
			Share:    cairn.Share{ID: "s2", Project: "web", Name: "home", Format: cairn.FormatFiles, Protocol: cairn.ProtocolNFS, Type: "auto", Size: 1 << 20},
			Replicas: []fsm.Placement{{ID: "r2", Pool: "n2/data"}, {ID: "r3", Pool: "n1/data"}},
		}})
}

func TestServiceWatcher(t *testing.T) {
	const link, server = "link fails on node n1: broken", "serve fails on node n1: nfs: broken"
	const unknown = "observe fails on node n1: link of nfs 10.0.0.0/24: broken"
	runWithFixture(t, func(f *fixture) {
		f.addStandbyOfNFSShare()
		var noLink, noServer, isUnknown atomic.Bool
		failIf := func(b *atomic.Bool) error {
			if b.Load() {
				return errors.New("broken")
			}
			return nil
		}
		services := map[cairn.Protocol]Service{cairn.ProtocolNFS: {
			CheckServer: func() error { return failIf(&noServer) },
			CheckLinks: func(context.Context, []netip.Prefix) ([]error, error) {
				return []error{failIf(&noLink)}, failIf(&isUnknown)
			},
		}}
		w := &ServiceWatcher{Node: "n1", Tracker: f.tracker, Cluster: f, Services: func() map[cairn.Protocol]Service { return services }}
		ctx, cancel := context.WithCancel(f.Context())
		var running sync.WaitGroup
		defer running.Wait()
		defer cancel()
		running.Go(func() { w.Run(ctx) })
		<-time.After(time.Second / 2)
		for _, step := range []struct {
			name    string
			do      func()
			seconds time.Duration
			want    string
		}{
			{"a server restarts", func() { noServer.Store(true) }, serverChecks - 1, ""},
			{"it is back", func() { noServer.Store(false) }, 2, ""},
			{"the node is cut off", func() { f.offline.Store(true); noLink.Store(true) }, 20, ""},
			{"it returns", func() { f.offline.Store(false); noLink.Store(false) }, 2, ""},
			{"the link is lost", func() { noLink.Store(true) }, linkChecks + 1, link},
			{"it flaps", func() { noLink.Store(false) }, recoveryChecks - 1, link},
			{"its state is unknown", func() { isUnknown.Store(true) }, 90, link + "; " + unknown},
			{"it is repaired", func() { isUnknown.Store(false) }, 2, ""},
			{"a working link is unknown", func() { isUnknown.Store(true) }, 20, unknown},
			{"it is known again", func() { isUnknown.Store(false) }, 2, ""},
			{"the server stays down", func() { noServer.Store(true) }, serverChecks + 1, server},
			{"the replica leaves", func() {
				f.mustApply(&fsm.RemoveReplica{Replica: "r3"})
				r := f.View().Replica("r3")
				f.mustApply(&fsm.ReportReplica{Node: "n1", Replica: "r3", Generation: r.Generation, Epoch: r.Epoch, Have: cairn.ReplicaHave{Presence: cairn.Absent}})
			}, 20, server},
			{"no share needs it", func() { f.mustApply(&fsm.DeleteShare{ID: "s2"}) }, 2, ""},
		} {
			step.do()
			<-time.After(step.seconds * time.Second)
			var got []string
			for _, c := range f.View().NodeConditions(f.View().Node("n1")) {
				got = append(got, c.Message)
			}
			if strings.Join(got, "; ") != step.want {
				f.Errorf("%s: conditions = %q, want %q", step.name, got, step.want)
			}
		}
	})
}

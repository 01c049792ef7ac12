package monitor

import (
	"crypto/sha256"
	"fmt"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/block/mirror"
)

func TestMirrorMetrics(t *testing.T) {
	s := newTestState(t)
	create := &fsm.CreateShare{Share: cairn.Share{
		ID: "s-db", Project: "web", Name: "db", Format: cairn.FormatBlock, Protocol: cairn.ProtocolNBD, Type: cairn.MirroredType, Size: 1 << 10,
	}}
	for _, n := range []string{"1", "2", "3", "4"} {
		node, hash := cairn.NodeID("id-"+n), make([]byte, sha256.Size)
		if n != "1" {
			token := cairn.JoinToken{ID: cairn.TokenID("t-" + n), Node: node, Name: "n" + n, SecretHash: hash, ExpiresAt: time.Now().Add(time.Hour).UnixNano()}
			s.mustApply(&fsm.CreateJoinToken{Token: token}, &fsm.ConsumeJoinToken{ID: token.ID, SecretHash: hash, KeyHash: hash},
				&fsm.RegisterNode{Node: cairn.Node{ID: node, Name: token.Name, Address: "127.0.0.1:" + n, CommandVersion: fsm.CurrentVersion}})
		}
		pool := *s.View().Pool("id-1/data")
		pool.ID, pool.Node, pool.Protocols = cairn.MakePoolID(node, "data"), node, []cairn.Protocol{cairn.ProtocolNBD}
		s.mustApply(&fsm.RegisterPools{Node: node, Pools: []cairn.Pool{pool}})
		create.Replicas = append(create.Replicas, fsm.Placement{ID: cairn.ReplicaID("r-" + n), Pool: pool.ID})
	}
	s.mustApply(create)
	for r := range s.View().Replicas() {
		s.mustApply(&fsm.ReportReplica{Node: r.Node, Replica: r.ID, Generation: r.Generation, Epoch: r.Epoch, Have: cairn.ReplicaHave{Presence: cairn.Present, Size: r.Want.Size}})
	}
	s.mustApply(&fsm.ChangeMirrors{Node: "id-1", Replica: "r-1", Version: s.View().MirrorSet("s-db").Version, Mirrors: []cairn.ReplicaID{"r-2"}})
	s.mustApply(&fsm.ReportReplica{Node: "id-1", Replica: "r-1", Generation: s.View().Replica("r-1").Generation, Epoch: 1, Have: s.View().Replica("r-1").Have},
		&fsm.StartScrub{Share: "s-db", Task: "t"},
		&fsm.ReportScrub{Node: "id-1", Task: "t", IsComplete: true, Progress: cairn.ScrubProgress{RepairedBytes: 512, Differences: cairn.Differences{Bytes: 256}}})
	node := s.newFakeMetricsSource()
	node.Leads = func() bool { return false }
	node.Mirrors = func(cairn.ReplicaID) []mirror.MirrorStatus {
		return []mirror.MirrorStatus{
			{Replica: "r-2", IsMember: true, Latency: time.Millisecond, Compared: 9, Total: 9},
			{Replica: "r-3", IsCatchingUp: true, Latency: time.Second, Compared: 1, Total: 4},
			{Replica: "r-4", Latency: time.Second, Compared: 2, Total: 4},
		}
	}
	expectMetrics(t, NewShares(node), `
mirror_compared_bytes n3/data web volume/db: 1
mirror_latency_seconds n2/data web volume/db: 0.001
mirror_state n2/data web volume/db in_sync: 1
mirror_state n3/data web volume/db catching_up: 1
mirror_state n4/data web volume/db out_of_sync: 1
mirror_to_compare_bytes n3/data web volume/db: 4
share_size_bytes web volume/db: 1024
volume_copies web volume/db: 2
volume_different_bytes web volume/db: 256
volume_min_copies web volume/db: 2
volume_scrub_repaired_bytes web volume/db: 512
volume_scrub_timestamp_seconds web volume/db: `+fmt.Sprintln(float64(s.View().MirrorSet("s-db").Scrub.Last.EndedAt)/1e9))
	node.ID, node.Lags = "id-2", func() map[cairn.ReplicaID]time.Duration { return map[cairn.ReplicaID]time.Duration{"r-2": time.Hour} }
	expectMetrics(t, NewShares(node), "")
}

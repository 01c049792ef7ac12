package replication

import (
	"errors"
	"net"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors/replica"
	"github.com/cairn-storage/cairn/internal/block/mirror"
	peerv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/peer/v1"
)

func TestMirrorStatesSurviveGRPC(t *testing.T) {
	l := newTestCluster(t)
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	local := map[cairn.ReplicaID][]mirror.MirrorStatus{"primary": {
		{Replica: "a", IsMember: true, Latency: time.Millisecond},
		{Replica: "b", IsCatchingUp: true, Compared: 1, Total: 2, Remaining: time.Second, IsQueued: true, Err: errors.New("disk \xff")},
	}}
	h := l.startServerOn(listener, "n2", fakeSource{}, ServerConfig{Mirrors: func(id cairn.ReplicaID) []mirror.MirrorStatus { return local[id] }})
	got, err := l.newClient("n1", "n2", h).MirrorStates(t.Context(), "n2", []cairn.ReplicaID{"other", "primary"})
	must(t, err)
	want := []*peerv1.MirrorState{{Replica: "a", Member: true, LatencyNs: 1e6}, {Replica: "b", CatchingUp: true, Compared: 1, Total: 2, RemainingMs: 1000, Queued: true, Error: "disk ?"}}
	if !proto.Equal(&peerv1.GetMirrorStatesResponse{States: got}, &peerv1.GetMirrorStatesResponse{States: want}) {
		t.Errorf("MirrorStates() = %v, want %v", got, want)
	}
}

func TestSyncStateRetainsNewestEra(t *testing.T) {
	want := replica.SyncState{Replica: "a", NewestEra: 3<<32 + 1}
	if got := syncStateFromPB(syncStateToPB(want, time.Time{}), time.Time{}); got != want {
		t.Errorf("got %+v, want %+v", got, want)
	}
}

package replication

import (
	"context"
	"errors"
	"net"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors/replica"
)

type drillerFunc func(context.Context, cairn.ReplicaID) (replica.Drill, error)

func (f drillerFunc) Drill(ctx context.Context, id cairn.ReplicaID) (replica.Drill, error) {
	return f(ctx, id)
}

// The results and errors of Client.Drill and Client.Content must arrive over gRPC unchanged.
func TestFailoverDrillResultsSurviveGRPC(t *testing.T) {
	l := newTestCluster(t)
	want := replica.Drill{
		Standby: "s1-n2", Snapshot: "snap", Cloned: time.Millisecond, Exported: 2 * time.Millisecond, Answered: 3 * time.Millisecond,
		Lag: 4 * time.Second, Behind: 5, Content: replica.Content{SHA256: [32]byte{1, 2}, Files: 6, Bytes: 7}, Source: replica.Content{SHA256: [32]byte{8}},
	}
	fail := error(nil)
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	h := l.startServerOn(listener, "n2", fakeSource{read: func(_ context.Context, id cairn.ReplicaID, snap cairn.SnapshotID) (replica.Content, error) {
		if id != "s1-n1" || snap != "snap" {
			t.Errorf("unexpected request for snapshot %s of replica %s", snap, id)
		}
		return want.Content, fail
	}}, ServerConfig{Driller: drillerFunc(func(_ context.Context, id cairn.ReplicaID) (replica.Drill, error) {
		if id != want.Standby {
			t.Errorf("unexpected request for replica %s", id)
		}
		return want, fail
	})})
	client := l.newClient("n1", "n2", h)
	got, err := client.Drill(t.Context(), "n2", "s1-n2")
	if must(t, err); got != want {
		t.Errorf("%+v", got)
	}
	content, err := client.Content(t.Context(), "n2", "s1-n1", "snap")
	if must(t, err); content != want.Content {
		t.Errorf("%+v", content)
	}
	want.Lag = -1 // The lag is unknown.
	if got, err = client.Drill(t.Context(), "n2", "s1-n2"); err != nil || got.Lag >= 0 {
		t.Errorf("%+v, %v", got, err)
	}
	fail = cairn.ErrBusy
	if _, err := client.Drill(t.Context(), "n2", "s1-n2"); !errors.Is(err, cairn.ErrBusy) {
		t.Errorf("%v", err)
	}
	if _, err := client.Content(t.Context(), "n2", "s1-n1", "snap"); !errors.Is(err, cairn.ErrBusy) {
		t.Errorf("%v", err)
	}
	stranger := l.newClient("n4", "n2", h)
	if _, err := stranger.Drill(t.Context(), "n2", "s1-n2"); !errors.Is(err, cairn.ErrDenied) {
		t.Errorf("call from a node that is not a member: %v", err)
	}
}

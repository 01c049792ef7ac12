package fsm

import (
	"reflect"
	"slices"
	"testing"

	"github.com/cairn-storage/cairn"
)

// TestEventTextIsSameInBothFormats checks that events have arguments instead of a text from command
// version 3 on, and that users see the same message, also after a restore from a snapshot.
func TestEventTextIsSameInBothFormats(t *testing.T) {
	m := newSmallMachine(t)
	quota := &SetQuota{cairn.Quota{Project: "web", Limits: cairn.Limits{Shares: 7, Bytes: 3 << 30, Snapshots: cairn.Unlimited, SnapshotBytes: cairn.Unlimited}}}
	mustApply(t, m, quota)
	mustApply(t, m, &RegisterNode{Node: cairn.Node{ID: "n1", Name: "n1", Address: "n1:1", CommandVersion: 3}})
	mustApply(t, m, quota)
	v := cloneViaSnapshot(t, m).View()
	events := slices.Collect(v.Events(v.LastEvent() - 2))
	before, after := events[0], events[1]
	const text = "quota of project web set to 7 shares, 3GiB, unlimited snapshots, unlimited of snapshots"
	if before.Text != text || before.Args != nil || before.Message() != text {
		t.Errorf("under an older command version: %+v", before)
	}
	if want := []string{"web", "7", "3221225472", "-1", "-1"}; after.Text != "" || !slices.Equal(after.Args, want) || after.Message() != text {
		t.Errorf("event %+v has the message %q", after, after.Message())
	}
}

// TestEventsRecordRequestingUser checks that events name the requesting user once every node can
// decode that, and never name a node as a user.
func TestEventsRecordRequestingUser(t *testing.T) {
	m := newSmallMachine(t)
	ann := Meta{At: 1, Actor: "user/ann", Address: "10.0.0.5", Via: cairn.ViaGRPC}
	for _, step := range []struct {
		version uint32
		meta    Meta
		want    cairn.Event
	}{
		{2, ann, cairn.Event{}},
		{3, ann, cairn.Event{User: "ann", Address: "10.0.0.5", Via: cairn.ViaGRPC}},
		{3, Meta{At: 1, Actor: "node/n1"}, cairn.Event{}},
	} {
		mustApply(t, m, &RegisterNode{Node: cairn.Node{ID: "n1", Name: "n1", Address: "n1:1", CommandVersion: step.version}})
		known := step.meta.KnownTo(m.View().CommandVersion())
		if step.version < 3 && known != (Meta{At: 1, Actor: "user/ann"}) {
			t.Errorf("KnownTo() = %+v, which older nodes cannot decode", known)
		}
		if result := tryApply(t, m, known, &DrainNode{Node: "n1", Draining: !m.View().Node("n1").Draining}); result.Err != nil {
			t.Fatal(result.Err)
		}
		v := m.View()
		e := slices.Collect(v.Events(v.LastEvent() - 1))[0]
		if got := (cairn.Event{User: e.User, Address: e.Address, Via: e.Via}); !reflect.DeepEqual(got, step.want) {
			t.Errorf("version %d, %s: %+v", step.version, step.meta.Actor, e)
		}
	}
}

package scenarios

import (
	"reflect"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/chaos/model"
	"github.com/cairn-storage/cairn/chaos/traffic"
)

// TestTakeoverEpochComesFromAcks checks that a failover is attributed to the epoch of the last
// acknowledged write, even if that epoch began with an interrupted promotion that has no event.
func TestTakeoverEpochComesFromAcks(t *testing.T) {
	event := func(at time.Duration, kind, resource, message string) model.Event {
		return model.Event{At: at * time.Second, Kind: kind, Resource: resource, Project: "chaos-1-data", Message: message}
	}
	ack := func(epoch uint64, at time.Duration) model.Ack {
		return model.Ack{Share: "share-0", Epoch: epoch, Call: at * time.Second, Return: at * time.Second}
	}
	failover := cairn.Event{Kind: "share.failover", Args: []string{"share-0", "n2", "n1", "3000000000"}}
	events := []model.Event{
		event(2, "share.promoted", "share/share-0", "share share-0 is served by node n2"),
		event(5, "node.down", "node/n1", ""),
		event(6, "share.failover", "share/share-0", failover.Message()),
		event(9, "share.promoted", "share/other", "share other is served by node n2"),
		event(10, "node.up", "node/n1", ""),
		event(20, "share.failover", "share/share-0", failover.Message()),
	}
	acks := []model.Ack{ack(1, 1), ack(2, 3), ack(3, 4), ack(4, 7)}
	got := extractTakeovers([]model.Stream{{Events: events}}, []*traffic.Share{{Name: "share-0"}}, acks)
	want := []model.Takeover{
		{Share: "share-0", From: 1, Planned: true, At: 2 * time.Second},
		{Share: "share-0", From: 3, LeftBehind: 3 * time.Second, At: 5 * time.Second},
		{Share: "share-0", From: 4, LeftBehind: 3 * time.Second, At: 20 * time.Second},
	}
	if !reflect.DeepEqual(got, want) {
		t.Errorf("%+v\nwant %+v", got, want)
	}
}

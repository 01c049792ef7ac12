package replication

import (
	"context"
	"fmt"
	"net"
	"slices"
	"testing"

	"github.com/cairn-storage/cairn"
)

func TestPendingHintsAreMerged(t *testing.T) {
	var hints Hints
	hints.Publish("n2", "lost") // There is no subscriber yet, so this hint is dropped.
	watch := hints.subscribe("n2")
	for range 3 {
		for i := range 2*hintsPerMessage + 1 {
			hints.Publish("n2", cairn.ReplicaID(fmt.Sprintf("%04d", i)))
		}
	}
	hints.Publish("n3", "other")
	<-watch.signal
	var sizes []int
	var got []string
	for message := range watch.takePendingHintBatches() {
		sizes, got = append(sizes, len(message)), append(got, message...)
	}
	if !slices.Equal(sizes, []int{hintsPerMessage, hintsPerMessage, 1}) || !slices.IsSorted(got) || slices.Contains(got, "lost") {
		t.Errorf("batch sizes = %d", sizes)
	}
	for range watch.takePendingHintBatches() {
		t.Error("drained hints were returned again")
	}
	newer := hints.subscribe("n2")
	<-watch.replaced
	hints.unsubscribe("n2", watch) // A late unsubscribe must not affect the newer subscription.
	hints.Publish("n2", "again")
	<-newer.signal
	hints.unsubscribe("n2", newer)
	if len(hints.subscriptions) != 0 {
		t.Error("a subscription remains after unsubscribe")
	}
}

// startWatcher starts a node's watcher, and returns a channel of the standbys that it wakes.
func (l *testCluster) startWatcher(self cairn.NodeID, hosts map[cairn.NodeID]*testServer) <-chan cairn.ReplicaID {
	woken := make(chan cairn.ReplicaID, 100)
	watcher := &Watcher{Self: self, State: l.machine, Conn: l.newDialer(self, hosts), Wake: func(id cairn.ReplicaID) { woken <- id }}
	ctx, cancel := context.WithCancel(context.Background())
	l.runInBackground(func() { watcher.Run(ctx) }, cancel)
	return woken
}

func TestNewSnapshotHintsWakeStandbys(t *testing.T) {
	l := newTestCluster(t)
	first, third := l.startServer("n1", fakeSource{}), l.startServer("n3", fakeSource{})
	woken := l.startWatcher("n2", map[cairn.NodeID]*testServer{"n1": first, "n3": third})
	// Every standby is woken when the watch on its source node starts.
	both := []cairn.ReplicaID{receiveOrFail(t, "a standby is woken", woken), receiveOrFail(t, "the other is woken", woken)}
	if slices.Sort(both); !slices.Equal(both, []cairn.ReplicaID{"s1-n2", "s2-n2"}) {
		t.Errorf("woken: %s", both)
	}
	// Hints wake only the standbys of this node.
	first.hints.Publish("n2", "s1-n3")
	first.hints.Publish("n2", "unknown")
	first.hints.Publish("n3", "s1-n3")
	first.hints.Publish("n2", "s1-n2")
	if id := receiveOrFail(t, "a hint", woken); id != "s1-n2" {
		t.Errorf("woken: %s", id)
	}
	third.hints.Publish("n2", "s2-n2")
	if id := receiveOrFail(t, "a hint of the other node", woken); id != "s2-n2" {
		t.Errorf("woken: %s", id)
	}
	// Add a share whose active replica is on a node that is already watched.
	l.createShare("s3", "n1", "n2")
	first.hints.Publish("n2", "s3-n2")
	if id := receiveOrFail(t, "a hint for the new share", woken); id != "s3-n2" {
		t.Errorf("woken: %s", id)
	}
}

// When a watched node restarts, its standbys must be woken once, and hints must arrive again.
func TestWatchResumesAfterRestart(t *testing.T) {
	l := newTestCluster(t)
	first := l.startServer("n1", fakeSource{})
	woken := l.startWatcher("n2", map[cairn.NodeID]*testServer{"n1": first, "n3": l.startServer("n3", fakeSource{})})
	receiveOrFail(t, "a standby is woken", woken)
	receiveOrFail(t, "the other is woken", woken)
	first.Close()
	// GracefulStop would block on the open Watch stream if the server had not been closed first.
	first.grpc.GracefulStop()
	listener, err := net.Listen("tcp", first.address)
	must(t, err)
	again := l.startServerOn(listener, "n1", fakeSource{}, ServerConfig{})
	if id := receiveOrFail(t, "the standby is woken after the restart", woken); id != "s1-n2" {
		t.Errorf("woken: %s", id)
	}
	again.hints.Publish("n2", "s1-n2")
	if id := receiveOrFail(t, "a hint", woken); id != "s1-n2" {
		t.Errorf("woken: %s", id)
	}
}

// When a node gets its first standby, it must subscribe to new-snapshot notifications.
func TestWatchStartsWithFirstStandby(t *testing.T) {
	l := newTestCluster(t)
	second := l.startServer("n2", fakeSource{})
	woken := l.startWatcher("n4", map[cairn.NodeID]*testServer{"n2": second})
	l.registerNode("n4")
	l.createShare("s5", "n2", "n4")
	if id := receiveOrFail(t, "the new standby is woken", woken); id != "s5-n4" {
		t.Errorf("woken: %s", id)
	}
}

package replica

import (
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
)

func TestFailedPullNamesTheNode(t *testing.T) {
	for name, test := range map[string]struct {
		fail func(*fleet)
		want string
	}{
		"unreachable": {func(f *fleet) { f.nodes[node1].isPartitioned = true }, "nothing received from node n1:"},
		"down":        {func(f *fleet) { f.partitionAndMarkDown(node1) }, "nothing received: node n1 is down"},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFleet(t, 2, cairn.FailoverManual)
			f.advanceOneSyncInterval()
			test.fail(f)
			f.advanceOneSyncInterval()
			states := f.nodes[node2].actor.SyncStates(t.Context(), []cairn.ReplicaID{"r2"})
			if len(states) != 1 || !strings.HasPrefix(states[0].Error, test.want) {
				t.Errorf("got %+v, want the error %q", states, test.want)
			}
		})
	}
}

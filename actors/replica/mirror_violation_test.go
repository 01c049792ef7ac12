package replica

import (
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/internal/block/mirror"
)

// settleFutureEra acts as a primary with a bug: it tells a replica to settle an era of a later term.
func (f *cloneFleet) settleFutureEra(node cairn.NodeID, id cairn.ReplicaID) {
	const kindHello, kindSettle, eraOffset, lengthOffset = 1, 6, 18, 42
	encode := func(kind byte, era uint64, payload string) []byte {
		head := make([]byte, lengthOffset)
		head[0] = kind
		binary.BigEndian.PutUint64(head[eraOffset:], era)
		return append(binary.BigEndian.AppendUint32(head, uint32(len(payload))), payload...)
	}
	actor := f.nodes[node].actor
	term := actor.FindMirror(id).Term()
	client, server := net.Pipe()
	go func() {
		hello := encode(kindHello, 0, fmt.Sprintf(`{"Replica":%q,"Term":%d}`, id, term))
		_, _ = client.Write(append(hello, encode(kindSettle, (term+1)<<32, "")...))
		_, _ = io.Copy(io.Discard, client)
	}()
	mustSucceed(f, mirror.Accept(f.Context(), server, actor))
}

func TestViolationStopsReplicaUntilRestart(t *testing.T) {
	for name, c := range map[string]struct {
		node           cairn.NodeID
		stopped, other cairn.ReplicaID
	}{"primary": {node1, "v1", "v2"}, "mirror": {node2, "v2", "v1"}} {
		withCloneFleet(t, name, false, func(f *cloneFleet) {
			f.settleFutureEra(c.node, c.stopped)
			f.reconcileFor(time.Minute)
			row := f.View().Replica(c.stopped)
			if !strings.Contains(row.Have.Fault.Message, "report this bug") || row.State == cairn.ReplicaInSync {
				f.Errorf("the replica is %s, with the fault %+v", row.State, row.Have.Fault)
			}
			if active := f.View().Share(convertedVolume).Active; active != c.other {
				f.Errorf("the active replica is %s, want %s", active, c.other)
			}
			f.restartNode(c.node)
			if f.awaitStandby(c.stopped); !f.hasData("v1", "source") || !f.hasData("v2", "source") {
				f.Error("a write is lost")
			}
		})
	}
}

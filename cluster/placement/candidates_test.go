package placement

import (
	"fmt"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// Candidates must read pools, provisioned bytes and active replica counts from a real state
// machine.
func TestCandidatePoolsMatchClusterState(t *testing.T) {
	m, index := fsm.New(), uint64(0)
	apply := func(c fsm.Command) {
		t.Helper()
		index++
		data := fsm.Encode(fsm.Meta{At: int64(index)}, c)
		if result := m.Apply(index, data); result.Err != nil {
			t.Fatal(result.Err)
		}
	}
	apply(&fsm.InitCluster{
		Cluster: cairn.Cluster{ID: "c1", Name: "test", CAFingerprint: strings.Repeat("0", 64)},
		Admin:   cairn.User{Name: "admin", Role: cairn.UserAdmin, Serial: "01"},
	})
	apply(&fsm.RegisterNode{Node: cairn.Node{ID: "id-n1", Name: "n1", Address: "127.0.0.1:1", CommandVersion: 1}})
	apply(&fsm.CreateType{Type: cairn.ShareType{Name: "plain", Format: cairn.FormatFiles}})
	apply(&fsm.RegisterPools{Node: "id-n1", Pools: []cairn.Pool{*newCandidate("n1", "data").Pool}})
	create := func(n int) {
		apply(&fsm.CreateShare{
			Share: cairn.Share{
				ID: cairn.ShareID(fmt.Sprint("s", n)), Project: "default", Name: fmt.Sprint("share", n), Format: cairn.FormatFiles,
				Protocol: cairn.ProtocolWebDAV, Type: "plain", Size: gib,
			},
			Replicas: []fsm.Placement{{ID: cairn.ReplicaID(fmt.Sprint("r", n)), Pool: "id-n1/data"}},
		})
	}
	create(0)
	create(1)
	c := Candidates(m.View(), func(cairn.PoolID) int64 { return 5 })[0]
	if c.Provisioned != 2*gib || c.Leaders != 2 || c.Free != 5 || c.Node.Name != "n1" || c.Pool.Name != "data" {
		t.Errorf("candidate %+v", c)
	}
}

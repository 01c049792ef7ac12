package cluster

import (
	"slices"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

func TestProbeTargets(t *testing.T) {
	type ids = []cairn.NodeID
	for _, c := range []struct {
		name             string
		version          uint32
		voters, partners ids
		want             ids
	}{
		{"a voter probes all", fsm.NetworkFaultsVersion, ids{"self"}, nil, ids{"peer"}},
		{"all probe a voter", fsm.NetworkFaultsVersion, ids{"peer"}, nil, ids{"peer"}},
		{"shared replicas", fsm.NetworkFaultsVersion, nil, ids{"peer"}, ids{"peer"}},
		{"unrelated nodes", fsm.NetworkFaultsVersion, nil, nil, nil},
		{"older release", fsm.NetworkFaultsVersion - 1, ids{"self", "peer"}, ids{"peer"}, nil},
	} {
		machine := fsm.New()
		for i, command := range []fsm.Command{
			&fsm.InitCluster{
				Cluster: cairn.Cluster{ID: "c", Name: "test", CAFingerprint: strings.Repeat("0", 64)},
				Admin:   cairn.User{Name: "admin", Role: cairn.UserAdmin, Serial: "01"},
			},
			&fsm.RegisterNode{Node: cairn.Node{ID: "peer", Name: "peer", Address: "peer:1", CommandVersion: c.version}},
		} {
			if result := machine.Apply(uint64(i+1), fsm.Encode(fsm.Meta{At: 1, Actor: "cluster"}, command)); result.Err != nil {
				t.Fatal(result.Err)
			}
		}
		if got := probeTargets(machine.View(), "self", c.voters, c.partners); !slices.Equal(got, c.want) {
			t.Errorf("%s: %v, want %v", c.name, got, c.want)
		}
	}
}

package cluster_test

import (
	"fmt"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster"
)

func TestVotersAfterStop(t *testing.T) {
	for name, test := range map[string]struct {
		// one letter for each node, from the local one on: up, down or stopping, in upper case for voters
		nodes     string
		missing   int
		hasQuorum bool
	}{
		"one node":             {"U", 0, false},
		"two have just joined": {"Uuu", 2, false},
		"one has just joined":  {"UUu", 1, false},
		"the new one is down":  {"UUd", 0, false},
		"three voters":         {"UUU", 0, true},
		"a fourth never votes": {"UUUu", 0, true},
		"growing to five":      {"UUUuu", 2, true},
		"another is stopping":  {"USU", 0, false},
		"another is down":      {"UDU", 0, false},
		"a non-voter stops":    {"uUUD", 0, true},
	} {
		status := cluster.Status{Node: "0"}
		for i, letter := range test.nodes {
			node := &cairn.Node{ID: cairn.NodeID(fmt.Sprint(i)), State: cairn.NodeUp, IsStopping: letter == 'S'}
			if letter == 'd' || letter == 'D' {
				node.State = cairn.NodeDown
			}
			status.Members = append(status.Members, cluster.Member{Node: node, Votes: letter < 'a'})
		}
		if missing, hasQuorum := status.MissingVoters(), status.HasQuorumAfterStop(); missing != test.missing || hasQuorum != test.hasQuorum {
			t.Errorf("%s: %d missing voters and quorum %t, want %d and %t", name, missing, hasQuorum, test.missing, test.hasQuorum)
		}
	}
}

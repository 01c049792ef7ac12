package reach

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
)

func ids(letters string) (out []cairn.NodeID) {
	for _, c := range letters {
		out = append(out, cairn.NodeID(c))
	}
	return out
}

// graphOf returns a graph whose nodes are letters. Links are pairs of letters, and work unless they
// are listed. Only the first end reports a broken link.
func graphOf(nodes, broken, unknown string) Graph {
	reports := make(map[cairn.NodeID][]Link)
	for _, a := range ids(nodes) {
		for _, b := range ids(nodes) {
			link := Link{Peer: b, IsBroken: strings.Contains(broken, string(a+b))}
			if strings.Contains(unknown, string(a+b)) || strings.Contains(unknown, string(b+a)) {
				link.SuccessAge = Never
			}
			if a != b {
				reports[a] = append(reports[a], link)
			}
		}
	}
	return NewGraph(ids(nodes), reports, time.Second)
}

func TestBlameAndSuccessors(t *testing.T) {
	for _, c := range []struct{ name, nodes, voters, broken, unknown, needed, faults, successors string }{
		{name: "no fault", nodes: "abc", voters: "abc"},
		{name: "link between followers", nodes: "abc", voters: "abc", broken: "cb", faults: "b-[c]"},
		{name: "link of the leader", nodes: "abc", voters: "abc", broken: "ac", faults: "a-[c]", successors: "b"},
		{name: "faulty follower", nodes: "abc", voters: "abc", broken: "ac bc", faults: "c![a b]"},
		{name: "others reach the faulty follower", nodes: "abcde", voters: "abcde", broken: "ac bc", faults: "c![a b]"},
		{name: "and it is needed", nodes: "abcde", voters: "abcde", broken: "ac bc", needed: "c", faults: "c![a b]", successors: "de"},
		{name: "faulty leader", nodes: "abc", voters: "abc", broken: "ab ca", faults: "a![b c]", successors: "bc"},
		{name: "the others may not reach each other", nodes: "abc", voters: "abc", broken: "ab ac", unknown: "bc", faults: "a-[b c]"},
		{name: "the third node may not reach the lost one", nodes: "abc", voters: "abc", broken: "ac", unknown: "bc", faults: "a-[c]"},
		{name: "shared fault", nodes: "abc", voters: "abc", broken: "ab ac bc", faults: "a-[b c] b-[c]"},
		{name: "two nodes", nodes: "ab", voters: "ab", broken: "ab", faults: "a-[b]"},
		{name: "two racks", nodes: "abcde", voters: "abcde", broken: "bd be cd ce", faults: "b-[d e] c-[d e]"},
		{name: "two faulty nodes", nodes: "abcde", voters: "abcde", broken: "da db dc de ea eb ec", faults: "d![a b c] e![a b c]"},
		{name: "a faulty node and a link", nodes: "abcde", voters: "abcde", broken: "ea eb ec ed ab", faults: "a-[b] e![a b c d]", successors: "cd"},
		{name: "half of the nodes", nodes: "abcd", voters: "abc", broken: "ab ac ad bc bd", faults: "a-[b c d] b-[c d]"},
		{name: "no majority without the leader", nodes: "abc", voters: "abcde", broken: "ab ac", faults: "a![b c]"},
		{name: "only a non-voter reaches all", nodes: "abcd", voters: "abc", broken: "ab bc", unknown: "ac", faults: "a-[b] b-[c]"},
	} {
		t.Run(c.name, func(t *testing.T) {
			g := graphOf(c.nodes, c.broken, c.unknown)
			var faults []string
			for id, fault := range g.Blame() {
				faults = append(faults, fmt.Sprintf("%s%s%s", id, map[bool]string{true: "!", false: "-"}[fault.IsBlamed], fault.Peers))
			}
			slices.Sort(faults)
			if got := strings.Join(faults, " "); got != c.faults {
				t.Errorf("faults %q, want %q", got, c.faults)
			}
			if got := g.Successors("a", ids(c.voters), ids(c.needed)); !slices.Equal(got, ids(c.successors)) {
				t.Errorf("successors of a: %v, want %q", got, c.successors)
			}
		})
	}
}

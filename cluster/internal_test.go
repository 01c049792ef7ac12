package cluster

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster/lease"
	"github.com/cairn-storage/cairn/drivers/drivertest/testseed"
)

// parseVoterCandidates parses a list such as "1L 2v 3V 4s 5n". The letters mean leader (L), voter
// (v), failed voter (V), stable non-voter (s), new non-voter (n) and failed non-voter (x).
// The rest of a word is the zone.
func parseVoterCandidates(text string) []voterCandidate {
	var servers []voterCandidate
	for _, word := range strings.Fields(text) {
		word, isWitness := strings.CutSuffix(word, "*")
		s := voterCandidate{id: raft.ServerID(word[:1]), zone: word[2:], isWitness: isWitness}
		switch word[1] {
		case 'L':
			s.isVoter, s.isLeader, s.healthy = true, true, true
		case 'v':
			s.isVoter, s.healthy = true, true
		case 'd': // a voter that is down, but has not yet failed under this leader
			s.isVoter, s.healthy, s.isDown = true, true, true
		case 'V':
			s.isVoter = true
		case 's':
			s.healthy, s.stable = true, true
		case 'n':
			s.healthy = true
		case 'x': // a non-voter that failed
		}
		servers = append(servers, s)
	}
	return servers
}

func TestPlanVoterChanges(t *testing.T) {
	for _, test := range []struct{ name, servers, promote, demote string }{
		{"alone", "1L", "", ""},
		{"a second server votes, so that acknowledged writes are on two disks", "1L 2s", "2", ""},
		{"a new node waits", "1L 2n", "", ""},
		{"three servers", "1L 2v 3s", "3", ""},
		{"two promotions together", "1L 2s 3s", "2 3", ""},
		{"a fourth server stays a non-voter", "1L 2v 3v 4s", "", ""},
		{"five servers", "1L 2v 3v 4s 5s", "4 5", ""},
		{"a sixth and a seventh server stay non-voters", "1L 2v 3v 4v 5v 6s 7s", "", ""},
		{"a failed voter is replaced", "1L 2V 3v 4v 5v 6s 7s", "6", "2"},
		{"two failed voters are replaced", "1L 2V 3V 4v 5v 6s 7s", "6 7", "2 3"},
		{"a non-voter replaces one of three voters", "1L 2v 3V 4s", "4", "3"},
		{"a new node replaces no voter", "1L 2v 3V 4n", "", ""},
		{"a failed node replaces no voter", "1L 2v 3V 4x", "", ""},
		{"a failed voter without a replacement stays", "1L 2v 3V", "", ""},
		{"failed voters stay even if they are a majority", "1L 2V 3V", "", ""},
		{"four voters are one too many", "1L 2v 3v 4v", "", "2"},
		{"the failed one of four voters is demoted", "1L 2v 3v 4V", "", "4"},
		{"a new leader demotes the voter that is down", "1L 2v 3v 4d", "", "4"},
		{"six manually configured voters", "1L 2v 3v 4v 5v 6v", "", "2"},
		{"new voters are in the zones with the fewest", "1La 2sa 3sa 4sb 5sb 6sc 7sc", "4 6 2 5", ""},
		{"a voter moves to a zone without one", "1La 2va 3vb 4sc", "4", "2"},
		{"the surplus voter is in the fullest zone", "1La 2vb 3vc 4va", "", "4"},
		{"an even spread stays", "1La 2va 3vb 4vb 5vc 6sc", "", ""},
		{"a failed voter is replaced in the emptiest zone", "1La 2va 3vb 4vb 5Vc 6sa 7sc", "7", "5"},
		{"two storage nodes and the witness vote", "1L 2s 3s*", "2 3", ""},
		{"the witness of one storage node does not vote", "1L 2s*", "", ""},
		{"the witness stops voting when one storage node remains", "1L 2v*", "", "2"},
		{"a third storage node takes the witness's vote", "1L 2v* 3v 4s", "4", "2"},
		{"the witness is the surplus voter", "1L 2v 3v* 4v", "", "3"},
		{"the witness replaces a failed voter", "1L 2v 3V 4s*", "4", "3"},
		{"four storage nodes and the witness vote", "1L 2v 3v 4s 5s*", "4 5", ""},
		{"the witness keeps the vote of a third zone", "1La 2vb 3vc* 4sa", "", ""},
		{"a leader without its own heartbeat stays a voter", "1L 2v 3v", "", ""},
	} {
		t.Run(test.name, func(t *testing.T) {
			promote, demote := planVoterChanges(parseVoterCandidates(test.servers))
			got, want := fmt.Sprint(promote, demote), fmt.Sprint(strings.Fields(test.promote), strings.Fields(test.demote))
			if got != want {
				t.Errorf("%s: got %s, want %s", test.servers, got, want)
			}
		})
	}
}

// TestVoterChangesConverge checks the invariants of planVoterChanges on random clusters, and that
// repeated planning converges.
func TestVoterChangesConverge(t *testing.T) {
	seed := testseed.Get(t)
	random := rand.New(rand.NewPCG(seed, 0))
	for range 2000 {
		servers := parseVoterCandidates("0L")
		for i := range random.IntN(9) {
			servers = append(servers, parseVoterCandidates(fmt.Sprintf("%d%c%c", i+1, "vVsnx"[random.IntN(5)], "abc"[random.IntN(3)]))...)
		}
		servers[len(servers)-1].isWitness = len(servers) > 2 && random.IntN(2) == 0
		for round := 0; ; round++ {
			promote, demote := planVoterChanges(slices.Clone(servers))
			if len(promote)+len(demote) == 0 {
				break
			}
			if round > 5 {
				t.Fatalf("does not converge: %+v", servers)
			}
			healthyBefore, healthyAfter := 0, 0
			for i := range servers {
				s := &servers[i]
				if s.isVoter && s.healthy {
					healthyBefore++
				}
				if slices.Contains(promote, s.id) {
					if s.isVoter || !s.stable {
						t.Fatalf("promotes %+v", *s)
					}
					s.isVoter = true
				}
				if slices.Contains(demote, s.id) {
					if !s.isVoter || s.isLeader {
						t.Fatalf("demotes %+v", *s)
					}
					s.isVoter = false
				}
				if s.isVoter && s.healthy {
					healthyAfter++
				}
			}
			// The last storage node is better off without the witness.
			isLastStorageNode := healthyBefore == 2 && servers[len(servers)-1].isWitness && slices.Contains(demote, servers[len(servers)-1].id)
			if healthyAfter < healthyBefore && healthyAfter < 3 && !isLastStorageNode {
				t.Fatalf("leaves %d healthy voters of %d: %+v", healthyAfter, healthyBefore, servers)
			}
		}
	}
}

func TestRaftConfigIsPlannedFromNodeRecords(t *testing.T) {
	node := func(id, address string) *cairn.Node {
		return &cairn.Node{ID: cairn.NodeID(id), Address: address}
	}
	server := func(id, address string, suffrage raft.ServerSuffrage) raft.Server {
		return raft.Server{ID: raft.ServerID(id), Address: raftAddress(cairn.NodeID(id), address), Suffrage: suffrage}
	}
	founder := server("a", "h:1", raft.Voter)
	for _, test := range []struct {
		name    string
		servers []raft.Server
		nodes   []*cairn.Node
		want    []configChange
	}{
		{"not initialised", []raft.Server{founder}, nil, nil},
		{"in line", []raft.Server{founder}, []*cairn.Node{node("a", "h:1")}, nil},
		{"a row that Raft does not know", []raft.Server{founder}, []*cairn.Node{node("a", "h:1"), node("b", "h:2")},
			[]configChange{{changeAddOrUpdate, "b", "b@h:2"}}},
		{"moved", []raft.Server{founder, server("b", "h:2", raft.Nonvoter)}, []*cairn.Node{node("a", "h:1"), node("b", "h:9")},
			[]configChange{{changeAddOrUpdate, "b", "b@h:9"}}},
		{"removed", []raft.Server{founder, server("b", "h:2", raft.Voter)}, []*cairn.Node{node("a", "h:1")},
			[]configChange{{kind: changeRemove, id: "b"}}},
		{"the leader itself was removed", []raft.Server{founder, server("b", "h:2", raft.Voter)}, []*cairn.Node{node("b", "h:2")},
			[]configChange{{kind: changeTransferLeadership, id: "a"}}},
	} {
		t.Run(test.name, func(t *testing.T) {
			if got := planConfigChanges("a", test.servers, test.nodes); !slices.Equal(got, test.want) {
				t.Errorf("got %v, want %v", got, test.want)
			}
		})
	}
}

func TestRemoteErrorsKeepTheirSentinel(t *testing.T) {
	for _, sentinel := range cairn.Sentinels() {
		err := errorFromPB(errorToPB(fmt.Errorf("share x: %w", sentinel)))
		if got := fmt.Sprint(err); got != "share x: "+sentinel.Error() {
			t.Errorf("got %q", got)
		}
		if unwrapped := err.(*remoteError).Unwrap(); unwrapped != sentinel { //nolint:errorlint // The test checks the error's identity.
			t.Errorf("%v became %v", sentinel, unwrapped)
		}
	}
	if errorFromPB(errorToPB(nil)) != nil {
		t.Error("a nil error became non-nil after a round trip")
	}
}

func TestCheckClockRejectsSkew(t *testing.T) {
	now := time.Unix(1000, 0)
	n := &Node{identity: &Identity{Name: "n1"}, config: Config{Now: func() time.Time { return now }}}
	for _, test := range []struct {
		skew time.Duration
		want string
	}{
		{0, ""}, {60 * time.Second, ""}, {-60 * time.Second, ""},
		{61 * time.Second, "1m1s ahead of"}, {-2 * time.Hour, "2h0m0s behind"},
	} {
		err := n.checkClockSkew(now.Add(test.skew).UnixNano())
		if (err == nil) != (test.want == "") || err != nil && !strings.Contains(err.Error(), test.want) {
			t.Errorf("%s: %v", test.skew, err)
		}
	}
}

// TestTimingScalesProportionally checks that scaling preserves the ratio between the lease and the
// intervals that it must outlast.
func TestTimingScalesProportionally(t *testing.T) {
	usual := DefaultTiming()
	if usual.scaleBy(0) != usual || usual.scaleBy(1) != usual {
		t.Error("a scale of 0 or 1 changed the default timing")
	}
	scaled := usual.scaleBy(6)
	if scaled.Lease != (lease.Terms{TTL: 12 * time.Second, Margin: 3 * time.Second}) || scaled.Heartbeat != 1500*time.Millisecond ||
		scaled.Raft.Heartbeat != 1800*time.Millisecond || scaled.Raft.Commit != 600*time.Millisecond || scaled.Probe != 1200*time.Millisecond {
		t.Errorf("timing scaled by 6 is %+v", scaled)
	}
}

// TestEquivalentHostListsCompareEqual checks that equivalent host lists compare equal, so that a
// matching certificate is not renewed.
func TestEquivalentHostListsCompareEqual(t *testing.T) {
	for _, c := range []struct {
		a, b []string
		same bool
	}{
		{[]string{"n1", "10.0.0.1", "::1"}, []string{"0:0::1", "n1", "10.0.0.1", "n1"}, true},
		{[]string{"n1"}, []string{"n1", "n2"}, false},
		{nil, []string{"n1"}, false},
	} {
		if got := sameHosts(c.a, c.b); got != c.same {
			t.Errorf("%v and %v: %v", c.a, c.b, got)
		}
	}
}

func TestMovedNodeVotesOnlyIfFormerMachineHasNoQuorum(t *testing.T) {
	for name, c := range map[string]struct {
		voters, responders int
		isVacated, want    bool
	}{
		"alone":                      {1, 0, false, true},
		"the other of two":           {2, 1, false, true},
		"both others of three":       {3, 2, false, true},
		"one other of three":         {3, 1, false, false},
		"and the former has stopped": {3, 1, true, true},
		"no voter has seen its log":  {3, 0, true, false},
		"two others of five":         {5, 2, false, false},
		"three others of five":       {5, 3, false, true},
	} {
		voters, responders := []raft.ServerID{"a", "b", "c", "d", "e"}[:c.voters], map[raft.ServerID]bool{"non-voter": true}
		for _, id := range voters[1 : 1+c.responders] {
			responders[id] = true
		}
		if got := canVoteAfterMove("a", voters, responders, c.isVacated); got != c.want {
			t.Errorf("%s: got %t, want %t", name, got, c.want)
		}
	}
}

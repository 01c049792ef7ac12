package validate

import (
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn/chaos/model"
)

const second = time.Second

// expectViolation fails the test unless found has exactly one violation, which contains all the
// words. Without words, it expects no violation.
func expectViolation(t *testing.T, found []Violation, words ...string) {
	t.Helper()
	if len(words) == 0 {
		if len(found) > 0 {
			t.Errorf("violations = %v, want none", found)
		}
		return
	}
	if len(found) != 1 {
		t.Fatalf("found %v, want one violation", found)
	}
	for _, word := range words {
		if !strings.Contains(found[0].String(), word) {
			t.Errorf("violation %q does not contain %q", found[0], word)
		}
	}
}

func newAck(record uint64, node string, epoch uint64, call, end time.Duration) model.Ack {
	return model.Ack{Share: "docs", Path: "p" + string(rune('0'+record)), Record: record, Sum: "sum", Node: node, Epoch: epoch, Call: call, Return: end}
}

func newNodeState(node string, index uint64, digest string, diverged bool) model.StateAt {
	return model.StateAt{Node: node, Index: index, Digest: digest, Diverged: diverged}
}

func newTransientState(resource, state string, since time.Duration) model.Transient {
	return model.Transient{Resource: resource, State: state, For: since}
}

func newProbe(share, who, granted string, read, write bool) model.Probe {
	return model.Probe{Share: share, Who: who, Granted: granted, Read: read, Write: write}
}

func newJoin(token, machine string, in bool) model.Join {
	return model.Join{Token: token, Machine: machine, Joined: in}
}

func TestLockCheckReportsLostLocks(t *testing.T) {
	hold := func(taken time.Duration, broken string) []model.Hold {
		return []model.Hold{{Share: "docs", Path: "letter", Call: taken - second, Return: taken, Broken: broken, At: 20 * second}}
	}
	failover := model.Takeover{Share: "docs", From: 1, LeftBehind: 2 * second, At: 10 * second}
	promotion := model.Takeover{Share: "docs", From: 1, Planned: true, At: 10 * second}
	expectViolation(t, LocksHold(hold(9*second, ""), nil))
	expectViolation(t, LocksHold(hold(9*second, "it was lost"), nil), "docs", "letter", "9s", "20s", "it was lost")
	expectViolation(t, LocksHold(hold(9*second, "it was lost"), []model.Takeover{promotion}), "letter")
	expectViolation(t, LocksHold(hold(9*second, "it was lost"), []model.Takeover{failover}))
	// This lock is older than the loss window, so it was replicated.
	expectViolation(t, LocksHold(hold(5*second, "it was lost"), []model.Takeover{failover}), "letter")
}

func TestOneWriterReportsSplitBrain(t *testing.T) {
	for _, test := range []struct {
		name  string
		acks  []model.Ack
		words []string
	}{
		{"one after the other", []model.Ack{newAck(1, "n1", 1, 0, second), newAck(2, "n2", 2, 2*second, 3*second)}, nil},
		{"at the same time as the change", []model.Ack{newAck(1, "n1", 1, 0, 4*second), newAck(2, "n2", 2, second, 2*second)}, nil},
		{"two nodes in one epoch", []model.Ack{newAck(1, "n1", 1, 0, second), newAck(2, "n2", 1, second, 2*second)}, []string{"in epoch 1 node n1", "node n2"}},
		{"a write in an old epoch", []model.Ack{newAck(1, "n2", 2, 0, second), newAck(2, "n1", 1, 2*second, 3*second)}, []string{"node n1 has acknowledged record 2 in epoch 1", "begun 1s after"}},
		{"an acknowledgement without a node", []model.Ack{newAck(1, "", 0, 0, second)}, []string{"without a node or epoch"}},
	} {
		t.Run(test.name, func(t *testing.T) { expectViolation(t, OneWriter(test.acks), test.words...) })
	}
}

func TestListingCheckReportsFailedListings(t *testing.T) {
	whole, broken := model.Listing{Share: "docs"}, model.Listing{Share: "docs", Fault: "unexpected EOF"}
	expectViolation(t, ListsWhole([]model.Listing{whole, whole}))
	expectViolation(t, ListsWhole([]model.Listing{whole, broken, whole, broken}), "docs", "2 lists", "unexpected EOF")
}

func TestDataLossCheckReportsLostRecords(t *testing.T) {
	written := []model.Ack{newAck(1, "n1", 1, 9*second, 10*second)}
	failover := func(at, window time.Duration) []model.Takeover {
		return []model.Takeover{{Share: "docs", From: 1, LeftBehind: window, At: at}}
	}
	empty, kept := model.Contents{Share: "docs"}, model.Contents{Share: "docs", Kept: map[string]string{"p1": "sum"}}
	for _, test := range []struct {
		name      string
		takeovers []model.Takeover
		has       model.Contents
		words     []string
	}{
		{"there", nil, model.Contents{Share: "docs", Files: map[string]string{"p1": "sum"}}, nil},
		{"torn", nil, model.Contents{Share: "docs", Files: map[string]string{"p1": "other"}}, []string{"reads other"}},
		{"gone", nil, empty, []string{"is lost"}},
		{"in the loss window and preserved", failover(11*second, 2*second), kept, nil},
		{"in the loss window and discarded", failover(11*second, 2*second), empty, []string{"not preserved anywhere"}},
		{"in the loss window on a wiped disk", failover(11*second, 2*second), model.Contents{Share: "docs", DiskLost: true}, nil},
		{"outside the loss window", failover(20*second, 2*second), kept, []string{"is lost"}},
		{"acknowledged after the failover", failover(5*second, time.Minute), kept, []string{"is lost"}},
		{"a planned promotion permits no loss", []model.Takeover{{Share: "docs", From: 1, Planned: true, At: 11 * second}}, kept, []string{"is lost"}},
		{"a failover of an earlier epoch", []model.Takeover{{Share: "docs", From: 0, LeftBehind: time.Minute, At: 11 * second}}, kept, []string{"is lost"}},
		{"a failover of another share", []model.Takeover{{Share: "other", From: 1, LeftBehind: time.Minute, At: 11 * second}}, kept, []string{"is lost"}},
	} {
		t.Run(test.name, func(t *testing.T) {
			expectViolation(t, NothingLost(written, test.takeovers, []model.Contents{test.has}), test.words...)
		})
	}
	expectViolation(t, NothingLost(written, nil, nil), "content was not read")
}

// TestDataLossCheckUsesTimeForNFSWrites checks that an acknowledgement without an epoch is judged
// by its time. A write that the old replica acknowledged after a takeover counts as lost.
func TestDataLossCheckUsesTimeForNFSWrites(t *testing.T) {
	record := func(call, end time.Duration) []model.Ack {
		a := newAck(1, "", 0, call, end)
		a.Protocol = model.NFS
		return []model.Ack{a}
	}
	failover := []model.Takeover{{Share: "docs", From: 0, LeftBehind: 2 * second, At: 11 * second}}
	planned := []model.Takeover{{Share: "docs", From: 0, Planned: true, At: 11 * second}}
	half := map[string]string{"p1": "half"}
	there, kept := model.Contents{Share: "docs", Files: map[string]string{"p1": "sum"}}, model.Contents{Share: "docs", Kept: map[string]string{"p1": "sum"}}
	for _, test := range []struct {
		name      string
		acks      []model.Ack
		takeovers []model.Takeover
		has       model.Contents
		words     []string
	}{
		{"there", record(9*second, 10*second), nil, there, nil},
		{"torn", record(9*second, 10*second), nil, model.Contents{Share: "docs", Files: half}, []string{"reads half", "over NFS"}},
		{"torn by a failover and preserved", record(9*second, 10*second), failover, model.Contents{Share: "docs", Files: half, Kept: kept.Kept}, nil},
		{"torn by a failover and discarded", record(9*second, 10*second), failover, model.Contents{Share: "docs", Files: half}, []string{"not preserved anywhere"}},
		{"torn before the loss window", record(7*second, 8*second), failover, model.Contents{Share: "docs", Files: half, Kept: kept.Kept}, []string{"reads half"}},
		{"missing without a failover", record(9*second, 10*second), nil, kept, []string{"record 1 (p1), acknowledged over NFS at 10s, is lost"}},
		{"in the loss window and preserved", record(9*second, 10*second), failover, kept, nil},
		{"in the loss window and discarded", record(9*second, 10*second), failover, model.Contents{Share: "docs"}, []string{"not preserved anywhere"}},
		{"outside the loss window", record(7*second, 8*second), failover, kept, []string{"is lost"}},
		{"in flight at the takeover", record(10*second, 13*second), failover, kept, nil},
		{"acknowledged by the old replica after a failover", record(12*second, 13*second), failover, kept, []string{"is lost"}},
		{"acknowledged by the old replica after a promotion", record(12*second, 13*second), planned, kept, []string{"is lost"}},
	} {
		t.Run(test.name, func(t *testing.T) {
			expectViolation(t, NothingLost(test.acks, test.takeovers, []model.Contents{test.has}), test.words...)
			expectViolation(t, OneWriter(test.acks))
		})
	}
}

func TestSnapshotCheckComparesReplicas(t *testing.T) {
	one := func(node, sum string, counts bool) model.Copy {
		return model.Copy{Share: "docs", Snapshot: "s", Node: node, Sum: sum, Counts: counts}
	}
	expectViolation(t, SnapshotsWhole([]model.Copy{one("n1", "x", true), one("n2", "x", true), one("n3", "", false)}))
	expectViolation(t, SnapshotsWhole([]model.Copy{one("n1", "x", true), one("n2", "y", true)}), "docs/s", "differs", "n1", "n2")
	expectViolation(t, SnapshotsWhole([]model.Copy{one("n1", "x", true), one("n2", "", true)}), "is not on node n2")
}

func TestDiskCheckReportsOrphanedAndMissingObjects(t *testing.T) {
	expectViolation(t, CheckDisksMatchState([]model.Pool{{Node: "n1", Have: []string{"a"}, Want: []string{"a"}}}))
	expectViolation(t, CheckDisksMatchState([]model.Pool{{Node: "n1", Have: []string{"a", "b"}, Want: []string{"a"}}}), "n1", "b is on its disk")
	expectViolation(t, CheckDisksMatchState([]model.Pool{{Node: "n1", Have: nil, Want: []string{"a"}}}), "a is not on its disk")
}

func TestSameStateComparesDigests(t *testing.T) {
	expectViolation(t, SameState([]model.StateAt{newNodeState("n1", 7, "x", false), newNodeState("n2", 7, "x", false), newNodeState("n3", 8, "y", false)}))
	expectViolation(t, SameState([]model.StateAt{newNodeState("n1", 7, "x", false), newNodeState("n2", 7, "y", false)}), "n2", "digest y at entry 7")
	expectViolation(t, SameState([]model.StateAt{newNodeState("n1", 7, "x", true)}), "n1", "says that nodes differ")
}

func TestConvergenceCheckEnforcesTimeLimit(t *testing.T) {
	expectViolation(t, Settled([]model.Transient{newTransientState("share/a", "creating", 3*second)}, 30*second))
	expectViolation(t, Settled([]model.Transient{newTransientState("share/a", "creating", 31*second)}, 30*second), "share/a", "creating", "31s")
}

func TestRuleCheckComparesAccessWithGrants(t *testing.T) {
	expectViolation(t, RulesHold([]model.Probe{newProbe("docs", "ann", "rw", true, true), newProbe("docs", "bob", "ro", true, false), newProbe("docs", "eve", "", false, false)}))
	expectViolation(t, RulesHold([]model.Probe{newProbe("docs", "bob", "ro", true, true)}), `bob is granted "ro"`, "writing is possible: true")
	expectViolation(t, RulesHold([]model.Probe{newProbe("docs", "ann", "rw", true, false)}), "writing is possible: false")
	expectViolation(t, RulesHold([]model.Probe{newProbe("docs", "eve", "", true, false)}), "reading is possible: true")
}

func TestEventsReportsGapsAndDuplicates(t *testing.T) {
	stream := func(watcher string, events ...model.Event) model.Stream {
		return model.Stream{Watcher: watcher, After: 1, Events: events, Newest: 3}
	}
	two, three := model.Event{Seq: 2, Index: 5, Kind: "a"}, model.Event{Seq: 3, Index: 5, Kind: "b"}
	expectViolation(t, Events([]model.Stream{stream("w1", two, three), stream("w2", two, three)}))
	expectViolation(t, Events([]model.Stream{stream("w1", three)}), "saw event 3 after event 1")
	expectViolation(t, Events([]model.Stream{stream("w1", two, two, three)}), "saw event 2 after event 2")
	expectViolation(t, Events([]model.Stream{stream("w1", two)}), "ended at event 2 of 3")
	expectViolation(t, Events([]model.Stream{stream("w1", two, model.Event{Seq: 3, Index: 4, Kind: "b"})}), "entry 4 after one of entry 5")
	expectViolation(t, Events([]model.Stream{stream("w1", two, three), stream("w2", two, model.Event{Seq: 3, Index: 5, Kind: "c"})}), "w2", "another watcher")
}

func TestTokenCheckReportsTokenReuse(t *testing.T) {
	expectViolation(t, TokensOnce([]model.Join{newJoin("t", "m1", true), newJoin("t", "m2", false), newJoin("t", "m1", true)}))
	expectViolation(t, TokensOnce([]model.Join{newJoin("t", "m1", true), newJoin("t", "m2", true)}), "let m1 in, and m2 too")
}

// TestAllRunsEveryCheck checks that All returns a verdict for every check, and that an empty
// history yields no facts or violations.
func TestAllRunsEveryCheck(t *testing.T) {
	verdicts := All(model.History{}, model.Final{}, Limits{Linear: second, Settle: second})
	if len(verdicts) != 13 {
		t.Errorf("%d checks", len(verdicts))
	}
	for _, v := range verdicts {
		if v.Looked != 0 || len(v.Violations) != 0 {
			t.Errorf("empty history: check %q = %+v, want no facts or violations", v.Check, v)
		}
	}
}

func TestGroupSnapshotsConsistent(t *testing.T) {
	cut := func(records ...int64) []model.GroupCut {
		return []model.GroupCut{{Snapshot: "shop/a", Records: records}}
	}
	expectViolation(t, GroupSnapshotsConsistent(cut()))
	expectViolation(t, GroupSnapshotsConsistent(cut(3, 1, 2, 2)))
	expectViolation(t, GroupSnapshotsConsistent(cut(1, 4, 2)), "shop/a", "record 4", "not record 3")
	expectViolation(t, GroupSnapshotsConsistent(cut(2)), "not record 1")
}

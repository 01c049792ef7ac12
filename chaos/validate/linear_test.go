package validate

import (
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn/chaos/model"
)

// testOp is one operation of a test history. Its times are in milliseconds.
type testOp struct {
	from, to int
	kind     model.Kind
	in       model.Input
	out      model.Output
	unknown  bool
}

func buildHistory(lines []testOp) []model.Operation {
	var all []model.Operation
	for i, line := range lines {
		op := model.Operation{
			Client: i % 4, Kind: line.kind, Resource: "r", Input: line.in, Output: line.out, Outcome: model.Known,
			Call: time.Duration(line.from) * time.Millisecond, Return: time.Duration(line.to) * time.Millisecond,
		}
		if line.unknown {
			op.Outcome = model.Unknown
		}
		all = append(all, op)
	}
	return all
}

func newRejectionOutput(refusal string) model.Output { return model.Output{Refusal: refusal} }
func newOutputWithItems(items ...model.Item) model.Output {
	return model.Output{Items: items}
}

// newShareItem returns a view of the share that the test histories use.
func newShareItem(value string, size int64, epoch uint64) model.Item {
	return model.Item{Name: "a", ID: "A", Value: value, Size: size, Epoch: epoch}
}

var (
	byName       = model.Input{Name: "a"}
	byID         = model.Input{ID: "A"}
	createInput  = model.Input{Name: "a", Value: "1", Size: 10}
	createOutput = model.Output{ID: "A"}
	snap         = model.Input{ID: "A", Name: "s"}
	done         = model.Output{}
	create       = testOp{0, 1, model.CreateShare, createInput, createOutput, false}
	deleted      = testOp{2, 3, model.DeleteShare, byID, done, false}
)

func TestLinearizableRejectsOnlyIllegalHistories(t *testing.T) {
	for _, test := range []struct {
		name    string
		history []testOp
		bad     bool
	}{
		{"full life cycle", []testOp{
			create,
			{2, 3, model.GetShare, byName, newOutputWithItems(newShareItem("1", 10, 1)), false},
			{4, 5, model.UpdateShare, model.Input{ID: "A", Value: "2"}, done, false},
			{6, 7, model.ListShares, model.Input{}, newOutputWithItems(newShareItem("2", 10, 2)), false},
			{8, 9, model.DeleteShare, byID, done, false},
			{10, 11, model.GetShare, byName, newRejectionOutput(model.NotFound), false},
			{12, 13, model.CreateShare, createInput, model.Output{ID: "B"}, false},
		}, false},
		{"stale read", []testOp{
			create,
			{2, 3, model.UpdateShare, model.Input{ID: "A", Value: "2"}, done, false},
			{4, 5, model.GetShare, byName, newOutputWithItems(newShareItem("1", 10, 1)), false},
		}, true},
		{"stale read", []testOp{
			create,
			{2, 20, model.UpdateShare, model.Input{ID: "A", Value: "2"}, done, false},
			{4, 5, model.GetShare, byName, newOutputWithItems(newShareItem("2", 10, 1)), false},
			{6, 7, model.GetShare, byName, newOutputWithItems(newShareItem("1", 10, 1)), false},
		}, true},
		{"a read during a write may return either value", []testOp{
			create,
			{2, 20, model.UpdateShare, model.Input{ID: "A", Value: "2"}, done, false},
			{4, 5, model.GetShare, byName, newOutputWithItems(newShareItem("1", 10, 1)), false},
			{6, 7, model.GetShare, byName, newOutputWithItems(newShareItem("2", 10, 1)), false},
		}, false},
		{"lost update", []testOp{
			create,
			{2, 3, model.UpdateShare, model.Input{ID: "A", Value: "2"}, done, false},
			{4, 5, model.GetShare, byName, newRejectionOutput(model.NotFound), false},
		}, true},
		{"an unknown outcome that happened later", []testOp{
			create,
			{2, 3, model.UpdateShare, model.Input{ID: "A", Value: "2"}, done, true},
			{4, 5, model.GetShare, byName, newOutputWithItems(newShareItem("1", 10, 1)), false},
			{6, 7, model.GetShare, byName, newOutputWithItems(newShareItem("2", 10, 1)), false},
		}, false},
		{"an unknown outcome cannot happen twice", []testOp{
			create,
			{2, 3, model.UpdateShare, model.Input{ID: "A", Value: "2"}, done, true},
			{4, 5, model.GetShare, byName, newOutputWithItems(newShareItem("2", 10, 1)), false},
			{6, 7, model.UpdateShare, model.Input{ID: "A", Value: "3"}, done, false},
			{8, 9, model.GetShare, byName, newOutputWithItems(newShareItem("2", 10, 1)), false},
		}, true},
		{"an unknown create is seen", []testOp{
			{0, 1, model.CreateShare, createInput, done, true},
			{2, 3, model.GetShare, byName, newRejectionOutput(model.NotFound), false},
			{4, 5, model.GetShare, byName, newOutputWithItems(newShareItem("1", 10, 1)), false},
		}, false},
		{"duplicate share name", []testOp{create, {2, 3, model.CreateShare, createInput, model.Output{ID: "B"}, false}}, true},
		{"unjustified rejection", []testOp{{0, 1, model.CreateShare, createInput, newRejectionOutput(model.Exists), false}}, true},
		{"deletion in progress", []testOp{
			create, deleted,
			{4, 5, model.CreateShare, createInput, newRejectionOutput(model.Exists), false},
			{6, 7, model.UpdateShare, model.Input{ID: "A", Value: "2"}, newRejectionOutput(model.Precondition), false},
		}, false},
		{"listing the snapshots of a share that is being deleted", []testOp{create, deleted, {4, 5, model.ListSnapshots, byID, done, false}}, false},
		{"update of a share that is being deleted", []testOp{create, deleted, {4, 5, model.UpdateShare, model.Input{ID: "A", Value: "2"}, done, false}}, true},
		{"a deleted share reappears", []testOp{
			create, deleted,
			{4, 5, model.GetShare, byName, newRejectionOutput(model.NotFound), false},
			{6, 7, model.GetShare, byName, newOutputWithItems(model.Item{Name: "a", ID: "A", Value: "1", Size: 10, Epoch: 1, Leaving: true}), false},
		}, true},
		{"a resize becomes visible later", []testOp{
			create,
			{2, 3, model.ResizeShare, model.Input{ID: "A", Size: 20}, done, false},
			{4, 5, model.GetShare, byName, newOutputWithItems(newShareItem("1", 10, 1)), false},
			{6, 7, model.GetShare, byName, newOutputWithItems(newShareItem("1", 20, 1)), false},
		}, false},
		{"a size that was never requested", []testOp{create, {2, 3, model.GetShare, byName, newOutputWithItems(newShareItem("1", 20, 1)), false}}, true},
		{"size reverts", []testOp{
			create,
			{2, 3, model.ResizeShare, model.Input{ID: "A", Size: 20}, done, false},
			{4, 5, model.GetShare, byName, newOutputWithItems(newShareItem("1", 20, 1)), false},
			{6, 7, model.GetShare, byName, newOutputWithItems(newShareItem("1", 10, 1)), false},
		}, true},
		{"epoch decreases", []testOp{
			create,
			{2, 3, model.GetShare, byName, newOutputWithItems(newShareItem("1", 10, 2)), false},
			{4, 5, model.GetShare, byName, newOutputWithItems(newShareItem("1", 10, 1)), false},
		}, true},
		{"renamed", []testOp{
			create,
			{2, 3, model.RenameShare, model.Input{ID: "A", Name: "b"}, done, false},
			{4, 5, model.GetShare, byName, newRejectionOutput(model.NotFound), false},
			{6, 7, model.GetShare, model.Input{Name: "b"}, newOutputWithItems(model.Item{Name: "b", ID: "A", Value: "1", Size: 10}), false},
		}, false},
		{"renamed to a name that is taken", []testOp{
			create,
			{2, 3, model.CreateShare, model.Input{Name: "b", Size: 1}, model.Output{ID: "B"}, false},
			{4, 5, model.RenameShare, model.Input{ID: "A", Name: "b"}, done, false},
		}, true},
		{"a listing omits a share", []testOp{create, {2, 3, model.ListShares, model.Input{}, done, false}}, true},
		{"a snapshot prevents deleting its share", []testOp{
			create,
			{2, 3, model.CreateSnapshot, snap, model.Output{ID: "S"}, false},
			{4, 5, model.DeleteShare, byID, newRejectionOutput(model.InUse), false},
			{6, 7, model.DeleteSnapshot, model.Input{ID: "S"}, done, false},
			{8, 9, model.ListSnapshots, byID, newOutputWithItems(model.Item{Name: "s", ID: "S", Leaving: true}), false},
			{10, 11, model.DeleteSnapshot, model.Input{ID: "S"}, newRejectionOutput(model.NotFound), false},
			{12, 13, model.DeleteShare, byID, done, false},
		}, false},
		{"a share deleted under its snapshot", []testOp{create, {2, 3, model.CreateSnapshot, snap, model.Output{ID: "S"}, false}, {4, 5, model.DeleteShare, byID, done, false}}, true},
		{"rejected as in use without a snapshot", []testOp{create, {2, 3, model.DeleteShare, byID, newRejectionOutput(model.InUse), false}}, true},
		{"a listing omits a snapshot", []testOp{create, {2, 3, model.CreateSnapshot, snap, model.Output{ID: "S"}, false}, {4, 5, model.ListSnapshots, byID, done, false}}, true},
		{"duplicate snapshot name", []testOp{
			create, {2, 3, model.CreateSnapshot, snap, model.Output{ID: "S"}, false}, {4, 5, model.CreateSnapshot, snap, model.Output{ID: "T"}, false},
		}, true},
		{"a set", []testOp{
			{0, 1, model.Put, model.Input{Name: "k", Value: "1"}, done, false},
			{2, 3, model.Put, model.Input{Name: "k", Value: "2"}, newRejectionOutput(model.Exists), false},
			{4, 5, model.Set, model.Input{Name: "k", Value: "2"}, done, false},
			{6, 7, model.Get, model.Input{Name: "k"}, newOutputWithItems(model.Item{Name: "k", Value: "2"}), false},
			{8, 9, model.Remove, model.Input{Name: "k"}, done, false},
			{10, 11, model.List, model.Input{}, newOutputWithItems(model.Item{Name: "k", Value: "2", Leaving: true}), false},
			{12, 13, model.Get, model.Input{Name: "k"}, newRejectionOutput(model.NotFound), false},
			{14, 15, model.Replace, model.Input{Items: []model.Item{{Name: "l", Value: "1"}}}, done, false},
			{16, 17, model.List, model.Input{}, newOutputWithItems(model.Item{Name: "l", Value: "1"}), false},
		}, false},
		{"servers of two versions", []testOp{
			{0, 1, model.Try, model.Input{Name: "k", Value: "1"}, done, false},
			{2, 3, model.Try, model.Input{Name: "k", Value: "2"}, newRejectionOutput(model.Exists), false},
			{4, 5, model.Get, model.Input{Name: "k"}, newOutputWithItems(model.Item{Name: "k", Value: "1"}), false},
			{6, 7, model.Try, model.Input{Name: "k", Value: "2"}, done, false},
			{8, 9, model.Get, model.Input{Name: "k"}, newOutputWithItems(model.Item{Name: "k", Value: "2"}), false},
		}, false},
		{"a rejection that no version returns", []testOp{
			{0, 1, model.Try, model.Input{Name: "k", Value: "1"}, done, false},
			{2, 3, model.Try, model.Input{Name: "k", Value: "1"}, newRejectionOutput(model.Exists), false},
		}, true},
		{"a value that was never written", []testOp{
			{0, 1, model.Set, model.Input{Name: "k", Value: "1"}, done, false},
			{2, 3, model.Get, model.Input{Name: "k"}, newOutputWithItems(model.Item{Name: "k", Value: "2"}), false},
		}, true},
		{"an old value reappears", []testOp{
			{0, 1, model.Put, model.Input{Name: "k", Value: "1"}, done, false},
			{2, 3, model.Remove, model.Input{Name: "k"}, done, false},
			{4, 5, model.List, model.Input{}, newOutputWithItems(model.Item{Name: "k", Value: "1"}), false},
		}, true},
		{"a token", []testOp{
			{0, 1, model.Add, model.Input{Name: "k"}, done, true},
			{2, 3, model.Add, model.Input{Name: "k"}, newRejectionOutput(model.Exists), false},
			{4, 5, model.List, model.Input{}, newOutputWithItems(model.Item{Name: "k", Value: "T"}), false},
			{6, 7, model.Remove, model.Input{Name: "k", ID: "T"}, done, false},
			{8, 9, model.Add, model.Input{Name: "k"}, model.Output{ID: "U"}, false},
			{10, 11, model.Remove, model.Input{Name: "k", ID: "T"}, newRejectionOutput(model.NotFound), false},
		}, false},
		{"a deleted token and a new one with an unobserved ID", []testOp{
			{0, 1, model.Add, model.Input{Name: "k"}, model.Output{ID: "T"}, false},
			{2, 3, model.Remove, model.Input{Name: "k", ID: "T"}, done, false},
			{4, 5, model.Add, model.Input{Name: "k"}, done, true},
			{6, 7, model.Add, model.Input{Name: "k"}, newRejectionOutput(model.Exists), false},
			{8, 9, model.Remove, model.Input{Name: "k", ID: "T"}, newRejectionOutput(model.NotFound), false},
			{10, 11, model.Add, model.Input{Name: "k"}, newRejectionOutput(model.Exists), false},
		}, false},
		{"an existing token is not found", []testOp{
			{0, 1, model.Add, model.Input{Name: "k"}, model.Output{ID: "T"}, false},
			{2, 3, model.Remove, model.Input{Name: "k", ID: "T"}, newRejectionOutput(model.NotFound), false},
		}, true},
		{"duplicate token", []testOp{
			{0, 1, model.Add, model.Input{Name: "k"}, model.Output{ID: "T"}, false},
			{2, 3, model.Add, model.Input{Name: "k"}, model.Output{ID: "U"}, false},
		}, true},
		{"removal with another token's ID", []testOp{
			{0, 1, model.Add, model.Input{Name: "k"}, model.Output{ID: "T"}, false},
			{2, 3, model.Remove, model.Input{Name: "k", ID: "U"}, done, false},
		}, true},
		{"removal of a missing entry", []testOp{{0, 1, model.Remove, model.Input{Name: "k"}, done, false}}, true},
	} {
		t.Run(test.name, func(t *testing.T) {
			found := Linearizable(buildHistory(test.history), time.Minute)
			if bad := len(found) > 0; bad != test.bad {
				t.Fatalf("found %v", found)
			}
			for _, v := range found {
				if !strings.Contains(string(v.Picture), "<html") || !strings.Contains(v.Message, "first unexplained operation is from client") {
					t.Errorf("the violation does not explain itself: %s (a picture of %d bytes)", v, len(v.Picture))
				}
			}
		})
	}
}

// TestLinearizabilityTimeoutIsViolation checks that a linearizability check that times out is
// reported as a violation.
func TestLinearizabilityTimeoutIsViolation(t *testing.T) {
	var lines []testOp
	for i := range 60 { // All writes are concurrent, and the final read matches none of them.
		value := strings.Repeat("x", i+1)
		lines = append(lines, testOp{0, 1000, model.Set, model.Input{Name: "k", Value: value}, done, false})
	}
	lines = append(lines, testOp{0, 1000, model.Get, model.Input{Name: "k"}, newOutputWithItems(model.Item{Value: "never"}), false})
	found := Linearizable(buildHistory(lines), time.Millisecond)
	if len(found) != 1 || !strings.Contains(found[0].Message, "not decided") {
		t.Errorf("found %v", found)
	}
}

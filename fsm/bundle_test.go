package fsm

import (
	"bytes"
	"encoding/hex"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/cockroachdb/datadriven"
	"pgregory.net/rapid"

	"github.com/cairn-storage/cairn"
)

// applyBundle applies the input commands as one log entry, and renders the result of each.
func (s *story) applyBundle(d *datadriven.TestData) string {
	var commands [][]byte
	lines := strings.Split(d.Input, "\n")
	for _, line := range lines {
		meta, c := s.parseCommand(line)
		s.coveredOps[c.opCode()] = true
		data := Encode(meta, c)
		commands = append(commands, data)
	}
	before := s.m.View()
	var changes []Change
	cancel := s.m.Subscribe(func(more []Change) { changes = append(changes, more...) })
	result := s.m.Apply(before.Index()+1, Bundle(commands))
	cancel()
	var out strings.Builder
	for i, line := range lines {
		fmt.Fprintf(&out, "%s\n  %s\n", line, renderResult(result.Bundle[i]))
	}
	return out.String() + renderChanges(before, s.m.View(), changes)
}

// TestBundleFormat compares the encoding of bundles, and the errors for malformed ones, with a
// golden file.
func TestBundleFormat(t *testing.T) {
	datadriven.RunTest(t, filepath.Join("testdata", "bundle.txt"), func(t *testing.T, d *datadriven.TestData) string {
		var parts [][]byte
		for line := range strings.SplitSeq(d.Input, "\n") {
			part, err := hex.DecodeString(strings.ReplaceAll(line, " ", ""))
			if err != nil {
				t.Fatal(err)
			}
			parts = append(parts, part)
		}
		if d.Cmd == "bundle" {
			return hex.EncodeToString(Bundle(parts)) + "\n"
		}
		commands, err := decodeEntry(bytes.Join(parts, nil))
		if err != nil {
			return "refused: " + err.Error() + "\n"
		}
		var out strings.Builder
		for _, c := range commands {
			fmt.Fprintf(&out, "%T %s\n", c.Command, c.idempotencyTarget())
		}
		return out.String()
	})
	if _, taken := ops[bundleMarker]; taken {
		t.Error("an op number equals bundleMarker")
	}
}

// FuzzEntry checks that any log entry is either rejected or applied, that a bundle has only one
// encoding, and that a bundle of rejected commands changes nothing.
func FuzzEntry(f *testing.F) {
	one := encodeCommand(f, newCreateShareCommand("s2", 1))
	two := encodeCommand(f, &DeleteShare{ID: "s1"})
	f.Add(one)
	f.Add(Bundle([][]byte{one, two}))
	f.Add(Bundle([][]byte{one, one, two}))
	f.Add(Bundle([][]byte{one, Bundle([][]byte{one, two})}))
	f.Fuzz(func(t *testing.T, entry []byte) {
		commands, err := decodeEntry(entry)
		if err != nil {
			if !errors.Is(err, cairn.ErrCorrupt) && !errors.Is(err, cairn.ErrUpgrade) {
				t.Fatal(err)
			}
			return
		}
		if len(commands) > 1 {
			var parts [][]byte
			for rest := entry[1:]; len(rest) > 0; {
				size := int(rest[0])<<24 | int(rest[1])<<16 | int(rest[2])<<8 | int(rest[3])
				parts, rest = append(parts, rest[4:4+size]), rest[4+size:]
			}
			if !bytes.Equal(Bundle(parts), entry) {
				t.Fatal("re-encoding the bundle yields different bytes")
			}
		}
		m := newSmallMachine(t)
		before := m.View()
		result := m.Apply(before.Index()+1, entry)
		if len(commands) > 1 && len(result.Bundle) != len(commands) {
			t.Fatalf("got %d results for %d commands", len(result.Bundle), len(commands))
		}
		refused := func(r Result) bool { return r.Err != nil }
		if len(commands) > 1 && !slices.ContainsFunc(result.Bundle, func(r Result) bool { return !refused(r) }) && m.View().Digest() != before.Digest() {
			t.Fatal("all commands were rejected, but the state changed")
		}
		checkMachineInvariants(t, m)
	})
}

func encodeCommand(t testing.TB, c Command) []byte {
	t.Helper()
	data := Encode(Meta{At: 1, Actor: "user/alice"}, c)
	return data
}

// TestBundleEqualsSeparateEntries checks that bundled commands have the same effects and results as
// the same commands in separate entries.
func TestBundleEqualsSeparateEntries(t *testing.T) {
	t.Parallel()
	rapid.Check(t, func(t *rapid.T) {
		h := &history{T: t, a: newThreeNodeMachine(t), b: newThreeNodeMachine(t)}
		bundled := newThreeNodeMachine(t)
		for range rapid.IntRange(3, 12).Draw(t, "bundles") {
			var commands [][]byte
			var want []Result
			for range rapid.IntRange(2, 8).Draw(t, "commands") {
				data, result := h.applyRandomCommand()
				commands, want = append(commands, data), append(want, result)
			}
			got := bundled.Apply(bundled.live.index+1, Bundle(commands))
			if err := compareResults(got.Bundle, want); err != nil {
				t.Fatal(err)
			}
		}
		if got, want := renderRowsWithoutIndex(t, bundled), renderRowsWithoutIndex(t, h.a); !slices.Equal(got, want) {
			t.Fatalf("rows\n%s\nwant\n%s", strings.Join(got, "\n"), strings.Join(want, "\n"))
		}
		checkMachineInvariants(t, bundled)
	})
}

// compareResults returns an error if the results differ. It ignores the index, which the commands
// of a bundle share.
func compareResults(got, want []Result) error {
	if len(got) != len(want) {
		return fmt.Errorf("got %d results, want %d", len(got), len(want))
	}
	for i := range want {
		a, b := got[i], want[i]
		a.Index, b.Index = 0, 0
		if fmt.Sprint(a) != fmt.Sprint(b) {
			return fmt.Errorf("command %d: %v, want %v", i+1, a, b)
		}
	}
	return nil
}

// renderRowsWithoutIndex renders all rows, omitting the log index of events.
func renderRowsWithoutIndex(t rapid.TB, m *Machine) []string {
	var rows []string
	v := m.View()
	for _, table := range v.tables() {
		if table.name == TableEvents {
			continue
		}
		for key, data := range table.encodedRows() {
			rows = append(rows, fmt.Sprintf("%s %s %x", table.name, key, data))
		}
	}
	next := v.FirstEvent()
	for e := range v.Events(0) {
		if e.Seq != next {
			t.Fatalf("event %d, want %d", e.Seq, next)
		}
		next++
		row := *e
		row.Index = 0
		rows = append(rows, fmt.Sprintf("%+v", row))
	}
	return rows
}

// TestBundleReturnsResultPerCommand checks each result of a bundle. As a control, it verifies that
// the comparison detects swapped results.
func TestBundleReturnsResultPerCommand(t *testing.T) {
	alone, together := newSmallMachine(t), newSmallMachine(t)
	var commands [][]byte
	var want []Result
	for _, c := range []Command{
		newCreateShareCommand("s2", 1), newCreateShareCommand("s3", 1), &DeleteShare{ID: "none"}, newCreateShareCommand("s4", -1), &CreateUser{cairn.User{Name: "bob", Role: cairn.UserAdmin}},
	} {
		data := encodeCommand(t, c)
		commands = append(commands, data)
		want = append(want, alone.Apply(alone.live.index+1, data))
	}
	index := together.live.index + 1
	got := together.Apply(index, Bundle(commands))
	if err := compareResults(got.Bundle, want); err != nil {
		t.Error(err)
	}
	for _, r := range append(slices.Clone(got.Bundle), got) {
		if r.Index != index {
			t.Errorf("index %d, want %d", r.Index, index)
		}
	}
	for i := range want {
		for j := range i {
			swapped := slices.Clone(got.Bundle)
			swapped[i], swapped[j] = swapped[j], swapped[i]
			if compareResults(swapped, want) == nil {
				t.Errorf("results %d and %d were swapped, but compare as equal", i+1, j+1)
			}
		}
	}
}

// TestBundleIsAtomic checks that no reader sees part of a bundle, and that subscribers are notified
// once per bundle.
func TestBundleIsAtomic(t *testing.T) {
	m := newSmallMachine(t)
	before, notifications := m.View().Usage("web").Shares, 0
	m.Subscribe(func([]Change) {
		notifications++
		if now := m.View().Usage("web").Shares - before; now != int64(2*notifications) {
			t.Errorf("after bundle %d, %d shares were added, want two per bundle", notifications, now)
		}
	})
	done := make(chan struct{})
	var readers sync.WaitGroup
	for range 2 {
		readers.Go(func() {
			for {
				select {
				case <-done:
					return
				default:
				}
				if v := m.View(); (v.Usage("web").Shares-before)%2 != 0 {
					t.Errorf("entry %d: half a bundle is visible", v.Index())
					return
				}
			}
		})
	}
	const bundles = 200
	for i := range bundles {
		m.Apply(m.live.index+1, Bundle([][]byte{
			encodeCommand(t, newCreateShareCommand(fmt.Sprintf("a%d", i), 1)), encodeCommand(t, newCreateShareCommand(fmt.Sprintf("b%d", i), 1)),
		}))
	}
	close(done)
	readers.Wait()
	if notifications != bundles {
		t.Errorf("got %d notifications for %d bundles", notifications, bundles)
	}
	checkMachineInvariants(t, m)
}

// TestCheckpointDigestCoversWholeBundle checks that a checkpoint records the digest after the whole
// log entry, even if the entry has two checkpoints.
func TestCheckpointDigestCoversWholeBundle(t *testing.T) {
	m := newSmallMachine(t)
	check := encodeCommand(t, &Checkpoint{})
	index := m.live.index + 1
	m.Apply(index, Bundle([][]byte{encodeCommand(t, newCreateShareCommand("s2", 1)), check, encodeCommand(t, newCreateShareCommand("s3", 1)), check}))
	at, digest := m.LastCheckpoint()
	if at != index || digest != m.View().Digest() {
		t.Errorf("LastCheckpoint() = digest %016x at %d, want %016x at %d", digest, at, m.View().Digest(), index)
	}
	mustApply(t, m, &Checkpoint{PrevIndex: at, PrevDigest: digest})
	if at, diverged := m.Divergence(); diverged {
		t.Errorf("false divergence reported at entry %d", at)
	}
	m.Apply(m.live.index+1, Bundle([][]byte{encodeCommand(t, newCreateShareCommand("s4", 1)), encodeCommand(t, &Checkpoint{PrevIndex: index, PrevDigest: digest + 1})}))
	if at, diverged := m.Divergence(); !diverged || at != index {
		t.Errorf("Divergence() = %v at %d, want a divergence at %d", diverged, at, index)
	}
}

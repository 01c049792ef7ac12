package fsm

import (
	"errors"
	"fmt"
	"reflect"
	"strings"
	"sync"
	"testing"

	"github.com/cairn-storage/cairn"
)

// TestClonesReadTheirOwnRows checks that the row cache, which all clones of a table share, never
// returns another clone's row, even if both clones have changed equally often.
func TestClonesReadTheirOwnRows(t *testing.T) {
	m := newSmallMachine(t)
	describe := func(text string) Command { return &UpdateShare{ID: "s1", Description: &text} }
	mustApply(t, m, describe("old"))
	old, left, right := m.View(), m.Draft(), m.Draft()
	left.Try(Meta{}, describe("left"))
	right.Try(Meta{}, describe("right"))
	mustApply(t, m, describe("new"))
	var reading sync.WaitGroup
	for want, v := range map[string]*View{"old": old, "left": left.View, "right": right.View, "new": m.View()} {
		reading.Go(func() {
			for range 1000 {
				if got := v.Share("s1").Description; got != want {
					t.Errorf("the clone with %q returned %q", want, got)
					return
				}
			}
		})
	}
	reading.Wait()
}

// TestTableLargerThanCacheReturnsAllRows uses more rows than fit into the row cache or into one
// restore batch.
func TestTableLargerThanCacheReturnsAllRows(t *testing.T) {
	t.Parallel()
	const shares = 3000
	m := newSmallMachine(t)
	id := func(i int) string { return fmt.Sprintf("0190f3c2-7e7a-7b3e-9a54-%012x", i*7919%shares) }
	for i := range shares {
		mustApply(t, m, newCreateShareCommand(id(i), 1))
	}
	checkMachineInvariants(t, m)
	for _, v := range []*View{m.View(), cloneViaSnapshot(t, m).View()} {
		for i := range shares {
			if s := v.Share(cairn.ShareID(id(i))); s == nil || s.Name != id(i) || firstRow(v.ReplicasOf(s.ID)).ID != s.Active {
				t.Fatalf("share %s is %+v", id(i), s)
			}
		}
	}
}

func TestLoadRejectsUnsortedKeys(t *testing.T) {
	for name, c := range map[string]struct {
		batches string
		want    error
	}{
		"in order":                 {"ab cd", nil},
		"within a batch":           {"ba", cairn.ErrCorrupt},
		"between batches":          {"ac bd", cairn.ErrCorrupt},
		"duplicate within a batch": {"aa", cairn.ErrCorrupt},
		"duplicate across batches": {"ab bc", cairn.ErrCorrupt},
	} {
		table := newView().provisioned.raw
		into, addErr := table.newLoader(), error(nil)
		for batch := range strings.FieldsSeq(c.batches) {
			var rows [][]byte
			for _, key := range batch {
				rows = append(rows, table.layout.appendEncoded(nil, reflect.ValueOf(provision{Pool: cairn.PoolID(string(key))})))
			}
			addErr = errors.Join(addErr, into.addRows(rows))
		}
		if _, err := into.finish(new(sync.WaitGroup)); !errors.Is(errors.Join(addErr, err), c.want) {
			t.Errorf("%s: %v, want %v", name, errors.Join(addErr, err), c.want)
		}
	}
}

package fsm

import (
	"bytes"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/cairn-storage/cairn"
)

func TestApplyPanicsOnInvalidEntry(t *testing.T) {
	good := Encode(Meta{}, &Checkpoint{})
	for name, apply := range map[string]func(*Machine){
		"entry that cannot be decoded": func(m *Machine) { m.Apply(2, []byte{200}) },
		"entry that was applied":       func(m *Machine) { m.Apply(1, good) },
	} {
		t.Run(name, func(t *testing.T) {
			m := New()
			m.Apply(1, good)
			defer func() {
				if reason := recover(); reason == nil || !strings.Contains(fmt.Sprint(reason), "log entry") {
					t.Errorf("recovered %v, want a panic that names the log entry", reason)
				}
			}()
			apply(m)
		})
	}
}

func TestSubscribersAreNotifiedOfChanges(t *testing.T) {
	m := New()
	var notified []string
	listen := func(who string) func([]Change) {
		return func(changes []Change) {
			notified = append(notified, fmt.Sprintf("%s:%d:%v", who, m.View().Index(), changes))
		}
	}
	cancelA := m.Subscribe(listen("a"))
	m.Subscribe(listen("b"))
	mustApply(t, m, &CreateUser{cairn.User{Name: "u", Role: cairn.UserAdmin}})
	tryApply(t, m, Meta{}, &DeleteUser{Name: "u"}) // A rejected command notifies no subscriber.
	cancelA()
	tryApply(t, m, Meta{Token: "request"}, &SetQuota{cairn.Quota{Project: "p"}})
	if err := m.Restore(bytes.NewReader(snapshotBytes(t, newSmallMachine(t)))); err != nil {
		t.Fatal(err)
	}
	first, second := sortableNumberKey(1), sortableNumberKey(2)
	want := []string{
		"a:1:[{users u } {events " + first + " }]",
		"b:1:[{users u } {events " + first + " }]",
		"b:3:[{quotas p request} {events " + second + " request} {requests request request}]",
		"b:7:[]",
	}
	if !slices.Equal(notified, want) {
		t.Errorf("heard\n%s\nwant\n%s", strings.Join(notified, "\n"), strings.Join(want, "\n"))
	}
}

func TestViewsAreFrozenAndCached(t *testing.T) {
	m := newSmallMachine(t)
	v := m.View()
	if m.View() != v {
		t.Error("View() returned a new view although nothing changed")
	}
	digest, share := v.Digest(), v.Share("s1")
	name := "renamed"
	mustApply(t, m, &UpdateShare{ID: "s1", Name: &name, SetMetadata: map[string]string{"k": "v"}})
	if v.Digest() != digest || !reflect.DeepEqual(v.Share("s1"), share) || share.Name != "s1" || share.Metadata["k"] != "" {
		t.Error("a later command changed an existing view")
	}
	if !reflect.DeepEqual(v.ShareByName("web", cairn.FormatFiles, "s1"), share) || v.ShareByName("web", cairn.FormatFiles, name) != nil {
		t.Error("a later command changed the name index of an existing view")
	}
	if now := m.View(); now.ShareByName("web", cairn.FormatFiles, name) == nil || now.ShareByName("web", cairn.FormatFiles, "s1") != nil {
		t.Error("the new view has the old name")
	}
}

// TestReadersNeverRace reads, dry-runs and snapshots while entries are applied. It relies on the
// race detector.
func TestReadersNeverRace(t *testing.T) {
	m := newSmallMachine(t)
	done := make(chan struct{})
	var readers sync.WaitGroup
	for range 2 {
		readers.Go(func() {
			for n := 0; ; n++ {
				select {
				case <-done:
					return
				default:
				}
				v := m.View()
				shares := int64(len(slices.Collect(v.Shares("web"))))
				if used := v.Usage("web").Shares; used != shares {
					t.Errorf("entry %d: %d shares, but the usage counter is %d", v.Index(), shares, used)
				}
				m.DryRun(Meta{}, newCreateShareCommand(fmt.Sprintf("dry%d", n), 1))
				if n%10 == 0 {
					snapshotBytes(t, m)
				}
			}
		})
	}
	for i := range 300 {
		mustApply(t, m, newCreateShareCommand(fmt.Sprintf("s%d", i+2), 1))
	}
	close(done)
	readers.Wait()
	checkMachineInvariants(t, m)
}

func TestOldestEventsAreEvicted(t *testing.T) {
	t.Parallel()
	m := New()
	for i := range eventsKept + 10 {
		mustApply(t, m, &SetQuota{cairn.Quota{Project: "p", Limits: cairn.Limits{Shares: int64(i)}}})
	}
	v := m.View()
	if v.FirstEvent() != 11 || v.LastEvent() != eventsKept+10 || v.events.raw.len() != eventsKept {
		t.Errorf("events %d to %d in %d rows", v.FirstEvent(), v.LastEvent(), v.events.raw.len())
	}
	next := uint64(100)
	for e := range v.Events(99) {
		if e.Seq != next {
			t.Fatalf("event %d, want %d", e.Seq, next)
		}
		next++
	}
	if next != v.LastEvent()+1 {
		t.Errorf("the last event read was %d", next-1)
	}
	checkMachineInvariants(t, m)
}

func TestOldestIdempotencyTokensAreEvicted(t *testing.T) {
	t.Parallel()
	m := New()
	quota := &SetQuota{cairn.Quota{Project: "p"}}
	// The tokens do not sort in the order of their creation.
	token := func(i int) Meta { return Meta{Token: fmt.Sprintf("t%d", (i*7919)%1000003)} }
	for i := range requestsKept + 2 {
		if r := tryApply(t, m, token(i), quota); r.Err != nil || r.Replayed {
			t.Fatalf("request %d: %+v", i, r)
		}
	}
	if n := m.View().requests.raw.len(); n != requestsKept {
		t.Errorf("%d requests are retained, want %d", n, requestsKept)
	}
	for i, replayed := range map[int]bool{2: true, 1: false, requestsKept + 1: true} {
		if r := m.DryRun(token(i), quota); r.Replayed != replayed {
			t.Errorf("request %d: replayed %v, want %v", i, r.Replayed, replayed)
		}
	}
	checkMachineInvariants(t, m)
}

func TestRowHashSeparatesTableKeyAndValue(t *testing.T) {
	seen := map[uint64]string{}
	for _, row := range []struct{ table, key, value string }{
		{"ab", "c", "d"}, {"a", "bc", "d"}, {"a", "b", "cd"}, {"", "abc", "d"}, {"ab", "cd", ""}, {"abc", "d", ""},
	} {
		sum := rowHash(Table(row.table), []byte(row.key), []byte(row.value))
		if other, ok := seen[sum]; ok {
			t.Errorf("%v has the hash of %s", row, other)
		}
		seen[sum] = fmt.Sprint(row)
	}
}

func TestProjectsWithQuotaOrUsageAreListed(t *testing.T) {
	m := newSmallMachine(t)
	for _, p := range []cairn.ProjectID{"zoo", "api", "web"} {
		mustApply(t, m, &SetQuota{cairn.Quota{Project: p, Limits: cairn.Limits{Shares: 9, Bytes: -1}}})
	}
	c := newCreateShareCommand("s9", 1)
	c.Share.Project = "beta"
	mustApply(t, m, c)
	v := m.View()
	if got := slices.Collect(v.Projects()); !slices.Equal(got, []cairn.ProjectID{"api", "beta", "web", "zoo"}) {
		t.Errorf("projects %v", got)
	}
	for p := range v.Projects() {
		if p != "api" {
			t.Errorf("first project %s", p)
		}
		break
	}
	if q := v.Quota("none"); q.Limits.Shares != cairn.Unlimited || q.Project != "none" {
		t.Errorf("quota of an unknown project: %+v", q)
	}
}

func TestCommandVersionNeverExceedsCurrent(t *testing.T) {
	m := New()
	if v := m.View().CommandVersion(); v != CurrentVersion {
		t.Errorf("CommandVersion() without nodes = %d, want CurrentVersion", v)
	}
	mustApply(t, m, &InitCluster{Cluster: cairn.Cluster{ID: "c", Name: "c"}, Admin: cairn.User{Name: "a", Role: cairn.UserAdmin}})
	mustApply(t, m, &RegisterNode{Node: cairn.Node{ID: "n1", Name: "n1", Address: "a", CommandVersion: CurrentVersion + 1}})
	if v := m.View().CommandVersion(); v != CurrentVersion {
		t.Errorf("CommandVersion() with a newer node = %d, want CurrentVersion", v)
	}
	for op := range ops {
		if v := Version(ops[op]()); v == 0 || v > CurrentVersion {
			t.Errorf("op %d has version %d", op, v)
		}
	}
}

func TestSavepointUndoesOnlyItsOwnWrites(t *testing.T) {
	m := newSmallMachine(t)
	before := m.View()
	tx := newTx(m.live, Meta{}, &m.scratch)
	write := func(limit int64) {
		putRow(tx, tx.quotas, &cairn.Quota{Project: "web", Limits: cairn.Limits{Shares: limit}})
	}
	write(1)
	kept, changes := tx.digest, len(tx.changes)
	err := tx.withSavepoint(func() error {
		write(2)
		putRow(tx, tx.quotas, &cairn.Quota{Project: "db"})
		return cairn.ErrStale
	})
	if !errors.Is(err, cairn.ErrStale) {
		t.Errorf("withSavepoint() = %v, want ErrStale", err)
	}
	if tx.Quota("web").Limits.Shares != 1 || getRow(tx.quotas, "db") != nil || tx.digest != kept || len(tx.changes) != changes {
		t.Errorf("after a rollback: %+v, digest %x, %d changes; want the earlier write, digest %x, %d changes",
			tx.Quota("web"), tx.digest, len(tx.changes), kept, changes)
	}
	err = tx.withSavepoint(func() error { return tx.withSavepoint(func() error { write(3); return cairn.ErrStale }) })
	if tx.withSavepoint(func() error { write(4); return nil }) != nil || err == nil || tx.Quota("web").Limits.Shares != 4 {
		t.Errorf("savepoint after a rollback: %+v, %v", tx.Quota("web"), err)
	}
	if before.Quota("web").Limits.Shares == 4 {
		t.Error("a frozen view changed")
	}
}

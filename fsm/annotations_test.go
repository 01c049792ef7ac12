package fsm

import (
	"bytes"
	"errors"
	"fmt"
	"reflect"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
)

func TestTextLimitsCountCharactersFromVersion8(t *testing.T) {
	for name, test := range map[string]struct {
		limit   int
		command func(text string) Command
	}{
		"description": {maxDescription, func(text string) Command { return &UpdateShare{ID: "s1", Description: &text} }},
		"key":         {maxMetadataKey, func(text string) Command { return &UpdateShare{ID: "s1", SetMetadata: map[string]string{text: ""}} }},
		"value":       {maxMetadataValue, func(text string) Command { return &UpdateShare{ID: "s1", SetMetadata: map[string]string{"k": text}} }},
	} {
		t.Run(name, func(t *testing.T) {
			for version, want := range map[uint32]error{7: cairn.ErrInvalid, 8: nil} {
				m := New()
				mustApply(t, m, &InitCluster{Cluster: cairn.Cluster{ID: "c1", Name: "lab"}, Admin: cairn.User{Name: "alice", Role: cairn.UserAdmin}})
				mustApply(t, m, &RegisterNode{Node: cairn.Node{ID: "n1", Name: "n1", Address: "n1:1", CommandVersion: version}})
				mustApply(t, m, &RegisterPools{Node: "n1", Pools: []cairn.Pool{newBigPool("n1", "fast")}})
				mustApply(t, m, newCreateShareCommand("s1", 1<<30))
				if err := m.DryRun(Meta{}, test.command(strings.Repeat("🪨", test.limit))).Err; !errors.Is(err, want) {
					t.Errorf("version %d, at the limit: %v, want %v", version, err, want)
				}
				if err := m.DryRun(Meta{}, test.command(strings.Repeat("é", test.limit+1))).Err; !errors.Is(err, cairn.ErrInvalid) {
					t.Errorf("version %d, above the limit: %v", version, err)
				}
			}
		})
	}
}

// pairsOfSize returns valid key-value pairs with slightly more than the given number of KiB.
func pairsOfSize(kib int) map[string]string {
	pairs := map[string]string{}
	for i := range kib {
		pairs[fmt.Sprint("key", i)] = strings.Repeat("x", maxMetadataValue)
	}
	return pairs
}

func TestAnnotationsAreLimitedInTotal(t *testing.T) {
	m := newMachineWithProjectMember(t)
	for id, kib := range map[string]int{"s1": 64, "g1": 64, string(m.View().Share("s1").Active): 2} {
		mustApply(t, m, &Annotate{ID: id, Set: pairsOfSize(kib - 1)})
		if err := m.DryRun(Meta{}, &Annotate{ID: id, Set: pairsOfSize(kib)}).Err; !errors.Is(err, cairn.ErrInvalid) {
			t.Errorf("%d KiB on %s: %v", kib, id, err)
		}
	}
	allow := func(n int) Command {
		rule := newIPRule(n)
		rule.Metadata = pairsOfSize(128)
		return &AllowAccess{Rule: rule}
	}
	for n := range 7 {
		mustApply(t, m, allow(n))
	}
	if err := m.DryRun(Meta{}, allow(7)).Err; !errors.Is(err, cairn.ErrQuota) {
		t.Errorf("rules with more than 1 MiB: %v", err)
	}
}

func TestChosenIDMustBeUnusedByEveryKind(t *testing.T) {
	m, manage := newMachineWithProjectMember(t), newCreateShareCommand("s2", 1<<30)
	manage.Share.ID, manage.Adopt, manage.Task = "g1", "theirs", "t1"
	for _, c := range []Command{manage, &ManageSnapshot{cairn.Snapshot{ID: "s1", Share: "s1", Name: "p"}, "theirs"}} {
		if err := m.DryRun(Meta{}, c).Err; !errors.Is(err, cairn.ErrExists) {
			t.Errorf("%T: %v", c, err)
		}
	}
}

func TestWorstRuleStatePrefersErrors(t *testing.T) {
	m := newMachineWithProjectMember(t)
	if got := m.View().WorstRuleState("s1"); got != "" {
		t.Errorf("without rules: %q", got)
	}
	tx := newTx(m.Draft().View, Meta{}, new([]byte))
	for n, step := range []struct{ add, want cairn.RuleState }{
		{cairn.RuleActive, cairn.RuleActive}, {cairn.RuleDenying, cairn.RuleDenying}, {cairn.RuleError, cairn.RuleError}, {cairn.RuleApplying, cairn.RuleError},
	} {
		rule := newIPRule(n)
		rule.State = step.add
		putRow(tx, tx.rules, &rule)
		if got := tx.WorstRuleState("s1"); got != step.want {
			t.Errorf("after a rule that is %s: %s, want %s", step.add, got, step.want)
		}
	}
}

func TestDocumentsSurviveRestore(t *testing.T) {
	m, restored := newMachineWithProjectMember(t), New()
	mustApply(t, m, &PutDocument{cairn.Document{Kind: "note", ID: "d1", Project: "web", Owner: "s1", Key: "k", Data: "text", SealedSecret: []byte{1, 2}}})
	var backup bytes.Buffer
	if _, err := m.Snapshot().WriteTo(&backup); err != nil {
		t.Fatal(err)
	}
	if err := restored.Restore(&backup); err != nil {
		t.Fatal(err)
	}
	mustApply(t, restored, &RestoreState{Node: "n1"})
	if got, want := firstRow(restored.View().DocumentsOf("s1", "note")), m.View().Document("note", "d1"); !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v, want %+v", got, want)
	}
}

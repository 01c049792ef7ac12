package fsm

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
)

func TestDesiredReplicas(t *testing.T) {
	const lost = "node-state n3 down; remove-node n3 force;"
	for _, test := range []struct{ name, script, want string }{
		{"creation", "", "3 of 3"},
		{"removal", "remove-replica r-db-3", "2 of 2"},
		{"repeated removal", "remove-replica r-db-3; remove-replica r-db-3", "2 of 2"},
		{"forced removal", "node-state n3 down; remove-replica r-db-3 force", "2 of 2"},
		{"addition", "remove-replica r-db-3; report r-db-3 absent; add-replica s-db r-new n3/fast", "3 of 3"},
		{"move", "move s-db r-db-3 r-next n3/slow", "3 of 3"},
		{"removed node", lost, "2 of 3: at_risk"},
		{"removal from a degraded volume", lost + "remove-replica r-db-2 force", "1 of 2: at_risk"},
		{"retype", "retype s-db volume", "1 of 1"},
	} {
		t.Run(test.name, func(t *testing.T) {
			v, err := runMirroredScript(t, test.script)
			if err != nil {
				t.Fatal(err)
			}
			s := v.Share("s-db")
			got := fmt.Sprintf("%d of %d", v.CountReplicas(s), s.DesiredReplicas)
			for c := range v.Conditions() {
				if c.Resource.ID == "s-db" && c.Reason == cairn.ReasonReplicaMissing {
					got += ": " + string(c.Health)
				}
			}
			if got != test.want {
				t.Errorf("got %q, want %q", got, test.want)
			}
			checkUsageMatchesRecount(t, v)
		})
	}
}

// mustRunScript runs a script on top of mirroredSetup, and returns the story to continue it.
func mustRunScript(t *testing.T, lines ...string) *story {
	s := &story{t: t, m: newThreeNodeMachine(t)}
	s.mustRunLines(mirroredSetup + "\n" + strings.Join(lines, "\n"))
	return s
}

func (s *story) mustRunLines(script string) {
	for line := range strings.FieldsFuncSeq(script, func(r rune) bool { return r == '\n' || r == ';' }) {
		meta, c := s.parseCommand(line)
		if err := tryApply(s.t, s.m, meta, c).Err; err != nil {
			s.t.Fatalf("%q is rejected: %v", line, err)
		}
	}
}

func TestChangeDesiredReplicas(t *testing.T) {
	for _, test := range []struct {
		name, script string
		n            int64
		want         error
	}{
		{"raise", "", 4, nil},
		{"accept a loss", "node-state n3 down; remove-node n3 force", 2, nil},
		{"below the replicas", "", 2, cairn.ErrPrecondition},
		{"below min_copies", "node-state n3 down; remove-node n3 force; node-state n2 down; remove-replica r-db-2 force", 1, cairn.ErrInvalid},
		{"zero", "", 0, cairn.ErrInvalid},
		{"too many", "", MaxReplicas + 1, cairn.ErrInvalid},
		{"beyond the quota", "set-quota web bytes=1GiB", 4, cairn.ErrQuota},
	} {
		t.Run(test.name, func(t *testing.T) {
			m := mustRunScript(t, test.script).m
			err := tryApply(t, m, Meta{At: 1}, &UpdateShare{ID: "s-db", DesiredReplicas: &test.n}).Err
			if got := m.View().Share("s-db").DesiredReplicas; !errors.Is(err, test.want) || err == nil && got != test.n {
				t.Errorf("got %d and %v, want %d and %v", got, err, test.n, test.want)
			}
			checkMachineInvariants(t, m)
		})
	}
}

func TestLostAsyncStandbyIsRecorded(t *testing.T) {
	m := mustRunScript(t, "remove-replica r-db-3; report r-db-3 absent").m
	for _, c := range []Command{
		&AddReplica{Share: "s-db", Replica: Placement{"r-far", "n3/fast"}, IsAsync: true},
		&RemoveNode{Node: "n3", Force: true},
	} {
		if err := tryApply(t, m, Meta{At: 1}, c).Err; err != nil {
			t.Fatal(err)
		}
	}
	if s := m.View().Share("s-db"); s.MissingAsyncStandbys != 1 {
		t.Errorf("%d asynchronous standbys are missing, want 1", s.MissingAsyncStandbys)
	}
}

func TestRebuildAfterOfTypes(t *testing.T) {
	v := mustRunScript(t).m.View()
	builtIn := func(change func(*cairn.ShareType)) cairn.ShareType {
		row := cairn.NewMirroredType()
		change(&row)
		return row
	}
	for name, test := range map[string]struct {
		row  cairn.ShareType
		want time.Duration
	}{
		"built-in":         {cairn.NewMirroredType(), 10 * time.Minute},
		"default":          {defaultShareType(), 10 * time.Minute},
		"operator's value": {builtIn(func(t *cairn.ShareType) { t.RebuildAfter = int64(time.Hour) }), time.Hour},
		"off":              {builtIn(func(t *cairn.ShareType) { t.RebuildAfter = cairn.RebuildOff }), 0},
		"operator's type":  {builtIn(func(t *cairn.ShareType) { t.Description = "mine" }), 0},
	} {
		if got := v.RebuildAfter(&test.row); got != test.want {
			t.Errorf("%s: got %s, want %s", name, got, test.want)
		}
	}
}

func TestRetypeRaisesDesiredReplicas(t *testing.T) {
	const (
		quota   = "set-quota web bytes=1GiB;"
		start   = "retype s-x twin desired=2 to=n2/fast;"
		cutOver = `report r-next present in-sync; advance-move n1 s-x current; report r-x present sealed=last
report r-next present in-sync synced=last; report r-next present; report r-next present; advance-move n2 s-x current`
		end = cutOver + "; report r-x absent"
	)
	for _, test := range []struct {
		name, script, want string
		err                error
	}{
		{"in place", "retype s-x twin desired=2", "twin 2", nil},
		{"beyond the quota", quota + "retype s-x twin desired=2", "default 1", cairn.ErrQuota},
		{"too many", "retype s-x twin desired=9", "default 1", cairn.ErrInvalid},
		{"never lowered", "add-replica s-x r-new n2/fast; retype s-x twin desired=1", "twin 2", nil},
		{"during a move", start, "default 1", nil},
		{"after a move", start + end, "twin 2", nil},
		{"move beyond the quota", quota + start, "default 1", cairn.ErrQuota},
		{"quota is lowered during the move", start + quota + end, "default 1", nil},
	} {
		t.Run(test.name, func(t *testing.T) {
			v, err := runMirroredScript(t, "create-share x; report r-x present;"+test.script)
			if got := fmt.Sprint(v.Share("s-x").Type, " ", v.Share("s-x").DesiredReplicas); got != test.want || !errors.Is(err, test.err) {
				t.Errorf("got %q and %v, want %q and %v", got, err, test.want, test.err)
			}
			checkUsageMatchesRecount(t, v)
		})
	}
}

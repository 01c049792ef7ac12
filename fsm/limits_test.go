package fsm

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/cockroachdb/datadriven"
	"pgregory.net/rapid"

	"github.com/cairn-storage/cairn"
)

// checkLedger compares the ledger that commands maintained with that of a restored state, and with
// the stored usage, which is counted independently.
func checkLedger(t rapid.TB, v, restored *View) {
	t.Helper()
	all := func(l ledger) (sums []charge) {
		l.sums.Ascend(func(c charge) bool { sums = append(sums, c); return true })
		return sums
	}
	if got, want := all(v.ledger), all(restored.ledger); !slices.Equal(got, want) {
		t.Errorf("ledger %+v, but the rows have %+v", got, want)
	}
	for u := range scanRows(v.usage, "") {
		total := usageAsLimits(*u)
		for _, r := range resources {
			for name, want := range map[string]int64{r.flag: *r.field(&total) - *r.field(&u.Volumes), volumeLimitName(r.flag): *r.field(&u.Volumes)} {
				rule, _ := ruleOf(cairn.QuotaResource(name))
				if got := v.usageOf(cairn.QuotaScope{Project: u.Project}, rule); got != want {
					t.Errorf("project %s: the ledger has %d %s, want %d", u.Project, got, name, want)
				}
			}
		}
	}
}

// buildSetLimits parses "set-limits PROJECT [user=U] [type=T] [checked] RESOURCE=LIMIT...". The
// project "defaults" stands for none.
func (s *story) buildSetLimits(a *args) Command {
	project := cairn.ProjectID(strings.TrimPrefix(a.positionalArg(0), "defaults"))
	scope := cairn.QuotaScope{Project: project, User: a.takeValue("user", ""), Type: cairn.TypeID(a.takeValue("type", ""))}
	if t := s.m.View().Type(string(scope.Type)); t != nil {
		scope.Type = t.ID()
	}
	c := &SetLimits{Project: project, RejectBelowUsage: a.hasFlag("checked"), RejectAboveProject: a.hasFlag("checked")}
	for _, name := range slices.Sorted(maps.Keys(a.named)) {
		c.Limits = append(c.Limits, cairn.ScopedLimit{Scope: scope, Resource: cairn.QuotaResource(name), Max: a.parseSize(a.takeValue(name, ""))})
	}
	return c
}

// renderLimits lists the finite limits of the project in the directive's input.
func (s *story) renderLimits(d *datadriven.TestData) string {
	var out strings.Builder
	v := s.m.View()
	for _, l := range v.LimitStatuses(cairn.ProjectID(d.Input), "") {
		if rule, _ := ruleOf(l.Resource); l.Max != cairn.Unlimited {
			fmt.Fprintf(&out, "%s: %s %s/%s own=%t\n", v.describeScope(l.Scope), l.Resource, rule.format(l.Used), rule.format(l.Max), l.IsOwn)
		}
	}
	return out.String()
}

func TestLimitsOfDocumentsAndGroupsCountOnlyTheirKind(t *testing.T) {
	document := func(kind, id string, size int64) Command {
		return &PutDocument{cairn.Document{Kind: kind, ID: id, Project: "web", Size: size}}
	}
	group := func(name string, of cairn.GroupTypeID) Command {
		return &CreateGroup{Group: cairn.Group{ID: cairn.GroupID(name), Project: "web", Name: name, Type: of}}
	}
	for name, test := range map[string]struct {
		resource                cairn.QuotaResource
		other, fits, oneTooMany Command
	}{
		"documents":     {"documents:a", document("ab", "d1", 0), document("a", "d2", 0), document("a", "d3", 0)},
		"document size": {"document-size:a", document("b", "d1", 9), document("a", "d2", 1), document("a", "d3", 1)},
		"groups":        {cairn.QuotaGroups, group("g1", "disks"), group("g2", ""), group("g3", "")},
		"volume groups": {cairn.QuotaVolumeGroups, group("g1", ""), group("g2", "disks"), group("g3", "disks")},
	} {
		t.Run(name, func(t *testing.T) {
			s := &story{t: t, m: New(), coveredOps: map[Op]bool{}}
			s.applyScriptLine("init lab")
			s.applyScriptLine("node n1 version=8")
			mustApply(t, s.m, &CreateGroupType{cairn.GroupType{ID: "disks", Name: "disks", Format: cairn.FormatBlock}})
			mustApply(t, s.m, &SetLimits{Limits: []cairn.ScopedLimit{{Resource: test.resource, Max: 1}}})
			mustApply(t, s.m, test.other)
			mustApply(t, s.m, test.fits)
			if err := tryApply(t, s.m, Meta{}, test.oneTooMany).Err; !errors.Is(err, cairn.ErrQuota) {
				t.Errorf("got %v, want ErrQuota", err)
			}
			checkMachineInvariants(t, s.m)
		})
	}
}

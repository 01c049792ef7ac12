package fsm

import (
	"iter"
	"maps"
	"math"
	"slices"
	"strings"

	"github.com/cairn-storage/cairn"
)

// resourceRule defines the charges that count against a resource.
type resourceRule struct {
	resource     cairn.QuotaResource
	items        []meteredItem // in ascending order
	isVolume     bool
	documentKind string
}

var resourceRules = []resourceRule{
	{cairn.QuotaShares, []meteredItem{meterShares}, false, ""},
	{cairn.QuotaSize, []meteredItem{meterOnlyReplicas, meterReplicas}, false, ""},
	{cairn.QuotaLogicalSize, []meteredItem{meterShares}, false, ""},
	{cairn.QuotaMaxShareSize, []meteredItem{meterShares}, false, ""},
	{cairn.QuotaSnapshots, []meteredItem{meterSnapshots}, false, ""},
	{cairn.QuotaSnapshotSize, []meteredItem{meterSnapshots}, false, ""},
	{cairn.QuotaReplicas, []meteredItem{meterOnlyReplicas, meterReplicas}, false, ""},
	{cairn.QuotaReplicaSize, []meteredItem{meterOnlyReplicas, meterReplicas}, false, ""},
	{cairn.QuotaGroups, []meteredItem{meterGroups}, false, ""},
	{cairn.QuotaGroupSnapshots, []meteredItem{meterGroupSnapshots}, false, ""},
	{cairn.QuotaShareNetworks, []meteredItem{meterShareNetworks}, false, ""},
	{cairn.QuotaServiceAddresses, []meteredItem{meterServiceAddresses}, false, ""},
	{cairn.QuotaUnencrypted, []meteredItem{meterShares}, false, ""},
	{cairn.QuotaVolumes, []meteredItem{meterShares}, true, ""},
	{cairn.QuotaVolumeSize, []meteredItem{meterOnlyReplicas, meterReplicas}, true, ""},
	{cairn.QuotaVolumeTotalSize, []meteredItem{meterShares, meterSnapshots}, true, ""},
	{cairn.QuotaMaxVolumeSize, []meteredItem{meterShares}, true, ""},
	{cairn.QuotaVolumeSnapshots, []meteredItem{meterSnapshots}, true, ""},
	{cairn.QuotaVolumeSnapshotSize, []meteredItem{meterSnapshots}, true, ""},
	{cairn.QuotaVolumeGroups, []meteredItem{meterGroups}, true, ""},
}

// ruleOf returns the rule of a resource, and whether the resource exists.
func ruleOf(r cairn.QuotaResource) (resourceRule, bool) {
	if prefix, kind, ok := strings.Cut(string(r), ":"); ok {
		isKnown := slices.Contains([]cairn.QuotaResource{cairn.QuotaDocuments, cairn.QuotaDocumentSize}, cairn.QuotaResource(prefix+":"))
		return resourceRule{resource: r, items: []meteredItem{meterDocuments}, documentKind: kind}, isKnown && cairn.CheckName("kind", kind) == nil
	}
	i := slices.IndexFunc(resourceRules, func(rule resourceRule) bool { return rule.resource == r })
	if i < 0 {
		return resourceRule{}, false
	}
	return resourceRules[i], true
}

// hasType reports whether the resource can be limited for a share type.
func (r resourceRule) hasType() bool {
	return r.items[0] <= meterSnapshots && r.resource != cairn.QuotaUnencrypted
}

// isPerShare reports whether the limit applies to each share, and not to their sum.
func (r resourceRule) isPerShare() bool {
	return r.resource == cairn.QuotaMaxShareSize || r.resource == cairn.QuotaMaxVolumeSize
}

func (r resourceRule) format(n int64) string {
	if r.resource.IsSize() {
		return cairn.FormatSize(n)
	}
	return formatCount(n)
}

// amounts yields what each of the charges adds to the resource in a scope.
func (v *View) amounts(charges iter.Seq[charge], scope cairn.QuotaScope, r resourceRule) iter.Seq[int64] {
	typeName := ""
	if t := v.TypeByID(scope.Type); t != nil {
		typeName = t.Name
	}
	return func(yield func(int64) bool) {
		for c := range charges {
			inScope := c.project == scope.Project && (scope.User == "" || c.user == scope.User) &&
				(scope.Type == "" && !c.meter.isIncoming || scope.Type != "" && c.class == typeName)
			if !inScope || !v.countsAgainst(c, r) {
				continue
			}
			n := c.items
			if r.resource.IsSize() {
				n = c.bytes
			}
			if !yield(n) {
				return
			}
		}
	}
}

func (v *View) countsAgainst(c charge, r resourceRule) bool {
	switch item := c.meter.item; {
	case !slices.Contains(r.items, item):
		return false
	case item == meterServiceAddresses:
		return true
	case r.resource == cairn.QuotaUnencrypted:
		t := v.Type(c.class)
		return t == nil || !t.IsEncrypted()
	case item == meterDocuments:
		return c.class == r.documentKind
	case item == meterGroups:
		return v.isVolumeGroupType(cairn.GroupTypeID(c.class)) == r.isVolume
	case item == meterGroupSnapshots:
		g := v.Group(cairn.GroupID(c.class))
		return g == nil || !v.isVolumeGroupType(g.Type)
	case item == meterOnlyReplicas && (r.resource == cairn.QuotaReplicas || r.resource == cairn.QuotaReplicaSize):
		t := v.Type(c.class)
		return !c.meter.isVolume && t != nil && t.Replication != cairn.ReplicationNone
	}
	return c.meter.isVolume == r.isVolume
}

func (v *View) isVolumeGroupType(id cairn.GroupTypeID) bool {
	t := v.GroupType(id)
	return t != nil && t.Format == cairn.FormatBlock
}

// usageOf returns how much of a resource a scope uses. The sum saturates.
func (v *View) usageOf(scope cairn.QuotaScope, r resourceRule) (used int64) {
	if r.isPerShare() || scope.Project == "" {
		return 0
	}
	for n := range v.amounts(v.ledger.sumsOf(scope.Project, r), scope, r) {
		used += min(max(n, 0), math.MaxInt64-used)
	}
	return used
}

// LimitStatus is the limit that applies to a resource in a scope, and the usage that counts
// against it.
type LimitStatus struct {
	cairn.ScopedLimit
	Used  int64
	IsOwn bool // the scope sets the limit, instead of having the default
}

// LimitStatuses returns the limits and usage of a project, of the types that it can use, of its
// users that have limits, and of one more user, who may be "". For the project "", it returns the
// defaults. It omits the resources that are unused and have no limit, and cairn.QuotaUnencrypted if
// it has none. Members can create any number of kinds of documents, so it also omits the kinds that
// have no limit and are not in documentKinds.
func (v *View) LimitStatuses(project cairn.ProjectID, user string, documentKinds ...string) (statuses []LimitStatus) {
	scopes := map[string]cairn.QuotaScope{}
	add := func(s cairn.QuotaScope) { scopes[scopeKey(s)] = s }
	add(cairn.QuotaScope{Project: project})
	add(cairn.QuotaScope{Project: project, User: user})
	for l := range scanRows(v.limits, ownerKey(project)) {
		add(l.Scope)
	}
	for t := range scanRows(v.types, "") {
		if project != "" && !t.Retired && t.IsOfferedTo(project) {
			add(cairn.QuotaScope{Project: project, Type: t.ID()})
		}
	}
	rules := slices.Concat(resourceRules, v.documentRules(project, documentKinds))
	for _, key := range slices.Sorted(maps.Keys(scopes)) {
		for _, r := range rules {
			if scopes[key].Type != "" && !r.hasType() {
				continue
			}
			if s := v.limitStatus(scopes[key], r); s.Max != cairn.Unlimited || s.IsOwn || s.Used > 0 && r.resource != cairn.QuotaUnencrypted {
				statuses = append(statuses, s)
			}
		}
	}
	return statuses
}

// documentRules returns the rules for some kinds of documents, and for those that have a limit.
func (v *View) documentRules(project cairn.ProjectID, kinds []string) (rules []resourceRule) {
	kinds = slices.Clone(kinds)
	for _, owner := range []cairn.ProjectID{"", project} {
		for l := range scanRows(v.limits, ownerKey(owner)) {
			if _, kind, ok := strings.Cut(string(l.Resource), ":"); ok {
				kinds = append(kinds, kind)
			}
		}
	}
	slices.Sort(kinds)
	for _, kind := range slices.Compact(kinds) {
		for _, prefix := range []cairn.QuotaResource{cairn.QuotaDocuments, cairn.QuotaDocumentSize} {
			if rule, ok := ruleOf(prefix + cairn.QuotaResource(kind)); ok {
				rules = append(rules, rule)
			}
		}
	}
	return rules
}

func (v *View) limitStatus(scope cairn.QuotaScope, r resourceRule) LimitStatus {
	s := LimitStatus{ScopedLimit: cairn.ScopedLimit{Scope: scope, Resource: r.resource}, Used: v.usageOf(scope, r)}
	s.Max, s.IsOwn = v.maxOf(scope, r.resource)
	// If shares and volumes have one limit, each of them has what the other leaves.
	if field, isVolume := quotaFieldOf(scope, r.resource); field != nil {
		if b := field.limitAndUsage(v.Usage(scope.Project), v.Quota(scope.Project), isVolume); b.limit != cairn.Unlimited {
			if left := max(0, b.limit-(b.used-s.Used)); s.Max == cairn.Unlimited || left < s.Max {
				s.Max = left
			}
		}
	}
	return s
}

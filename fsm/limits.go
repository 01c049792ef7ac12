package fsm

import (
	"fmt"
	"iter"
	"math"
	"slices"

	"github.com/cairn-storage/cairn"
)

// maxLimitChanges bounds the changes of one SetLimits command.
const maxLimitChanges = 4096

// SetLimits atomically sets limits of one project, or defaults. A limit of cairn.UnsetLimit removes
// it.
type SetLimits struct {
	Project cairn.ProjectID // the project of every limit's scope
	Limits  []cairn.ScopedLimit
	// RejectBelowUsage rejects a limit that the scope already exceeds.
	RejectBelowUsage bool
	// RejectAboveProject rejects a limit of a user or type that is higher than the project's.
	RejectAboveProject bool
}

func (*SetLimits) opCode() Op                  { return OpSetLimits }
func (c *SetLimits) idempotencyTarget() string { return "quota/" + string(c.Project) }

func newLimitTable() table[cairn.ScopedLimit] {
	return newTable(TableLimits, func(l *cairn.ScopedLimit) string { return limitKey(l.Scope, l.Resource) })
}

func scopeKey(s cairn.QuotaScope) string {
	return string(s.Project) + "\x00" + s.User + "\x00" + string(s.Type) + "\x00"
}

func limitKey(s cairn.QuotaScope, r cairn.QuotaResource) string { return scopeKey(s) + string(r) }

func (c *SetLimits) apply(tx *Tx) (string, error) {
	if len(c.Limits) > maxLimitChanges {
		return "", wrapf(cairn.ErrInvalid, "quota: %d limits: want at most %d", len(c.Limits), maxLimitChanges)
	}
	for _, l := range c.Limits {
		if err := c.validate(tx, l); err != nil {
			return "", err
		}
		if err := tx.setLimit(l); err != nil {
			return "", err
		}
	}
	for _, l := range c.Limits {
		if err := c.checkIsReachable(tx, l); err != nil {
			return "", err
		}
	}
	return string(c.Project), nil
}

func (c *SetLimits) validate(tx *Tx, l cairn.ScopedLimit) error {
	const maxUser = 255
	if c.Project != "" {
		if err := cairn.CheckName("project", string(c.Project)); err != nil {
			return err
		}
	}
	if err := checkText("user", l.Scope.User, maxUser, false); err != nil {
		return err
	}
	rule, isKnown := ruleOf(l.Resource)
	t, why := tx.TypeByID(l.Scope.Type), ""
	switch {
	case l.Scope.Type != "" && t == nil:
		return notFoundError(cairn.KindType, l.Scope.Type)
	case !isKnown || l.Resource == cairn.QuotaServiceAddresses && !tx.hasVersion(addressRangesVersion):
		why = "is not a resource"
	case l.Resource == cairn.QuotaUnencrypted && !tx.hasVersion(VolumeKeysVersion):
		why = "is not a resource"
	case l.Max < cairn.UnsetLimit || l.Max == math.MaxInt64:
		why = fmt.Sprintf("limit %d: want 0 or more, -1 for no limit, or -2 for the default", l.Max)
	case l.Scope.Project != c.Project:
		why = "belongs to another project than the other limits"
	case l.Scope.User != "" && (t != nil || c.Project == ""):
		why = "a user's limit needs a project, and cannot have a type"
	case t != nil && (!rule.hasType() || rule.isVolume != (t.Format == cairn.FormatBlock)):
		why = "cannot be limited for this type"
	default:
		return nil
	}
	return wrapf(cairn.ErrInvalid, "%s: %.100s: %s", tx.describeScope(l.Scope), l.Resource, why)
}

func (c *SetLimits) checkIsReachable(tx *Tx, l cairn.ScopedLimit) error {
	rule, _ := ruleOf(l.Resource)
	if c.RejectBelowUsage && l.Max >= 0 {
		if used := tx.usageOf(l.Scope, rule); used > l.Max {
			return wrapf(cairn.ErrPrecondition, "%s: %s: the limit %s is below the %s in use", tx.describeScope(l.Scope), l.Resource, rule.format(l.Max), rule.format(used))
		}
	}
	project := cairn.QuotaScope{Project: c.Project}
	if c.RejectAboveProject && l.Scope != project && l.Max != cairn.UnsetLimit {
		if most, _ := tx.maxOf(project, l.Resource); most != cairn.Unlimited && (l.Max > most || l.Max == cairn.Unlimited) {
			return wrapf(cairn.ErrPrecondition, "%s: %s: the limit is above the project's, which is %s", tx.describeScope(l.Scope), l.Resource, rule.format(most))
		}
	}
	return nil
}

func (v *View) describeScope(s cairn.QuotaScope) string {
	text := "project " + string(s.Project)
	if s.Project == "" {
		text = "default quota"
	}
	if s.User != "" {
		text += ", user " + s.User
	}
	if t := v.TypeByID(s.Type); t != nil {
		text += ", type " + t.Label()
	}
	return text
}

// quotaFieldOf returns the part of a project's cairn.Quota that limits the resource, or nil if
// there is none.
func quotaFieldOf(scope cairn.QuotaScope, r cairn.QuotaResource) (_ *resource, isVolume bool) {
	if scope.Project != "" && scope.User == "" && scope.Type == "" {
		for i := range resources {
			if flag := resources[i].flag; string(r) == flag || string(r) == volumeLimitName(flag) {
				return &resources[i], string(r) != flag
			}
		}
	}
	return nil, false
}

// setLimit stores a limit, which replaces the one in the project's cairn.Quota. The volume limits
// of that row mean the same as scoped limits, so they stay there. Its share limits also count
// volumes, so a scoped limit needs a row of its own.
func (tx *Tx) setLimit(l cairn.ScopedLimit) error {
	field, isVolume := quotaFieldOf(l.Scope, l.Resource)
	if !isVolume {
		tx.writeLimit(l)
	}
	if field == nil {
		return nil
	}
	quota := tx.Quota(l.Scope.Project)
	shares, volumes := field.field(&quota.Limits), field.volumeLimit(&quota.Volumes)
	switch {
	case isVolume && l.Max == cairn.UnsetLimit:
		*volumes = 0
	case isVolume:
		*volumes = cairn.MakeOwnLimit(l.Max)
	case *shares != cairn.Unlimited && *volumes == 0:
		// Volumes keep the limit that they had together with the shares.
		*shares, *volumes = cairn.Unlimited, cairn.MakeOwnLimit(min(*shares, math.MaxInt64-1))
	default:
		*shares = cairn.Unlimited
	}
	if quota == tx.Quota(l.Scope.Project) {
		return nil
	}
	_, err := (&SetQuota{quota}).apply(tx)
	return err
}

func (tx *Tx) writeLimit(l cairn.ScopedLimit) {
	key, kind := limitKey(l.Scope, l.Resource), "quota.set/count"
	old := getRow(tx.limits, key)
	switch {
	case old == nil && l.Max == cairn.UnsetLimit || old != nil && *old == l:
		return
	case l.Max == cairn.UnsetLimit:
		removeRow(tx, tx.limits, key)
		tx.emitEvent("quota.set/default", l.Scope.Project, cairn.Ref{Kind: cairn.KindQuota, Name: string(l.Scope.Project)}, tx.describeScope(l.Scope), l.Resource)
		return
	case l.Resource.IsSize():
		kind = "quota.set/size"
	}
	putRow(tx, tx.limits, &l)
	tx.emitEvent(kind, l.Scope.Project, cairn.Ref{Kind: cairn.KindQuota, Name: string(l.Scope.Project)}, tx.describeScope(l.Scope), l.Resource, l.Max)
}

// replaceScopedLimits removes the scoped limits that the command's share limits replace. A
// cairn.Quota cannot tell "unlimited" from "not set", so overriding a default needs a row.
func (c *ChangeQuota) replaceScopedLimits(tx *Tx) {
	for i, limit := range []*int64{c.Shares, c.Bytes, c.Snapshots, c.SnapshotBytes} {
		row := cairn.ScopedLimit{Scope: cairn.QuotaScope{Project: c.Project}, Resource: cairn.QuotaResource(resources[i].flag), Max: cairn.Unlimited}
		switch {
		case limit == nil:
		case *limit == cairn.Unlimited && getRow(tx.limits, limitKey(cairn.QuotaScope{}, row.Resource)) != nil:
			putRow(tx, tx.limits, &row)
		default:
			removeRow(tx, tx.limits, limitKey(row.Scope, row.Resource))
		}
	}
}

// removeLimits removes the limits whose scope matches.
func (tx *Tx) removeLimits(matches func(cairn.QuotaScope) bool) {
	for _, l := range slices.Collect(scanRows(tx.limits, "")) {
		if matches(l.Scope) {
			removeRow(tx, tx.limits, limitKey(l.Scope, l.Resource))
		}
	}
}

// maxOf returns the limit of a resource in a scope, and whether it is the scope's own.
func (v *View) maxOf(scope cairn.QuotaScope, r cairn.QuotaResource) (limit int64, isOwn bool) {
	if l := getRow(v.limits, limitKey(scope, r)); l != nil {
		return l.Max, true
	}
	if field, isVolume := quotaFieldOf(scope, r); field != nil {
		quota := v.Quota(scope.Project)
		if own, isSet := field.volumeLimit(&quota.Volumes).Get(); isVolume && isSet {
			return own, true
		}
		if own := *field.field(&quota.Limits); !isVolume && own != cairn.Unlimited {
			return own, true
		}
	}
	scope.Project = ""
	if l := getRow(v.limits, limitKey(scope, r)); l != nil {
		return l.Max, false
	}
	return cairn.Unlimited, false
}

// ScopedLimits returns the limits that apply to a project besides those of its cairn.Quota.
func (v *View) ScopedLimits(project cairn.ProjectID) (statuses []LimitStatus) {
	if v.limits.raw.len() == 0 {
		return nil
	}
	return slices.DeleteFunc(v.LimitStatuses(project, ""), func(s LimitStatus) bool {
		limit, isOwn := v.maxOf(s.Scope, s.Resource)
		return isOwn && getRow(v.limits, limitKey(s.Scope, s.Resource)) == nil || !isOwn && limit == cairn.Unlimited
	})
}

// applyWithinLimits applies a command, and rejects it if it requests resources and exceeds a limit.
// Commands that only record what has happened, such as reports, are never rejected.
func (tx *Tx) applyWithinLimits(c Command) (id string, err error) {
	err = tx.withinLimits(func() error {
		switch c.(type) {
		case *CreateGroup, *CreateGroupFrom, *CreateGroupSnapshot, *CutScheduledGroup, *RetypeShare, *PutDocument:
			tx.requestsQuota = true
		}
		id, err = c.apply(tx)
		return err
	})
	return id, err
}

// withinLimits runs change. If that requests quota, withinLimits returns an error if usage has
// grown beyond a scoped limit. The caller must then undo the change.
func (tx *Tx) withinLimits(change func() error) error {
	start, outer := len(tx.charges), tx.requestsQuota
	defer func() { tx.requestsQuota = outer }()
	tx.requestsQuota = false
	if err := change(); err != nil || !tx.requestsQuota || tx.limits.raw.len() == 0 {
		return err
	}
	charges := tx.charges[start:]
	for _, scope := range tx.scopesOf(charges) {
		defaults := scope
		defaults.Project = ""
		for _, owner := range []cairn.QuotaScope{scope, defaults} {
			for l := range scanRows(tx.limits, scopeKey(owner)) {
				if err := tx.checkLimit(scope, l.Resource, slices.Values(charges)); err != nil {
					return err
				}
			}
		}
	}
	return nil
}

// scopesOf returns the scopes whose usage the charges may have raised.
func (v *View) scopesOf(charges []charge) (scopes []cairn.QuotaScope) {
	add := func(s cairn.QuotaScope) {
		if s.Project != "" && !slices.Contains(scopes, s) {
			scopes = append(scopes, s)
		}
	}
	for _, c := range charges {
		if c.items < 0 {
			continue
		}
		add(cairn.QuotaScope{Project: c.project})
		add(cairn.QuotaScope{Project: c.project, User: c.user})
		if t := v.Type(c.class); t != nil && c.meter.item <= meterSnapshots {
			add(cairn.QuotaScope{Project: c.project, Type: t.ID()})
		}
	}
	return scopes
}

// checkLimit returns an error if the charges, which the ledger already has, raised the usage of a
// resource beyond its limit. endRestoreAttempt stores the error's text in a replicated row, so
// changing the text needs a command version.
func (v *View) checkLimit(scope cairn.QuotaScope, r cairn.QuotaResource, charges iter.Seq[charge]) error {
	rule, _ := ruleOf(r)
	var growth, largest int64
	for n := range v.amounts(charges, scope, rule) {
		growth, largest = growth+n, max(largest, n)
	}
	if growth <= 0 {
		return nil
	}
	limit, _ := v.maxOf(scope, r)
	if limit == cairn.Unlimited {
		return nil
	}
	needed, asked := largest, rule.format(largest)
	if !rule.isPerShare() {
		if needed = v.usageOf(scope, rule); needed > limit {
			asked = rule.format(needed-growth) + " used and " + rule.format(growth)
		}
	}
	if needed <= limit {
		return nil
	}
	if r == cairn.QuotaUnencrypted && limit == 0 {
		return wrapf(cairn.ErrQuota, "%s: requires encryption; only shares and volumes whose type has %s=true can be added", v.describeScope(scope), cairn.SpecEncrypted)
	}
	err := wrapf(cairn.ErrQuota, "%s: %s: %s asked, but the limit is %s; an administrator can raise it", v.describeScope(scope), r, asked, rule.format(limit))
	if scope.User != "" || scope.Type != "" || rule.items[0] == meterDocuments {
		return err
	}
	return cairn.CauseQuotaLimit.Wrap(err, scope.Project, r, formatMinLimit(rule.format, needed))
}

package fsm

import (
	"fmt"
	"math"
	"strconv"
	"strings"

	"github.com/cairn-storage/cairn"
)

// SetQuota sets all limits of a project. A limit below the current usage is legal and only stops
// growth. The command remains for replaying old logs. Use ChangeQuota instead: a caller that
// changes one limit with SetQuota overwrites the others with possibly stale values.
type SetQuota struct{ Quota cairn.Quota }

// ChangeQuota sets the non-nil limits of a project and leaves the others unchanged.
type ChangeQuota struct {
	Project                                 cairn.ProjectID
	Shares, Bytes, Snapshots, SnapshotBytes *int64
	// Separate limits for volumes.
	Volumes             *cairn.OwnLimit `since:"3"`
	VolumeBytes         *cairn.OwnLimit `since:"3"`
	VolumeSnapshots     *cairn.OwnLimit `since:"3"`
	VolumeSnapshotBytes *cairn.OwnLimit `since:"3"`
	// Limits on the project's number of records and bytes of metadata; zero restores the default.
	Records       *cairn.OwnLimit `since:"8"`
	MetadataBytes *cairn.OwnLimit `since:"8"`
}

func (*SetQuota) opCode() Op                  { return OpSetQuota }
func (c *SetQuota) idempotencyTarget() string { return "quota/" + string(c.Quota.Project) }

func (*ChangeQuota) opCode() Op                  { return OpChangeQuota }
func (c *ChangeQuota) idempotencyTarget() string { return "quota/" + string(c.Project) }

func (c *ChangeQuota) apply(tx *Tx) (string, error) {
	c.replaceScopedLimits(tx)
	return (&SetQuota{c.Change(tx.Quota(c.Project))}).apply(tx)
}

// Change returns q with the command's limits applied.
func (c *ChangeQuota) Change(q cairn.Quota) cairn.Quota {
	setIfNotNil(&q.Limits.Shares, c.Shares)
	setIfNotNil(&q.Limits.Bytes, c.Bytes)
	setIfNotNil(&q.Limits.Snapshots, c.Snapshots)
	setIfNotNil(&q.Limits.SnapshotBytes, c.SnapshotBytes)
	setIfNotNil(&q.Volumes.Volumes, c.Volumes)
	setIfNotNil(&q.Volumes.Bytes, c.VolumeBytes)
	setIfNotNil(&q.Volumes.Snapshots, c.VolumeSnapshots)
	setIfNotNil(&q.Volumes.SnapshotBytes, c.VolumeSnapshotBytes)
	setIfNotNil(&q.Records, c.Records)
	setIfNotNil(&q.MetadataBytes, c.MetadataBytes)
	return q
}

func setIfNotNil[T any](limit, to *T) {
	if to != nil {
		*limit = *to
	}
}

func (c *SetQuota) apply(tx *Tx) (string, error) {
	row := c.Quota
	if err := cairn.CheckName("project", string(row.Project)); err != nil {
		return "", err
	}
	for _, r := range resources {
		own, _ := r.volumeLimit(&row.Volumes).Get()
		if limit := min(*r.field(&row.Limits), own); limit < cairn.Unlimited {
			return "", wrapf(cairn.ErrInvalid, "quota of project %s: %s: limit %d: want 0 or more, or -1 for no limit", row.Project, r.name, limit)
		}
	}
	limits := MaxFootprint(row)
	if limit := min(limits.Records, limits.MetadataBytes); limit < cairn.Unlimited {
		return "", wrapf(cairn.ErrInvalid, "quota of project %s: records or metadata: limit %d: want 0 or more, or -1 for no limit", row.Project, limit)
	}
	ref := cairn.Ref{Kind: cairn.KindQuota, Name: string(row.Project)}
	if limits != MaxFootprint(tx.Quota(row.Project)) {
		tx.emitEvent("quota.set/records", row.Project, ref, row.Project, limits.Records, limits.MetadataBytes)
	}
	putRow(tx, tx.quotas, &row)
	l := row.Limits
	kind, args := "quota.set", []any{row.Project, l.Shares, l.Bytes, l.Snapshots, l.SnapshotBytes}
	if row.Volumes != (cairn.VolumeLimits{}) {
		kind += "/volumes"
		for _, r := range resources {
			if own, isSeparate := r.volumeLimit(&row.Volumes).Get(); isSeparate {
				args = append(args, own)
			} else {
				args = append(args, "")
			}
		}
	}
	tx.emitEvent(kind, row.Project, ref, args...)
	return string(row.Project), nil
}

// resource describes one of the four amounts that quotas limit. Usage has the same four amounts, so
// both are handled as cairn.Limits.
type resource struct {
	name, volumeName string
	format           func(int64) string
	field            func(*cairn.Limits) *int64
	volumeLimit      func(*cairn.VolumeLimits) *cairn.OwnLimit
	flag             string // the limit's name in cairn.CauseQuotaLimit
}

var resources = []resource{
	{
		"shares", "volumes", formatCount, func(l *cairn.Limits) *int64 { return &l.Shares },
		func(l *cairn.VolumeLimits) *cairn.OwnLimit { return &l.Volumes }, "shares",
	},
	{
		"bytes", "volume bytes", cairn.FormatSize, func(l *cairn.Limits) *int64 { return &l.Bytes },
		func(l *cairn.VolumeLimits) *cairn.OwnLimit { return &l.Bytes }, "size",
	},
	{
		"snapshots", "volume snapshots", formatCount, func(l *cairn.Limits) *int64 { return &l.Snapshots },
		func(l *cairn.VolumeLimits) *cairn.OwnLimit { return &l.Snapshots }, "snapshots",
	},
	{
		"snapshot bytes", "volume snapshot bytes", cairn.FormatSize, func(l *cairn.Limits) *int64 { return &l.SnapshotBytes },
		func(l *cairn.VolumeLimits) *cairn.OwnLimit { return &l.SnapshotBytes }, "snapshot-size",
	},
}

func formatCount(n int64) string { return strconv.FormatInt(n, 10) }

// quotaBound is a quota limit and the usage that counts against it.
type quotaBound struct {
	used, limit int64
	name, flag  string
}

// limitAndUsage returns the limit and usage of the resource, either for volumes or for all other
// shares.
func (r *resource) limitAndUsage(usage cairn.Usage, quota cairn.Quota, volumes bool) quotaBound {
	all := usageAsLimits(usage)
	own, isSeparate := r.volumeLimit(&quota.Volumes).Get()
	switch {
	case !isSeparate:
		return quotaBound{*r.field(&all), *r.field(&quota.Limits), r.name, r.flag}
	case volumes:
		return quotaBound{*r.field(&usage.Volumes), own, r.volumeName, volumeLimitName(r.flag)}
	}
	return quotaBound{*r.field(&all) - *r.field(&usage.Volumes), *r.field(&quota.Limits), r.name, r.flag}
}

// ShareQuotaUsage returns the usage that counts against the quota's share limits. It excludes
// volumes wherever they have a separate limit.
func ShareQuotaUsage(usage cairn.Usage, quota cairn.Quota) (l cairn.Limits) {
	for _, r := range resources {
		*r.field(&l) = r.limitAndUsage(usage, quota, false).used
	}
	return l
}

// chargeQuota adds amounts to the usage of the share's project, or returns an error if that would
// exceed a limit. endRestoreAttempt stores the error's text in a replicated row, so changing the
// text needs a command version.
func (tx *Tx) chargeQuota(s *cairn.Share, amounts cairn.Limits) error {
	usage, quota := tx.Usage(s.Project), tx.Quota(s.Project)
	for _, r := range resources {
		b, requested := r.limitAndUsage(usage, quota, s.IsVolume()), *r.field(&amounts)
		limit := b.limit
		if limit == cairn.Unlimited {
			limit = math.MaxInt64
		}
		if requested > 0 && (b.used > limit || requested > limit-b.used) {
			text := fmt.Sprintf("project %s: %s: %s used and %s asked, but the limit is %s", s.Project, b.name, r.format(b.used), r.format(requested), r.format(limit))
			if b.limit == cairn.Unlimited {
				return wrapf(cairn.ErrQuota, "%s", text)
			}
			return cairn.CauseQuotaLimit.Wrap(wrapf(cairn.ErrQuota, "%s; an administrator can raise it", text), s.Project, b.flag, formatMinLimit(r.format, b.used+requested))
		}
	}
	tx.requestsQuota = true
	tx.adjustUsage(s, amounts, +1)
	return nil
}

// volumeLimitName returns the name of the volume limit that corresponds to a share limit.
func volumeLimitName(flag string) string {
	if flag == "shares" {
		return "volumes"
	}
	return "volume-" + flag
}

// formatMinLimit formats the lowest quota limit that would allow a usage of sum, without rounding.
func formatMinLimit(format func(int64) string, sum int64) string {
	if sum < 0 || sum > cairn.MaxSize {
		return "unlimited"
	}
	if text := format(sum); !strings.Contains(text, ".") {
		return text
	}
	return formatCount(sum) + "B" // Use bytes to avoid rounding.
}

// refundQuota subtracts amounts from the usage of the share's project.
func (tx *Tx) refundQuota(s *cairn.Share, amounts cairn.Limits) { tx.adjustUsage(s, amounts, -1) }

// adjustUsage adds sign times amounts to the usage of the share's project, without checking limits.
// Shares in the recycle bin count only while they have locks.
func (tx *Tx) adjustUsage(s *cairn.Share, amounts cairn.Limits, sign int64) {
	if !s.IsCharged() {
		return
	}
	row := tx.Usage(s.Project)
	sum := usageAsLimits(row)
	for _, r := range resources {
		*r.field(&sum) += sign * *r.field(&amounts)
		if s.IsVolume() {
			*r.field(&row.Volumes) += sign * *r.field(&amounts)
		}
	}
	if sum == (cairn.Limits{}) {
		removeRow(tx, tx.usage, string(s.Project))
		return
	}
	row.Shares, row.Bytes, row.Snapshots, row.SnapshotBytes = sum.Shares, sum.Bytes, sum.Snapshots, sum.SnapshotBytes
	putRow(tx, tx.usage, &row)
}

func usageAsLimits(u cairn.Usage) cairn.Limits {
	return cairn.Limits{Shares: u.Shares, Bytes: u.Bytes, Snapshots: u.Snapshots, SnapshotBytes: u.SnapshotBytes}
}

package fsm

import (
	"fmt"
	"math"
	"strconv"
	"strings"

	"github.com/cairn-storage/cairn"
)

// SetQuota sets all limits of a project. A limit below what the project has is legal: it only stops growth. It is in older logs;
// nobody proposes it any more, since whoever means one limit would write back what he saw of the others.
type SetQuota struct{ Quota cairn.Quota }

// ChangeQuota sets those limits of a project that are not nil, and leaves the others as they are.
type ChangeQuota struct {
	Project                                 cairn.ProjectID
	Shares, Bytes, Snapshots, SnapshotBytes *int64
	// Limits of volumes alone.
	Volumes             *cairn.OwnLimit `since:"3"`
	VolumeBytes         *cairn.OwnLimit `since:"3"`
	VolumeSnapshots     *cairn.OwnLimit `since:"3"`
	VolumeSnapshotBytes *cairn.OwnLimit `since:"3"`
	// Limits of the project's Footprint; zero restores the default.
	Records       *cairn.OwnLimit `since:"8"`
	MetadataBytes *cairn.OwnLimit `since:"8"`
}

func (*SetQuota) op() Op           { return OpSetQuota }
func (c *SetQuota) target() string { return "quota/" + string(c.Quota.Project) }

func (*ChangeQuota) op() Op           { return OpChangeQuota }
func (c *ChangeQuota) target() string { return "quota/" + string(c.Project) }

func (c *ChangeQuota) apply(tx *Tx) (string, error) {
	return (&SetQuota{c.Change(tx.Quota(c.Project))}).apply(tx)
}

// Change returns the quota as the command makes it.
func (c *ChangeQuota) Change(q cairn.Quota) cairn.Quota {
	change(&q.Limits.Shares, c.Shares)
	change(&q.Limits.Bytes, c.Bytes)
	change(&q.Limits.Snapshots, c.Snapshots)
	change(&q.Limits.SnapshotBytes, c.SnapshotBytes)
	change(&q.Volumes.Volumes, c.Volumes)
	change(&q.Volumes.Bytes, c.VolumeBytes)
	change(&q.Volumes.Snapshots, c.VolumeSnapshots)
	change(&q.Volumes.SnapshotBytes, c.VolumeSnapshotBytes)
	change(&q.Records, c.Records)
	change(&q.MetadataBytes, c.MetadataBytes)
	return q
}

func change[T any](limit, to *T) {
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
		own, _ := r.own(&row.Volumes).Get()
		if limit := min(*r.of(&row.Limits), own); limit < cairn.Unlimited {
			return "", cause(cairn.ErrInvalid, "quota of project %s: %s: limit %d: want 0 or more, or -1 for no limit", row.Project, r.name, limit)
		}
	}
	limits := MaxFootprint(row)
	if limit := min(limits.Records, limits.MetadataBytes); limit < cairn.Unlimited {
		return "", cause(cairn.ErrInvalid, "quota of project %s: records or metadata: limit %d: want 0 or more, or -1 for no limit", row.Project, limit)
	}
	ref := cairn.Ref{Kind: cairn.KindQuota, Name: string(row.Project)}
	if limits != MaxFootprint(tx.Quota(row.Project)) {
		tx.event("quota.set/records", row.Project, ref, row.Project, limits.Records, limits.MetadataBytes)
	}
	put(tx, tx.quotas, &row)
	l := row.Limits
	kind, args := "quota.set", []any{row.Project, l.Shares, l.Bytes, l.Snapshots, l.SnapshotBytes}
	if row.Volumes != (cairn.VolumeLimits{}) {
		kind += "/volumes"
		for _, r := range resources {
			if own, apart := r.own(&row.Volumes).Get(); apart {
				args = append(args, own)
			} else {
				args = append(args, "")
			}
		}
	}
	tx.event(kind, row.Project, ref, args...)
	return string(row.Project), nil
}

// resource is one amount that quotas limit. Usage and limits have the same four, so both are handled as cairn.Limits.
type resource struct {
	name, volumeName string
	text             func(int64) string
	of               func(*cairn.Limits) *int64
	own              func(*cairn.VolumeLimits) *cairn.OwnLimit
	flag             string // the limit's name in cairn.CauseQuotaLimit
}

var resources = []resource{
	{
		"shares", "volumes", countText, func(l *cairn.Limits) *int64 { return &l.Shares },
		func(l *cairn.VolumeLimits) *cairn.OwnLimit { return &l.Volumes }, "shares",
	},
	{
		"bytes", "volume bytes", cairn.FormatSize, func(l *cairn.Limits) *int64 { return &l.Bytes },
		func(l *cairn.VolumeLimits) *cairn.OwnLimit { return &l.Bytes }, "size",
	},
	{
		"snapshots", "volume snapshots", countText, func(l *cairn.Limits) *int64 { return &l.Snapshots },
		func(l *cairn.VolumeLimits) *cairn.OwnLimit { return &l.Snapshots }, "snapshots",
	},
	{
		"snapshot bytes", "volume snapshot bytes", cairn.FormatSize, func(l *cairn.Limits) *int64 { return &l.SnapshotBytes },
		func(l *cairn.VolumeLimits) *cairn.OwnLimit { return &l.SnapshotBytes }, "snapshot-size",
	},
}

func countText(n int64) string { return strconv.FormatInt(n, 10) }

// bound is what counts against a limit.
type bound struct {
	used, limit int64
	name, flag  string
}

// boundOf says which limit holds for a resource of volumes, or of all other shares.
func (r *resource) boundOf(usage cairn.Usage, quota cairn.Quota, volumes bool) bound {
	all := used(usage)
	own, apart := r.own(&quota.Volumes).Get()
	switch {
	case !apart:
		return bound{*r.of(&all), *r.of(&quota.Limits), r.name, r.flag}
	case volumes:
		return bound{*r.of(&usage.Volumes), own, r.volumeName, volumeFlag(r.flag)}
	}
	return bound{*r.of(&all) - *r.of(&usage.Volumes), *r.of(&quota.Limits), r.name, r.flag}
}

// Counted returns what counts against the limits of the quota for shares.
func Counted(usage cairn.Usage, quota cairn.Quota) (l cairn.Limits) {
	for _, r := range resources {
		*r.of(&l) = r.boundOf(usage, quota, false).used
	}
	return l
}

// charge adds to what the project of a share uses, unless that would exceed a limit.
func (tx *Tx) charge(s *cairn.Share, amounts cairn.Limits) error {
	usage, quota := tx.Usage(s.Project), tx.Quota(s.Project)
	for _, r := range resources {
		b, asked := r.boundOf(usage, quota, s.Volume()), *r.of(&amounts)
		limit := b.limit
		if limit == cairn.Unlimited {
			limit = math.MaxInt64
		}
		if asked > 0 && (b.used > limit || asked > limit-b.used) {
			text := fmt.Sprintf("project %s: %s: %s used and %s asked, but the limit is %s", s.Project, b.name, r.text(b.used), r.text(asked), r.text(limit))
			if b.limit == cairn.Unlimited {
				return cause(cairn.ErrQuota, "%s", text)
			}
			return cairn.CauseQuotaLimit.Wrap(cause(cairn.ErrQuota, "%s; an administrator can raise it", text), s.Project, b.flag, enough(r.text, b.used+asked))
		}
	}
	tx.use(s, amounts, +1)
	return nil
}

// volumeFlag is the flag for the same limit of volumes alone.
func volumeFlag(flag string) string {
	if flag == "shares" {
		return "volumes"
	}
	return "volume-" + flag
}

// enough formats the lowest limit that admits sum, without rounding.
func enough(format func(int64) string, sum int64) string {
	if sum < 0 || sum > cairn.MaxSize {
		return "unlimited"
	}
	if text := format(sum); !strings.Contains(text, ".") {
		return text
	}
	return countText(sum) + "B" // exactly
}

// giveBack lowers what the project of a share uses.
func (tx *Tx) giveBack(s *cairn.Share, amounts cairn.Limits) { tx.use(s, amounts, -1) }

// use adds to what the project of a share uses. What is in the recycle bin is not used.
func (tx *Tx) use(s *cairn.Share, amounts cairn.Limits, sign int64) {
	if s.Bin.At != 0 {
		return
	}
	row := tx.Usage(s.Project)
	sum := used(row)
	for _, r := range resources {
		*r.of(&sum) += sign * *r.of(&amounts)
		if s.Volume() {
			*r.of(&row.Volumes) += sign * *r.of(&amounts)
		}
	}
	if sum == (cairn.Limits{}) {
		remove(tx, tx.usage, string(s.Project))
		return
	}
	row.Shares, row.Bytes, row.Snapshots, row.SnapshotBytes = sum.Shares, sum.Bytes, sum.Snapshots, sum.SnapshotBytes
	put(tx, tx.usage, &row)
}

func used(u cairn.Usage) cairn.Limits {
	return cairn.Limits{Shares: u.Shares, Bytes: u.Bytes, Snapshots: u.Snapshots, SnapshotBytes: u.SnapshotBytes}
}

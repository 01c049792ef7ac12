package fsm

import (
	"strings"

	"github.com/cairn-storage/cairn"
)

// Every node keeps all rows in memory. A user with the member role can therefore create only a
// limited number of rows, even in a project without a quota. The counted rows are called records:
// shares and volumes (also recycled or unplaced), snapshots, access rules, attachments, groups,
// group snapshots, documents, share networks and security services. Every other row of a project
// belongs to a record, and each record has a bounded number of such rows.

// Default limits on a project's number of records and bytes of metadata, for a project whose quota
// does not set them.
const (
	DefaultMaxRecords       = 100_000
	DefaultMaxMetadataBytes = 32 << 20
)

// maxRulesPerShare bounds the rules that members add to a share and its snapshots. Every report of
// the share's node reads all of them.
const maxRulesPerShare = 4096

// Footprint is the size of a project in the replicated state, or the limit on that size.
type Footprint struct {
	Records int64
	// MetadataBytes is the length of the records' names, descriptions, metadata, annotations and
	// document contents.
	MetadataBytes int64
}

// Footprint returns the project's current number of records and bytes of metadata.
func (v *View) Footprint(project cairn.ProjectID) (f Footprint) {
	for _, t := range [...]tally{v.shares.raw.tally, v.snapshots.raw.tally, v.rules.raw.tally, v.groups.raw.tally, v.groupSnapshots.raw.tally, v.documents.raw.tally, v.networks.raw.tally, v.securityServices.raw.tally, v.unplaced.raw.tally} {
		c := t.get(string(project))
		f.Records, f.MetadataBytes = f.Records+int64(c.rows), f.MetadataBytes+int64(c.bytes)
	}
	return f
}

// MaxFootprint returns the limits that a quota sets, or the defaults. Each may be cairn.Unlimited.
func MaxFootprint(q cairn.Quota) Footprint {
	limits := Footprint{DefaultMaxRecords, DefaultMaxMetadataBytes}
	if n, isSet := q.Records.Get(); isSet {
		limits.Records = n
	}
	if n, isSet := q.MetadataBytes.Get(); isSet {
		limits.MetadataBytes = n
	}
	return limits
}

func metadataBytes(name string, displayName *string, description string, metadata, annotations map[string]string) int {
	n := len(name) + len(description) + pairBytes(metadata) + pairBytes(annotations)
	if displayName != nil {
		n += len(*displayName)
	}
	return n
}

func pairBytes(pairs map[string]string) (n int) {
	for key, value := range pairs {
		n += len(key) + len(value)
	}
	return n
}

// projectsWhereCallerIsMember returns the projects in which the user who requested the command acts
// as a member.
func (tx *Tx) projectsWhereCallerIsMember() (projects []cairn.ProjectID) {
	if tx.meta.Project != "" {
		return []cairn.ProjectID{tx.meta.Project}
	}
	name, isUser := strings.CutPrefix(tx.meta.Actor, "user/")
	user := tx.User(name)
	if !isUser || user == nil {
		return nil
	}
	if user.Role == cairn.UserMember {
		projects = append(projects, user.Project)
	}
	for grant := range tx.Grants(name) {
		if grant.Role == cairn.UserMember {
			projects = append(projects, grant.Project)
		}
	}
	return projects
}

func (tx *Tx) projectHasMemberUser(project cairn.ProjectID) bool {
	for user := range tx.Users() {
		if user.Role == cairn.UserMember && user.Project == project {
			return true
		}
	}
	for grant := range tx.Grants("") {
		if grant.Role == cairn.UserMember && grant.Project == project {
			return true
		}
	}
	for token := range tx.APITokens("") {
		if token.Role == cairn.UserMember && token.Project == project {
			return true
		}
	}
	return tx.meta.Project == project
}

// ProjectToLimit returns the Meta.Project with which a node proposes c. The state does not record
// the roles of external users, so their projects seem to have no members. The limits for members
// therefore apply to the scheduled snapshots of each share and group that such a user has created.
// The proposer decides that, so that older log entries replay unchanged.
func (v *View) ProjectToLimit(c Command) cairn.ProjectID {
	switch c := c.(type) {
	case *CutScheduled:
		if share := v.Share(c.Snapshot.Share); share != nil && v.isExternalUser(share.Creator) {
			return share.Project
		}
	case *CutScheduledGroup:
		if group := v.Group(c.Snapshot.Group); group != nil && v.isExternalUser(group.Creator) {
			return group.Project
		}
	}
	return ""
}

// isExternalUser reports whether a creator is a user of OpenID Connect or of an external Keystone.
func (v *View) isExternalUser(name string) bool {
	return name != "" && v.User(name) == nil && getRow(v.tombstones, tombstoneKey(cairn.KindUser, name)) == nil
}

// projectsWithMetadataLimits returns the projects whose limits on records and metadata apply to the
// command. The limits apply to all commands of a project member, and to scheduled snapshots,
// because a member can set schedules.
func (tx *Tx) projectsWithMetadataLimits(c Command) []cairn.ProjectID {
	if !tx.hasVersion(tenancyVersion) {
		return nil
	}
	switch c := c.(type) {
	case *CutScheduled:
		if share := tx.Share(c.Snapshot.Share); share != nil {
			return []cairn.ProjectID{share.Project}
		}
	case *CutScheduledGroup:
		if group := tx.Group(c.Snapshot.Group); group != nil {
			return []cairn.ProjectID{group.Project}
		}
	}
	return tx.projectsWhereCallerIsMember()
}

// applyWithMetadataLimits applies a command, and rejects it if a project's records or metadata have
// grown and now exceed a limit. Comparing the states before and after covers every command,
// including future ones.
func (tx *Tx) applyWithMetadataLimits(c Command) (id string, err error) {
	projects := tx.projectsWithMetadataLimits(c)
	before := make([]Footprint, len(projects))
	for i, project := range projects {
		before[i] = tx.Footprint(project)
	}
	id, err = tx.applyWithinLimits(c)
	for i := 0; err == nil && i < len(projects); i++ {
		err = tx.checkMetadataLimits(projects[i], before[i])
	}
	return id, err
}

// checkMetadataLimits returns an error if the project's records or metadata have grown beyond a
// limit.
func (tx *Tx) checkMetadataLimits(project cairn.ProjectID, before Footprint) error {
	after, limits := tx.Footprint(project), MaxFootprint(tx.Quota(project))
	for _, r := range [...]struct {
		name, flag           string
		text                 func(int64) string
		before, after, limit int64
	}{
		{"records (shares, volumes, snapshots, access rules and groups)", "records", formatCount, before.Records, after.Records, limits.Records},
		{"names, descriptions and metadata", "metadata", cairn.FormatSize, before.MetadataBytes, after.MetadataBytes, limits.MetadataBytes},
	} {
		if r.after > r.before && r.limit != cairn.Unlimited && r.after > r.limit && tx.projectHasMemberUser(project) {
			return cairn.CauseQuotaLimit.Wrap(wrapf(cairn.ErrQuota, "project %s: %s: %s used, the recycle bin included, and %s asked, but the limit is %s; an administrator can raise it",
				project, r.name, r.text(r.before), r.text(r.after-r.before), r.text(r.limit)), project, r.flag, formatMinLimit(r.text, r.after))
		}
	}
	return nil
}

// checkRulesPerShareLimit returns an error if a project member's command has added access rules and
// the share now has more than maxRulesPerShare. The argument "before" is the number of rules in the
// cluster before the command.
func (tx *Tx) checkRulesPerShareLimit(s *cairn.Share, before int) error {
	if tx.rules.raw.len() <= max(before, maxRulesPerShare) || !tx.hasVersion(tenancyVersion) || len(tx.projectsWhereCallerIsMember()) == 0 {
		return nil
	}
	n := 0
	for range tx.allRulesOf(s.ID) {
		if n++; n > maxRulesPerShare {
			return wrapf(cairn.ErrQuota, "%s: would have more than %d access rules, those of its snapshots included; remove some, or ask an operator to add more", s.Ref(), maxRulesPerShare)
		}
	}
	return nil
}

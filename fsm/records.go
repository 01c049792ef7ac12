package fsm

import (
	"strings"

	"github.com/cairn-storage/cairn"
)

// Every node keeps all rows in memory, so what a member can create is limited even in a project
// without a quota. The rows that are counted are called records: shares and volumes, also in the
// recycle bin, snapshots, access rules and attachments, groups and group snapshots. Each of the other
// rows of a project belongs to one record, which has a fixed number of them at most.

// Limits of a project whose quota sets none.
const (
	DefaultMaxRecords       = 100_000
	DefaultMaxMetadataBytes = 32 << 20
)

// maxRulesPerShare bounds the rules that members add to a share and its snapshots. Every report of
// the share's node reads all of them.
const maxRulesPerShare = 4096

// Footprint is what a project has in the replicated state, or may have there.
type Footprint struct {
	Records int64
	// MetadataBytes is the length of the names, descriptions and metadata of the records.
	MetadataBytes int64
}

// Footprint returns what the project has.
func (v *View) Footprint(project cairn.ProjectID) (f Footprint) {
	for _, t := range [...]tally{v.shares.tally, v.snapshots.tally, v.rules.tally, v.groups.tally, v.groupSnapshots.tally} {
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

func metadataBytes(name, description string, metadata map[string]string) int {
	n := len(name) + len(description)
	for key, value := range metadata {
		n += len(key) + len(value)
	}
	return n
}

// memberProjects returns the projects in which the user who requested the command acts as a member.
func (tx *Tx) memberProjects() (projects []cairn.ProjectID) {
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

func (tx *Tx) hasMember(project cairn.ProjectID) bool {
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

// limitedProjects returns the projects whose limits apply to the command. They apply to all
// commands of a member, and to the snapshots of schedules, which a member can set.
func (tx *Tx) limitedProjects(c Command) []cairn.ProjectID {
	if !tx.knows(tenancyVersion) {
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
	return tx.memberProjects()
}

// applyLimited applies a command, and rejects it if it leaves a project larger than before and over a
// limit. Comparing the state covers every command, also those that are added later.
func (tx *Tx) applyLimited(c Command) (id string, err error) {
	projects := tx.limitedProjects(c)
	before := make([]Footprint, len(projects))
	for i, project := range projects {
		before[i] = tx.Footprint(project)
	}
	id, err = c.apply(tx)
	for i := 0; err == nil && i < len(projects); i++ {
		err = tx.checkFootprint(projects[i], before[i])
	}
	return id, err
}

// checkFootprint returns an error if the project has grown beyond a limit.
func (tx *Tx) checkFootprint(project cairn.ProjectID, before Footprint) error {
	after, limits := tx.Footprint(project), MaxFootprint(tx.Quota(project))
	for _, r := range [...]struct {
		name, flag           string
		text                 func(int64) string
		before, after, limit int64
	}{
		{"records (shares, volumes, snapshots, access rules and groups)", "records", countText, before.Records, after.Records, limits.Records},
		{"names, descriptions and metadata", "metadata", cairn.FormatSize, before.MetadataBytes, after.MetadataBytes, limits.MetadataBytes},
	} {
		if r.after > r.before && r.limit != cairn.Unlimited && r.after > r.limit && tx.hasMember(project) {
			return cairn.CauseQuotaLimit.Wrap(cause(cairn.ErrQuota, "project %s: %s: %s used, the recycle bin included, and %s asked, but the limit is %s; an administrator can raise it",
				project, r.name, r.text(r.before), r.text(r.after-r.before), r.text(r.limit)), project, r.flag, enough(r.text, r.after))
		}
	}
	return nil
}

// checkRuleCount rejects a member's command that has added rules to a share with too many. before is
// the number of all rules before the command.
func (tx *Tx) checkRuleCount(s *cairn.Share, before int) error {
	if tx.rules.len() <= max(before, maxRulesPerShare) || !tx.knows(tenancyVersion) || len(tx.memberProjects()) == 0 {
		return nil
	}
	n := 0
	for range tx.allRulesOf(s.ID) {
		if n++; n > maxRulesPerShare {
			return cause(cairn.ErrQuota, "%s: would have more than %d access rules, those of its snapshots included; remove some, or ask an operator to add more", s.Ref(), maxRulesPerShare)
		}
	}
	return nil
}

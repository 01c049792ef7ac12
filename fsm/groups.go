package fsm

import (
	"maps"
	"slices"

	"github.com/cairn-storage/cairn"
)

// CreateGroup makes a group of shares and volumes. CreatedAt of Group is set here. If a group of that name exists with the same members and
// metadata, its ID is the answer.
type CreateGroup struct {
	Group   cairn.Group
	Members []cairn.ShareID
}

// UpdateGroup renames a group, changes its description and metadata, and removes and adds members. nil leaves a field as it is.
type UpdateGroup struct {
	ID             cairn.GroupID
	Name           *string
	Description    *string
	SetMetadata    map[string]string
	RemoveMetadata []string
	Add            []cairn.ShareID
	Remove         []cairn.ShareID
	Failover       *cairn.GroupFailover `since:"3"`
}

// DeleteGroup removes a group that has no members, or all of them with it. Snapshots says the same of the members' snapshots.
type DeleteGroup struct {
	ID        cairn.GroupID
	Members   bool
	Snapshots bool
	// Recycle: the members go to the recycle bin, without the group's snapshots.
	Recycle bool `since:"3"`
}

func (*CreateGroup) op() Op { return OpCreateGroup }
func (c *CreateGroup) target() string {
	return "group/" + string(c.Group.Project) + "/" + c.Group.Name
}

func (*UpdateGroup) op() Op           { return OpUpdateGroup }
func (c *UpdateGroup) target() string { return "group/" + string(c.ID) }

func (*DeleteGroup) op() Op           { return OpDeleteGroup }
func (c *DeleteGroup) target() string { return "group/" + string(c.ID) }

func (c *CreateGroup) apply(tx *Tx) (string, error) {
	row := c.Group
	if err := checkGroup(&row); err != nil {
		return "", err
	}
	if old := tx.GroupByName(row.Project, row.Name); old != nil {
		return string(old.ID), c.matches(tx, old)
	}
	if tx.Group(row.ID) != nil {
		return "", cause(cairn.ErrExists, "group %s: that identifier is taken", row.ID)
	}
	row.CreatedAt = tx.meta.At
	put(tx, tx.groups, &row)
	tx.event("group.created", row.Project, row.Ref(), row.Name)
	return string(row.ID), tx.addMembers(&row, c.Members)
}

func checkGroup(g *cairn.Group) error {
	if err := checkID(cairn.KindGroup, g.ID); err != nil {
		return err
	}
	if err := cairn.CheckName("project", string(g.Project)); err != nil {
		return err
	}
	if err := cairn.CheckName("group", g.Name); err != nil {
		return err
	}
	if err := checkText("description", g.Description, maxDescription, true); err != nil {
		return err
	}
	if g.Failover != cairn.GroupFailoverNewest && g.Failover != cairn.GroupFailoverSnapshot {
		return cause(cairn.ErrInvalid, "%s: failover %q: want newest or snapshot", g.Ref(), g.Failover)
	}
	return checkMetadata(g.Metadata)
}

// matches accepts a group of the same name if it is what was asked for, so that a repeated create finds its group.
func (c *CreateGroup) matches(tx *Tx, old *cairn.Group) error {
	var members []cairn.ShareID
	for s := range tx.Members(old.ID) {
		members = append(members, s.ID)
	}
	switch asked := slices.Compact(slices.Sorted(slices.Values(c.Members))); {
	case !slices.Equal(asked, members):
		return cause(cairn.ErrExists, "%s: exists with other members", old.Ref())
	case !maps.Equal(old.Metadata, c.Group.Metadata):
		return cause(cairn.ErrExists, "%s: exists with other metadata", old.Ref())
	}
	return nil
}

func (tx *Tx) addMembers(g *cairn.Group, ids []cairn.ShareID) error {
	for _, id := range ids {
		share := tx.Share(id)
		if share == nil {
			return missing(cairn.KindShare, id)
		}
		if share.Group == g.ID {
			continue
		}
		if err := tx.mayJoinGroup(g, share); err != nil {
			return err
		}
		tx.setGroup(share, g.ID)
		tx.event("group.added", g.Project, share.Ref(), share.Ref(), g.Name)
	}
	return nil
}

// mayJoinGroup refuses a share of which the group could have no snapshot.
func (tx *Tx) mayJoinGroup(g *cairn.Group, s *cairn.Share) error {
	if err := tx.ungrouped(s); err != nil {
		return err
	}
	switch {
	case s.Project != g.Project:
		return cause(cairn.ErrInvalid, "%s: belongs to project %s, but %s to %s", s.Ref(), s.Project, g.Ref(), g.Project)
	case s.Deleted():
		return cause(cairn.ErrPrecondition, "%s: is being deleted", s.Ref())
	case tx.isFilling(s.ID):
		return tx.busy(s, tx.Task(s.ID))
	case !tx.Type(s.Type).Snapshots:
		return cause(cairn.ErrNotSupported, "%s: cannot be in a group, because type %s does not offer snapshots", s.Ref(), s.Type)
	}
	return tx.checkSnapshots(s)
}

func (tx *Tx) setGroup(s *cairn.Share, id cairn.GroupID) {
	row := *s
	row.Group = id
	put(tx, tx.shares, &row)
}

// ungrouped refuses what cannot be done to a share that is in a group.
func (tx *Tx) ungrouped(s *cairn.Share) error {
	if s.Group == "" {
		return nil
	}
	g := tx.Group(s.Group)
	return cairn.CauseInGroup.Wrap(cause(cairn.ErrInUse, "%s: is in group %s; remove it from the group first", s.Ref(), g.Name), s.Ref(), g.Name, g.Project)
}

func (c *UpdateGroup) apply(tx *Tx) (string, error) {
	old := tx.Group(c.ID)
	if old == nil {
		return "", missing(cairn.KindGroup, c.ID)
	}
	row := *old
	if c.Name != nil && *c.Name != old.Name {
		if tx.GroupByName(old.Project, *c.Name) != nil {
			return "", cause(cairn.ErrExists, "%s: cannot be renamed: group/%s exists in project %s", old.Ref(), *c.Name, old.Project)
		}
		row.Name = *c.Name
		tx.event("group.renamed", row.Project, row.Ref(), old.Name, row.Name)
	}
	if c.Description != nil {
		row.Description = *c.Description
	}
	if len(c.SetMetadata)+len(c.RemoveMetadata) > 0 {
		row.Metadata = changedMetadata(old.Metadata, c.SetMetadata, c.RemoveMetadata)
	}
	if c.Failover != nil {
		row.Failover = *c.Failover
	}
	if err := checkGroup(&row); err != nil {
		return "", err
	}
	put(tx, tx.groups, &row)
	for _, id := range c.Remove {
		share := tx.Share(id)
		switch {
		case share == nil:
			return "", missing(cairn.KindShare, id)
		case share.Group != c.ID:
			return "", cause(cairn.ErrNotFound, "%s: is not in group %s", share.Ref(), row.Name)
		case tx.Task(id).Running() && tx.Task(id).Group == c.ID:
			return "", tx.busy(share, tx.Task(id))
		}
		tx.setGroup(share, "")
		tx.event("group.removed", row.Project, share.Ref(), share.Ref(), row.Name)
	}
	return string(c.ID), tx.addMembers(&row, c.Add)
}

func (c *DeleteGroup) apply(tx *Tx) (string, error) {
	old := tx.Group(c.ID)
	if old == nil {
		return "", missing(cairn.KindGroup, c.ID)
	}
	members := slices.Collect(tx.Members(c.ID))
	if len(members) > 0 && !c.Members {
		return "", cairn.CauseGroupHasMembers.Wrap(cause(cairn.ErrInUse, "%s: has %s; remove them first, or delete them and their data with the group",
			old.Ref(), plural(len(members), "member", "members")), old.Name)
	}
	for _, cut := range slices.Collect(tx.GroupSnapshots(c.ID)) {
		if !c.Snapshots && cut.State != cairn.GroupSnapshotError {
			return "", cairn.CauseGroupHasSnapshots.Wrap(cause(cairn.ErrInUse, "%s: has snapshot %s; delete its snapshots first, or with the group", old.Ref(), cut.Name), old.Name)
		}
		if _, err := (&DeleteGroupSnapshot{ID: cut.ID}).apply(tx); err != nil {
			return "", err
		}
	}
	for _, share := range members {
		tx.setGroup(share, "")
		if _, err := (&DeleteShare{ID: share.ID, Snapshots: c.Snapshots, Recycle: c.Recycle}).apply(tx); err != nil {
			return "", err
		}
	}
	remove(tx, tx.groups, string(c.ID))
	tx.event("group.deleted", old.Project, old.Ref(), old.Name)
	return string(c.ID), nil
}

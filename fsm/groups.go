package fsm

import (
	"cmp"
	"maps"
	"slices"

	"github.com/cairn-storage/cairn"
)

// CreateGroup creates a group of shares and volumes, and sets Group.CreatedAt. If a group with the
// same name, members and metadata exists, the command returns its ID.
type CreateGroup struct {
	Group   cairn.Group
	Members []cairn.ShareID
}

// UpdateGroup renames a group, changes its description and metadata, and removes and adds members.
// A nil field is left unchanged.
type UpdateGroup struct {
	ID             cairn.GroupID
	Name           *string
	Description    *string
	SetMetadata    map[string]string
	RemoveMetadata []string
	Add            []cairn.ShareID
	Remove         []cairn.ShareID
	Failover       *cairn.GroupFailover `since:"3"`
	DisplayName    *string              `since:"8"`
}

// DeleteGroup deletes a group. It rejects a group with members unless Members is set, in which case
// it deletes them too. Likewise, it rejects a group if the group or its members have snapshots,
// unless Snapshots is set.
type DeleteGroup struct {
	ID        cairn.GroupID
	Members   bool
	Snapshots bool
	// Recycle moves the members to the recycle bin. The group's snapshots are not retained.
	Recycle bool `since:"3"`
}

func (*CreateGroup) opCode() Op { return OpCreateGroup }
func (c *CreateGroup) idempotencyTarget() string {
	return "group/" + string(c.Group.Project) + "/" + c.Group.Name
}

func (*UpdateGroup) opCode() Op                  { return OpUpdateGroup }
func (c *UpdateGroup) idempotencyTarget() string { return "group/" + string(c.ID) }

func (*DeleteGroup) opCode() Op                  { return OpDeleteGroup }
func (c *DeleteGroup) idempotencyTarget() string { return "group/" + string(c.ID) }

func (c *CreateGroup) apply(tx *Tx) (string, error) {
	row := c.Group
	if err := tx.checkGroup(&row); err != nil {
		return "", err
	}
	if old := tx.GroupByName(row.Project, row.Name); old != nil {
		return string(old.ID), c.checkMatchesExisting(tx, old)
	}
	if tx.Group(row.ID) != nil {
		return "", wrapf(cairn.ErrExists, "group %s: that identifier is taken", row.ID)
	}
	row.ShareTypes = sortedSet(row.ShareTypes)
	if err := tx.checkGroupRestrictions(&row); err != nil {
		return "", err
	}
	row.CreatedAt, row.Creator = tx.meta.At, tx.meta.Creator
	putRow(tx, tx.groups, &row)
	tx.emitEvent("group.created", row.Project, row.Ref(), row.Name)
	return string(row.ID), tx.addSharesToGroup(&row, c.Members)
}

func (tx *Tx) checkGroup(g *cairn.Group) error {
	if err := checkID(cairn.KindGroup, g.ID); err != nil {
		return err
	}
	if err := cairn.CheckName("project", string(g.Project)); err != nil {
		return err
	}
	if err := cairn.CheckName("group", g.Name); err != nil {
		return err
	}
	if g.Failover != cairn.GroupFailoverNewest && g.Failover != cairn.GroupFailoverSnapshot {
		return wrapf(cairn.ErrInvalid, "%s: failover %q: want newest or snapshot", g.Ref(), g.Failover)
	}
	return tx.checkDetails(g.DisplayName, g.Description, g.Metadata, g.Annotations)
}

// checkMatchesExisting returns an error unless the existing group of the same name matches the
// request. This makes creation idempotent.
func (c *CreateGroup) checkMatchesExisting(tx *Tx, old *cairn.Group) error {
	var members []cairn.ShareID
	for s := range tx.Members(old.ID) {
		members = append(members, s.ID)
	}
	switch requested := sortedSet(c.Members); {
	case !slices.Equal(requested, members):
		return wrapf(cairn.ErrExists, "%s: exists with other members", old.Ref())
	case old.Type != c.Group.Type || old.Zone != c.Group.Zone || !slices.Equal(old.ShareTypes, sortedSet(c.Group.ShareTypes)):
		return wrapf(cairn.ErrExists, "%s: exists with another type, zone or share types", old.Ref())
	case !maps.Equal(old.Metadata, c.Group.Metadata):
		return wrapf(cairn.ErrExists, "%s: exists with other metadata", old.Ref())
	}
	return nil
}

func (tx *Tx) addSharesToGroup(g *cairn.Group, ids []cairn.ShareID) error {
	for _, id := range ids {
		share := tx.Share(id)
		if share == nil {
			return notFoundError(cairn.KindShare, id)
		}
		if share.Group == g.ID {
			continue
		}
		if err := tx.checkCanJoinGroup(g, share); err != nil {
			return err
		}
		tx.setGroup(share, g.ID)
		tx.emitEvent("group.added", g.Project, share.Ref(), share.Ref(), g.Name)
	}
	return tx.checkGroupFailoverPolicy(g)
}

// checkCanJoinGroup returns an error unless the share can join the group. A group without a type
// accepts only shares that can take part in its snapshots. For the others, the type decides.
func (tx *Tx) checkCanJoinGroup(g *cairn.Group, s *cairn.Share) error {
	if err := tx.checkNotInGroup(s); err != nil {
		return err
	}
	if s.Project != g.Project {
		return wrapf(cairn.ErrInvalid, "%s: belongs to project %s, but %s to %s", s.Ref(), s.Project, g.Ref(), g.Project)
	}
	if err := tx.checkCanChangeSettings(s); err != nil {
		return err
	}
	switch {
	case g.Zone != "" && tx.Node(tx.Replica(s.Active).Node).Zone != g.Zone:
		return wrapf(cairn.ErrPrecondition, "%s: is not in zone %s, which group %s requires", s.Ref(), g.Zone, g.Name)
	case g.Type != "":
		return tx.checkGroupAllowsType(g, s, tx.Type(s.Type))
	case !tx.Type(s.Type).Snapshots:
		return wrapf(cairn.ErrNotSupported, "%s: cannot be in a group, because type %s does not offer snapshots", s.Ref(), s.Type)
	}
	return tx.checkSnapshotsSupported(s)
}

func (tx *Tx) setGroup(s *cairn.Share, id cairn.GroupID) {
	row := *s
	row.Group = id
	putRow(tx, tx.shares, &row)
}

// checkNotInGroup returns an error if the share is a member of a group.
func (tx *Tx) checkNotInGroup(s *cairn.Share) error {
	if s.Group == "" {
		return nil
	}
	g := tx.Group(s.Group)
	return cairn.CauseInGroup.Wrap(wrapf(cairn.ErrInUse, "%s: is in group %s; remove it from the group first", s.Ref(), g.Name), s.Ref(), g.Name, g.Project)
}

func (c *UpdateGroup) apply(tx *Tx) (string, error) {
	old := tx.Group(c.ID)
	if old == nil {
		return "", notFoundError(cairn.KindGroup, c.ID)
	}
	row := *old
	if c.Name != nil && *c.Name != old.Name {
		if tx.GroupByName(old.Project, *c.Name) != nil {
			return "", wrapf(cairn.ErrExists, "%s: cannot be renamed: group/%s exists in project %s", old.Ref(), *c.Name, old.Project)
		}
		row.Name = *c.Name
		tx.emitEvent("group.renamed", row.Project, row.Ref(), old.Name, row.Name)
	}
	if c.Description != nil {
		row.Description = *c.Description
	}
	if len(c.SetMetadata)+len(c.RemoveMetadata) > 0 {
		row.Metadata = updatedMetadata(old.Metadata, c.SetMetadata, c.RemoveMetadata)
	}
	row.DisplayName = cmp.Or(c.DisplayName, old.DisplayName)
	if c.Failover != nil {
		row.Failover = *c.Failover
	}
	if err := tx.checkGroup(&row); err != nil {
		return "", err
	}
	putRow(tx, tx.groups, &row)
	for _, id := range c.Remove {
		if err := tx.removeShareFromGroup(&row, id); err != nil {
			return "", err
		}
	}
	return string(c.ID), tx.addSharesToGroup(&row, c.Add)
}

func (tx *Tx) removeShareFromGroup(g *cairn.Group, id cairn.ShareID) error {
	share := tx.Share(id)
	switch {
	case share == nil:
		return notFoundError(cairn.KindShare, id)
	case share.Group != g.ID:
		return wrapf(cairn.ErrNotFound, "%s: is not in group %s", share.Ref(), g.Name)
	case tx.Task(id).Running() && tx.Task(id).Group == g.ID:
		return tx.busyError(share, tx.Task(id))
	}
	tx.setGroup(share, "")
	tx.emitEvent("group.removed", g.Project, share.Ref(), share.Ref(), g.Name)
	return nil
}

func (c *DeleteGroup) apply(tx *Tx) (string, error) {
	old := tx.Group(c.ID)
	if old == nil {
		return "", notFoundError(cairn.KindGroup, c.ID)
	}
	members := slices.Collect(tx.Members(c.ID))
	if len(members) > 0 && !c.Members {
		return "", cairn.CauseGroupHasMembers.Wrap(wrapf(cairn.ErrInUse, "%s: has %s; remove them first, or delete them and their data with the group",
			old.Ref(), plural(len(members), "member", "members")), old.Name)
	}
	for _, groupSnap := range slices.Collect(tx.GroupSnapshots(c.ID)) {
		if !c.Snapshots && groupSnap.State != cairn.GroupSnapshotError {
			return "", cairn.CauseGroupHasSnapshots.Wrap(wrapf(cairn.ErrInUse, "%s: has snapshot %s; delete its snapshots first, or with the group", old.Ref(), groupSnap.Name), old.Name)
		}
		if _, err := (&DeleteGroupSnapshot{ID: groupSnap.ID}).apply(tx); err != nil {
			return "", err
		}
	}
	for _, share := range members {
		tx.setGroup(share, "")
		if _, err := (&DeleteShare{ID: share.ID, Snapshots: c.Snapshots, Recycle: c.Recycle}).apply(tx); err != nil {
			return "", err
		}
	}
	removeRow(tx, tx.groups, string(c.ID))
	tx.emitEvent("group.deleted", old.Project, old.Ref(), old.Name)
	return string(c.ID), nil
}

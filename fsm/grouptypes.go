package fsm

import (
	"iter"
	"slices"

	"github.com/cairn-storage/cairn"
)

// Limits of group types.
const (
	maxGroupTypes        = 1024
	maxMemberTypes       = 64 // share types of one group or group type
	maxGroupTypeProjects = 1024
)

// CreateGroupType creates a group type, and sets its CreatedAt.
type CreateGroupType struct{ Type cairn.GroupType }

// UpdateGroupType changes a group type. A nil field is left unchanged. The format and the share
// types cannot change, because existing groups rely on them.
type UpdateGroupType struct {
	ID             cairn.GroupTypeID
	Name           *string
	DisplayName    *string
	Description    *string
	SetSpecs       map[string]string
	RemoveSpecs    []string
	Private        *bool
	AddProjects    []cairn.ProjectID
	RemoveProjects []cairn.ProjectID
}

// DeleteGroupType deletes a group type that no group has.
type DeleteGroupType struct{ ID cairn.GroupTypeID }

func (*CreateGroupType) opCode() Op                  { return OpCreateGroupType }
func (c *CreateGroupType) idempotencyTarget() string { return "grouptype/" + c.Type.Name }

func (*UpdateGroupType) opCode() Op                  { return OpUpdateGroupType }
func (c *UpdateGroupType) idempotencyTarget() string { return "grouptype/" + string(c.ID) }

func (*DeleteGroupType) opCode() Op                  { return OpDeleteGroupType }
func (c *DeleteGroupType) idempotencyTarget() string { return "grouptype/" + string(c.ID) }

func (c *CreateGroupType) apply(tx *Tx) (string, error) {
	row := c.Type
	row.ShareTypes, row.Projects, row.CreatedAt = sortedSet(row.ShareTypes), sortedSet(row.Projects), tx.meta.At
	switch {
	case tx.GroupType(row.ID) != nil:
		return "", wrapf(cairn.ErrExists, "group type %s: that identifier is taken", row.ID)
	case tx.groupTypes.raw.len() >= maxGroupTypes:
		return "", wrapf(cairn.ErrQuota, "group types: the cluster has %d, which is the limit; delete one first", maxGroupTypes)
	}
	if err := tx.checkGroupType(&row); err != nil {
		return "", err
	}
	if err := tx.checkMemberTypes(row.Ref(), row.ShareTypes, row.Format); err != nil {
		return "", err
	}
	putRow(tx, tx.groupTypes, &row)
	tx.emitEvent("grouptype.created", "", row.Ref(), row.Name)
	return string(row.ID), nil
}

// sortedSet returns the distinct values in order.
func sortedSet[S ~string](values []S) []S {
	return slices.Compact(slices.Sorted(slices.Values(values)))
}

func (tx *Tx) checkGroupType(t *cairn.GroupType) error {
	if err := checkID(cairn.KindGroupType, t.ID); err != nil {
		return err
	}
	if err := cairn.CheckName("group type", t.Name); err != nil {
		return err
	}
	if err := tx.checkDetails(t.DisplayName, t.Description, t.Specs, nil); err != nil {
		return err
	}
	switch {
	case t.Format != cairn.FormatFiles && t.Format != cairn.FormatBlock:
		return wrapf(cairn.ErrInvalid, "%s: format %.60q: want files or block", t.Ref(), t.Format)
	case !t.Private && len(t.Projects) > 0:
		return wrapf(cairn.ErrPrecondition, "%s: is public, so it has no list of projects", t.Ref())
	case len(t.Projects) > maxGroupTypeProjects:
		return wrapf(cairn.ErrInvalid, "%s: has %d projects, at most %d are allowed", t.Ref(), len(t.Projects), maxGroupTypeProjects)
	}
	for _, project := range t.Projects {
		if err := cairn.CheckName("project", string(project)); err != nil {
			return err
		}
	}
	for other := range tx.GroupTypes() {
		switch {
		case other.ID == t.ID:
		case other.Name == t.Name:
			return wrapf(cairn.ErrExists, "%s: exists", t.Ref())
		case other.Format == t.Format && displayedGroupTypeName(other) == displayedGroupTypeName(t):
			return wrapf(cairn.ErrExists, "group type %q: exists", displayedGroupTypeName(t))
		}
	}
	return nil
}

func displayedGroupTypeName(t *cairn.GroupType) string {
	if t.DisplayName != nil {
		return *t.DisplayName
	}
	return t.Name
}

// checkMemberTypes returns an error unless the IDs are those of share types with the format.
func (tx *Tx) checkMemberTypes(owner cairn.Ref, ids []cairn.TypeID, format cairn.Format) error {
	if len(ids) > maxMemberTypes {
		return wrapf(cairn.ErrInvalid, "%s: has %d share types, at most %d are allowed", owner, len(ids), maxMemberTypes)
	}
	for _, id := range ids {
		switch t := tx.TypeByID(id); {
		case t == nil:
			return notFoundError(cairn.KindType, id)
		case t.Format != format:
			return wrapf(cairn.ErrInvalid, "%s: is for format %s, but type %s is for %s", owner, format, t.Name, t.Format)
		}
	}
	return nil
}

func (c *UpdateGroupType) apply(tx *Tx) (string, error) {
	old := tx.GroupType(c.ID)
	if old == nil {
		return "", notFoundError(cairn.KindGroupType, c.ID)
	}
	row := *old
	if c.Name != nil {
		row.Name = *c.Name
	}
	if c.DisplayName != nil {
		row.DisplayName = c.DisplayName
	}
	if c.Description != nil {
		row.Description = *c.Description
	}
	if c.Private != nil {
		row.Private = *c.Private
	}
	if len(c.SetSpecs)+len(c.RemoveSpecs) > 0 {
		row.Specs = updatedMetadata(old.Specs, c.SetSpecs, c.RemoveSpecs)
	}
	row.Projects = slices.DeleteFunc(slices.Clone(old.Projects), func(p cairn.ProjectID) bool { return !row.Private || slices.Contains(c.RemoveProjects, p) })
	row.Projects = sortedSet(append(row.Projects, c.AddProjects...))
	if err := tx.checkGroupType(&row); err != nil {
		return "", err
	}
	putRow(tx, tx.groupTypes, &row)
	tx.emitEvent("grouptype.updated", "", row.Ref(), row.Name)
	return string(row.ID), nil
}

func (c *DeleteGroupType) apply(tx *Tx) (string, error) {
	old := tx.GroupType(c.ID)
	if old == nil {
		return "", notFoundError(cairn.KindGroupType, c.ID)
	}
	for g := range tx.Groups("") {
		if g.Type == c.ID {
			return "", wrapf(cairn.ErrInUse, "%s: group %s of project %s has it; delete that first", old.Ref(), g.Name, g.Project)
		}
	}
	removeRow(tx, tx.groupTypes, string(c.ID))
	tx.emitEvent("grouptype.deleted", "", old.Ref(), old.Name)
	return string(c.ID), nil
}

// checkGroupRestrictions validates the type, zone and share types of a new group.
func (tx *Tx) checkGroupRestrictions(g *cairn.Group) error {
	t := tx.GroupType(g.Type)
	switch {
	case g.Type == "" && (g.Zone != "" || len(g.ShareTypes) > 0):
		return wrapf(cairn.ErrInvalid, "%s: needs a group type to restrict the zone or the types of its members", g.Ref())
	case g.Type == "":
		return nil
	case t == nil:
		return notFoundError(cairn.KindGroupType, g.Type)
	}
	if err := tx.checkMemberTypes(g.Ref(), g.ShareTypes, t.Format); err != nil {
		return err
	}
	for _, id := range g.ShareTypes {
		if len(t.ShareTypes) > 0 && !slices.Contains(t.ShareTypes, id) {
			return wrapf(cairn.ErrInvalid, "%s: group type %s does not allow members of type %s", g.Ref(), t.Name, tx.TypeByID(id).Name)
		}
	}
	return CheckZone(g.Zone)
}

// MemberTypes returns the IDs of the share types that a group's members may have. If there are
// none, they may have any type.
func (v *View) MemberTypes(g *cairn.Group) []cairn.TypeID {
	if g.Type == "" || len(g.ShareTypes) > 0 {
		return g.ShareTypes
	}
	return v.GroupType(g.Type).ShareTypes
}

// checkGroupAllowsType returns an error unless the share may be a member with the type t.
func (tx *Tx) checkGroupAllowsType(g *cairn.Group, s *cairn.Share, t *cairn.ShareType) error {
	if g == nil || g.Type == "" {
		return nil
	}
	if allowed := tx.MemberTypes(g); t.Format != tx.GroupType(g.Type).Format || len(allowed) > 0 && !slices.Contains(allowed, t.ID()) {
		return wrapf(cairn.ErrPrecondition, "%s: group %s does not allow members of type %s", s.Ref(), g.Name, t.Name)
	}
	return nil
}

// checkTypeNotInGroups returns an error if a group or group type names the share type.
func (tx *Tx) checkTypeNotInGroups(t *cairn.ShareType) error {
	id := t.ID()
	for groupType := range tx.GroupTypes() {
		if slices.Contains(groupType.ShareTypes, id) {
			return wrapf(cairn.ErrInUse, "type %s: group type %s allows it; delete that first", t.Name, groupType.Name)
		}
	}
	for g := range tx.Groups("") {
		if slices.Contains(g.ShareTypes, id) {
			return wrapf(cairn.ErrInUse, "type %s: group %s of project %s allows it; delete that first", t.Name, g.Name, g.Project)
		}
	}
	return nil
}

// GroupType returns the group type with the given ID, or nil.
func (v *View) GroupType(id cairn.GroupTypeID) *cairn.GroupType {
	return getRow(v.groupTypes, string(id))
}

// GroupTypes yields all group types in order of ID.
func (v *View) GroupTypes() iter.Seq[*cairn.GroupType] { return scanRows(v.groupTypes, "") }

func newGroupTypeTable() table[cairn.GroupType] {
	return newTable(TableGroupTypes, func(t *cairn.GroupType) string { return string(t.ID) })
}

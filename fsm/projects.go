package fsm

import (
	"cmp"
	"maps"
	"slices"

	"github.com/cairn-storage/cairn"
)

// CreateProject records a project. If Project.ID is empty, the ID is the display name, or Fallback
// if that is not a valid name or was ever in use. An explicit ID may be that of a deleted project,
// or of one that has no row.
type CreateProject struct {
	Project  cairn.Project
	Fallback cairn.ProjectID
}

// UpdateProject sets the non-nil fields of a project.
type UpdateProject struct {
	ID                       cairn.ProjectID
	DisplayName, Description *string
	Disabled                 *bool
	Backups                  *cairn.BackupPlan `since:"9"`
}

// DeleteProject deletes a project with its grants and API tokens. Its resources remain.
type DeleteProject struct{ ID cairn.ProjectID }

func (*CreateProject) opCode() Op                  { return OpCreateProject }
func (c *CreateProject) idempotencyTarget() string { return "project/" + c.Project.DisplayName }

func (*UpdateProject) opCode() Op                  { return OpUpdateProject }
func (c *UpdateProject) idempotencyTarget() string { return "project/" + string(c.ID) }

func (*DeleteProject) opCode() Op                  { return OpDeleteProject }
func (c *DeleteProject) idempotencyTarget() string { return "project/" + string(c.ID) }

func (c *CreateProject) apply(tx *Tx) (string, error) {
	row := c.Project
	if row.ID == "" {
		if row.ID = cairn.ProjectID(row.DisplayName); !tx.isFreshName(cairn.KindProject, row.DisplayName) || tx.Project(row.ID) != nil {
			row.ID = c.Fallback
		}
	}
	if err := cmp.Or(cairn.CheckName("project", string(row.ID)), tx.checkProjectDisplayName(&row), tx.checkInheritedBackupPlan(row.Backups)); err != nil {
		return "", err
	}
	if getRow(tx.projects, string(row.ID)) != nil {
		return "", wrapf(cairn.ErrExists, "project %s", row.ID)
	}
	removeRow(tx, tx.tombstones, tombstoneKey(cairn.KindProject, string(row.ID)))
	putRow(tx, tx.projects, &row)
	tx.emitProjectEvent("project.created", row.ID)
	tx.emitBackupPlanEvent(row.ID, projectRef(row.ID), cairn.BackupPlan{}, row.Backups)
	return string(row.ID), nil
}

func (c *UpdateProject) apply(tx *Tx) (string, error) {
	old := tx.Project(c.ID)
	if old == nil {
		return "", notFoundError(cairn.KindProject, c.ID)
	}
	row := *old
	setIfNotNil(&row.DisplayName, c.DisplayName)
	setIfNotNil(&row.Description, c.Description)
	setIfNotNil(&row.Disabled, c.Disabled)
	setIfNotNil(&row.Backups, c.Backups)
	if err := cmp.Or(tx.checkProjectDisplayName(&row), tx.checkInheritedBackupPlan(row.Backups)); err != nil || row == *old {
		return string(c.ID), err
	}
	putRow(tx, tx.projects, &row)
	tx.emitProjectEvent("project.updated", c.ID)
	tx.emitBackupPlanEvent(c.ID, projectRef(c.ID), old.Backups, row.Backups)
	if row.Disabled != old.Disabled {
		tx.updateSuspensions("")
	}
	return string(c.ID), nil
}

func (tx *Tx) checkProjectDisplayName(p *cairn.Project) error {
	if other := tx.ProjectByDisplayName(p.DisplayName); other != nil && other.ID != p.ID {
		return wrapf(cairn.ErrExists, "project %.60q: another project has that name", p.DisplayName)
	}
	return checkLoginName(cairn.KindProject, p.DisplayName)
}

func (c *DeleteProject) apply(tx *Tx) (string, error) {
	switch {
	case tx.Project(c.ID) == nil:
		return "", notFoundError(cairn.KindProject, c.ID)
	case c.ID == cairn.DefaultProject:
		return "", wrapf(cairn.ErrPrecondition, "project %s: is built in and cannot be deleted", c.ID)
	}
	if err := tx.checkBackupPlanUnused(c.ID); err != nil {
		return "", err
	}
	if err := tx.checkNoLocksIn("project "+string(c.ID), func(s *cairn.Share) bool { return s.Project == c.ID }); err != nil {
		return "", err
	}
	for _, user := range slices.Collect(tx.Users()) {
		if user.Project == c.ID {
			return "", wrapf(cairn.ErrInUse, "project %s: the certificate of user %s is bound to it; delete that user first", c.ID, user.Name)
		}
		removeRow(tx, tx.grants, grantKey(user.Name, c.ID))
		if user.Account.DefaultProject == c.ID {
			row := *user
			row.Account.DefaultProject = ""
			putRow(tx, tx.users, &row)
		}
	}
	for _, t := range slices.Collect(tx.Types()) {
		tx.removeDefaults(t, c.ID)
	}
	tx.removeUserGroups(c.ID)
	tx.removeProjectTokens("", c.ID)
	removeRow(tx, tx.projects, string(c.ID))
	putRow(tx, tx.tombstones, &tombstone{cairn.KindProject, string(c.ID)})
	tx.emitProjectEvent("project.deleted", c.ID)
	tx.updateSuspensions("")
	return string(c.ID), nil
}

func (tx *Tx) emitProjectEvent(kind string, id cairn.ProjectID) {
	tx.emitEvent(kind, id, projectRef(id), id)
}

func projectRef(id cairn.ProjectID) cairn.Ref {
	return cairn.Ref{Kind: cairn.KindProject, Name: string(id)}
}

// Project returns a project, or nil if it was deleted or nothing refers to it.
func (v *View) Project(id cairn.ProjectID) *cairn.Project {
	if row := getRow(v.projects, string(id)); row != nil || v.IsProjectDeleted(id) {
		return row
	}
	if v.Footprint(id).Records == 0 && !v.referencedProjects()[id] {
		return nil
	}
	return &cairn.Project{ID: id, DisplayName: string(id)}
}

// ProjectByDisplayName returns the project that logins know by that name, or nil.
func (v *View) ProjectByDisplayName(name string) *cairn.Project {
	if p := firstRow(scanIndex(v.projects, projectsByDisplayName, name+"\x00")); p != nil && p.DisplayName == name {
		return p
	}
	if p := v.Project(cairn.ProjectID(name)); p != nil && p.DisplayName == name {
		return p
	}
	return nil
}

// ProjectOrDefaults returns a project's row, or the values of a project that has none. Unlike
// Project, it takes constant time.
func (v *View) ProjectOrDefaults(id cairn.ProjectID) cairn.Project {
	if row := getRow(v.projects, string(id)); row != nil {
		return *row
	}
	return cairn.Project{ID: id, DisplayName: string(id)}
}

// IsProjectDeleted reports whether the project was deleted. It may still have resources.
func (v *View) IsProjectDeleted(id cairn.ProjectID) bool {
	return getRow(v.tombstones, tombstoneKey(cairn.KindProject, string(id))) != nil
}

// AllProjects returns the IDs of all projects in order, whether they have a row or not.
func (v *View) AllProjects() []cairn.ProjectID {
	ids := v.referencedProjects()
	for p := range scanRows(v.projects, "") {
		ids[p.ID] = true
	}
	return slices.DeleteFunc(slices.Sorted(maps.Keys(ids)), v.IsProjectDeleted)
}

// referencedProjects returns the projects that have a quota, usage, a user or an API token.
func (v *View) referencedProjects() map[cairn.ProjectID]bool {
	ids := map[cairn.ProjectID]bool{cairn.DefaultProject: true}
	for id := range v.Projects() {
		ids[id] = true
	}
	for user := range v.Users() {
		ids[user.Project] = true
	}
	for grant := range v.Grants("") {
		ids[grant.Project] = true
	}
	for token := range v.APITokens("") {
		ids[token.Project] = true
	}
	delete(ids, "")
	return ids
}

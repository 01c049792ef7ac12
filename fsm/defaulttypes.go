package fsm

import (
	"slices"

	"github.com/cairn-storage/cairn"
)

// ChosenDefaultType returns the type that an administrator has made the default of the project, or
// else of the cluster. It returns nil if the built-in default applies.
func (v *View) ChosenDefaultType(project cairn.ProjectID, format cairn.Format) (chosen *cairn.ShareType) {
	for t := range v.Types() {
		switch {
		case t.Format != format:
		case slices.Contains(t.DefaultFor, project):
			return t
		case slices.Contains(t.DefaultFor, cairn.EveryProject):
			chosen = t
		}
	}
	return chosen
}

func checkDefaultFor(t *cairn.ShareType) error {
	if len(t.DefaultFor) > maxTypeProjects {
		return wrapf(cairn.ErrInvalid, "is the default of %d projects, at most %d are allowed", len(t.DefaultFor), maxTypeProjects)
	}
	for _, project := range t.DefaultFor {
		if err := cairn.CheckName("project", string(project)); err != nil && project != cairn.EveryProject {
			return err
		}
		if !t.IsOfferedTo(project) {
			return wrapf(cairn.ErrPrecondition, "must be offered to %s to be the default there; give access, or choose another default", describeDefaultScope(project))
		}
	}
	return nil
}

func describeDefaultScope(project cairn.ProjectID) string {
	if project == cairn.EveryProject {
		return "all projects"
	}
	return "project " + string(project)
}

// takeOverDefaults removes the entries of next.DefaultFor from the other types of its format.
func (tx *Tx) takeOverDefaults(next *cairn.ShareType) {
	if len(next.DefaultFor) == 0 {
		return
	}
	for _, old := range slices.Collect(tx.Types()) {
		if old.Format == next.Format && old.ID() != next.ID() {
			tx.removeDefaults(old, next.DefaultFor...)
		}
	}
}

// removeDefaults removes projects from the type's DefaultFor. Its revision rises, so that an update
// that was built from an older row cannot bring an entry back.
func (tx *Tx) removeDefaults(old *cairn.ShareType, projects ...cairn.ProjectID) {
	isRemoved := func(project cairn.ProjectID) bool { return slices.Contains(projects, project) }
	if !slices.ContainsFunc(old.DefaultFor, isRemoved) {
		return
	}
	row := *old
	row.StoredID, row.Revision = old.ID(), old.Revision+1
	row.OptionalReplicas = old.Replication == cairn.ReplicationNone && tx.OffersReplicas(old)
	if row.DefaultFor = slices.DeleteFunc(slices.Clone(old.DefaultFor), isRemoved); len(row.DefaultFor) == 0 {
		row.DefaultFor = nil
	}
	putRow(tx, tx.types, &row)
	tx.emitEvent("type.updated", "", cairn.Ref{Kind: cairn.KindType, Name: row.Name}, row.Name)
}

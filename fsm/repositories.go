package fsm

import (
	"cmp"
	"iter"
	"slices"
	"strings"

	"github.com/cairn-storage/cairn"
)

// RepositoryOwnersVersion is the command version from which each backup repository has an owner.
const RepositoryOwnersVersion = 10

// UpdateRepository replaces or deletes the state of a repository. State.Version must be the stored
// version, or 0 if there is none.
type UpdateRepository struct {
	Node      cairn.NodeID
	State     cairn.RepositoryState
	IsDeleted bool
	// Remember adds or replaces known backups, and Forget removes them by their IDs. State.Known is
	// ignored, because it would make each command large.
	Remember []cairn.KnownBackup
	Forget   []string
}

func (*UpdateRepository) opCode() Op                  { return OpUpdateRepository }
func (c *UpdateRepository) idempotencyTarget() string { return "repository/" + c.State.Name }

func repositoryKey(r *cairn.RepositoryState) string { return r.Name + "/" + r.ID }

// RepositoryState returns the state of the repository with that name and ID, or nil.
func (v *View) RepositoryState(name, id string) *cairn.RepositoryState {
	return getRow(v.repositories, name+"/"+id)
}

// RepositoryStates yields the states of all repositories, ordered by name.
func (v *View) RepositoryStates() iter.Seq[*cairn.RepositoryState] {
	return scanRows(v.repositories, "")
}

func (c *UpdateRepository) apply(tx *Tx) (string, error) {
	row := c.State
	if err := cmp.Or(cairn.CheckName("repository", row.Name), checkID(cairn.KindRepository, row.ID)); err != nil {
		return "", err
	}
	if tx.Node(c.Node) == nil {
		return "", notFoundError(cairn.KindNode, c.Node)
	}
	old := cmp.Or(tx.RepositoryState(row.Name, row.ID), &cairn.RepositoryState{})
	if old.Version != row.Version || c.IsDeleted && old.Version == 0 {
		return "", wrapf(cairn.ErrStale, "repository %s: its state has changed", row.Name)
	}
	if c.IsDeleted {
		removeRow(tx, tx.repositories, repositoryKey(&row))
		return row.Name, nil
	}
	row.Version++
	row.Known = rememberBackups(withoutBackups(old.Known, c.Forget), c.Remember)
	row.Doubt, row.Failure = truncateMessage(row.Doubt), truncateMessage(row.Failure)
	if row.DamagedAt = 0; len(row.Findings()) > 0 {
		row.DamagedAt = cmp.Or(old.DamagedAt, tx.meta.At)
	}
	if row.FailedAt = 0; row.Failure != "" {
		row.FailedAt = cmp.Or(old.FailedAt, tx.meta.At)
	}
	// The next backup can replace the lost data and so end the condition, but the storage is suspect.
	if len(row.Findings()) > len(old.Findings()) {
		ref := cairn.Ref{Kind: cairn.KindRepository, Name: row.Name}
		tx.emitEvent("repository.damaged", "", ref, ref, truncateMessage(strings.Join(row.Findings(), "; ")))
	}
	putRow(tx, tx.repositories, &row)
	if len(c.Forget) > 0 { // One repository can have several names.
		tx.filterKnownBackups(func(known []cairn.KnownBackup) []cairn.KnownBackup { return withoutBackups(known, c.Forget) })
	}
	return row.Name, nil
}

func withoutBackups(known []cairn.KnownBackup, ids []string) []cairn.KnownBackup {
	if len(ids) == 0 {
		return known
	}
	ids = slices.Sorted(slices.Values(ids))
	return slices.DeleteFunc(slices.Clone(known), func(b cairn.KnownBackup) bool {
		_, isFound := slices.BinarySearch(ids, b.ID)
		return isFound
	})
}

// rememberBackups drops the oldest backups beyond the limit, but no lost one: that would end its condition.
func rememberBackups(known, added []cairn.KnownBackup) []cairn.KnownBackup {
	if len(added) == 0 {
		return known
	}
	var ids []string
	for _, b := range added {
		ids = append(ids, b.ID)
	}
	known = append(withoutBackups(known, ids), added...)
	slices.SortStableFunc(known, func(a, b cairn.KnownBackup) int { return cmp.Compare(a.At, b.At) })
	excess := len(known) - cairn.MaxKnownBackups
	return slices.DeleteFunc(known, func(b cairn.KnownBackup) bool {
		if b.IsLost {
			return false
		}
		excess--
		return excess >= 0
	})
}

// filterKnownBackups removes known backups from all repositories. filter must not modify its argument.
func (tx *Tx) filterKnownBackups(filter func([]cairn.KnownBackup) []cairn.KnownBackup) {
	for _, old := range slices.Collect(tx.RepositoryStates()) {
		row := *old
		if row.Known = filter(old.Known); len(row.Known) == len(old.Known) {
			continue
		}
		if row.Version++; len(row.Findings()) == 0 {
			row.DamagedAt = 0
		}
		putRow(tx, tx.repositories, &row)
	}
}

// forgetKnownBackups is for a restored state, whose backups may have expired since it was saved.
func (tx *Tx) forgetKnownBackups() {
	tx.filterKnownBackups(func(known []cairn.KnownBackup) []cairn.KnownBackup {
		return slices.DeleteFunc(slices.Clone(known), func(b cairn.KnownBackup) bool { return !b.IsLost })
	})
}

// doubtAboutBackup returns a warning if a new backup may have reused damaged data of a repository.
func (v *View) doubtAboutBackup(repository string) string {
	for r := range scanRows(v.repositories, repository+"/") {
		if r.Doubt != "" {
			return truncateMessage("this backup may not be restorable, because repository " + repository + " is damaged: " + r.Doubt)
		}
	}
	return ""
}

// repositoryConditions returns the conditions of all repositories.
func (v *View) repositoryConditions() (all []cairn.Condition) {
	for r := range v.RepositoryStates() {
		ref := cairn.Ref{Kind: cairn.KindRepository, Name: r.Name}
		for _, text := range r.Findings() {
			all = append(all, cairn.Condition{Resource: ref, Health: cairn.HealthAtRisk, Reason: cairn.ReasonRepositoryDamaged, Message: text, Since: r.DamagedAt})
		}
		if r.Failure != "" {
			all = append(all, cairn.Condition{Resource: ref, Health: cairn.HealthDegraded, Reason: cairn.ReasonRepositoryUnmaintained, Message: r.Failure, Since: r.FailedAt})
		}
	}
	return all
}

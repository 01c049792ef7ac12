package fsm

import (
	"cmp"
	"crypto/sha256"
	"crypto/subtle"
	"slices"

	"github.com/cairn-storage/cairn"
)

// OfferShare lets whoever has the key of an offer take the share over into another project, until the offer's time. The zero offer takes that back.
type OfferShare struct {
	ID    cairn.ShareID
	Offer cairn.Offer
}

// AcceptShare takes an offered share over, with its snapshots. Hash is that of the offer's secret: only who has the key can make it.
type AcceptShare struct {
	ID      cairn.ShareID
	Hash    []byte
	Project cairn.ProjectID
	Name    string // "": the one that it has
	// Closed takes all access rules away. Else clients go on.
	Closed bool
	// Secrets are for the users with logins who have no password in the new project yet.
	Secrets []UserSecret `since:"8"`
}

// UserSecret is the secret of a user's new password.
type UserSecret struct {
	User   string
	Secret cairn.Secret
}

func (*OfferShare) op() Op           { return OpOfferShare }
func (c *OfferShare) target() string { return "share/" + string(c.ID) + "/offer" }

func (*AcceptShare) op() Op           { return OpAcceptShare }
func (c *AcceptShare) target() string { return "share/" + string(c.ID) + "/accept" }

func (c *OfferShare) apply(tx *Tx) (string, error) {
	old := tx.Share(c.ID)
	switch {
	case old == nil:
		return "", missing(cairn.KindShare, c.ID)
	case old.Deleted():
		return "", cause(cairn.ErrPrecondition, "%s: is being deleted", old.Ref())
	case tx.isFilling(old.ID):
		return "", tx.busy(old, tx.Task(old.ID))
	case c.Offer.Until == 0 && old.Offer.Until == 0:
		return string(c.ID), nil
	case c.Offer.Until == 0:
		c.Offer = cairn.Offer{}
	case len(c.Offer.Secret.Hash) != sha256.Size || len(c.Offer.Secret.Salt) == 0:
		return "", cause(cairn.ErrInvalid, "%s: an offer needs a secret", old.Ref())
	case c.Offer.Until <= tx.meta.At:
		return "", cause(cairn.ErrInvalid, "%s: the offer would have expired when it is made", old.Ref())
	}
	row := *old
	row.Offer = c.Offer
	put(tx, tx.shares, &row)
	if row.Offer.Until == 0 {
		tx.event("share.offered/ended", row.Project, row.Ref(), row.Name)
		return string(c.ID), nil
	}
	tx.event("share.offered", row.Project, row.Ref(), row.Name)
	return string(c.ID), nil
}

func (c *AcceptShare) apply(tx *Tx) (string, error) {
	if err := cairn.CheckName("project", string(c.Project)); err != nil {
		return "", err
	}
	offered := tx.Share(c.ID)
	if offered == nil || offered.Offer.Until <= tx.meta.At || subtle.ConstantTimeCompare(offered.Offer.Secret.Hash, c.Hash) != 1 {
		return "", cause(cairn.ErrDenied, "the key is not valid, or no longer; ask for a new one")
	}
	old, err := tx.admit(c.ID, cairn.TaskTransfer)
	if err != nil {
		return "", err
	}
	row := *old
	row.Project, row.Name, row.Offer = c.Project, cmp.Or(c.Name, old.Name), cairn.Offer{}
	if err := tx.mayLeave(old, row.Project); err != nil {
		return "", err
	}
	if err := cairn.CheckName("share", row.Name); err != nil {
		return "", err
	}
	if other := tx.ShareByName(row.Project, row.Format, row.Name); other != nil {
		return "", cairn.CauseTransferNameTaken.Wrap(cause(cairn.ErrExists, "%s: project %s has another one with this name; choose a new name", row.Ref(), row.Project))
	}
	used := tx.usedBy(old)
	tx.giveBack(old, used)
	if err := tx.charge(&row, used); err != nil {
		return "", err
	}
	if tx.knows(tenancyVersion) {
		row.Schedule, row.Backups = cairn.Schedule{}, cairn.BackupPlan{}
	}
	tx.moveInto(&row)
	if c.Closed {
		for _, rule := range slices.Collect(tx.allRulesOf(row.ID)) {
			if !rule.State.Denied() {
				tx.deny(accessTo{&row, tx.Snapshot(rule.Snapshot)}, rule)
			}
		}
		tx.want(row.ID, nil)
	}
	if tx.knows(tenancyVersion) {
		tx.transferRules(&row, c.Secrets)
		tx.scheduled(row.Project, row.Ref(), old.Schedule, row.Schedule)
		if old.Backups != row.Backups {
			tx.event("backup.unplanned", row.Project, row.Ref(), row.Ref())
		}
	}
	for _, project := range []cairn.ProjectID{old.Project, row.Project} { // each hears of its own things only
		tx.event("share.transferred", project, row.Ref(), row.Name, old.Project, row.Project)
	}
	return string(c.ID), nil
}

// transferRules moves the rules of a share to its new project. A rule with a login gets the login and
// password of that project's user: the old password would open the new project's other shares. A
// rule for which there is no password is denied.
func (tx *Tx) transferRules(s *cairn.Share, secrets []UserSecret) {
	fresh := make(map[string]cairn.Secret, len(secrets))
	for _, one := range secrets {
		fresh[one.User] = one.Secret
	}
	for _, old := range slices.Collect(tx.allRulesOf(s.ID)) {
		row := *old
		row.Project = s.Project
		if !hasLogin(&row) || row.State.Denied() {
			put(tx, tx.rules, &row)
			continue
		}
		next := row
		if tx.hasForeignLogin(&row) { // else the share returns to the project of its login
			next.Secret = fresh[row.Who]
			tx.joinLogin(s.Project, &next)
		}
		if isSecret(next.Secret) {
			tx.reapply(&next)
			continue
		}
		tx.deny(tx.targetOf(&row), &row)
		tx.want(s.ID, nil)
	}
}

// mayLeave refuses to give a share away that something of its project depends on.
func (tx *Tx) mayLeave(s *cairn.Share, to cairn.ProjectID) error {
	if s.Project == to {
		return cause(cairn.ErrInvalid, "%s: already belongs to project %s", s.Ref(), to)
	}
	if err := tx.ungrouped(s); err != nil {
		return err
	}
	if err := tx.mayDiscardAll(s); err != nil { // the same ties hold
		return err
	}
	return tx.detached(s)
}

// moveInto writes a share with its new project, which some of its other rows name, too.
func (tx *Tx) moveInto(row *cairn.Share) {
	put(tx, tx.shares, row)
	for _, old := range slices.Collect(tx.SnapshotsOf(row.ID)) {
		snap := *old
		snap.Project = row.Project
		put(tx, tx.snapshots, &snap)
	}
	tx.transferTasks(row)
	if old := tx.Task(row.ID); old != nil {
		task := *old
		task.Project = row.Project
		put(tx, tx.tasks, &task)
	}
	if old := tx.Move(row.ID); old != nil {
		move := *old
		move.Project = row.Project
		put(tx, tx.moves, &move)
	}
}

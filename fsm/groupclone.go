package fsm

import (
	"slices"

	"github.com/cairn-storage/cairn"
)

// CreateGroupFrom creates a group of new shares, one from each member of a group snapshot, in the
// same order. If a group with that name exists and its members come from these snapshots, the
// command returns its ID.
type CreateGroupFrom struct {
	Group    cairn.Group
	Snapshot cairn.GroupSnapshotID
	Members  []CreateFromSnapshot
}

func (*CreateGroupFrom) opCode() Op { return OpCreateGroupFrom }
func (c *CreateGroupFrom) idempotencyTarget() string {
	return "group/" + string(c.Group.Project) + "/" + c.Group.Name
}

func (c *CreateGroupFrom) apply(tx *Tx) (string, error) {
	groupSnap := tx.GroupSnapshot(c.Snapshot)
	switch {
	case groupSnap == nil:
		return "", notFoundError(cairn.KindGroupSnapshot, c.Snapshot)
	case groupSnap.State != cairn.GroupSnapshotAvailable:
		return "", wrapf(cairn.ErrPrecondition, "%s: is %s, not available", tx.GroupSnapshotRef(groupSnap), groupSnap.State)
	}
	if old := tx.GroupByName(c.Group.Project, c.Group.Name); old != nil {
		var sources []cairn.SnapshotID
		for member := range tx.Members(old.ID) {
			sources = append(sources, member.Source)
		}
		if !slices.Equal(slices.Sorted(slices.Values(sources)), slices.Sorted(slices.Values(groupSnap.Snapshots))) {
			return "", wrapf(cairn.ErrExists, "%s: exists with other members", old.Ref())
		}
		return string(old.ID), nil
	}
	var members []cairn.ShareID
	var sources []cairn.SnapshotID
	for i := range c.Members {
		share := &c.Members[i].Create.Create.Share
		if old := tx.ShareByName(share.Project, share.Format, share.Name); old != nil {
			return "", wrapf(cairn.ErrExists, "%s: exists, and was not created from a snapshot", old.Ref())
		}
		if _, err := c.Members[i].apply(tx); err != nil {
			return "", err
		}
		members, sources = append(members, share.ID), append(sources, share.Source)
	}
	if !slices.Equal(sources, groupSnap.Snapshots) {
		return "", wrapf(cairn.ErrInvalid, "%s: has the snapshots %v, and the new members come from %v", tx.GroupSnapshotRef(groupSnap), groupSnap.Snapshots, sources)
	}
	return (&CreateGroup{Group: c.Group, Members: members}).apply(tx)
}

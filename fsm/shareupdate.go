package fsm

import (
	"cmp"
	"maps"
	"strings"

	"github.com/cairn-storage/cairn"
)

// UpdateShare renames a share and changes its description and metadata. A nil field is left
// unchanged.
type UpdateShare struct {
	ID             cairn.ShareID
	Name           *string
	Description    *string
	SetMetadata    map[string]string
	RemoveMetadata []string
	Bootable       *bool `since:"3"` // new value of Share.Bootable; valid only for volumes
	Protected      *bool `since:"3"`

	DisplayName       *string           `since:"8"`
	Public            *bool             `since:"8"`
	SetAnnotations    map[string]string `since:"8"`
	RemoveAnnotations []string          `since:"8"`

	ReadOnly   *bool `since:"9"`
	AcceptData bool  `since:"9"` // clears Share.Incomplete

	DesiredReplicas *int64 `since:"9"`

	Durability cairn.Durability `since:"11"`
	WarnAt     *int64           `since:"11"`
}

func (*UpdateShare) opCode() Op                  { return OpUpdateShare }
func (c *UpdateShare) idempotencyTarget() string { return "share/" + string(c.ID) }

func (c *UpdateShare) apply(tx *Tx) (string, error) {
	if u := getRow(tx.unplaced, string(c.ID)); u != nil {
		return string(c.ID), c.applyToUnplaced(tx, *u)
	}
	old := tx.Share(c.ID)
	if old == nil {
		return "", notFoundError(cairn.KindShare, c.ID)
	}
	if err := tx.checkCanChangeSettings(old); err != nil {
		return "", err
	}
	row := *old
	if c.Name != nil && *c.Name != old.Name {
		if err := cairn.CheckName("share", *c.Name); err != nil {
			return "", err
		}
		if other := tx.ShareByName(old.Project, old.Format, *c.Name); other != nil {
			return "", wrapf(cairn.ErrExists, "%s: cannot be renamed: %s exists in project %s", old.Ref(), other.Ref(), old.Project)
		}
		row.Name = *c.Name
		if !strings.EqualFold(old.Name, row.Name) {
			tx.recordNaming(&row)
		}
		tx.emitEvent("share.renamed", row.Project, row.Ref(), old.Name, row.Name)
	}
	if c.Description != nil {
		row.Description = *c.Description
	}
	if c.Bootable != nil {
		if !row.IsVolume() {
			return "", wrapf(cairn.ErrInvalid, "%s: bootable is only for volumes", old.Ref())
		}
		row.Bootable = *c.Bootable
	}
	if err := cmp.Or(c.setVolumeFlags(tx, &row), c.setWarnAt(&row), c.setDurability(tx, &row)); err != nil {
		return "", err
	}
	if c.Protected != nil {
		row.Protected = *c.Protected
	}
	if len(c.SetMetadata)+len(c.RemoveMetadata) > 0 {
		row.Metadata = updatedMetadata(old.Metadata, c.SetMetadata, c.RemoveMetadata)
	}
	if c.Public != nil {
		row.Public = *c.Public
	}
	row.DisplayName = cmp.Or(c.DisplayName, old.DisplayName)
	row.Annotations = updatedPairs(old.Annotations, c.SetAnnotations, c.RemoveAnnotations)
	if err := tx.checkDetails(row.DisplayName, row.Description, row.Metadata, row.Annotations); err != nil {
		return "", err
	}
	putRow(tx, tx.shares, &row)
	if (row.Protocol.Traits().Squashes || row.Protocol == cairn.ProtocolSMB) && !maps.Equal(row.Metadata, old.Metadata) || row.DefersSyncs != old.DefersSyncs {
		tx.notifyReplicaReconcilers(row.ID)
	}
	if c.DesiredReplicas != nil {
		return string(c.ID), tx.changeDesiredReplicas(&row, *c.DesiredReplicas)
	}
	return string(c.ID), nil
}

func (c *UpdateShare) setVolumeFlags(tx *Tx, row *cairn.Share) error {
	if c.AcceptData && row.IsIncomplete() {
		row.Incomplete = cairn.Incomplete{}
		tx.emitEvent("share.data_accepted", row.Project, row.Ref(), row.Name)
	}
	if c.ReadOnly == nil || *c.ReadOnly == row.ReadOnly {
		return nil
	}
	if !row.IsVolume() {
		return wrapf(cairn.ErrInvalid, "%s: the read-only flag is only for volumes", row.Ref())
	}
	if row.ReadOnly = *c.ReadOnly; row.ReadOnly {
		return tx.checkUnused(row)
	}
	return nil
}

func (c *UpdateShare) setWarnAt(row *cairn.Share) error {
	switch {
	case c.WarnAt == nil:
		return nil
	case row.IsVolume():
		return wrapf(cairn.ErrInvalid, "%s: only file shares warn of their usage", row.Ref())
	case *c.WarnAt < 0 || *c.WarnAt > 99:
		return wrapf(cairn.ErrInvalid, "%s: warning at %d%%: want 1 to 99, or 0 for no warning", row.Ref(), *c.WarnAt)
	}
	row.WarnAt = c.WarnAt
	return nil
}

func (c *UpdateShare) setDurability(tx *Tx, row *cairn.Share) error {
	switch {
	case c.Durability == "" || c.Durability == row.Durability():
		return nil
	case c.Durability != cairn.DurableAlways && c.Durability != cairn.DurableOnFlush:
		return wrapf(cairn.ErrInvalid, "%s: durability %.40q: want always or flush", row.Ref(), c.Durability)
	case row.Durability() == "":
		return wrapf(cairn.ErrNotSupported, "%s: only an SMB share with a synchronous type, such as %s, has a choice of durability", row.Ref(), cairn.MirroredShareType)
	}
	row.DefersSyncs = c.Durability == cairn.DurableOnFlush
	if err := tx.checkRateLimit(row, tx.Type(row.Type)); err != nil {
		return err
	}
	tx.emitEvent("share.durability", row.Project, row.Ref(), row.Name, c.Durability)
	return nil
}

package fsm

import (
	"cmp"
	"iter"
	"slices"

	"github.com/cairn-storage/cairn"
)

// MaxUnplacedReason limits UnplacedShare.Reason, in bytes.
const MaxUnplacedReason = 32 << 10

// UnplacedShare records a request for a share or volume that no pool could accept. It has its own
// table, because every actor relies on the active replica of a share. It grants nothing, holds
// nothing that it refers to, and counts only in its project's footprint.
//
// The fields from DisplayName to Reason have the JSON names that parseUnplacedDocument reads.
type UnplacedShare struct {
	ID          cairn.ShareID
	Project     cairn.ProjectID
	Format      cairn.Format
	Creator     string
	CreatedAt   int64
	DisplayName string `json:"display_name"`
	Description string
	Protocol    string // as requested; it may be unknown
	Type        string
	TypeID      string `json:"type_id"`
	Size        int64
	Zone        string
	Snapshot    string // ID of the snapshot to clone, or ""
	Source      string // ID of the share to clone, or ""
	Group       string
	Network     string
	Public      bool // as requested; other projects never see the record
	Bootable    bool
	Metadata    map[string]string
	Annotations map[string]string
	Adoption    bool // the request was to manage an existing object
	Reason      string
}

// RecordUnplacedShare stores an unplaced share. UpdateShare, Annotate and DeleteShare accept its ID.
type RecordUnplacedShare struct{ Share UnplacedShare }

func (*RecordUnplacedShare) opCode() Op { return OpRecordUnplacedShare }

// idempotencyTarget omits the ID, because a retry has generated another one.
func (c *RecordUnplacedShare) idempotencyTarget() string {
	return "unplaced/" + string(c.Share.Project)
}

const unplacedByProject = 0

func newUnplacedTable() table[UnplacedShare] {
	return newTable(TableUnplaced, func(u *UnplacedShare) string { return string(u.ID) },
		indexedBy(func(u *UnplacedShare) string { return string(u.Project) + "\x00" }),
		projectAccounting(func(u *UnplacedShare) cairn.ProjectID { return u.Project }, func(u *UnplacedShare) int {
			return len(u.Reason) + len(u.Protocol) + len(u.Zone) + metadataBytes(u.Type, &u.DisplayName, u.Description, u.Metadata, u.Annotations)
		}))
}

// UnplacedShare returns the unplaced share with that ID, or nil.
func (v *View) UnplacedShare(id cairn.ShareID) *UnplacedShare {
	if u := getRow(v.unplaced, string(id)); u != nil || v.hasVersion(UnplacedVersion) {
		return u
	}
	return cmp.Or(v.parseUnplacedDocument(v.Document(unplacedShareKind, string(id))), v.parseUnplacedDocument(v.Document(unplacedVolumeKind, string(id))))
}

// UnplacedShares yields the unplaced shares of a project, or of all for "", by project and ID.
func (v *View) UnplacedShares(project cairn.ProjectID) iter.Seq[*UnplacedShare] {
	rows := scanIndex(v.unplaced, unplacedByProject, projectPrefix(project))
	if !v.hasVersion(UnplacedVersion) {
		return v.withUnplacedDocuments(slices.Collect(rows), project)
	}
	return rows
}

func (c *RecordUnplacedShare) apply(tx *Tx) (string, error) {
	row := c.Share
	row.Creator, row.CreatedAt = tx.meta.Creator, tx.meta.At
	if err := cmp.Or(tx.checkUnplaced(&row), tx.checkIDUnused(cairn.KindShare, string(row.ID))); err != nil {
		return "", err
	}
	putRow(tx, tx.unplaced, &row)
	return string(row.ID), nil
}

func (v *View) checkUnplaced(u *UnplacedShare) error {
	switch {
	case u.Format != cairn.FormatFiles && u.Format != cairn.FormatBlock:
		return wrapf(cairn.ErrInvalid, "format %.60q: want files or block", u.Format)
	case u.Size < 0 || u.Size > cairn.MaxSize:
		return wrapf(cairn.ErrInvalid, "size %d: want 0 to %d bytes", u.Size, int64(cairn.MaxSize))
	}
	for _, id := range []string{u.TypeID, u.Snapshot, u.Source, u.Group, u.Network} {
		if err := checkID("resource", id); id != "" && err != nil {
			return err
		}
	}
	return cmp.Or(checkID(cairn.KindShare, u.ID), cairn.CheckName("project", string(u.Project)), cairn.CheckName("type", u.Type),
		checkText("protocol", u.Protocol, cairn.MaxNameLength, false), CheckZone(u.Zone), checkText("reason", u.Reason, MaxUnplacedReason, true),
		v.checkDetails(&u.DisplayName, u.Description, u.Metadata, u.Annotations))
}

func (c *UpdateShare) applyToUnplaced(tx *Tx, row UnplacedShare) error {
	if c.Name != nil || c.Protected != nil || c.Durability != "" || c.WarnAt != nil {
		return wrapf(cairn.ErrPrecondition, "share %s: is unplaced, and has no such setting; delete it, and create another one", c.ID)
	}
	row.DisplayName, row.Description = *cmp.Or(c.DisplayName, &row.DisplayName), *cmp.Or(c.Description, &row.Description)
	row.Public, row.Bootable = *cmp.Or(c.Public, &row.Public), *cmp.Or(c.Bootable, &row.Bootable)
	row.Metadata = updatedPairs(row.Metadata, c.SetMetadata, c.RemoveMetadata)
	row.Annotations = updatedPairs(row.Annotations, c.SetAnnotations, c.RemoveAnnotations)
	if err := tx.checkUnplaced(&row); err != nil {
		return err
	}
	putRow(tx, tx.unplaced, &row)
	return nil
}

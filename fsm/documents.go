package fsm

import (
	"cmp"
	"iter"
	"slices"
	"unicode/utf8"

	"github.com/cairn-storage/cairn"
)

// Size limits of a document, in bytes.
const (
	MaxDocumentKey    = 1 << 10
	MaxDocumentData   = 32 << 10
	MaxDocumentSecret = 1 << 10
	maxSealedSecret   = MaxDocumentSecret + 64 // allows for a nonce and an authentication tag
)

// PutDocument creates a document if Document.Version is 0. Otherwise it replaces the key, data,
// size and secret of that version. Document.Project must be the project of the document and of its
// owner, so a transfer after the caller was authorised makes the command fail.
type PutDocument struct{ Document cairn.Document }

// DeleteDocument removes a document of Project. Version must be the current one, or 0 for any.
type DeleteDocument struct {
	Kind    string
	ID      string
	Project cairn.ProjectID
	Version uint64
}

func (*PutDocument) opCode() Op { return OpPutDocument }

// idempotencyTarget omits the ID, because a retry may have generated another one.
func (c *PutDocument) idempotencyTarget() string { return "document/" + c.Document.Kind }

func (*DeleteDocument) opCode() Op { return OpDeleteDocument }
func (c *DeleteDocument) idempotencyTarget() string {
	return "document/" + documentKey(c.Kind, c.ID)
}

// The indexes of the table of documents.
const (
	documentsByProject = 0
	documentsByKey     = 1
	documentsByOwner   = 2
)

func documentKey(kind, id string) string { return kind + "/" + id }

func documentProjectKey(kind string, project cairn.ProjectID) string {
	return kind + "\x00" + string(project) + "\x00"
}

func documentUniqueKey(d *cairn.Document) string {
	if d.Key == "" {
		return ""
	}
	return documentProjectKey(d.Kind, d.Project) + d.Key + "\x00"
}

func newDocumentTable() table[cairn.Document] {
	return newTable(TableDocuments, func(d *cairn.Document) string { return documentKey(d.Kind, d.ID) }, indexedBy(
		func(d *cairn.Document) string { return documentProjectKey(d.Kind, d.Project) + d.ID },
		documentUniqueKey,
		func(d *cairn.Document) string {
			if d.Owner == "" {
				return ""
			}
			return string(d.Owner) + "\x00" + d.Kind + "\x00"
		}),
		ownCharge(func(v *View) table[cairn.Document] { return v.documents }, chargeOfDocument),
		projectAccounting(func(d *cairn.Document) cairn.ProjectID { return d.Project },
			func(d *cairn.Document) int { return len(d.Kind) + len(d.Key) + len(d.Data) + len(d.SealedSecret) }))
}

// Document returns the document with that kind and ID, or nil.
func (v *View) Document(kind, id string) *cairn.Document {
	return getRow(v.documents, documentKey(kind, id))
}

// Documents yields the documents of a kind, ordered by project and ID. An empty project selects all
// projects and the cluster. It skips those whose project, a zero byte and ID sort before "from".
func (v *View) Documents(kind string, project cairn.ProjectID, from string) iter.Seq[*cairn.Document] {
	return scanFrom(v.documents, documentsByProject, kind+"\x00"+projectPrefix(project), kind+"\x00"+from)
}

// DocumentsOf yields a share's documents of one kind, ordered by ID.
func (v *View) DocumentsOf(owner cairn.ShareID, kind string) iter.Seq[*cairn.Document] {
	return scanIndex(v.documents, documentsByOwner, string(owner)+"\x00"+kind+"\x00")
}

func (v *View) allDocumentsOf(owner cairn.ShareID) []*cairn.Document {
	return slices.Collect(scanIndex(v.documents, documentsByOwner, string(owner)+"\x00"))
}

func (c *PutDocument) apply(tx *Tx) (string, error) {
	row := c.Document
	if err := checkDocument(&row); err != nil {
		return "", err
	}
	if row.Version == 0 {
		if tx.Document(row.Kind, row.ID) != nil {
			return "", wrapf(cairn.ErrExists, "%s: that identifier is taken", row.Ref())
		}
		if owner := tx.Share(row.Owner); row.Owner != "" && (owner == nil || owner.Project != row.Project) {
			return "", notFoundError(cairn.KindShare, row.Owner)
		}
		row.Creator, row.CreatedAt, row.UpdatedAt = tx.meta.Creator, tx.meta.At, 0
	} else {
		old, err := tx.findDocumentVersion(row.Kind, row.ID, row.Project, row.Version)
		if err != nil {
			return "", err
		}
		row.Owner, row.Creator, row.CreatedAt, row.UpdatedAt = old.Owner, old.Creator, old.CreatedAt, tx.meta.At
		row.ReservedFor = cmp.Or(row.ReservedFor, old.ReservedFor)
	}
	if err := tx.checkReservation(&row); err != nil {
		return "", err
	}
	return row.ID, tx.putNextDocumentVersion(&row)
}

func checkDocument(d *cairn.Document) error {
	if err := cairn.CheckName("document kind", d.Kind); err != nil {
		return err
	}
	if err := checkID(cairn.KindDocument, d.ID); err != nil {
		return err
	}
	if d.Project != "" {
		if err := cairn.CheckName("project", string(d.Project)); err != nil {
			return err
		}
	}
	switch {
	case len(d.Data) > MaxDocumentData || !utf8.ValidString(d.Data):
		return wrapf(cairn.ErrInvalid, "document data: want up to %d bytes of UTF-8", MaxDocumentData)
	case d.Size < 0 || d.Size > cairn.MaxSize:
		return wrapf(cairn.ErrInvalid, "document size %d: want 0 to %d bytes", d.Size, int64(cairn.MaxSize))
	case len(d.SealedSecret) > maxSealedSecret:
		return wrapf(cairn.ErrInvalid, "document secret: want up to %d bytes", MaxDocumentSecret)
	}
	return checkText("document key", d.Key, MaxDocumentKey, false)
}

// findDocumentVersion returns a project's document if it has the given version. 0 matches any.
func (tx *Tx) findDocumentVersion(kind, id string, project cairn.ProjectID, version uint64) (*cairn.Document, error) {
	switch d := tx.Document(kind, id); {
	case d == nil || d.Project != project:
		return nil, notFoundError(cairn.KindDocument, documentKey(kind, id))
	case version != 0 && version != d.Version:
		return nil, wrapf(cairn.ErrStale, "%s: has version %d, not %d; read it again", d.Ref(), d.Version, version)
	default:
		return d, nil
	}
}

func (tx *Tx) putNextDocumentVersion(row *cairn.Document) error {
	if row.Key != "" {
		if other := firstRow(scanIndex(tx.documents, documentsByKey, documentUniqueKey(row))); other != nil && other.ID != row.ID {
			return wrapf(cairn.ErrExists, "%s: another %s of the project has the key %.60q", row.Ref(), row.Kind, row.Key)
		}
	}
	row.Version++
	putRow(tx, tx.documents, row)
	return nil
}

func (c *DeleteDocument) apply(tx *Tx) (string, error) {
	if _, err := tx.findDocumentVersion(c.Kind, c.ID, c.Project, c.Version); err != nil {
		return "", err
	}
	removeRow(tx, tx.documents, documentKey(c.Kind, c.ID))
	return c.ID, nil
}

// transferDocuments moves the documents of a share to its new project.
func (tx *Tx) transferDocuments(s *cairn.Share) error {
	for _, old := range tx.allDocumentsOf(s.ID) {
		row := *old
		row.Project, row.UpdatedAt = s.Project, tx.meta.At
		if err := tx.putNextDocumentVersion(&row); err != nil {
			return err
		}
	}
	return nil
}

package fsm

import (
	"cmp"
	"encoding/json"
	"iter"
	"slices"

	"github.com/cairn-storage/cairn"
)

// Before UnplacedVersion, the OpenStack front end stored unplaced shares as these documents.
const (
	unplacedShareKind  = "openstack.unplaced-share"
	unplacedVolumeKind = "openstack.unplaced-volume"
)

func (v *View) unplacedDocuments(project cairn.ProjectID) []*cairn.Document {
	return slices.AppendSeq(slices.Collect(v.Documents(unplacedShareKind, project, "")), v.Documents(unplacedVolumeKind, project, ""))
}

// parseUnplacedDocument returns nil unless d is a valid unplaced share. Members can write any
// document of their project, and one with an owner may have come from another with a transfer.
func (v *View) parseUnplacedDocument(d *cairn.Document) *UnplacedShare {
	var u UnplacedShare
	if d == nil || d.Owner != "" || v.Annotated(d.ID) != nil || json.Unmarshal([]byte(d.Data), &u) != nil {
		return nil
	}
	u.ID, u.Project, u.Creator, u.CreatedAt, u.Format = cairn.ShareID(d.ID), d.Project, d.Creator, d.CreatedAt, cairn.FormatFiles
	if d.Kind == unplacedVolumeKind {
		u.Format = cairn.FormatBlock
	}
	if v.checkUnplaced(&u) != nil {
		return nil
	}
	return &u
}

// withUnplacedDocuments lets upgraded nodes show what the older nodes of a cluster show.
func (v *View) withUnplacedDocuments(rows []*UnplacedShare, project cairn.ProjectID) iter.Seq[*UnplacedShare] {
	for _, d := range v.unplacedDocuments(project) {
		if u := v.parseUnplacedDocument(d); u != nil {
			rows = append(rows, u)
		}
	}
	slices.SortFunc(rows, func(a, b *UnplacedShare) int {
		return cmp.Or(cmp.Compare(a.Project, b.Project), cmp.Compare(a.ID, b.ID))
	})
	return slices.Values(rows)
}

// migrateUnplacedDocuments converts the valid documents. The others remain plain documents.
func (tx *Tx) migrateUnplacedDocuments() {
	for _, d := range tx.unplacedDocuments("") {
		if u := tx.parseUnplacedDocument(d); u != nil {
			putRow(tx, tx.unplaced, u)
			removeRow(tx, tx.documents, documentKey(d.Kind, d.ID))
		}
	}
}

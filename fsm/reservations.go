package fsm

import (
	"cmp"
	"slices"

	"github.com/cairn-storage/cairn"
)

// A reservation is a field of a document, so that a program's own record of an attachment and the
// reservation are created and deleted atomically. No document has one before VolumeUseVersion.

// ReservationsOf returns the documents that reserve a volume.
func (v *View) ReservationsOf(id cairn.ShareID) []*cairn.Document {
	return slices.DeleteFunc(v.allDocumentsOf(id), func(d *cairn.Document) bool { return d.ReservedFor == nil })
}

func reservedError(s *cairn.Share, d *cairn.Document) error {
	err := wrapf(cairn.ErrInUse, "%s: is reserved for %s by %s %s; release the reservation first", s.Ref(), cmp.Or(*d.ReservedFor, "a host"), d.Kind, d.ID)
	return cairn.CauseReserved.Wrap(err, s.Name, s.Project)
}

func (v *View) checkNotReserved(s *cairn.Share) error {
	if all := v.ReservationsOf(s.ID); len(all) > 0 {
		return reservedError(s, all[0])
	}
	return nil
}

// checkUnused returns an error if a volume is attached or reserved.
func (tx *Tx) checkUnused(s *cairn.Share) error {
	return cmp.Or(tx.checkDetached(s), tx.checkNotReserved(s))
}

// checkNotReservedForOthers returns an error unless the consumer's hosts may attach the volume.
func (v *View) checkNotReservedForOthers(s *cairn.Share, consumer string) error {
	isOwn := func(d *cairn.Document) bool { return *d.ReservedFor == consumer }
	if v.Type(s.Type).MultiAttach() || slices.ContainsFunc(v.ReservationsOf(s.ID), isOwn) {
		return nil
	}
	return v.checkNotReserved(s)
}

// checkReservation validates the reservation of a document that is about to be written.
func (tx *Tx) checkReservation(d *cairn.Document) error {
	s, old := tx.Share(d.Owner), tx.Document(d.Kind, d.ID)
	if d.ReservedFor == nil || old != nil && old.ReservedFor != nil && *old.ReservedFor == *d.ReservedFor {
		return nil
	}
	consumer, others := *d.ReservedFor, tx.ReservationsOf(d.Owner)
	switch err := cairn.CheckName("consumer", consumer); {
	case err != nil && consumer != "":
		return err
	case s == nil || !s.IsVolume():
		return wrapf(cairn.ErrInvalid, "%s: a reservation needs a volume as its owner", d.Ref())
	case s.Deleted():
		return wrapf(cairn.ErrPrecondition, "%s: is being deleted", s.Ref())
	case len(others) == 0 && tx.usesNodeAddress(s) && tx.Move(s.ID).Running():
		return wrapf(cairn.ErrPrecondition, "%s: is moving, and its address may change; attach it afterwards", s.Ref())
	case tx.Type(s.Type).MultiAttach():
		return nil
	}
	// A machine that migrates, or is resized or shelved, gets its next reservation before it loses the
	// current one.
	for _, other := range others {
		if other.Ref() != d.Ref() && (consumer == "" || *other.ReservedFor != consumer) {
			return reservedError(s, other)
		}
	}
	if rule := firstRow(tx.RulesOf(s.ID, "")); len(others) == 0 && rule != nil && (consumer == "" || rule.Consumer != consumer) {
		return tx.checkDetached(s)
	}
	return nil
}

package cinder

import (
	"errors"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/rest"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// The state machine enforces reservations and pinned volumes from command version 9. These checks
// matter only while a cluster still has older nodes.

func checkNotPinned(volume *pb.Share) error {
	if hosts := volume.GetPinningHosts(); len(hosts) > 0 {
		return rest.BadRequest("volume %s: host %s cannot follow it to another node; detach it first", volume.GetId(), hosts[0])
	}
	return nil
}

// putReservation stores a new attachment, unless another instance has the volume to itself.
func (v volumeState) putReservation(r *rest.Request, d *pb.Document, record attachmentRecord) (attachmentDocument, error) {
	t, err := typeOfVolume(r, v.Share)
	others := v.attachmentsWhere(func(a attachment) bool { return a.Instance != record.Instance || a.Instance == "" })
	switch {
	case err != nil:
		return attachmentDocument{}, err
	case isMultiattach(t) || len(v.GetReservations()) > 0:
	case len(others) > 0:
		return attachmentDocument{}, rest.BadRequest("volume %s: already has the attachment %s, and its type does not allow multiattach", v.GetId(), others[0].id)
	case len(v.attachments) == 0:
		d.Key = v.GetId() // Keys are unique, so only one of several concurrent requests succeeds.
	}
	doc, err := attachmentDocuments.Put(r, d, record)
	if errors.Is(err, cairn.ErrExists) {
		err = rest.BadRequest("volume %s: was just reserved by another request, and its type does not allow multiattach", v.GetId())
	}
	return doc, err
}

package cinder

import (
	"context"
	"errors"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/client"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/resource"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/rest"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// From command version 9, the state machine restricts volumes and notifies Nova. This file
// matters only while a cluster still has older nodes.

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

// ignoreUpgrade is for a flag that the state machine derives from an annotation during an upgrade.
func ignoreUpgrade(err error) error {
	if errors.Is(err, cairn.ErrUpgrade) {
		return nil
	}
	return err
}

// extendAndNotify notifies Nova without a task. The event is lost if this node stops first.
func (c *Cloud) extendAndNotify(r *rest.Request, v volumeState, size int64, instances []string) error {
	if err := c.Transfers.CheckCanRun(); err != nil {
		return err
	}
	response, err := r.Shares.ResizeShare(r.Context(), &pb.ResizeShareRequest{Share: v.GetId(), Size: size})
	if err != nil {
		return err
	}
	c.Transfers.Go(r.Context(), r.Volumes, response.GetTask().GetId(), func(ctx context.Context) {
		_, err := client.New(r.Conn).WaitTask(ctx, response.GetTask(), nil)
		if err == nil {
			err = c.notifyOnce(rest.NewBackgroundRequest(ctx, r.Caller, c.Logger), v, cairn.TaskExtend, instances)
		}
		if err != nil {
			c.Logger.Warn("openstack extension was not reported to Nova", "volume", v.GetId(), "error", err)
		}
	})
	return nil
}

// notifyOnce sends an event to the instances, and stores a failure as a user message.
func (c *Cloud) notifyOnce(r *rest.Request, v volumeState, change cairn.TaskKind, instances []string) error {
	if len(instances) == 0 {
		return nil
	}
	if err := c.NotifyNova(r.Context(), change, v.GetId(), instances); err != nil {
		return resource.ReportNotice(r, v.Share, cairn.FaultOf(err).Message)
	}
	return nil
}

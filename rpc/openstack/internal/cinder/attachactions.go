package cinder

import (
	"cmp"
	"net/http"
	"slices"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/resource"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/rest"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// attachActionRoutes returns the actions that preceded the attachments API. Clients attach with
// os-reserve, os-initialize_connection and os-attach, and detach with os-begin_detaching,
// os-terminate_connection and os-detach. They may skip any of these steps.
func attachActionRoutes(cloud *Cloud) []rest.Route {
	return []rest.Route{
		{Pattern: volumeAction, Action: "os-reserve", Handle: actOnVolume(reserveVolume)},
		{Pattern: volumeAction, Action: "os-unreserve", Handle: actOnVolume(unreserveVolume)},
		{Pattern: volumeAction, Action: "os-initialize_connection", Handle: onVolume(initializeConnection)},
		{Pattern: volumeAction, Action: "os-attach", Handle: actOnVolume(attachVolume)},
		{Pattern: volumeAction, Action: "os-begin_detaching", Handle: actOnVolume(beginDetaching)},
		{Pattern: volumeAction, Action: "os-roll_detaching", Handle: actOnVolume(rollDetaching)},
		{Pattern: volumeAction, Action: "os-terminate_connection", Handle: onDetach(cloud.terminateConnection)},
		{Pattern: volumeAction, Action: "os-detach", Handle: onDetach(cloud.detachVolume)},
		{Pattern: volumeAction, Action: "os-force_detach", Admin: true, Handle: actOnVolume(forceDetachVolume)},
		{Pattern: volumeAction, Action: "os-migrate_volume_completion", Admin: true, Handle: onVolume(completeSwap)},
	}
}

// onDetach is like actOnVolume, but retains the status 409 of checkMayDetach.
func onDetach(act func(*rest.Request, volumeState) error) rest.Handler {
	return onVolume(func(r *rest.Request, v volumeState) (rest.Response, error) {
		return rest.Empty(http.StatusAccepted, act(r, v))
	})
}

// isPending reports whether an action has created the attachment, and os-attach has yet to follow.
func (a attachment) isPending() bool {
	return a.Legacy && (a.Status == attachmentReserved || a.Status == attachmentAttaching)
}

func removeAttachments(r *rest.Request, attachments []attachment) error {
	for _, a := range attachments {
		if err := a.remove(r); err != nil {
			return err
		}
	}
	return nil
}

func reserveVolume(r *rest.Request, v volumeState) error {
	_, err := v.reserve(r, attachmentRecord{Legacy: true})
	return err
}

func unreserveVolume(r *rest.Request, v volumeState) error {
	pending := v.attachmentsWhere(attachment.isPending)
	// The request does not say which reservation it cancels, so spare the hosts if possible.
	if at := slices.IndexFunc(pending, func(a attachment) bool { return a.Host == "" }); at >= 0 {
		return pending[at].remove(r)
	}
	if len(pending) > 1 {
		return rest.BadRequest("volume %s: is being attached to several hosts; use os-terminate_connection", v.GetId())
	}
	return removeAttachments(r, pending)
}

func initializeConnection(r *rest.Request, v volumeState) (rest.Response, error) {
	var body struct {
		Connector connector `json:"connector"`
	}
	if err := firstError(r.DecodeKey(r.Action, &body), v.checkNotInMaintenance()); err != nil {
		return rest.Response{}, err
	}
	if err := body.Connector.check(); err != nil {
		return rest.Response{}, err
	}
	candidates := slices.Concat(
		v.attachmentsWhere(func(a attachment) bool { return a.Legacy && a.Host == "" && a.Status != attachmentDetaching }),
		v.attachmentsWhere(func(a attachment) bool { return a.hasDocument && a.Host == body.Connector.hostName() }),
	)
	var connection *pb.Connection
	var err error
	if len(candidates) > 0 {
		connection, err = candidates[0].connect(r, body.Connector)
	} else {
		var a attachment
		if a, err = v.reserve(r, attachmentRecord{Legacy: true}); err == nil {
			connection, err = a.connectOrRemove(r, body.Connector)
		}
	}
	if err != nil {
		return rest.Response{}, err
	}
	return rest.OK("connection_info", rest.Object{"driver_volume_type": driverVolumeType(connection), "data": connectionData(connection.GetData())})
}

type attachRequest struct {
	Instance   string `json:"instance_uuid"`
	HostName   string `json:"host_name"`
	Mountpoint string `json:"mountpoint"`
	Mode       string `json:"mode"`
}

func attachVolume(r *rest.Request, v volumeState) error {
	var body attachRequest
	if err := r.DecodeKey(r.Action, &body); err != nil {
		return err
	}
	return v.attach(r, body)
}

func (v volumeState) attach(r *rest.Request, body attachRequest) (err error) {
	mode := cmp.Or(body.Mode, string(cairn.AccessRW))
	switch err := firstError(checkAttachMode(mode), v.checkNotInMaintenance()); {
	case err != nil:
		return err
	case body.Instance == "" && body.HostName == "" || body.Instance != "" && !resource.IsID(body.Instance):
		return rest.BadRequest("os-attach: want a UUID as instance_uuid, or a host_name")
	case body.Mountpoint == "" || max(len(body.Mountpoint), len(body.HostName)) > maxLabelLength:
		return rest.BadRequest("mountpoint and host_name: want 1 to %d characters", maxLabelLength)
	case v.GetReadOnly() && mode != string(cairn.AccessRO):
		return rest.BadRequest("volume %s: is read-only; use the mode ro", v.GetId())
	}
	var a attachment
	if candidates := v.attachmentsWhere(func(a attachment) bool {
		return a.isPending() || a.Legacy && a.Instance == body.Instance && a.HostName == body.HostName
	}); len(candidates) > 0 {
		a = candidates[0]
	} else if a, err = v.reserve(r, attachmentRecord{Legacy: true, Instance: body.Instance, Mode: mode}); err != nil {
		return err
	}
	if a.Host != "" && a.Mode != mode {
		if err := v.changeHostMode(r, a, mode); err != nil {
			return err
		}
	}
	return a.update(r, func(record *attachmentRecord) error {
		record.Instance, record.HostName, record.Device, record.Mode = body.Instance, body.HostName, body.Mountpoint, mode
		return record.markAttached()
	})
}

// changeHostMode changes the mode of a connection, because os-attach names it only afterwards.
func (v volumeState) changeHostMode(r *rest.Request, a attachment, mode string) error {
	response, err := r.Volumes.ListAttachments(r.Context(), &pb.ListAttachmentsRequest{Volume: v.GetId()})
	if err != nil {
		return err
	}
	for _, current := range response.GetAttachments() {
		if current.GetHost() != a.Host {
			continue
		}
		a.Mode = mode
		if err := a.waitUntilHostIsShareable(r); err != nil {
			return err
		}
		request := &pb.AttachVolumeRequest{Volume: v.GetId(), Host: a.Host, Level: mode, Initiator: current.GetInitiator(), Consumer: current.GetConsumer()}
		request.Address, request.Paths = current.GetAddress(), a.Paths
		if _, err = r.Volumes.AttachVolume(r.Context(), request); err == nil {
			_, err = a.waitUntilConnected(r)
		}
	}
	return err
}

// beginDetaching changes only the displayed status, which the next change of an attachment ends.
// It accepts "detaching", so that Nova can repeat a detach that has failed.
func beginDetaching(r *rest.Request, v volumeState) error {
	if err := v.checkStatus("detaching it", "in-use", "detaching"); err != nil {
		return err
	}
	return v.display().ResetShare(r, v.Share, "detaching")
}

func rollDetaching(r *rest.Request, v volumeState) error {
	if v.status() != "detaching" {
		return nil
	}
	return v.display().ResetShare(r, v.Share, v.realStatus())
}

func (c *Cloud) terminateConnection(r *rest.Request, v volumeState) error {
	var body struct {
		Connector connector `json:"connector"`
	}
	if err := r.DecodeKey(r.Action, &body); err != nil {
		return err
	}
	if err := body.Connector.check(); err != nil {
		return err
	}
	onHost := v.attachmentsOn(body.Connector.hostName())
	switch at := slices.IndexFunc(onHost, attachment.isPending); {
	case at >= 0:
		return onHost[at].remove(r)
	case len(onHost) == 0:
		return removeAttachments(r, v.attachmentsWhere(func(a attachment) bool { return a.isPending() && a.Host == "" }))
	case len(onHost) > 1:
		return nil // Another instance on the host needs the connection, and os-detach says which.
	}
	a := onHost[0]
	if err := c.checkMayDetach(r, a); err != nil {
		return err
	}
	if err := a.releaseHost(r); err != nil || !a.hasDocument || a.Status == attachmentDetaching {
		return err
	}
	return a.update(r, func(record *attachmentRecord) error { record.Host = ""; return nil })
}

type detachRequest struct {
	AttachmentID string    `json:"attachment_id"`
	Connector    connector `json:"connector"`
}

func (c *Cloud) detachVolume(r *rest.Request, v volumeState) error {
	var body detachRequest
	if err := firstError(r.DecodeKey(r.Action, &body), v.checkNotInMaintenance()); err != nil {
		return err
	}
	if body.AttachmentID == "" && len(v.attachments) > 1 {
		return rest.BadRequest("volume %s: has several attachments; name one in attachment_id", v.GetId())
	}
	selected := v.attachmentsWhere(func(a attachment) bool { return body.AttachmentID == "" || a.id == body.AttachmentID })
	for _, a := range selected {
		if err := c.checkMayDetach(r, a); err != nil {
			return err
		}
	}
	return removeAttachments(r, selected)
}

// forceDetachVolume removes the named attachment, or else those of the named host, or else all.
func forceDetachVolume(r *rest.Request, v volumeState) error {
	var body detachRequest
	if err := r.DecodeKey(r.Action, &body); err != nil {
		return err
	}
	selected := v.attachments
	if host := body.Connector.hostName(); body.AttachmentID != "" {
		selected = v.attachmentsWhere(func(a attachment) bool { return a.id == body.AttachmentID })
	} else if host != "" {
		selected = v.attachmentsOn(host)
	}
	if len(selected) == 0 && len(v.attachments) > 0 {
		return rest.BadRequest("volume %s: has no attachment with this ID or host", v.GetId())
	}
	return removeAttachments(r, selected)
}

// completeSwap ends Nova's copy of a volume to another one, in place of os-attach for the new
// volume and os-detach for the old one. Cairn's own migrations never involve Nova.
func completeSwap(r *rest.Request, old volumeState) (rest.Response, error) {
	var body struct {
		NewVolume string    `json:"new_volume"`
		Failed    rest.Bool `json:"error"`
	}
	if err := r.DecodeKey(r.Action, &body); err != nil {
		return rest.Response{}, err
	}
	if body.NewVolume == "" || body.NewVolume == old.GetId() {
		return rest.Response{}, rest.BadRequest("new_volume: want the ID of another volume")
	}
	v, err := findVolumeState(r, body.NewVolume)
	if err != nil {
		return rest.Response{}, err
	}
	// Nova has terminated the connection of the swapped attachment. Others are still in use.
	at := slices.IndexFunc(old.attachments, func(a attachment) bool { return a.Legacy && a.AttachedAt != "" && a.Host == "" })
	if at >= 0 && !body.Failed {
		a := old.attachments[at]
		if err := v.attach(r, attachRequest{a.Instance, a.HostName, a.Device, a.Mode}); err != nil {
			return rest.Response{}, err
		}
		if err := a.remove(r); err != nil {
			return rest.Response{}, err
		}
	}
	return rest.OK("save_volume_id", v.GetId())
}

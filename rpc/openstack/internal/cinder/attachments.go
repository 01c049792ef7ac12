package cinder

import (
	"errors"
	"net/http"
	"slices"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/resource"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/rest"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func attachmentRoutes(cloud *Cloud) []rest.Route {
	return []rest.Route{
		{Pattern: "POST /attachments", Since: 27, Handle: createAttachment},
		{Pattern: "GET /attachments", Since: 27, Handle: listAttachments(false)},
		{Pattern: "GET /attachments/detail", Since: 27, Handle: listAttachments(true)},
		{Pattern: "GET /attachments/{attachment}", Since: 27, Handle: onAttachment(showAttachment)},
		{Pattern: "PUT /attachments/{attachment}", Since: 27, Handle: onAttachment(updateAttachment)},
		{Pattern: "DELETE /attachments/{attachment}", Since: 27, Handle: onAttachment(cloud.deleteAttachment)},
		{Pattern: "POST /attachments/{attachment}/action", Action: "os-complete", Since: 44, Handle: onAttachment(completeAttachment)},
	}
}

type attachmentSummaryView struct {
	ID        string        `json:"id"`
	Status    string        `json:"status" key:"attach_status"`
	Instance  rest.Nullable `json:"instance" key:"instance_id"`
	VolumeID  string        `json:"volume_id"`
	CreatedAt rest.Time     `key:"created_at"`
}

type attachmentView struct {
	attachmentSummaryView
	// Cinder reports an absent time as "" here.
	AttachedAt string      `json:"attached_at"`
	DetachedAt string      `json:"detached_at"`
	Mode       string      `json:"attach_mode"`
	Connection rest.Object `json:"connection_info"`
}

// newAttachmentView returns the view of an attachment. connection may be nil.
func newAttachmentView(a attachment, connection *pb.Connection) attachmentView {
	view := attachmentView{
		attachmentSummaryView: attachmentSummaryView{a.id, a.Status, rest.Nullable(a.Instance), a.volume, a.createdAt},
		AttachedAt:            string(a.AttachedAt), Mode: a.Mode,
	}
	if connection != nil && a.Status != attachmentDetaching {
		view.Connection = connectionData(connection.GetData())
		view.Connection["driver_volume_type"], view.Connection["attachment_id"] = driverVolumeType(connection), a.id
	}
	return view
}

// describe returns the view of one of the volume's attachments.
func (v volumeState) describe(a attachment, connection *pb.Connection) attachmentView {
	view := newAttachmentView(a, connection)
	// After a failover, or a detach through Cairn's API, the instance must attach the volume again.
	if a.Status == attachmentAttached && a.Host != "" && v.ruleOf(a.Host) == nil {
		view.Status = "error_attaching"
	}
	return view
}

// connectionData returns the parameters of os-brick's connectors.
func connectionData(d *pb.ConnectionData) rest.Object {
	data := rest.Object{
		"volume_id": d.GetVolumeId(), "access_mode": d.GetAccessMode(), "discard": d.GetDiscard(), "encrypted": d.GetEncrypted(), "cacheable": false,
		"target_portal": d.GetTargetPortal(), "target_portals": d.GetTargetPortals(), "qos_specs": nil,
	}
	if len(d.GetQosSpecs()) > 0 {
		data["qos_specs"] = d.GetQosSpecs()
	}
	if targets := d.GetTargetWwn(); len(targets) > 0 {
		paths := rest.Object{}
		for _, port := range d.GetInitiatorWwn() {
			paths[port] = targets
		}
		data["target_discovered"], data["target_wwn"], data["target_lun"], data["initiator_target_map"] = d.GetTargetDiscovered(), targets, d.GetTargetLun(), paths
		delete(data, "target_portal")
		delete(data, "target_portals")
		return data
	}
	if d.GetTargetNqn() != "" {
		return withNVMeData(data, d)
	}
	if d.TargetIqn == nil {
		data["export_name"], data["tls"] = d.GetExportName(), d.GetTls()
		return data
	}
	data["target_discovered"], data["target_iqn"], data["target_lun"] = d.GetTargetDiscovered(), d.GetTargetIqn(), d.GetTargetLun()
	data["target_iqns"], data["target_luns"] = d.GetTargetIqns(), d.GetTargetLuns()
	data["auth_method"], data["auth_username"], data["auth_password"] = d.GetAuthMethod(), d.GetAuthUsername(), d.GetAuthPassword()
	return data
}

// onAttachment returns a handler that passes the attachment of the URL, and its volume, to handle.
func onAttachment(handle func(*rest.Request, volumeState, attachment) (rest.Response, error)) rest.Handler {
	return func(r *rest.Request) (rest.Response, error) {
		id := r.Param("attachment")
		v, a, err := findAttachment(r, id)
		if err != nil {
			return rest.Response{}, r.ExplainHidden(err, func(r *rest.Request) error {
				_, _, err := findAttachment(r, id)
				return err
			})
		}
		return handle(r, v, a)
	}
}

func findAttachment(r *rest.Request, id string) (v volumeState, _ attachment, _ error) {
	volume, err := findAttachedVolumeID(r, id)
	if err == nil {
		v, err = findVolumeState(r, volume)
	}
	if err != nil && !errors.Is(err, cairn.ErrNotFound) {
		return v, attachment{}, err
	}
	at := slices.IndexFunc(v.attachments, func(a attachment) bool { return a.id == id })
	if at < 0 {
		return v, attachment{}, rest.NotFound("attachment %.60q: %w", id, cairn.ErrNotFound)
	}
	return v, v.attachments[at], nil
}

func findAttachedVolumeID(r *rest.Request, id string) (string, error) {
	doc, err := attachmentDocuments.Get(r, id)
	if !errors.Is(err, cairn.ErrNotFound) || !resource.IsID(id) {
		return doc.GetOwner(), err
	}
	response, err := r.Access.GetAccess(r.Context(), &pb.GetAccessRequest{Rule: id})
	return response.GetTarget().GetShare(), err
}

func checkAttachMode(mode string) error {
	if mode != "" && mode != string(cairn.AccessRW) && mode != string(cairn.AccessRO) {
		return rest.BadRequest("mode %.40q: want rw or ro", mode)
	}
	return nil
}

func createAttachment(r *rest.Request) (rest.Response, error) {
	var body struct {
		VolumeID  string    `json:"volume_uuid"`
		Instance  string    `json:"instance_uuid"`
		Mode      string    `json:"mode"`
		Connector connector `json:"connector"`
	}
	switch err := r.DecodeKey("attachment", &body); {
	case err != nil:
		return rest.Response{}, err
	case !resource.IsID(body.VolumeID) || body.Instance != "" && !resource.IsID(body.Instance):
		return rest.Response{}, rest.BadRequest("volume_uuid and instance_uuid: want UUIDs")
	case body.Mode != "" && r.Version < 54:
		return rest.Response{}, rest.BadRequest("mode: needs microversion 3.54")
	}
	v, err := findVolumeState(r, body.VolumeID)
	if err = firstError(checkAttachMode(body.Mode), err); err != nil {
		return rest.Response{}, err
	}
	a, err := v.reserve(r, attachmentRecord{Instance: body.Instance, Mode: body.Mode})
	var connection *pb.Connection
	if err == nil && body.Connector != (connector{}) {
		connection, err = a.connectOrRemove(r, body.Connector)
	}
	if err != nil {
		return rest.Response{}, err
	}
	return rest.OK("attachment", newAttachmentView(a, connection))
}

// connectOrRemove connects an attachment whose ID the client learns only if that succeeds.
func (a *attachment) connectOrRemove(r *rest.Request, c connector) (*pb.Connection, error) {
	connection, err := a.connect(r, c)
	if err != nil {
		_ = a.remove(r) // If this fails too, the client finds the attachment in the list.
	}
	return connection, err
}

func updateAttachment(r *rest.Request, v volumeState, a attachment) (rest.Response, error) {
	var body struct {
		Connector connector `json:"connector"`
	}
	if err := firstError(r.DecodeKey("attachment", &body), v.checkNotInMaintenance()); err != nil {
		return rest.Response{}, err
	}
	connection, err := a.connect(r, body.Connector)
	if err != nil {
		return rest.Response{}, err
	}
	return rest.OK("attachment", newAttachmentView(a, connection))
}

func completeAttachment(r *rest.Request, _ volumeState, a attachment) (rest.Response, error) {
	return rest.Empty(http.StatusNoContent, a.update(r, (*attachmentRecord).markAttached))
}

func showAttachment(r *rest.Request, v volumeState, a attachment) (rest.Response, error) {
	connections, err := listConnections(r, v.Share)
	if err != nil {
		return rest.Response{}, err
	}
	return rest.OK("attachment", v.describe(a, connections[a.Host]))
}

// deleteAttachment responds with the volume's remaining attachments.
func (c *Cloud) deleteAttachment(r *rest.Request, v volumeState, a attachment) (rest.Response, error) {
	if err := c.checkMayDetach(r, a); err != nil {
		return rest.Response{}, err
	}
	if err := a.remove(r); err != nil {
		return rest.Response{}, err
	}
	var views []attachmentSummaryView
	for _, other := range v.attachments {
		if other.id != a.id {
			views = append(views, v.describe(other, nil).attachmentSummaryView)
		}
	}
	return rest.OK("attachments", views)
}

func listAttachments(isDetailed bool) rest.Handler {
	list := rest.List{
		Name: "attachments", HasStrictLimit: true, Filters: []string{"volume_id", "status", "attach_status", "instance_id", "status~", "attach_status~"},
		Sorts: []string{"id", "status", "attach_status", "volume_id", "instance_id", "created_at"},
	}
	if !isDetailed {
		list.Summary = []string{"id", "status", "instance", "volume_id"}
	}
	return func(r *rest.Request) (rest.Response, error) {
		states, err := listRequestedVolumes(r)
		if err != nil {
			return rest.Response{}, err
		}
		var views []attachmentView
		for _, v := range states {
			var connections map[string]*pb.Connection
			if only := r.Query.Get("volume_id"); isDetailed && len(v.GetAttachments()) > 0 && (only == "" || only == v.GetId()) {
				// The volume may have been deleted since it was listed.
				if connections, err = listConnections(r, v.Share); err != nil && !errors.Is(err, cairn.ErrNotFound) {
					return rest.Response{}, err
				}
			}
			for _, a := range v.attachments {
				views = append(views, v.describe(a, connections[a.Host]))
			}
		}
		return rest.Respond(r, list, views)
	}
}

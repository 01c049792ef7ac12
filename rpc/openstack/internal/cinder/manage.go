package cinder

import (
	"cmp"
	"net/http"
	"slices"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/resource"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/rest"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func manageRoutes() []rest.Route {
	routes := []rest.Route{
		{Pattern: volumeAction, Action: "os-unmanage", Admin: true, Handle: actOnVolume(unmanageVolume)},
		{Pattern: snapshotAction, Action: "os-unmanage", Admin: true, Handle: onSnapshot(unmanageSnapshot)},
	}
	for _, family := range []struct {
		path   string
		since  rest.Version
		kind   cairn.Kind
		manage rest.Handler
	}{
		{"/os-volume-manage", 0, cairn.KindVolume, manageVolume}, {"/manageable_volumes", 8, cairn.KindVolume, manageVolume},
		{"/os-snapshot-manage", 0, cairn.KindSnapshot, manageSnapshot}, {"/manageable_snapshots", 8, cairn.KindSnapshot, manageSnapshot},
	} {
		summary := []string{"reference", "size", "safe_to_manage"}
		if family.kind == cairn.KindSnapshot {
			summary = append(summary, "source_reference")
		}
		routes = append(routes, []rest.Route{
			{Pattern: "POST " + family.path, Since: family.since, Admin: true, Handle: family.manage},
			{Pattern: "GET " + family.path, Since: family.since, Admin: true, Handle: listManageable(family.kind, summary...)},
			{Pattern: "GET " + family.path + "/detail", Since: family.since, Admin: true, Handle: listManageable(family.kind)},
		}...)
	}
	return routes
}

// manageReference names an object in a pool.
type manageReference struct {
	Name string `json:"source-name"`
	ID   string `json:"source-id,omitempty"`
}

func (ref manageReference) object() string { return cmp.Or(ref.Name, ref.ID) }

// unmanageVolume leaves the data under the name that Cinder's drivers use.
func unmanageVolume(r *rest.Request, v volumeState) error {
	if err := v.checkCanRemove("unmanaging it"); err != nil {
		return err
	}
	if resource.IsUnplaced(v.Share) {
		return forceDeleteVolume(r, v)
	}
	return v.overrideReservations(r, func() error {
		_, err := r.Shares.UnmanageShare(r.Context(), &pb.UnmanageShareRequest{Share: v.GetId(), Object: "volume-" + v.GetId()})
		return err
	})
}

func unmanageSnapshot(r *rest.Request, s *pb.Snapshot) (rest.Response, error) {
	err := checkSnapshotStatus(s, "unmanaging it", "available", "error")
	if err == nil {
		_, err = r.Snapshots.UnmanageSnapshot(r.Context(), &pb.UnmanageSnapshotRequest{Snapshot: s.GetId(), Object: "snapshot-" + s.GetId()})
	}
	return acceptedUnless(err)
}

func manageVolume(r *rest.Request) (rest.Response, error) {
	var body struct {
		volumeLabels
		Host      string          `json:"host"`
		Reference manageReference `json:"ref"`
		Type      string          `json:"volume_type"`
		Bootable  rest.Bool       `json:"bootable"`
	}
	if err := r.DecodeKey("volume", &body); err != nil {
		return rest.Response{}, err
	}
	request := &pb.ManageShareRequest{
		Project: r.Caller.Project, Name: resource.NewName(cairn.KindVolume, *body.initialName()), DisplayName: body.initialName(),
		Description: body.initialDescription(), Metadata: body.Metadata, Format: string(cairn.FormatBlock), Object: body.Reference.object(),
	}
	t, err := resource.FindType(r, cairn.FormatBlock, body.Type)
	if err = firstError(body.check(), err, checkEncryptionRecord(t)); err == nil {
		request.Type, err = t.GetName(), inspectManagedObject(r, body.Host, request)
	}
	if err != nil {
		return rest.Response{}, rest.Remap(err, http.StatusNotFound, http.StatusBadRequest)
	}
	response, err := r.Shares.ManageShare(r.Context(), request)
	volume := response.GetShare()
	if err == nil && body.Bootable {
		volume, err = resource.UpdateShare(r, volume, &pb.UpdateShareRequest{Bootable: new(true)})
	}
	if err != nil {
		return acceptedUnless(err)
	}
	return rest.Reply(http.StatusAccepted, "volume", newVolumeView(r, volumeState{Share: volume}, t).volumeView)
}

// inspectManagedObject sets the pool, protocol and size of the request.
func inspectManagedObject(r *rest.Request, host string, request *pb.ManageShareRequest) (err error) {
	if request.Node, request.Pool, err = parseVolumeHost(host); err != nil {
		return err
	}
	name := request.GetNode() + "/" + request.GetPool()
	response, err := r.Pools.GetPool(r.Context(), &pb.GetPoolRequest{Pool: name})
	if err != nil {
		return err
	}
	if slices.Contains(response.GetPool().GetProtocols(), string(resource.PreferredVolumeProtocol)) {
		request.Protocol = string(resource.PreferredVolumeProtocol)
	}
	objects, err := listPoolObjects(r, name)
	if err != nil {
		return err
	}
	at := slices.IndexFunc(objects, func(o *pb.PoolObject) bool {
		return isManageable(o, cairn.KindVolume) && o.GetName() == request.GetObject()
	})
	switch {
	case at < 0:
		return rest.BadRequest("ref: host %s has no unmanaged volume with the source-name %.80q", host, request.GetObject())
	case objects[at].GetUnfit() != "":
		return rest.BadRequest("ref: cannot be managed: %s", objects[at].GetUnfit())
	}
	request.Size = objects[at].GetSize()
	return nil
}

func manageSnapshot(r *rest.Request) (rest.Response, error) {
	var body struct {
		volumeLabels
		VolumeID  string          `json:"volume_id"`
		Reference manageReference `json:"ref"`
	}
	if err := r.DecodeKey("snapshot", &body); err != nil {
		return rest.Response{}, err
	}
	volume, err := findVolume(r, body.VolumeID)
	if err = firstError(body.check(), err); err != nil {
		return rest.Response{}, err
	}
	response, err := r.Snapshots.ManageSnapshot(r.Context(), &pb.ManageSnapshotRequest{
		Share: volume.GetId(), Object: body.Reference.object(), Name: resource.NewName(cairn.KindSnapshot, *body.initialName()),
		DisplayName: body.initialName(), Description: body.initialDescription(), Metadata: body.Metadata,
	})
	if err != nil {
		return acceptedUnless(err)
	}
	return rest.Reply(http.StatusAccepted, "snapshot", newSnapshotView(response.GetSnapshot()).snapshotView)
}

func listPoolObjects(r *rest.Request, pool string) ([]*pb.PoolObject, error) {
	return rest.AllPages(func(token string) (*pb.ListPoolObjectsResponse, error) {
		return r.Pools.ListPoolObjects(r.Context(), &pb.ListPoolObjectsRequest{Pool: pool, PageToken: token})
	}, (*pb.ListPoolObjectsResponse).GetObjects)
}

// isManageable reports whether an object can become a volume, or a snapshot of one.
func isManageable(o *pb.PoolObject, kind cairn.Kind) bool {
	if kind == cairn.KindSnapshot {
		return strings.HasPrefix(o.GetShare(), string(cairn.KindVolume)+"/")
	}
	return o.GetShare() == "" && o.GetFormat() == string(cairn.FormatBlock)
}

type manageableView struct {
	Marker    string           `key:"id"`
	Reference manageReference  `json:"reference"`
	Source    *manageReference `json:"source_reference,omitempty"`
	Size      int64            `json:"size"`
	IsSafe    bool             `json:"safe_to_manage"`
	Reason    rest.Nullable    `json:"reason_not_safe"`
	CinderID  rest.Nullable    `json:"cinder_id"`
	ExtraInfo rest.Nullable    `json:"extra_info"`
}

// listManageable returns a handler that lists the given keys of each object, or all if there are
// none.
func listManageable(kind cairn.Kind, summary ...string) rest.Handler {
	list := rest.List{Name: "manageable-" + string(kind) + "s", Summary: summary, Sorts: []string{"reference", "size"}}
	return func(r *rest.Request) (rest.Response, error) {
		node, pool, err := parseVolumeHost(r.Query.Get("host"))
		if err != nil {
			return rest.Response{}, err
		}
		objects, err := listPoolObjects(r, node+"/"+pool)
		if err != nil {
			return rest.Response{}, err
		}
		var views []manageableView
		for _, o := range objects {
			if !isManageable(o, kind) {
				continue
			}
			view := manageableView{
				Marker: o.GetName(), Reference: manageReference{Name: o.GetName()}, Size: resource.GiB(o.GetSize()), IsSafe: o.GetUnfit() == "", Reason: rest.Nullable(o.GetUnfit()),
			}
			if kind == cairn.KindSnapshot {
				response, err := r.Shares.GetShare(r.Context(), &pb.GetShareRequest{Share: o.GetShare(), Project: o.GetProject()})
				if err != nil {
					return rest.Response{}, err
				}
				// A managed snapshot gets the size of its volume.
				view.Source, view.Size = &manageReference{Name: "volume-" + response.GetShare().GetId()}, resource.GiB(response.GetShare().GetSize())
			}
			views = append(views, view)
		}
		return rest.Respond(r, list, views)
	}
}

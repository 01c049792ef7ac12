package manila

import (
	"cmp"
	"errors"
	"net/http"
	"slices"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/resource"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/rest"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

const snapshotAction = "POST /snapshots/{snapshot}/action"

func snapshotRoutes() []rest.Route {
	return slices.Concat([]rest.Route{
		{Pattern: "GET /snapshots", Handle: listSnapshots("id", "name", "links")},
		{Pattern: "GET /snapshots/detail", Handle: listSnapshots()},
		{Pattern: "POST /snapshots", Handle: createSnapshot},
		{Pattern: "POST /snapshots/manage", Since: 12, Admin: true, Handle: manageSnapshot},
		{Pattern: "GET /snapshots/{snapshot}", Handle: withSnapshot(showSnapshot)},
		{Pattern: "PUT /snapshots/{snapshot}", Handle: withSnapshot(updateSnapshot)},
		{Pattern: "DELETE /snapshots/{snapshot}", Handle: withSnapshot(deleteSnapshot)},
		{Pattern: snapshotAction, Action: "unmanage", Since: 12, Admin: true, Handle: withSnapshot(unmanageSnapshot)},
		{Pattern: shareAction, Action: "revert", Since: 27, Handle: revertToSnapshot},
	},
		withLegacyAction(rest.Route{Pattern: snapshotAction, Action: "reset_status", Admin: true, Handle: withSnapshot(resetSnapshotStatus)}),
		withLegacyAction(rest.Route{Pattern: snapshotAction, Action: "force_delete", Admin: true, Handle: withSnapshot(forceDeleteSnapshot)}),
		resource.SnapshotMetadata(cairn.FormatFiles, 73, checkShareMetadata).Routes(),
	)
}

// withSnapshot returns a handler that first finds the snapshot of the route.
func withSnapshot(handle func(*rest.Request, *pb.Snapshot) (rest.Response, error)) rest.Handler {
	return resource.WithSnapshot(cairn.FormatFiles, handle)
}

type snapshotView struct {
	ID               string            `json:"id"`
	Name             rest.Nullable     `json:"name" key:"display_name"`
	Description      rest.Nullable     `json:"description" key:"display_description"`
	Status           string            `json:"status"`
	Size             int64             `json:"size"`
	ShareID          string            `json:"share_id"`
	ShareSize        int64             `json:"share_size"`
	ShareProto       string            `json:"share_proto"`
	CreatedAt        rest.Time         `json:"created_at"`
	Links            []rest.Link       `json:"links"`
	ProviderLocation string            `json:"provider_location" since:"12" admin:"true"`
	UserID           rest.Nullable     `json:"user_id" since:"17"`
	ProjectID        string            `json:"project_id" since:"17"`
	Metadata         map[string]string `json:"metadata" since:"73"`
}

func newSnapshotView(r *rest.Request, s *pb.Snapshot) snapshotView {
	return snapshotView{
		ID: s.GetId(), Name: rest.Nullable(resource.DisplayName(s.GetName(), s.DisplayName)), Description: rest.Nullable(s.GetDescription()),
		Status: snapshotStatus(s), Size: resource.GiB(s.GetSize()), ShareID: s.GetShare(), ShareSize: resource.GiB(s.GetSize()),
		ShareProto: shareProtocolName(s.GetProtocol()), CreatedAt: rest.TimeOf(s.GetCreatedAt()), Links: r.Links("snapshots", s.GetId()),
		ProviderLocation: snapshotProviderLocation(s), UserID: rest.Nullable(s.GetCreator()), ProjectID: s.GetProject(), Metadata: s.GetMetadata(),
	}
}

// during returns the view with the status that it has while the given shares migrate with their
// servers.
func (v snapshotView) during(migrating map[string]bool) snapshotView {
	if migrating[v.ShareID] && v.Status == "available" {
		v.Status = "server_migrating"
	}
	return v
}

// snapshotProviderLocation returns the name by which a snapshot can be managed again after it was
// unmanaged.
func snapshotProviderLocation(s *pb.Snapshot) string { return cmp.Or(s.GetOrigin(), s.GetName()) }

func snapshotDisplay(s *pb.Snapshot) resource.Display {
	status, faulty := s.GetStatus(), "error"
	switch {
	case status == string(cairn.StatusDeleting):
		faulty = "error_deleting"
	case status == string(cairn.StatusCreating) && s.GetOrigin() != "":
		status, faulty = "manage_starting", "manage_error"
	}
	if s.GetFault() != nil {
		status = faulty
	}
	return resource.Display{Field: "status", Real: status}
}

// snapshotStatus returns the status that clients see.
func snapshotStatus(s *pb.Snapshot) string { return snapshotDisplay(s).Value(s.GetAnnotations()) }

// findSnapshots returns the snapshots of a project or share. Like Manila, it omits the members of
// group snapshots.
func findSnapshots(r *rest.Request, project, share string) ([]*pb.Snapshot, error) {
	if share != "" && !resource.IsID(share) {
		return nil, nil
	}
	all, err := resource.ListSnapshots(r, cairn.FormatFiles, &pb.ListSnapshotsRequest{Project: project, Share: share})
	if share != "" && rest.StatusOf(err) == http.StatusNotFound {
		return nil, nil
	}
	return slices.DeleteFunc(all, func(s *pb.Snapshot) bool {
		return s.GetGroupSnapshotId() != "" || project != rest.AllProjects && s.GetProject() != project
	}), err
}

func listSnapshots(summary ...string) rest.Handler {
	return func(r *rest.Request) (rest.Response, error) {
		list := rest.List{
			Name: "snapshots", Summary: summary, Filters: []string{"name", "display_name", "status", "size", "user_id", "provider_location"},
			Sorts: []string{
				"id", "name", "display_name", "description", "display_description", "status", "size", "share_id", "share_size", "share_proto",
				"user_id", "project_id", "progress", "created_at", "updated_at",
			},
		}
		if r.Version >= 36 {
			list.Filters = append(list.Filters, "name~", "description", "description~")
		}
		var metadata map[string]string
		project, err := r.ListProject()
		if err == nil && r.Version >= 73 {
			metadata, err = r.QueryDict("metadata")
		}
		if err != nil {
			return rest.Response{}, err
		}
		snaps, err := findSnapshots(r, project, r.Query.Get("share_id"))
		if err != nil {
			return rest.Response{}, err
		}
		migrating, err := findSharesOfMigratingServers(r, project)
		if err != nil {
			return rest.Response{}, err
		}
		var views []snapshotView
		for _, s := range snaps {
			if containsEntries(s.GetMetadata(), metadata) {
				views = append(views, newSnapshotView(r, s).during(migrating))
			}
		}
		return rest.Respond(r, list, views)
	}
}

func showSnapshot(r *rest.Request, s *pb.Snapshot) (rest.Response, error) {
	migrating, err := findSharesOfMigratingServers(r, s.GetProject())
	if err != nil {
		return rest.Response{}, err
	}
	return rest.OK("snapshot", newSnapshotView(r, s).during(migrating))
}

// snapshotBody describes a snapshot to create or manage.
type snapshotBody struct {
	ShareID            string            `json:"share_id"`
	Name               string            `json:"name"`
	DisplayName        string            `json:"display_name"`
	Description        string            `json:"description"`
	DisplayDescription string            `json:"display_description"`
	Metadata           map[string]string `json:"metadata"`
	ProviderLocation   string            `json:"provider_location"`
}

// decodeSnapshotBody returns the body, with Name and Description set from either of their keys.
func decodeSnapshotBody(r *rest.Request) (body snapshotBody, _ error) {
	err := decodeEntity(r, "snapshot", &body)
	if err == nil && body.ShareID == "" {
		err = rest.Errorf(http.StatusUnprocessableEntity, "snapshot.share_id: is missing")
	}
	if err != nil {
		return body, err
	}
	body.Name, body.Description = cmp.Or(body.Name, body.DisplayName), cmp.Or(body.Description, body.DisplayDescription)
	if r.Version < 73 {
		body.Metadata = nil
	}
	return body, checkShareMetadata(body.Metadata)
}

func createSnapshot(r *rest.Request) (rest.Response, error) {
	body, err := decodeSnapshotBody(r)
	if err != nil {
		return rest.Response{}, err
	}
	share, err := findShare(r, body.ShareID)
	if err != nil {
		return rest.Response{}, err
	}
	if err := checkShareStatus(share, http.StatusBadRequest, "available"); err != nil {
		return rest.Response{}, err
	}
	response, err := r.Snapshots.CreateSnapshot(r.Context(), &pb.CreateSnapshotRequest{
		Share: share.GetId(), Name: resource.NewName(cairn.KindSnapshot, body.Name), DisplayName: &body.Name, Description: body.Description, Metadata: body.Metadata,
	})
	switch {
	case errors.Is(err, cairn.ErrNotSupported):
		return rest.Response{}, rest.Remap(err, http.StatusBadRequest, http.StatusUnprocessableEntity)
	case err != nil:
		return rest.Response{}, err
	}
	return rest.Reply(http.StatusAccepted, "snapshot", newSnapshotView(r, response.GetSnapshot()))
}

func updateSnapshot(r *rest.Request, s *pb.Snapshot) (rest.Response, error) {
	var body struct {
		Name        rest.Optional[string] `json:"display_name"`
		Description rest.Optional[string] `json:"display_description"`
	}
	if err := r.DecodeKey("snapshot", &body); err != nil {
		return rest.Response{}, rest.Remap(err, http.StatusBadRequest, http.StatusUnprocessableEntity)
	}
	response, err := r.Snapshots.UpdateSnapshot(r.Context(), &pb.UpdateSnapshotRequest{
		Snapshot: s.GetId(), DisplayName: body.Name.Pointer(), Description: body.Description.Pointer(),
	})
	if err != nil {
		return rest.Response{}, err
	}
	return showSnapshot(r, response.GetSnapshot())
}

func deleteSnapshot(r *rest.Request, s *pb.Snapshot) (rest.Response, error) {
	if status := snapshotStatus(s); status != "available" && status != "error" {
		return rest.Response{}, rest.BadRequest("snapshot %s: is %s, not available or error", s.GetId(), status)
	}
	return forceDeleteSnapshot(r, s)
}

func forceDeleteSnapshot(r *rest.Request, s *pb.Snapshot) (rest.Response, error) {
	_, err := r.Snapshots.DeleteSnapshot(r.Context(), &pb.DeleteSnapshotRequest{Snapshot: s.GetId()})
	return rest.Empty(http.StatusAccepted, err)
}

func resetSnapshotStatus(r *rest.Request, s *pb.Snapshot) (rest.Response, error) {
	status, err := decodeShareStatus(r)
	if err == nil {
		err = snapshotDisplay(s).Reset(r, s.GetId(), status)
	}
	return rest.Empty(http.StatusAccepted, err)
}

func manageSnapshot(r *rest.Request) (rest.Response, error) {
	body, err := decodeSnapshotBody(r)
	if err == nil && body.ProviderLocation == "" {
		err = rest.Errorf(http.StatusUnprocessableEntity, "snapshot.provider_location: is missing")
	}
	if err != nil {
		return rest.Response{}, err
	}
	share, err := findUnreplicatedShare(r, body.ShareID)
	if err != nil {
		return rest.Response{}, err
	}
	// Manila's ZFS driver names a snapshot together with its dataset, as in tank/docs@daily.
	object := body.ProviderLocation[strings.LastIndexByte(body.ProviderLocation, '@')+1:]
	snaps, err := findSnapshots(r, share.GetProject(), share.GetId())
	if err != nil {
		return rest.Response{}, err
	}
	for _, s := range snaps {
		if snapshotProviderLocation(s) == object {
			return rest.Response{}, rest.Conflict("provider location %q: is already managed as snapshot %s", object, s.GetId())
		}
	}
	response, err := r.Snapshots.ManageSnapshot(r.Context(), &pb.ManageSnapshotRequest{
		Share: share.GetId(), Object: object, Name: resource.NewName(cairn.KindSnapshot, body.Name),
		DisplayName: &body.Name, Description: body.Description, Metadata: body.Metadata,
	})
	if err != nil {
		return rest.Response{}, err
	}
	return rest.Reply(http.StatusAccepted, "snapshot", newSnapshotView(r, response.GetSnapshot()))
}

// findUnreplicatedShare returns a share whose snapshots can be managed and unmanaged.
func findUnreplicatedShare(r *rest.Request, id string) (*pb.Share, error) {
	share, err := findShare(r, id)
	// Mirrors cannot all be deleted, so Cairn's API gives the better reason for them.
	if err == nil && shareHasReplicas(share) && share.GetMinCopies() <= 1 {
		return nil, rest.Conflict("share %s: has replicas; delete them before you manage or unmanage its snapshots", id)
	}
	return share, err
}

func unmanageSnapshot(r *rest.Request, s *pb.Snapshot) (rest.Response, error) {
	share, err := findUnreplicatedShare(r, s.GetShare())
	if err = cmp.Or(err, checkUnmanageVersion(r, share)); err != nil {
		return rest.Response{}, err
	}
	if status := snapshotStatus(s); status != "available" && !strings.Contains(status, "error") {
		return rest.Response{}, rest.Forbidden("snapshot %s: is %s; wait until that has ended", s.GetId(), status)
	}
	_, err = r.Snapshots.UnmanageSnapshot(r.Context(), &pb.UnmanageSnapshotRequest{Snapshot: s.GetId()})
	return rest.Empty(http.StatusAccepted, err)
}

func revertToSnapshot(r *rest.Request) (rest.Response, error) {
	var body struct {
		SnapshotID string `json:"snapshot_id"`
	}
	if err := r.DecodeKey(r.Action, &body); err != nil {
		return rest.Response{}, err
	}
	share, err := findShare(r, r.Param("share"))
	if err != nil {
		return rest.Response{}, err
	}
	snap, err := resource.GetSnapshot(r, cairn.FormatFiles, body.SnapshotID)
	switch {
	case err != nil:
		return rest.Response{}, rest.Remap(err, http.StatusNotFound, http.StatusBadRequest)
	case snap.GetShare() != share.GetId():
		return rest.Response{}, rest.BadRequest("snapshot %s: is not a snapshot of share %s", snap.GetId(), share.GetId())
	case shareStatus(share) != "available":
		return rest.Response{}, rest.Conflict("share %s: is %s, not available", share.GetId(), shareStatus(share))
	case snapshotStatus(snap) != "available":
		return rest.Response{}, rest.Conflict("snapshot %s: is %s, not available", snap.GetId(), snapshotStatus(snap))
	}
	_, err = r.Shares.RevertShare(r.Context(), &pb.RevertShareRequest{Share: share.GetId(), Snapshot: snap.GetId(), NewestOnly: true})
	if errors.Is(err, cairn.ErrPrecondition) {
		err = rest.Remap(err, http.StatusBadRequest, http.StatusConflict)
	}
	return rest.Empty(http.StatusAccepted, err)
}

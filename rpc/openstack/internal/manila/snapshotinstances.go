package manila

import (
	"net/http"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/resource"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/rest"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// snapshotInstanceRoutes serves the instances and export locations of snapshots. A snapshot has one
// instance, which has the snapshot's ID and stands for its copy on the active replica.
func snapshotInstanceRoutes() []rest.Route {
	const instance = " /snapshot-instances/{snapshot}"
	return []rest.Route{
		{Pattern: "GET /snapshot-instances", Since: 19, Admin: true, Handle: listSnapshotInstances("id", "snapshot_id", "status")},
		{Pattern: "GET /snapshot-instances/detail", Since: 19, Admin: true, Handle: listSnapshotInstances()},
		{Pattern: "GET" + instance, Since: 19, Admin: true, Handle: withSnapshot(showSnapshotInstance)},
		{Pattern: "POST" + instance + "/action", Action: "reset_status", Since: 19, Admin: true, Handle: withSnapshot(resetSnapshotStatus)},
		{Pattern: "GET" + instance + "/export-locations", Since: 32, Admin: true, Handle: withSnapshot(listSnapshotLocations)},
		{Pattern: "GET" + instance + "/export-locations/{location}", Since: 32, Admin: true, Handle: withSnapshot(showSnapshotLocation)},
		{Pattern: "GET /snapshots/{snapshot}/export-locations", Since: 32, Handle: withSnapshot(listSnapshotLocations)},
		{Pattern: "GET /snapshots/{snapshot}/export-locations/{location}", Since: 32, Handle: withSnapshot(showSnapshotLocation)},
	}
}

type snapshotInstanceView struct {
	ID               string    `json:"id"`
	SnapshotID       string    `json:"snapshot_id"`
	Status           string    `json:"status"`
	ShareID          string    `json:"share_id"`
	ShareInstanceID  string    `json:"share_instance_id"`
	Progress         string    `json:"progress"`
	ProviderLocation string    `json:"provider_location"`
	CreatedAt        rest.Time `json:"created_at"`
	UpdatedAt        rest.Time `json:"updated_at"`
}

// findSnapshotInstances returns the instance of each snapshot.
func findSnapshotInstances(r *rest.Request, snaps ...*pb.Snapshot) (views []snapshotInstanceView, err error) {
	var share *pb.Share
	for _, s := range snaps {
		if share.GetId() != s.GetShare() { // A list has the snapshots of a share in a row.
			share, err = findOwnShare(r, s.GetShare())
		}
		if rest.StatusOf(err) == http.StatusNotFound { // The share was deleted in the meantime.
			continue
		}
		if err != nil {
			return nil, err
		}
		view := snapshotInstanceView{
			ID: s.GetId(), SnapshotID: s.GetId(), Status: snapshotStatus(s), ShareID: s.GetShare(), ShareInstanceID: share.GetReplicas()[0].GetId(),
			Progress: "100%", ProviderLocation: snapshotProviderLocation(s), CreatedAt: rest.TimeOf(s.GetCreatedAt()),
		}
		if s.GetStatus() == string(cairn.StatusCreating) {
			view.Progress = "0%"
		}
		views = append(views, view)
	}
	return views, nil
}

func listSnapshotInstances(summary ...string) rest.Handler {
	return func(r *rest.Request) (_ rest.Response, err error) {
		snaps := make([]*pb.Snapshot, 1)
		if id := r.Query.Get("snapshot_id"); id == "" {
			snaps, err = findSnapshots(r, rest.AllProjects, "")
		} else if snaps[0], err = resource.GetSnapshot(r, cairn.FormatFiles, id); rest.StatusOf(err) == http.StatusNotFound {
			snaps, err = nil, nil
		}
		if err != nil {
			return rest.Response{}, err
		}
		views, err := findSnapshotInstances(r, snaps...)
		if err != nil {
			return rest.Response{}, err
		}
		return rest.Respond(r, rest.List{Name: "snapshot_instances", Summary: summary}, views)
	}
}

func showSnapshotInstance(r *rest.Request, s *pb.Snapshot) (rest.Response, error) {
	views, err := findSnapshotInstances(r, s)
	if err == nil && len(views) == 0 {
		err = rest.NotFound("snapshot instance %s: %w", s.GetId(), cairn.ErrNotFound)
	}
	if err != nil {
		return rest.Response{}, err
	}
	return rest.OK("snapshot_instance", views[0])
}

type snapshotLocationView struct {
	ID          string      `json:"id"`
	Path        string      `json:"path"`
	Links       []rest.Link `json:"links"`
	InstanceID  string      `json:"share_snapshot_instance_id" admin:"true"`
	IsAdminOnly bool        `json:"is_admin_only" admin:"true"`
}

func newSnapshotLocationView(r *rest.Request, s *pb.Snapshot, l *pb.ExportLocation) snapshotLocationView {
	return snapshotLocationView{ID: l.GetId(), Path: exportPath(l.GetUrl()), Links: r.Links("snapshots/"+s.GetId()+"/export-locations", l.GetId()), InstanceID: s.GetId()}
}

func listSnapshotLocations(r *rest.Request, s *pb.Snapshot) (rest.Response, error) {
	var views []snapshotLocationView
	for _, l := range s.GetLocations() {
		views = append(views, newSnapshotLocationView(r, s, l))
	}
	return rest.OK("share_snapshot_export_locations", views)
}

func showSnapshotLocation(r *rest.Request, s *pb.Snapshot) (rest.Response, error) {
	type detail struct {
		snapshotLocationView
		CreatedAt rest.Time `json:"created_at"`
		UpdatedAt rest.Time `json:"updated_at"`
	}
	for _, l := range s.GetLocations() {
		if created := rest.TimeOf(s.GetCreatedAt()); l.GetId() == r.Param("location") {
			return rest.OK("share_snapshot_export_location", detail{newSnapshotLocationView(r, s, l), created, created})
		}
	}
	return rest.Response{}, rest.NotFound("export location %.60q: %w", r.Param("location"), cairn.ErrNotFound)
}

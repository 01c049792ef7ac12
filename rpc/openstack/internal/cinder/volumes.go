package cinder

import (
	"net/http"
	"slices"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/resource"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/rest"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func volumeRoutes(cloud *Cloud) []rest.Route {
	metadata := resource.Metadata{Path: "/volumes/{volume}", ETagSince: 15, Check: checkVolumeMetadata, Get: getVolumeMetadata, Change: changeVolumeMetadata}
	return append(metadata.Routes(), []rest.Route{
		{Pattern: "POST /volumes", Handle: cloud.createVolume},
		{Pattern: "GET /volumes", Handle: listVolumes("id", "name", "links")},
		{Pattern: "GET /volumes/detail", Handle: listVolumes()},
		{Pattern: "GET /volumes/summary", Since: 12, Handle: summarizeVolumes},
		{Pattern: "GET /volumes/{volume}", Handle: cloud.afterCleanup(showVolume)},
		{Pattern: "PUT /volumes/{volume}", Handle: onVolume(updateVolume)},
		{Pattern: "DELETE /volumes/{volume}", Handle: cloud.afterCleanup(deleteVolume)},
	}...)
}

func showVolume(r *rest.Request, v volumeState) (rest.Response, error) {
	t, err := typeOfVolume(r, v.Share)
	if err != nil {
		return rest.Response{}, err
	}
	return rest.OK("volume", newVolumeView(r, v, t))
}

// listVolumes returns a handler that lists the given keys of each volume, or all if there are none.
func listVolumes(summary ...string) rest.Handler {
	list := rest.List{
		Name: "volumes", CountSince: 45, Summary: summary, HasStrictLimit: true,
		Filters: []string{
			"name", "display_name", "description", "status", "size", "bootable", "availability_zone", "group_id", "migration_status", "consumes_quota",
			"id", "user_id", "snapshot_id", "source_volid", "volume_type_id", "multiattach", "name~", "description~", "status~", "availability_zone~",
		},
		Sorts: []string{
			"id", "name", "display_name", "description", "display_description", "status", "size", "bootable", "availability_zone", "created_at", "updated_at",
			"user_id", "project_id", "host", "snapshot_id", "source_volid", "volume_type_id", "group_id", "migration_status",
		},
	}
	return func(r *rest.Request) (rest.Response, error) {
		matches, err := parseVolumeFilters(r)
		if err != nil {
			return rest.Response{}, err
		}
		states, err := listRequestedVolumes(r)
		if err != nil {
			return rest.Response{}, err
		}
		types, err := resource.ListTypes(r, cairn.FormatBlock)
		if err != nil {
			return rest.Response{}, err
		}
		views := make([]volumeDetailView, 0, len(states))
		for _, v := range states {
			if view := newVolumeView(r, v, volumeTypes(types).of(v.Share)); matches(&view) {
				views = append(views, view)
			}
		}
		return rest.Respond(r, list, views)
	}
}

func listRequestedVolumes(r *rest.Request) ([]volumeState, error) {
	project, err := r.ListProject()
	if err != nil {
		return nil, err
	}
	return listVolumeStates(r, project)
}

// parseVolumeFilters returns a predicate for the filters that rest.Respond cannot apply.
func parseVolumeFilters(r *rest.Request) (func(*volumeDetailView) bool, error) {
	for name, since := range map[string]rest.Version{"glance_metadata": 4, "group_id": 10, "name~": 34, "created_at": 60, "updated_at": 60, "consumes_quota": 65} {
		if r.Version < since {
			r.Query.Del(name)
		}
	}
	if r.Query.Has("bootable") {
		// Before 3.2, every value but "false" means true.
		bootable, err := r.QueryBool("bootable")
		if err != nil && r.Version >= 2 {
			return nil, err
		}
		if r.Query.Set("bootable", "false"); bootable || err != nil {
			r.Query.Set("bootable", "true")
		}
	}
	hasMetadata, err := parseMetadataFilter(r, "metadata")
	if err != nil {
		return nil, err
	}
	hasImageMetadata, err := parseMetadataFilter(r, "glance_metadata")
	if err != nil {
		return nil, err
	}
	isCreated, err := parseTimeFilter(r, "created_at")
	if err != nil {
		return nil, err
	}
	isUpdated, err := parseTimeFilter(r, "updated_at")
	host := r.Query.Get("host")
	return func(v *volumeDetailView) bool {
		backend, _, _ := strings.Cut(string(v.Host), "#")
		node, _, _ := strings.Cut(backend, "@")
		isOnHost := host == "" || !r.Caller.Admin || host == string(v.Host) || host == backend || host == node
		return isOnHost && hasMetadata(v.Metadata) && hasImageMetadata(v.ImageMetadata) && isCreated(v.CreatedAt) && isUpdated(v.UpdatedAt)
	}, err
}

func summarizeVolumes(r *rest.Request) (rest.Response, error) {
	states, err := listRequestedVolumes(r)
	if err != nil {
		return rest.Response{}, err
	}
	summary := struct {
		Count    int                 `json:"total_count"`
		Size     int64               `json:"total_size"`
		Metadata map[string][]string `json:"metadata" since:"36"`
	}{Count: len(states), Metadata: map[string][]string{}}
	for _, v := range states {
		summary.Size += resource.GiB(v.GetSize())
		for key, value := range v.GetMetadata() {
			summary.Metadata[key] = append(summary.Metadata[key], value)
		}
	}
	for key, values := range summary.Metadata {
		slices.Sort(values)
		summary.Metadata[key] = slices.Compact(values)
	}
	return rest.OK("volume-summary", summary)
}

func updateVolume(r *rest.Request, v volumeState) (rest.Response, error) {
	var body volumeLabels
	if err := r.DecodeKey("volume", &body); err != nil {
		return rest.Response{}, err
	}
	if err := firstError(body.check(), v.checkNotInMaintenance()); err != nil {
		return rest.Response{}, err
	}
	request := &pb.UpdateShareRequest{DisplayName: body.name(), Description: body.description()}
	switch {
	case body.Metadata != nil:
		request.SetMetadata, request.RemoveMetadata = body.Metadata, resource.MissingKeys(v.GetMetadata(), body.Metadata)
	case r.Version >= 53 && request.DisplayName == nil && request.Description == nil:
		return rest.Response{}, rest.BadRequest("volume: want a name, a description or metadata")
	}
	t, err := typeOfVolume(r, v.Share)
	if err == nil {
		v.Share, err = resource.UpdateShare(r, v.Share, request)
	}
	if err != nil {
		return rest.Response{}, err
	}
	return rest.OK("volume", newVolumeView(r, v, t).volumeView)
}

func deleteVolume(r *rest.Request, v volumeState) (rest.Response, error) {
	if err := checkNotFrozen(r, v.Share); err != nil {
		return rest.Response{}, err
	}
	cascade, err := r.QueryBool("cascade")
	force := false
	if err == nil && r.Version >= 23 {
		force, err = r.QueryBool("force")
	}
	switch {
	case err != nil:
	case force && !r.Caller.Admin:
		err = rest.Forbidden("force: needs the role admin")
	case !force:
		err = v.checkCanRemove("deleting it")
	}
	if err == nil {
		err = v.overrideReservations(r, func() error { return resource.DeleteShare(r, v.Share, &pb.DeleteShareRequest{Snapshots: cascade}) })
	}
	return acceptedUnless(err)
}

func (v volumeState) checkCanRemove(operation string) error {
	// A volume in "error" does not display its reservations.
	if len(v.attachments) > 0 && v.status() == v.realStatus() {
		return rest.BadRequest("volume %s: has the attachment %s; delete that before %s", v.GetId(), v.attachments[0].id, operation)
	}
	return v.checkStatus(operation, "available", "error", "error_restoring", "error_extending", "error_managing")
}

// acceptedUnless returns the status 202, or err. Cinder reports a volume that is busy with 400.
func acceptedUnless(err error) (rest.Response, error) {
	return rest.Empty(http.StatusAccepted, rest.Remap(err, http.StatusConflict, http.StatusBadRequest))
}

func firstError(errs ...error) error {
	for _, err := range errs {
		if err != nil {
			return err
		}
	}
	return nil
}

func checkVolumeMetadata(metadata map[string]string) error {
	return resource.CheckMetadata(metadata, 0, maxLabelLength)
}

func getVolumeMetadata(r *rest.Request) (map[string]string, error) {
	volume, err := findVolume(r, r.Param("volume"))
	return volume.GetMetadata(), err
}

func changeVolumeMetadata(r *rest.Request, set map[string]string, remove []string) (map[string]string, error) {
	v, err := findVolumeState(r, r.Param("volume"))
	if err = firstError(err, v.checkNotInMaintenance()); err != nil {
		return nil, err
	}
	volume, err := resource.UpdateShare(r, v.Share, &pb.UpdateShareRequest{SetMetadata: set, RemoveMetadata: remove})
	return volume.GetMetadata(), err
}

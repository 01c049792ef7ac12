package cinder

import (
	"maps"
	"slices"

	"github.com/cairn-storage/cairn/rpc/openstack/internal/rest"
)

// extensionRoutes returns the routes by which clients discover the API's features.
func extensionRoutes() []rest.Route {
	return []rest.Route{
		{Pattern: "GET /extensions", Handle: func(*rest.Request) (rest.Response, error) { return rest.OK("extensions", extensionViews()) }},
		{Pattern: "GET /extensions/{key}", Handle: showExtension},
		{Pattern: "GET /resource_filters", Since: 33, Handle: listResourceFilters},
	}
}

type extensionView struct {
	Name        string      `json:"name"`
	Alias       string      `json:"alias"`
	Description string      `json:"description"`
	Updated     string      `json:"updated"`
	Links       []rest.Link `json:"links"`
}

// extensionViews returns the parts of the API that Cinder calls extensions and Cairn implements.
func extensionViews() (views []extensionView) {
	for _, e := range [][3]string{
		{"AdminActions", "os-admin-actions", "Status resets, forced operations and migration."},
		{"AvailabilityZones", "os-availability-zone", "The zones of the nodes."},
		{"Backups", "backups", "Backups of volumes."},
		{"Capabilities", "capabilities", "The capabilities of a back end."},
		{"ExtendedServices", "os-extended-services", "The reason why a service is disabled."},
		{"ExtendedSnapshotAttributes", "os-extended-snapshot-attributes", "The project and progress of a snapshot."},
		{"Hosts", "os-hosts", "Hosts and their usage."},
		{"Qos_specs_manage", "qos-specs", "Rate limits of volume types."},
		{"QuotaClasses", "os-quota-class-sets", "The default limits."},
		{"Quotas", "os-quota-sets", "The limits of projects."},
		{"SchedulerHints", "OS-SCH-HNT", "Placement hints for new volumes."},
		{"Scheduler_stats", "scheduler-stats", "Pools and their capacity."},
		{"Services", "os-services", "Schedulers and back ends."},
		{"SnapshotActions", "os-snapshot-actions", "Status updates of snapshots."},
		{"SnapshotManage", "os-snapshot-manage", "Adoption of existing snapshots."},
		{"SnapshotUnmanage", "os-snapshot-unmanage", "Release of snapshots without deleting their data."},
		{"TypesExtraSpecs", "os-types-extra-specs", "Extra specs of volume types."},
		{"TypesManage", "os-types-manage", "Changes to volume types."},
		{"UsedLimits", "os-used-limits", "Usage in the response of limits."},
		{"VolumeActions", "os-volume-actions", "Attaching, extending and retyping volumes."},
		{"VolumeHostAttribute", "os-vol-host-attr", "The host of a volume."},
		{"VolumeImageMetadata", "os-vol-image-meta", "The image metadata of a volume."},
		{"VolumeManage", "os-volume-manage", "Adoption of existing volumes."},
		{"VolumeMigStatusAttribute", "os-vol-mig-status-attr", "The migration status of a volume."},
		{"VolumeTenantAttribute", "os-vol-tenant-attr", "The project of a volume."},
		{"VolumeTransfer", "os-volume-transfer", "Transfers of volumes between projects."},
		{"VolumeTypeAccess", "os-volume-type-access", "The projects of private volume types."},
		{"VolumeUnmanage", "os-volume-unmanage", "Release of volumes without deleting their data."},
	} {
		views = append(views, extensionView{Name: e[0], Alias: e[1], Description: e[2], Updated: "2022-08-31T00:00:00+00:00"})
	}
	return views
}

func showExtension(r *rest.Request) (rest.Response, error) {
	for _, view := range extensionViews() {
		if view.Alias == r.Param("key") {
			return rest.OK("extension", view)
		}
	}
	return rest.Response{}, rest.NotFound("extension %.60q: does not exist", r.Param("key"))
}

// listResourceFilters returns the query parameters by which members can filter each list.
func listResourceFilters(r *rest.Request) (rest.Response, error) {
	filters := map[string][]string{
		"attachment":     {"volume_id", "status", "instance_id", "attach_status"},
		"backup":         {"name", "status", "volume_id"},
		"group":          {"name"},
		"group_snapshot": {"name", "status", "group_id"},
		"message":        {"resource_uuid", "resource_type", "event_id", "request_id", "message_level"},
		"pool":           {"name", "volume_type"},
		"snapshot":       {"name", "status", "volume_id", "metadata"},
		"volume":         {"name", "status", "metadata", "bootable", "availability_zone", "group_id", "size", "created_at", "updated_at"},
		"volume_type":    {"is_public", "extra_specs"},
	}
	var views []rest.Object
	for _, name := range slices.Sorted(maps.Keys(filters)) {
		if want := r.Query.Get("resource"); want == "" || want == name {
			views = append(views, rest.Object{"resource": name, "filters": filters[name]})
		}
	}
	return rest.OK("resource_filters", views)
}

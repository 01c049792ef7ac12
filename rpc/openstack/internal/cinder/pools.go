package cinder

import (
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strconv"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/resource"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/rest"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// poolRoutes returns the routes that describe where volumes can be placed.
func poolRoutes() []rest.Route {
	return []rest.Route{
		{Pattern: "GET /scheduler-stats/get_pools", Admin: true, Handle: listPools},
		{Pattern: "GET /capabilities/{host}", Admin: true, Handle: showCapabilities},
		{Pattern: "GET /os-hosts", Admin: true, Handle: listHosts},
		{Pattern: "GET /os-hosts/{host}", Admin: true, Handle: showHost},
		{Pattern: "GET /os-availability-zone", Handle: listZones},
	}
}

func listPools(r *rest.Request) (rest.Response, error) {
	detail, err := r.QueryBool("detail")
	if err != nil {
		return rest.Response{}, err
	}
	var specs map[string]string
	if name := r.Query.Get("volume_type"); name != "" && r.Version >= 35 {
		t, err := resource.FindType(r, cairn.FormatBlock, name)
		if err != nil {
			return rest.Response{}, err
		}
		specs = resource.ExtraSpecs(t)
	}
	backends, err := resource.ListSchedulableBackends(r, cairn.FormatBlock)
	if err != nil {
		return rest.Response{}, err
	}
	var views []rest.Object
	for _, b := range backends {
		p := b.Pool
		name, capabilities := resource.Host(p.GetNode(), resource.PoolName(p)), resource.PoolCapabilities(p, cairn.FormatBlock)
		if !resource.MatchesSpecs(capabilities, specs) || r.Version >= 28 && !poolMatchesQuery(r, name, capabilities) {
			continue
		}
		view := rest.Object{"name": name}
		if detail {
			view["capabilities"] = capabilities
		}
		views = append(views, view)
	}
	return rest.OK("pools", views)
}

// poolMatchesQuery reports whether the pool has the name and the capabilities in the query.
func poolMatchesQuery(r *rest.Request, name string, capabilities map[string]any) bool {
	for key := range r.Query {
		want := r.Query.Get(key)
		switch key {
		case "detail", "volume_type":
		case "name":
			if want != name {
				return false
			}
		default:
			if _, ok := capabilities[key]; !ok || !resource.MatchesSpecs(capabilities, map[string]string{key: want}) {
				return false
			}
		}
	}
	return true
}

// findBackend returns the back end that the path names, with or without its pool.
func findBackend(r *rest.Request, host string) (resource.Service, error) {
	if node, pool, ok := resource.ParseHost(host); ok {
		host = resource.Backend(node, pool)
	}
	return resource.FindService(r, cairn.FormatBlock, host, "cinder-volume")
}

func showCapabilities(r *rest.Request) (rest.Response, error) {
	pools, err := resource.ListPools(r, cairn.FormatBlock)
	if err != nil {
		return rest.Response{}, err
	}
	// Like Cinder, accept a node for its first back end.
	host := r.Param("host")
	if at := slices.IndexFunc(pools, func(p *pb.Pool) bool { return p.GetNode() == host }); at >= 0 {
		host = resource.Backend(host, resource.PoolName(pools[at]))
	}
	s, err := findBackend(r, host)
	if err != nil {
		return rest.Response{}, err
	}
	property := func(title, description string) rest.Object {
		return rest.Object{"title": title, "description": description, "type": "boolean"}
	}
	view := rest.Object{
		"namespace": "OS::Storage::Capabilities::" + s.Host, "pool_name": resource.PoolName(s.Pool), "display_name": s.Pool.GetName(),
		"description": fmt.Sprintf("A pool with the driver %s.", s.Pool.GetDriver()), "visibility": nil, "replication_targets": []any{},
		"properties": rest.Object{
			"replication_enabled": property("Replication", "Whether volumes have standby replicas on other nodes."),
			"multiattach":         property("Multiple attachments", "Whether several hosts can attach a volume."),
		},
	}
	capabilities := resource.PoolCapabilities(s.Pool, cairn.FormatBlock)
	for _, key := range []string{"vendor_name", "volume_backend_name", "driver_version", "storage_protocol"} {
		view[key] = capabilities[key]
	}
	return rest.Response{Status: http.StatusOK, Body: view}, nil
}

func listHosts(r *rest.Request) (rest.Response, error) {
	services, err := resource.ListServices(r, cairn.FormatBlock)
	if err != nil {
		return rest.Response{}, err
	}
	var views []rest.Object
	for _, s := range services {
		v, status := s.View(), "available"
		if zone := r.Query.Get("zone"); s.IsDisabled() || zone != "" && zone != v.Zone {
			continue
		}
		if !s.IsUp() {
			status = "unavailable"
		}
		views = append(views, rest.Object{
			"host_name": v.Host, "service": v.Binary, "zone": v.Zone, "service-status": status, "service-state": v.Status, "last-update": v.UpdatedAt,
		})
	}
	return rest.OK("hosts", views)
}

// showHost sums up the volumes whose active replica is on a back end, and their snapshots.
func showHost(r *rest.Request) (rest.Response, error) {
	const total = "(total)" // sorts before all projects
	s, err := findBackend(r, r.Param("host"))
	if err != nil {
		return rest.Response{}, err
	}
	volumes, err := resource.ListShares(r, &pb.ListSharesRequest{Project: rest.AllProjects, Format: string(cairn.FormatBlock)})
	if err != nil {
		return rest.Response{}, err
	}
	snapshots, err := resource.ListSnapshots(r, cairn.FormatBlock, &pb.ListSnapshotsRequest{Project: rest.AllProjects})
	if err != nil {
		return rest.Response{}, err
	}
	sums, isOnHost := map[string]cairn.Limits{total: {}}, map[string]bool{}
	add := func(project string, more cairn.Limits) {
		for _, key := range []string{total, project} {
			l := sums[key]
			sums[key] = cairn.Limits{Shares: l.Shares + more.Shares, Bytes: l.Bytes + more.Bytes, Snapshots: l.Snapshots + more.Snapshots, SnapshotBytes: l.SnapshotBytes + more.SnapshotBytes}
		}
	}
	isActiveOnHost := func(replica *pb.Replica) bool {
		return replica.GetState() == string(cairn.RoleActive) && resource.Backend(replica.GetNode(), replica.GetPool()) == s.Host
	}
	for _, v := range volumes {
		if slices.ContainsFunc(v.GetReplicas(), isActiveOnHost) {
			isOnHost[v.GetId()] = true
			add(v.GetProject(), cairn.Limits{Shares: 1, Bytes: v.GetSize()})
		}
	}
	for _, snapshot := range snapshots {
		if isOnHost[snapshot.GetShare()] {
			add(snapshot.GetProject(), cairn.Limits{Snapshots: 1, SnapshotBytes: snapshot.GetSize()})
		}
	}
	text := func(n int64) string { return strconv.FormatInt(n, 10) }
	var views []rest.Object
	for _, project := range slices.Sorted(maps.Keys(sums)) {
		l := sums[project]
		views = append(views, rest.Object{"resource": rest.Object{
			"host": s.Host, "project": project, "volume_count": text(l.Shares), "total_volume_gb": text(resource.GiB(l.Bytes)),
			"snapshot_count": text(l.Snapshots), "total_snapshot_gb": text(resource.GiB(l.SnapshotBytes)),
		}})
	}
	return rest.OK("host", views)
}

func listZones(r *rest.Request) (rest.Response, error) {
	zones, err := resource.ListZones(r)
	if err != nil {
		return rest.Response{}, err
	}
	var views []rest.Object
	for _, zone := range zones {
		views = append(views, rest.Object{"zoneName": zone.GetName(), "zoneState": rest.Object{"available": zone.GetAvailable()}})
	}
	return rest.OK("availabilityZoneInfo", views)
}

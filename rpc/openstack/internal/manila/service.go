// Package manila translates OpenStack's Shared File Systems API, version 2, to Cairn's API.
package manila

import (
	"slices"

	"github.com/cairn-storage/cairn/rpc/openstack/internal/rest"
)

// Path is the service's path on the HTTP port.
const Path = "/share"

// New returns the service.
func New(host rest.Host) *rest.Service {
	const header = "X-OpenStack-Manila-API-Version"
	roots := []rest.Root{
		{Path: "/v1", Versions: rest.Microversions{Major: 1, Header: header, Fixed: true}}, // the same API as 2.0
		{Path: "/v2", Versions: rest.Microversions{Major: 2, Max: 73, Header: header, ServiceType: "shared-file-system"}},
	}
	return &rest.Service{
		Path: Path, Roots: roots, Discovery: rest.Discovery("share", "2015-08-27T11:33:21Z", roots),
		ProjectInPath: true, ErrorBody: rest.FaultBody, Host: host,
		Routes: slices.Concat[[]rest.Route](
			nil,
			backendRoutes(),
			poolRoutes(),
			quotaRoutes(),
			networkRoutes(),
			securityServiceRoutes(),
			serverRoutes(),
			typeRoutes(),
			shareRoutes(),
			groupTypeRoutes(),
			groupRoutes(),
			groupSnapshotRoutes(),
			snapshotRoutes(),
			snapshotInstanceRoutes(),
			ruleRoutes(),
			replicaRoutes(),
		),
	}
}

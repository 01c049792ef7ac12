// Package cinder translates OpenStack's Block Storage API, version 3, to Cairn's API.
package cinder

import (
	"slices"

	"github.com/cairn-storage/cairn/rpc/openstack/internal/rest"
)

// Path is the service's path on the HTTP port.
const Path = "/volume"

// New returns the service.
func New(host rest.Host, cloud *Cloud) *rest.Service {
	roots := []rest.Root{
		{Path: "/v3", Versions: rest.Microversions{Major: 3, Max: 70, ServiceType: "volume"}},
	}
	return &rest.Service{
		Path: Path, Roots: roots, Discovery: rest.Discovery("volume", "2022-08-31T00:00:00Z", roots),
		ProjectInPath: true, HasStrictSlash: true, ErrorBody: rest.FaultBody, Host: host,
		Routes: slices.Concat(
			volumeRoutes(cloud),
			volumeActionRoutes(cloud),
			attachActionRoutes(cloud),
			attachmentRoutes(cloud),
			snapshotRoutes(),
			transferRoutes(),
			manageRoutes(),
			messageRoutes(),
			backendRoutes(),
			poolRoutes(),
			extensionRoutes(),
			quotaRoutes(),
			typeRoutes(),
			qosRoutes(),
			encryptionRoutes(),
			groupTypeRoutes(),
			groupRoutes(),
			groupSnapshotRoutes(),
			backupRoutes(cloud),
		),
	}
}

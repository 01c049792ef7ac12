// Package plugin contains what the controller and the node plugin of the CSI driver share: names,
// the gRPC server, and the connection to the cluster.
package plugin

import (
	"context"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/protobuf/types/known/wrapperspb"
)

// Name identifies the driver in Kubernetes.
const Name = "csi.cairn-storage.github.io"

// Topology keys. Every node reports NodeKey, because the provisioner needs at least one key.
const (
	ZoneKey = "topology.kubernetes.io/zone"
	NodeKey = Name + "/node"
)

// StateKey is the metadata key that marks a volume or share that no pod has used yet. The node
// plugin formats only volumes that have it, and removes it before the first mount.
const StateKey = "csi:state"

// The values of StateKey.
const (
	StateNew        = "new"
	StateFormatting = "formatting" // An interrupted mkfs may have written to the volume.
	// StateRestored marks a copy of a file system. Its journal must be replayed, so its first reader
	// gets it writable.
	StateRestored = "restored"
)

// Readers is the consumer of read-only attachments, which lets them share a volume of any type.
const Readers = "csi-readers"

// MinExt4Size is the size below which mke2fs may create no journal.
const MinExt4Size = 16 << 20

type identity struct {
	csi.UnimplementedIdentityServer
	version string
}

func (i identity) GetPluginInfo(context.Context, *csi.GetPluginInfoRequest) (*csi.GetPluginInfoResponse, error) {
	return &csi.GetPluginInfoResponse{Name: Name, VendorVersion: i.version}, nil
}

func (identity) GetPluginCapabilities(context.Context, *csi.GetPluginCapabilitiesRequest) (*csi.GetPluginCapabilitiesResponse, error) {
	all := []*csi.PluginCapability{{Type: &csi.PluginCapability_VolumeExpansion_{
		VolumeExpansion: &csi.PluginCapability_VolumeExpansion{Type: csi.PluginCapability_VolumeExpansion_ONLINE},
	}}}
	for _, service := range []csi.PluginCapability_Service_Type{
		csi.PluginCapability_Service_CONTROLLER_SERVICE,
		csi.PluginCapability_Service_GROUP_CONTROLLER_SERVICE,
		csi.PluginCapability_Service_VOLUME_ACCESSIBILITY_CONSTRAINTS,
	} {
		all = append(all, &csi.PluginCapability{Type: &csi.PluginCapability_Service_{Service: &csi.PluginCapability_Service{Type: service}}})
	}
	return &csi.GetPluginCapabilitiesResponse{Capabilities: all}, nil
}

// Probe does not query the cluster: a restart of the plugin would not end an outage.
func (identity) Probe(context.Context, *csi.ProbeRequest) (*csi.ProbeResponse, error) {
	return &csi.ProbeResponse{Ready: wrapperspb.Bool(true)}, nil
}

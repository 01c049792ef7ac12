package controller

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/csi/internal/plugin"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// CreateVolume implements csi.ControllerServer.
func (s *Service) CreateVolume(ctx context.Context, req *csi.CreateVolumeRequest) (*csi.CreateVolumeResponse, error) {
	c, err := parseClass(req.GetParameters(), req.GetMutableParameters())
	if err := cmp.Or(plugin.Require("name", req.GetName()), requireCapabilities(req.GetVolumeCapabilities()), err); err != nil {
		return nil, err
	}
	if err := s.checkCapabilities(ctx, req.GetVolumeCapabilities(), c.protocol, c.typeName); err != nil {
		return nil, err
	}
	zones, err := s.allowedZones(ctx, req.GetAccessibilityRequirements())
	if err != nil {
		return nil, err
	}
	share, task, err := s.findOrCreate(ctx, req, c, zones)
	if err != nil {
		return nil, err
	}
	if err = s.waitFor(ctx, task); err == nil {
		share, err = s.awaitVolume(ctx, share.GetId(), "the creation", func(share *pb.Share) bool { return share.GetStatus() == string(cairn.StatusAvailable) })
	}
	if err != nil {
		// The volume exists. After any other code the provisioner would forget it with its claim.
		return nil, status.Errorf(codes.Unavailable, "volume %s is not ready: %v", toName(req.GetName()), err)
	}
	volume := &csi.Volume{VolumeId: share.GetId(), CapacityBytes: share.GetSize(), VolumeContext: c.context, ContentSource: req.GetVolumeContentSource()}
	for _, zone := range zones {
		volume.AccessibleTopology = append(volume.AccessibleTopology, &csi.Topology{Segments: map[string]string{plugin.ZoneKey: zone}})
	}
	return &csi.CreateVolumeResponse{Volume: volume}, nil
}

func requireCapabilities(capabilities []*csi.VolumeCapability) error {
	if len(capabilities) == 0 {
		return fmt.Errorf("volume capabilities: are missing: %w", cairn.ErrInvalid)
	}
	return nil
}

func sourceID(source *csi.VolumeContentSource) string {
	return cmp.Or(source.GetSnapshot().GetSnapshotId(), source.GetVolume().GetVolumeId())
}

// findOrCreate looks for the name first, because the source of an existing clone may be gone.
func (s *Service) findOrCreate(ctx context.Context, req *csi.CreateVolumeRequest, c class, zones []string) (*pb.Share, *pb.Task, error) {
	name, kind := toName(req.GetName()), cairn.KindShare
	if c.isVolume() {
		kind = cairn.KindVolume
	}
	plugin.Step(ctx, "creating %s/%s", kind, name)
	found, err := s.Cluster.API().Shares().GetShare(ctx, &pb.GetShareRequest{Share: string(kind) + "/" + name})
	switch share := found.GetShare(); {
	case errors.Is(err, cairn.ErrNotFound):
	case err != nil:
		return nil, nil, err
	case plugin.IsDeleted(share):
		return nil, nil, fmt.Errorf("%s/%s: is still being deleted: %w", kind, name, cairn.ErrBusy)
	case !isInRange(share.GetSize(), req.GetCapacityRange()), share.GetProtocol() != string(c.protocol),
		share.GetMetadata()[sourceKey] != sourceID(req.GetVolumeContentSource()):
		return nil, nil, fmt.Errorf("%s/%s: %w with another size, protocol or source", kind, name, cairn.ErrExists)
	default:
		return share, nil, nil
	}
	request, err := s.newCreateRequest(ctx, req, c)
	if err != nil {
		return nil, nil, err
	}
	preferred, err := s.preferredZone(ctx, req, c, zones)
	if err != nil {
		return nil, nil, err
	}
	request.Zone = cmp.Or(c.zone, preferred)
	created, err := s.Cluster.API().Shares().CreateShare(ctx, request)
	if cause, _ := cairn.CauseOf(err); cause == cairn.CauseNoPoolFits && request.GetZone() != c.zone {
		request.Zone = "" // Nodes reach the pools of every zone.
		created, err = s.Cluster.API().Shares().CreateShare(ctx, request)
	}
	if errors.Is(err, cairn.ErrInvalid) && !c.isVolume() && request.GetSize() < cairn.MinVolumeShareSize {
		// The cluster may have to put the share on a volume, which has a minimum size.
		if request.Size, _ = chooseSize(req.GetCapacityRange(), cairn.MinVolumeShareSize); request.GetSize() > 0 {
			created, err = s.Cluster.API().Shares().CreateShare(ctx, request)
		}
	}
	return created.GetShare(), created.GetTask(), err
}

func (s *Service) newCreateRequest(ctx context.Context, req *csi.CreateVolumeRequest, c class) (*pb.CreateShareRequest, error) {
	source := req.GetVolumeContentSource()
	request := &pb.CreateShareRequest{
		Name: toName(req.GetName()), Type: c.typeName, Replicas: c.replicas, Protocol: string(c.protocol), Format: string(c.protocol.Traits().Format),
		SourceSnapshot: source.GetSnapshot().GetSnapshotId(), SourceShare: source.GetVolume().GetVolumeId(), Metadata: map[string]string{},
	}
	minimum, origin, isNew, err := s.inspectSource(ctx, source)
	if err != nil {
		return nil, err
	}
	if c.typeName == cairn.DefaultType && origin.GetType() == cairn.LocalShareType {
		request.Type = origin.GetType() // Release 0.4.0 has chosen it in place of the default type.
	}
	if !c.isVolume() {
		specs, err := s.typeSpecs(ctx, c.typeName)
		if err != nil {
			return nil, err
		}
		if isSynchronous(specs) {
			minimum = max(minimum, cairn.MinVolumeShareSize)
		}
	}
	for _, capability := range req.GetVolumeCapabilities() {
		access, _ := plugin.ParseAccess(capability) // CreateVolume has checked it.
		if c.isVolume() && !access.IsBlock && !isNew && source != nil {
			request.Metadata[plugin.StateKey] = plugin.StateRestored
		}
		switch {
		case access.IsBlock:
			isNew = false // It never gets a file system.
		case !c.isVolume(), access.IsReader() && !isNew:
		case access.FileSystem == plugin.XFS:
			minimum = max(minimum, minXFSSize)
		default:
			minimum = max(minimum, plugin.MinExt4Size)
		}
	}
	if isNew && (c.isVolume() || len(c.context) > 0) {
		request.Metadata[plugin.StateKey] = plugin.StateNew
	}
	for key, value := range map[string]string{
		claimKey: req.GetParameters()[kubernetesPrefix+"pvc/name"], namespaceKey: req.GetParameters()[kubernetesPrefix+"pvc/namespace"], sourceKey: sourceID(source),
	} {
		if value != "" {
			request.Metadata[key] = value
		}
	}
	request.Size, err = chooseSize(req.GetCapacityRange(), minimum)
	return request, err
}

// inspectSource returns the size of a new volume's source, the volume that the source belongs to,
// and whether the source is still unused.
func (s *Service) inspectSource(ctx context.Context, source *csi.VolumeContentSource) (size int64, _ *pb.Share, isNew bool, err error) {
	switch {
	case source == nil:
		return 0, nil, true, nil
	case source.GetSnapshot() == nil:
		volume, err := s.Cluster.Volume(ctx, source.GetVolume().GetVolumeId())
		return volume.GetSize(), volume, isUnused(volume.GetMetadata()), err
	}
	snapshot, err := s.findSnapshot(ctx, source.GetSnapshot().GetSnapshotId())
	if err != nil {
		return 0, nil, false, err
	}
	origin, err := s.Cluster.API().Shares().GetShare(ctx, &pb.GetShareRequest{Share: snapshot.GetShare()})
	return snapshot.GetSize(), origin.GetShare(), isUnused(snapshot.GetMetadata()) || isUnused(origin.GetShare().GetMetadata()), err
}

func isUnused(metadata map[string]string) bool { return metadata[plugin.StateKey] == plugin.StateNew }

// allowedZones returns the zones to which a class restricts its pods, or nil if it allows all.
// Listing all zones would keep the volume's pods out of zones that are added later.
func (s *Service) allowedZones(ctx context.Context, requirement *csi.TopologyRequirement) (zones []string, err error) {
	for _, topology := range requirement.GetRequisite() {
		zones = append(zones, topology.GetSegments()[plugin.ZoneKey])
	}
	if len(zones) == 0 || slices.Contains(zones, "") {
		return nil, nil
	}
	nodes, err := s.Cluster.Nodes(ctx)
	for _, node := range nodes {
		if node.Zone != "" && !slices.Contains(zones, node.Zone) {
			slices.Sort(zones)
			return slices.Compact(zones), nil
		}
	}
	return nil, err
}

// preferredZone returns the pod's zone, unless the volume has several replicas that should survive
// the loss of that zone.
func (s *Service) preferredZone(ctx context.Context, req *csi.CreateVolumeRequest, c class, allowed []string) (string, error) {
	if req.GetVolumeContentSource() != nil { // A clone is fastest in its source's pool.
		return "", nil
	}
	if len(allowed) == 1 {
		return allowed[0], nil
	}
	preferred := req.GetAccessibilityRequirements().GetPreferred()
	if len(preferred) == 0 || preferred[0].GetSegments()[plugin.ZoneKey] == "" || c.replicas > 1 {
		return "", nil
	}
	specs, err := s.typeSpecs(ctx, c.typeName)
	hasStandbys := c.replicas == 0 && cmp.Or(specs[cairn.SpecDefaultReplicas], "1") != "1"
	isLocalVolume := c.isVolume() && specs[cairn.SpecDefaultReplicas] == "1" && specs[cairn.SpecMinCopies] == "1"
	if err != nil || isSynchronous(specs) && !isLocalVolume || hasStandbys {
		return "", err
	}
	return preferred[0].GetSegments()[plugin.ZoneKey], nil
}

// ValidateVolumeCapabilities implements csi.ControllerServer.
func (s *Service) ValidateVolumeCapabilities(ctx context.Context, req *csi.ValidateVolumeCapabilitiesRequest) (*csi.ValidateVolumeCapabilitiesResponse, error) {
	if err := requireCapabilities(req.GetVolumeCapabilities()); err != nil {
		return nil, err
	}
	share, err := s.Cluster.Volume(ctx, req.GetVolumeId())
	if err != nil {
		return nil, err
	}
	switch err := s.checkCapabilities(ctx, req.GetVolumeCapabilities(), cairn.Protocol(share.GetProtocol()), share.GetType()); {
	case errors.Is(err, cairn.ErrInvalid):
		return &csi.ValidateVolumeCapabilitiesResponse{Message: err.Error()}, nil
	case err != nil:
		return nil, err
	}
	return &csi.ValidateVolumeCapabilitiesResponse{
		Confirmed: &csi.ValidateVolumeCapabilitiesResponse_Confirmed{VolumeCapabilities: req.GetVolumeCapabilities()},
	}, nil
}

package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"github.com/moby/sys/mountinfo"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/csi/internal/plugin"
)

// findMount returns the mount at which a request says that a volume is staged or published.
func findMount(volume, path string) (*mountinfo.Info, error) {
	if err := cmp.Or(plugin.Require("volume ID", volume), plugin.Require("volume path", path)); err != nil {
		return nil, err
	}
	m, err := mountAt(path)
	if err == nil && (m == nil || !plugin.IsID(volume)) {
		return nil, fmt.Errorf("volume %.60q at %.200q: %w", volume, path, cairn.ErrNotFound)
	}
	return m, err
}

// NodeGetVolumeStats implements csi.NodeServer.
func (s *Service) NodeGetVolumeStats(ctx context.Context, req *csi.NodeGetVolumeStatsRequest) (*csi.NodeGetVolumeStatsResponse, error) {
	m, err := findMount(req.GetVolumeId(), req.GetVolumePath())
	if err != nil {
		return nil, err
	}
	if isDeviceNode(m) {
		device, err := s.findDevice(ctx, req.GetVolumeId())
		return &csi.NodeGetVolumeStatsResponse{Usage: []*csi.VolumeUsage{{Unit: csi.VolumeUsage_BYTES, Total: device.size}}}, err
	}
	stats, err := s.statfs(ctx, m)
	bytes := func(blocks uint64) int64 { return int64(blocks) * stats.Bsize }
	return &csi.NodeGetVolumeStatsResponse{Usage: []*csi.VolumeUsage{
		{Unit: csi.VolumeUsage_BYTES, Total: bytes(stats.Blocks), Available: bytes(stats.Bavail), Used: bytes(stats.Blocks - stats.Bfree)},
		{Unit: csi.VolumeUsage_INODES, Total: int64(stats.Files), Available: int64(stats.Ffree), Used: int64(stats.Files - stats.Ffree)},
	}}, err
}

// NodeGetVolumeHealth implements csi.NodeServer.
func (s *Service) NodeGetVolumeHealth(ctx context.Context, req *csi.NodeGetVolumeHealthRequest) (*csi.NodeGetVolumeHealthResponse, error) {
	health := &csi.VolumeHealth{VolumeId: req.GetVolumeId()}
	path := cmp.Or(req.GetVolumePublishPath(), req.GetStagingTargetPath())
	if path == "" { // The volume is not mounted, so this node knows nothing about it.
		_, err := s.Cluster.Volume(ctx, req.GetVolumeId())
		return &csi.NodeGetVolumeHealthResponse{VolumeHealth: health}, err
	}
	m, err := findMount(req.GetVolumeId(), path)
	if err != nil {
		return nil, err
	}
	if err := s.checkMount(ctx, req.GetVolumeId(), m); err != nil {
		entry := &csi.VolumeHealth_VolumeHealthEntry{Status: csi.VolumeHealthErrorType_INACCESSIBLE, Reason: "ServerNotResponding", Message: err.Error()}
		if !errors.Is(err, cairn.ErrTimeout) {
			entry.Reason, entry.Message = "MountFailed", err.Error()+"; delete the pods that use the volume"
		}
		health.HealthStatuses = append(health.HealthStatuses, entry)
	}
	return &csi.NodeGetVolumeHealthResponse{VolumeHealth: health}, nil
}

// NodeExpandVolume implements csi.NodeServer.
func (s *Service) NodeExpandVolume(ctx context.Context, req *csi.NodeExpandVolumeRequest) (*csi.NodeExpandVolumeResponse, error) {
	m, err := findMount(req.GetVolumeId(), req.GetVolumePath())
	if err != nil {
		return nil, err
	}
	share, err := s.Cluster.Volume(ctx, req.GetVolumeId())
	if err != nil {
		return nil, err
	}
	response := &csi.NodeExpandVolumeResponse{CapacityBytes: share.GetSize()}
	if required := req.GetCapacityRange().GetRequiredBytes(); required > share.GetSize() {
		return nil, fmt.Errorf("volume %s: has %s, and must first be extended to %s: %w",
			share.GetName(), cairn.FormatSize(share.GetSize()), cairn.FormatSize(required), cairn.ErrPrecondition)
	}
	if isShare(m) {
		return response, nil
	}
	if err := s.checkMount(ctx, share.GetId(), m); err != nil {
		return nil, err
	}
	device, err := s.growDevice(ctx, share.GetId(), share.GetSize()/4096*4096) // A device has whole sectors.
	if err != nil || isDeviceNode(m) || hasOption(m.VFSOptions, "ro") {
		return response, err
	}
	// The pod's own mount may be read-only.
	return response, growFileSystem(ctx, m.FSType, device.path, cmp.Or(req.GetStagingTargetPath(), m.Mountpoint))
}

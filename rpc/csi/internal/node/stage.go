package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"strings"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"github.com/moby/sys/mountinfo"
	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/attach"
	"github.com/cairn-storage/cairn/rpc/csi/internal/plugin"
)

// stageRequest describes how a volume is staged.
type stageRequest struct {
	plugin.Access
	volume, path string
	owner        plugin.Owner
}

// stagingRequest is the part that the requests to stage and to publish have in common.
type stagingRequest interface {
	GetVolumeId() string
	GetStagingTargetPath() string
	GetVolumeCapability() *csi.VolumeCapability
	GetVolumeContext() map[string]string
}

func parseStageRequest(req stagingRequest) (stageRequest, error) {
	access, accessErr := plugin.ParseAccess(req.GetVolumeCapability())
	owner, ownerErr := plugin.ParseOwner(req.GetVolumeContext())
	r := stageRequest{access, req.GetVolumeId(), req.GetStagingTargetPath(), owner}
	return r, cmp.Or(plugin.Require("volume ID", r.volume), checkPath("staging target path", r.path), accessErr, ownerErr)
}

// NodeStageVolume implements csi.NodeServer.
func (s *Service) NodeStageVolume(ctx context.Context, req *csi.NodeStageVolumeRequest) (*csi.NodeStageVolumeResponse, error) {
	r, err := parseStageRequest(req)
	if err != nil {
		return nil, err
	}
	_, err = s.stage(ctx, r)
	return &csi.NodeStageVolumeResponse{}, err
}

// stage makes a volume usable on this node, and returns the path to bind into pods. It replaces a
// mount or device that has failed, but not one whose server is only slow.
func (s *Service) stage(ctx context.Context, r stageRequest) (source string, err error) {
	if source, err = s.checkStaged(ctx, r); err == nil || errors.Is(err, cairn.ErrTimeout) {
		return source, err
	}
	failure := err
	share, err := s.Cluster.Volume(ctx, r.volume)
	if err != nil {
		return "", err
	}
	if err := r.Check(cairn.Protocol(share.GetProtocol())); err != nil {
		return "", err
	}
	if err := unmountAll(ctx, r.path, func(m *mountinfo.Info) error {
		s.Log.Warn("replacing a mount that has failed", "volume", r.volume, "error", failure)
		return s.unmountStaged(ctx, m)
	}); err != nil {
		return "", err
	}
	if err := os.MkdirAll(r.path, 0o750); err != nil {
		return "", err
	}
	if !plugin.IsVolume(share) {
		return r.path, s.mountShare(ctx, r, share)
	}
	device, err := s.connectDevice(ctx, share)
	if err != nil {
		return "", err
	}
	if err := checkNoHolder(device); err != nil {
		return "", err
	}
	if !r.IsBlock {
		return r.path, s.mountDevice(ctx, r, share, device)
	}
	if share.GetMetadata()[plugin.StateKey] != "" { // The pod may write anything.
		if err := s.setState(ctx, share, ""); err != nil {
			return "", err
		}
	}
	return s.checkStaged(ctx, r)
}

// checkStaged returns the path to bind into pods, if the volume is staged and works.
func (s *Service) checkStaged(ctx context.Context, r stageRequest) (source string, err error) {
	if !plugin.IsID(r.volume) {
		return "", cairn.ErrNotFound
	}
	if r.IsBlock {
		device, err := s.findDevice(ctx, r.volume)
		return device.path, err
	}
	m, err := mountAt(r.path)
	if m == nil {
		return "", cmp.Or(err, fmt.Errorf("%s: is not mounted", r.path))
	}
	return r.path, s.checkMount(ctx, r.volume, m)
}

// checkMount returns an error unless a mount belongs to a volume and works.
func (s *Service) checkMount(ctx context.Context, volume string, m *mountinfo.Info) error {
	isOurs := strings.HasSuffix(m.Source, "/"+volume)
	if !isShare(m) {
		device, err := s.findDevice(ctx, volume)
		if err != nil {
			return err
		}
		if isDeviceNode(m) {
			var node unix.Stat_t
			isOurs = unix.Stat(m.Mountpoint, &node) == nil && node.Rdev == device.number
		} else {
			isOurs = unix.Mkdev(uint32(m.Major), uint32(m.Minor)) == device.number
		}
	}
	switch {
	case !isOurs:
		return fmt.Errorf("%s: is %s, and not volume %s", m.Mountpoint, m.Source, volume)
	// After an error, ext4 makes the file system read-only, but not its mounts.
	case hasOption(m.VFSOptions, "ro") && hasOption(m.Options, "rw"), hasOption(m.VFSOptions, "emergency_ro"), hasOption(m.VFSOptions, "shutdown"):
		return fmt.Errorf("%s: has become read-only after an error", m.Source)
	}
	_, err := s.statfs(ctx, m)
	return err
}

// NodeUnstageVolume implements csi.NodeServer. It does not need the cluster.
func (s *Service) NodeUnstageVolume(ctx context.Context, req *csi.NodeUnstageVolumeRequest) (*csi.NodeUnstageVolumeResponse, error) {
	if err := cmp.Or(plugin.Require("volume ID", req.GetVolumeId()), checkPath("staging target path", req.GetStagingTargetPath())); err != nil {
		return nil, err
	}
	err := unmountAll(ctx, req.GetStagingTargetPath(), func(m *mountinfo.Info) error { return s.unmountStaged(ctx, m) })
	if err == nil && plugin.IsID(req.GetVolumeId()) {
		plugin.Step(ctx, "flushing and removing the device")
		err = attach.Disconnect(ctx, req.GetVolumeId())
	}
	return &csi.NodeUnstageVolumeResponse{}, err
}

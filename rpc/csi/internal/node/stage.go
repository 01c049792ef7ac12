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
	"github.com/cairn-storage/cairn/internal/nvme/kernelhost"
	"github.com/cairn-storage/cairn/rpc/attach"
	"github.com/cairn-storage/cairn/rpc/csi/internal/plugin"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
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
	GetPublishContext() map[string]string
}

func parseStageRequest(req stagingRequest) (stageRequest, error) {
	access, accessErr := plugin.ParseAccess(req.GetVolumeCapability())
	attached := req.GetPublishContext()
	access.IsReadOnly = access.IsReadOnly && attached[plugin.WritableKey] == "" || attached[plugin.ReadOnlyKey] != ""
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
	attachment, err := s.findAttachment(ctx, share)
	if err == nil && r.IsReader() && attachment.GetLevel() == string(cairn.AccessRW) {
		attachment, err = s.prepareForReaders(ctx, r, share, attachment)
	}
	if err != nil {
		return "", err
	}
	device, err := s.connectDevice(ctx, attachment)
	if err != nil {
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

// prepareForReaders mounts a volume writable once, which replays its journal and grows it. It then
// replaces the attachment with a read-only one, so that other nodes can attach the volume too.
func (s *Service) prepareForReaders(ctx context.Context, r stageRequest, volume *pb.Share, writable *pb.Attachment) (*pb.Attachment, error) {
	device, err := s.connectDevice(ctx, writable)
	if err != nil {
		return nil, err
	}
	r.Access = plugin.Access{FileSystem: r.FileSystem}
	if err := s.mountDevice(ctx, r, volume, device); err != nil {
		return nil, err
	}
	if err := s.unstage(ctx, r.volume, r.path); err != nil {
		return nil, err
	}
	if err := s.setState(ctx, volume, ""); err != nil {
		return nil, err
	}
	plugin.Step(ctx, "attaching the volume read-only")
	ctx, cancel := context.WithTimeout(ctx, connectTimeout)
	defer cancel()
	api := s.Cluster.API()
	detached, err := api.Volumes().DetachVolume(ctx, &pb.DetachVolumeRequest{Volume: r.volume, Host: s.ID})
	if err == nil {
		_, err = api.WaitTask(ctx, detached.GetTask(), nil)
	}
	if err != nil {
		return nil, err
	}
	attached, err := api.Volumes().AttachVolume(ctx, &pb.AttachVolumeRequest{
		Volume: r.volume, Host: s.ID, Level: string(cairn.AccessRO), Initiator: writable.GetInitiator(), Consumer: plugin.Readers,
		Address: writable.GetAddress(), Paths: kernelhost.FollowedPaths,
	})
	if err == nil {
		_, err = api.WaitTask(ctx, attached.GetTask(), nil)
	}
	if err != nil {
		return nil, err
	}
	return s.findAttachment(ctx, volume)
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
	if r.IsReadOnly && !hasOption(m.Options, "ro") { // prepareForReaders was interrupted.
		return "", fmt.Errorf("%s: is writable", r.path)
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
	return &csi.NodeUnstageVolumeResponse{}, s.unstage(ctx, req.GetVolumeId(), req.GetStagingTargetPath())
}

func (s *Service) unstage(ctx context.Context, volume, path string) error {
	if err := unmountAll(ctx, path, func(m *mountinfo.Info) error { return s.unmountStaged(ctx, m) }); err != nil || !plugin.IsID(volume) {
		return err
	}
	if err := s.clearReadOnlyFlag(ctx, volume); err != nil {
		return err
	}
	plugin.Step(ctx, "flushing and removing the device")
	return attach.Disconnect(ctx, volume)
}

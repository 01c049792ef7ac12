package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"github.com/moby/sys/mountinfo"
	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/csi/internal/plugin"
)

// NodePublishVolume implements csi.NodeServer. It stages the volume again if necessary: after a
// reboot the kubelet may skip that, and the pod would get a directory of the node's own disk.
func (s *Service) NodePublishVolume(ctx context.Context, req *csi.NodePublishVolumeRequest) (*csi.NodePublishVolumeResponse, error) {
	r, err := parseStageRequest(req)
	target := req.GetTargetPath()
	if err := cmp.Or(checkPath("target path", target), err); err != nil {
		return nil, err
	}
	isReadOnly := req.GetReadonly() || r.IsReadOnly
	existing, err := mountAt(target)
	if err != nil {
		return nil, err
	}
	if existing != nil {
		switch err := s.checkMount(ctx, r.volume, existing); {
		case errors.Is(err, cairn.ErrTimeout):
			return nil, err
		case err == nil && (!isReadOnly || hasOption(existing.Options, "ro")):
			return &csi.NodePublishVolumeResponse{}, nil
		}
		// The mount has failed, or an interrupted call has not made it read-only.
		if err := unmountAll(ctx, target, unmountTarget); err != nil {
			return nil, err
		}
	}
	source, err := s.stage(ctx, r)
	if err != nil {
		return nil, err
	}
	if r.IsSinglePod {
		if err := checkUnpublished(r, source); err != nil {
			return nil, err
		}
	}
	if r.IsBlock {
		if err := s.setDeviceMode(ctx, r.volume, source, isReadOnly); err != nil {
			return nil, err
		}
	}
	if err := createTarget(target, r.IsBlock); err != nil {
		return nil, err
	}
	options := []string{"bind"}
	if isReadOnly {
		// Making a bind mount read-only resets these flags.
		options = append(options, "ro")
		options = append(options, slices.DeleteFunc([]string{"nosuid", "nodev", "noexec"}, func(flag string) bool { return !slices.Contains(r.MountFlags, flag) })...)
	}
	return &csi.NodePublishVolumeResponse{}, mountWith(ctx, source, target, "", options...)
}

// checkUnpublished returns an error if another pod has the volume.
func checkUnpublished(r stageRequest, source string) error {
	staged, err := mountAt(r.path)
	if err != nil {
		return err
	}
	others, err := mountinfo.GetMounts(func(m *mountinfo.Info) (skip, stop bool) {
		if r.IsBlock {
			return !publishesDevice(m, source), false
		}
		return staged == nil || m.Mountpoint == staged.Mountpoint || !isSameSource(m, staged), false
	})
	if len(others) > 0 {
		return fmt.Errorf("volume %s: is for a single pod, and is %w at %s", r.volume, cairn.ErrInUse, others[0].Mountpoint)
	}
	return err
}

func createTarget(path string, isFile bool) error {
	if !isFile {
		return os.MkdirAll(path, 0o750)
	}
	if err := os.MkdirAll(filepath.Dir(path), 0o750); err != nil {
		return err
	}
	file, err := os.OpenFile(path, os.O_CREATE|os.O_RDONLY, 0o600)
	if err != nil {
		return err
	}
	return file.Close()
}

// NodeUnpublishVolume implements csi.NodeServer. It needs neither the cluster nor a working mount.
func (*Service) NodeUnpublishVolume(ctx context.Context, req *csi.NodeUnpublishVolumeRequest) (*csi.NodeUnpublishVolumeResponse, error) {
	target := req.GetTargetPath()
	if err := cmp.Or(plugin.Require("volume ID", req.GetVolumeId()), checkPath("target path", target)); err != nil {
		return nil, err
	}
	if err := unmountAll(ctx, target, unmountTarget); err != nil {
		return nil, err
	}
	switch err := os.Remove(target); {
	case errors.Is(err, unix.ENOTEMPTY):
		return nil, fmt.Errorf("%s: contains files that are not on the volume; move them away: %w", target, cairn.ErrPrecondition)
	case err != nil && !errors.Is(err, fs.ErrNotExist):
		return nil, err
	}
	return &csi.NodeUnpublishVolumeResponse{}, nil
}

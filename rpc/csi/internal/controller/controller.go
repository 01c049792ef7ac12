// Package controller implements the controller and group controller services of the CSI driver. It
// has no state of its own.
package controller

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/container-storage-interface/spec/lib/go/csi"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/csi/internal/plugin"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// Metadata keys.
const (
	claimKey     = "csi:claim"
	namespaceKey = "csi:namespace"
	sourceKey    = "csi:source" // of a clone: the ID of its snapshot or volume
	nodeKey      = "csi:node"   // of an access rule: the node that it admits
	purposeKey   = "csi:purpose"
)

// Service implements csi.ControllerServer and csi.GroupControllerServer.
type Service struct {
	csi.UnimplementedControllerServer
	csi.UnimplementedGroupControllerServer
	Cluster *plugin.Cluster
	Log     *slog.Logger
	// CheckCanPublish, if it is not nil, can keep a node from getting access to a volume.
	CheckCanPublish func(ctx context.Context, volume, node string) error
}

// ControllerGetCapabilities implements csi.ControllerServer.
func (*Service) ControllerGetCapabilities(context.Context, *csi.ControllerGetCapabilitiesRequest) (*csi.ControllerGetCapabilitiesResponse, error) {
	response := &csi.ControllerGetCapabilitiesResponse{}
	for _, rpc := range []csi.ControllerServiceCapability_RPC_Type{
		csi.ControllerServiceCapability_RPC_CREATE_DELETE_VOLUME,
		csi.ControllerServiceCapability_RPC_CLONE_VOLUME,
		csi.ControllerServiceCapability_RPC_EXPAND_VOLUME,
		csi.ControllerServiceCapability_RPC_MODIFY_VOLUME,
		csi.ControllerServiceCapability_RPC_PUBLISH_UNPUBLISH_VOLUME,
		csi.ControllerServiceCapability_RPC_PUBLISH_READONLY,
		csi.ControllerServiceCapability_RPC_SINGLE_NODE_MULTI_WRITER,
		csi.ControllerServiceCapability_RPC_GET_VOLUME,
		csi.ControllerServiceCapability_RPC_LIST_VOLUMES,
		csi.ControllerServiceCapability_RPC_LIST_VOLUMES_PUBLISHED_NODES,
		csi.ControllerServiceCapability_RPC_GET_VOLUME_HEALTH,
		csi.ControllerServiceCapability_RPC_LIST_VOLUME_HEALTH,
		csi.ControllerServiceCapability_RPC_GET_CAPACITY,
		csi.ControllerServiceCapability_RPC_CREATE_DELETE_SNAPSHOT,
		csi.ControllerServiceCapability_RPC_GET_SNAPSHOT,
		csi.ControllerServiceCapability_RPC_LIST_SNAPSHOTS,
	} {
		response.Capabilities = append(response.Capabilities, &csi.ControllerServiceCapability{
			Type: &csi.ControllerServiceCapability_Rpc{Rpc: &csi.ControllerServiceCapability_RPC{Type: rpc}},
		})
	}
	return response, nil
}

// toName returns the name in Cairn for a name that the caller chose. CSI allows any text.
func toName(name string) string {
	if cairn.CheckName("volume", name) == nil && !plugin.IsID(name) {
		return name
	}
	return fmt.Sprintf("csi-%x", sha256.Sum256([]byte(name)))
}

// waitFor waits for the task that a request has started. The task may be nil.
func (s *Service) waitFor(ctx context.Context, task *pb.Task) error {
	if task == nil {
		return nil
	}
	_, err := s.Cluster.API().WaitTask(ctx, task, func(task *pb.Task) {
		plugin.Step(ctx, "waiting for %s task %s%s", task.GetKind(), task.GetId(), describeFault(task.GetFault()))
	})
	return err
}

func describeFault(fault *pb.Fault) string {
	if fault == nil {
		return ""
	}
	return ", which reports: " + fault.GetMessage()
}

// poll calls isDone until it returns true or an error. A repeated call needs it to wait for work
// whose task only the first call knew.
func poll(ctx context.Context, isDone func() (bool, error)) error {
	for interval := 20 * time.Millisecond; ; interval = min(2*interval, time.Second) {
		if done, err := isDone(); done || err != nil {
			return err
		}
		select {
		case <-time.After(interval):
		case <-ctx.Done():
			return cairn.ErrTimeout
		}
	}
}

// awaitVolume returns a volume as soon as it meets a condition.
func (s *Service) awaitVolume(ctx context.Context, id, what string, isMet func(*pb.Share) bool) (share *pb.Share, err error) {
	err = poll(ctx, func() (bool, error) {
		if share, err = s.Cluster.Volume(ctx, id); err != nil {
			return false, err
		}
		plugin.Step(ctx, "waiting for %s of %s%s", what, share.GetName(), describeFault(share.GetFault()))
		return isMet(share), nil
	})
	return share, err
}

// ignoreNotFound is for removals, which have succeeded if the object does not exist.
func ignoreNotFound(err error) error {
	if errors.Is(err, cairn.ErrNotFound) {
		return nil
	}
	return err
}

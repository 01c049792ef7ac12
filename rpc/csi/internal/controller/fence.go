package controller

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/container-storage-interface/spec/lib/go/csi"

	"github.com/cairn-storage/cairn"
)

// CheckCanFence implements fencing.Storage.
func (s *Service) CheckCanFence(ctx context.Context, volume, node string) error {
	share, err := s.Cluster.Volume(ctx, volume)
	if errors.Is(err, cairn.ErrNotFound) {
		return fmt.Errorf("%v: %w", err, cairn.ErrNotSupported)
	}
	if err != nil || share.GetProtocol() != string(cairn.ProtocolNFS) {
		return err
	}
	// NFS knows a node only by its addresses, which an operator's rule may admit too.
	_, others, err := s.rulesByNode(ctx, share)
	if err != nil {
		return err
	}
	registered, err := s.Cluster.Nodes(ctx)
	if err != nil {
		return err
	}
	addresses := registered[node].Addresses
	for _, rule := range others {
		if clients, err := cairn.ParseClient(rule.GetWho()); err != nil || len(addresses) == 0 || slices.ContainsFunc(addresses, clients.Contains) {
			return fmt.Errorf("share %s: its rule for %s also admits the node; remove that rule: %w", share.GetName(), rule.GetWho(), cairn.ErrNotSupported)
		}
	}
	return nil
}

// Fence implements fencing.Storage.
func (s *Service) Fence(ctx context.Context, volume, node string) error {
	if _, err := s.ControllerUnpublishVolume(ctx, &csi.ControllerUnpublishVolumeRequest{VolumeId: volume, NodeId: node}); err != nil {
		return err
	}
	return s.CheckCanFence(ctx, volume, node)
}

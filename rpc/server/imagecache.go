package server

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster/placement"
	"github.com/cairn-storage/cairn/fsm"
)

// maxExtraUsage is how much fuller than the best pools those of a cached image may be. Beyond that
// the image is cached again elsewhere, so that its volumes do not all land in the same pools.
const maxExtraUsage = 0.1

type cachedImageKey struct{}

// WithCachedImage sets Principal.CachedImage for the in-process calls with the returned context.
func WithCachedImage(ctx context.Context, name string) context.Context {
	return context.WithValue(ctx, cachedImageKey{}, name)
}

// imageResolver finds the snapshot of a cached image, which the caller cannot see.
type imageResolver struct {
	placement.Resolver
	snapshot *cairn.Snapshot
}

// FindSnapshot implements placement.Resolver.
func (r imageResolver) FindSnapshot(*fsm.View, string) (*cairn.Snapshot, error) {
	return r.snapshot, nil
}

// planImageClone returns a command that creates the volume of plain as a clone of the caller's cached
// image. It returns cairn.ErrNotFound if caching the image could help.
func (s *Server) planImageClone(v *fsm.View, c *creation, plain *fsm.CreateShare) (fsm.Command, error) {
	switch t := v.FindTypeForCreation(plain.Share.Type); {
	case c.Exists:
		return nil, fmt.Errorf("volume %s: %w", c.Share.Name, cairn.ErrExists)
	case v.CommandVersion() < fsm.ImageCacheVersion, !t.Snapshots, !t.Clone,
		t.Specs[cairn.SpecClear] == cairn.ClearZero, // No data may outlive its volume.
		t.IsEncrypted(), // The volumes of all projects would have one key.
		c.Group != "",   // A clone would not join the pool of its group.
		len(plain.Replicas) > 1 && t.Replication != cairn.ReplicationSync: // A clone does not wait for standbys.
		return nil, fmt.Errorf("volume %s: cannot use the image cache: %w", c.Share.Name, cairn.ErrNotSupported)
	}
	for image := range v.InBin(cairn.ImageCacheProject) {
		if !image.IsCachedImage || image.Name != c.caller.cachedImage || image.Type != plain.Share.Type || image.Bin.Until <= s.nowNanos() {
			continue
		}
		snap := healthySnapshotOf(v, image)
		if snap == nil {
			continue
		}
		clone := c.Creation
		clone.Source, clone.Protocol, clone.Share.IsFromCachedImage = string(snap.ID), string(plain.Share.Protocol), true
		cmd, err := (&placement.Planner{Free: s.cfg.PoolFree}).Create(v, &clone, imageResolver{c, snap})
		if err != nil || clone.From != "" {
			continue // The volume does not fit into the pools of this copy.
		}
		if create, _ := unwrapCreateCommand(cmd); s.highestUsage(v, create.Replicas) <= s.highestUsage(v, plain.Replicas)+maxExtraUsage {
			create.Share.Bootable = true
			return cmd, nil
		}
	}
	return nil, fmt.Errorf("cached image %s: %w", c.caller.cachedImage, cairn.ErrNotFound)
}

// healthySnapshotOf returns the snapshot of a cached image, or nil if cloning it is likely to fail.
func healthySnapshotOf(v *fsm.View, image *cairn.Share) *cairn.Snapshot {
	isFailing := func(s *cairn.Share) bool { return s.Status == cairn.StatusCreating && !s.Fault.Healthy() }
	for snap := range v.SnapshotsOf(image.ID) {
		if !snap.Diverged && snap.Status == cairn.StatusAvailable && snap.Fault.Healthy() && image.Fault.Healthy() &&
			!slices.ContainsFunc(slices.Collect(v.SharesFrom(snap.ID)), isFailing) {
			return snap
		}
	}
	return nil
}

// highestUsage returns the largest fraction of any of the pools that is provisioned or used.
func (s *Server) highestUsage(v *fsm.View, replicas []fsm.Placement) (usage float64) {
	for _, r := range replicas {
		pool := v.Pool(r.Pool)
		usage = max(usage, float64(v.Provisioned(r.Pool))/float64(max(pool.Provisionable(), 1)))
		if free := s.cfg.PoolFree(r.Pool); free >= 0 {
			usage = max(usage, 1-float64(free)/float64(max(pool.Total, 1)))
		}
	}
	return usage
}

// planWithImageCache replaces the plan of a caller who has a cached image.
func (s *Server) planWithImageCache(v *fsm.View, c *creation, cmd fsm.Command) (fsm.Command, error) {
	plain, _ := unwrapCreateCommand(cmd)
	clone, err := s.planImageClone(v, c, plain)
	switch {
	case !c.IsFilled:
		return clone, err
	case err == nil:
		return nil, fmt.Errorf("cached image %s: %w", c.Share.Name, cairn.ErrExists)
	case !errors.Is(err, cairn.ErrNotFound):
		return nil, err
	}
	plain.Share.IsCachedImage = true
	return cmd, nil
}

package proxmox

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// safetySnapshotPrefix starts the name of the snapshot that precedes a restore in place.
const safetySnapshotPrefix = "before-restore-"

// convertToTemplate renames last, so that every template has its snapshot.
func (p *Plugin) convertToTemplate(ctx context.Context) (string, error) {
	rest, ok := strings.CutPrefix(p.Disk, "vm-")
	if !ok {
		return "", fmt.Errorf("%s: is already a template: %w", p.Disk, cairn.ErrPrecondition)
	}
	volume, err := p.findReadyVolume(ctx)
	if err != nil {
		return "", err
	}
	if err := p.releaseEverywhere(ctx, volume); err != nil {
		return "", err
	}
	// The disk may have changed since an interrupted conversion.
	resp, err := p.API.Snapshots().DeleteSnapshot(ctx, &pb.DeleteSnapshotRequest{Share: volume.GetId(), Snapshot: templateSnapshot})
	if err == nil {
		err = p.wait(ctx, resp)
	}
	if ignoreNotFound(err) != nil {
		return "", err
	}
	if err := p.createSnapshot(ctx, volume.GetId(), templateSnapshot); err != nil {
		return "", err
	}
	return "base-" + rest, p.renameVolume(ctx, volume, "base-"+rest)
}

// findSource returns the snapshot that the request reads. Proxmox never changes a template's volume,
// so its snapshot can be taken again if someone has pruned it.
func (p *Plugin) findSource(ctx context.Context) (*pb.Snapshot, error) {
	source, err := p.findSnapshot(ctx, p.Snapshot)
	if p.Snapshot != "" || err != nil && !errors.Is(err, cairn.ErrNotFound) {
		return source, err
	}
	volume, err := p.findVolume(ctx, p.Disk)
	if err != nil {
		return nil, err
	}
	if source == nil {
		if err := p.createSnapshot(ctx, volume.GetId(), templateSnapshot); err != nil {
			return nil, err
		}
		return p.findSnapshot(ctx, "")
	}
	all, err := p.listSnapshots(ctx, volume.GetId())
	if err == nil && isRestoredAfter(all, source.GetId()) {
		err = fmt.Errorf("%s: was restored from a backup after it became a template; to use the restored data, run: cairn snapshot delete volume/%s %s --project %s: %w",
			p.Disk, volume.GetName(), templateSnapshot, volume.GetProject(), cairn.ErrPrecondition)
	}
	return source, err
}

func isRestoredAfter(snapshots []*pb.Snapshot, id string) bool {
	newer := snapshots[slices.IndexFunc(snapshots, func(s *pb.Snapshot) bool { return s.GetId() == id })+1:]
	return slices.ContainsFunc(newer, func(s *pb.Snapshot) bool { return strings.HasPrefix(s.GetName(), safetySnapshotPrefix) })
}

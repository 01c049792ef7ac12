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

const (
	// snapshotPrefix separates Proxmox's snapshots from those of schedules and users.
	snapshotPrefix = "pve-"
	// templateSnapshot contains the data of a template.
	templateSnapshot = "template"
)

// snapshotName returns Cairn's name for a snapshot of Proxmox. "" stands for that of a template.
func snapshotName(snapshot string) string {
	if snapshot == "" {
		return templateSnapshot
	}
	return snapshotPrefix + snapshot
}

func (p *Plugin) findSnapshot(ctx context.Context, snapshot string) (*pb.Snapshot, error) {
	if snapshot == "" && !isTemplate(p.Disk) {
		return nil, fmt.Errorf("%s: is not a template, and no snapshot is named: %w", p.Disk, cairn.ErrInvalid)
	}
	resp, err := p.API.Snapshots().GetSnapshot(ctx, &pb.GetSnapshotRequest{Share: "volume/" + p.volumeName(p.Disk), Snapshot: snapshotName(snapshot)})
	return resp.GetSnapshot(), err
}

// listSnapshots returns all snapshots of a volume, oldest first.
func (p *Plugin) listSnapshots(ctx context.Context, volume string) (all []*pb.Snapshot, _ error) {
	for req := (&pb.ListSnapshotsRequest{Share: volume}); ; {
		page, err := p.API.Snapshots().ListSnapshots(ctx, req)
		if err != nil {
			return nil, err
		}
		all = append(all, page.GetSnapshots()...)
		if req.PageToken = page.GetNextPageToken(); req.PageToken == "" {
			return all, nil
		}
	}
}

func (p *Plugin) takeSnapshot(ctx context.Context) error {
	volume, err := p.findReadyVolume(ctx)
	if err != nil {
		return err
	}
	// CreateSnapshot would return the existing snapshot, with its older data.
	if _, err := p.findSnapshot(ctx, p.Snapshot); err == nil {
		return fmt.Errorf("snapshot %s of %s: %w", p.Snapshot, p.Disk, cairn.ErrExists)
	} else if !errors.Is(err, cairn.ErrNotFound) {
		return err
	}
	if p.isAttachedHere(volume) {
		if err := flushDevice(volume.GetId()); err != nil {
			return err
		}
	}
	return p.createSnapshot(ctx, volume.GetId(), snapshotName(p.Snapshot))
}

func (p *Plugin) createSnapshot(ctx context.Context, volume, name string) error {
	resp, err := p.API.Snapshots().CreateSnapshot(ctx, &pb.CreateSnapshotRequest{Share: volume, Name: name})
	if err != nil {
		return err
	}
	if err = p.wait(ctx, resp); err != nil { // It must not be taken later, when the guest has continued.
		ctx, cancel := cleanupContext(ctx)
		defer cancel()
		if _, err := p.API.Snapshots().DeleteSnapshot(ctx, &pb.DeleteSnapshotRequest{Snapshot: resp.GetSnapshot().GetId()}); ignoreNotFound(err) != nil {
			p.Notef("snapshot %s of %s: remains, and must be deleted: %v", name, p.Disk, err)
		}
	}
	return err
}

// deleteSnapshot also deactivates the snapshot, which vzdump and clones leave to it.
func (p *Plugin) deleteSnapshot(ctx context.Context) error {
	if err := p.deactivate(ctx, p.Snapshot); err != nil {
		return err
	}
	snapshot, err := p.findSnapshot(ctx, p.Snapshot)
	if errors.Is(err, cairn.ErrNotFound) {
		p.Notef("snapshot %s of %s: does not exist", p.Snapshot, p.Disk)
		return nil
	}
	if err != nil {
		return err
	}
	if err := p.releaseSnapshot(ctx, snapshot.GetId(), p.isProxmoxHost); err != nil {
		return err
	}
	resp, err := p.API.Snapshots().DeleteSnapshot(ctx, &pb.DeleteSnapshotRequest{Snapshot: snapshot.GetId()})
	if err != nil {
		return err
	}
	return p.waitBriefly(ctx, resp)
}

// listRollbackBlockers returns the newer snapshots that a rollback would have to delete. Proxmox
// calls it before it stops the guest, and leaves the guest locked if the rollback then fails.
func (p *Plugin) listRollbackBlockers(ctx context.Context) ([]string, error) {
	target, err := p.findSnapshot(ctx, p.Snapshot)
	if err != nil {
		return nil, err
	}
	volume, err := p.findVolume(ctx, p.Disk)
	if err != nil {
		return nil, err
	}
	for _, a := range volume.GetAttachments() {
		if !p.isProxmoxHost(a.GetWho()) {
			return nil, fmt.Errorf("volume %s: is attached to host %s, which is not in this Proxmox cluster; detach it first: %w", volume.GetName(), a.GetWho(), cairn.ErrInUse)
		}
	}
	if err := p.checkNoGuestElsewhere(volume); err != nil {
		return nil, err
	}
	_, err = p.API.Shares().RevertShare(ctx, &pb.RevertShareRequest{Mutation: &pb.Mutation{DryRun: true}, Share: volume.GetId(), Snapshot: target.GetId()})
	switch cause, _ := cairn.CauseOf(err); cause {
	case cairn.CauseAttached, cairn.CauseSnapshotAttached, cairn.CauseRevertDeletes:
	default:
		if err != nil {
			return nil, err
		}
	}
	all, err := p.listSnapshots(ctx, volume.GetId())
	return selectBlockers(volume, all, target.GetId()), err
}

func selectBlockers(volume *pb.Share, snapshots []*pb.Snapshot, target string) []string {
	blockers := []string{}
	if !volume.GetRevertDeletesSnapshots() {
		return blockers
	}
	for _, s := range snapshots[slices.IndexFunc(snapshots, func(s *pb.Snapshot) bool { return s.GetId() == target })+1:] {
		if !s.GetDiverged() && s.GetStatus() != string(cairn.StatusDeleting) {
			blockers = append(blockers, strings.TrimPrefix(s.GetName(), snapshotPrefix))
		}
	}
	return blockers
}

func (p *Plugin) rollBack(ctx context.Context) error {
	snapshot, err := p.findSnapshot(ctx, p.Snapshot)
	if err != nil {
		return err
	}
	volume, err := p.findVolume(ctx, p.Disk)
	if err != nil {
		return err
	}
	if err := p.releaseEverywhere(ctx, volume); err != nil {
		return err
	}
	resp, err := p.API.Shares().RevertShare(ctx, &pb.RevertShareRequest{Share: volume.GetId(), Snapshot: snapshot.GetId()})
	if err != nil {
		return err
	}
	return p.wait(ctx, resp)
}

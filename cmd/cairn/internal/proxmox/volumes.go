package proxmox

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cmd/cairn/internal/hypervisor"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func (p *Plugin) volumeName(disk string) string { return p.Prefix + "." + disk }

// diskOf returns Proxmox's name for a volume, or "" if the volume is not of this storage.
func (p *Plugin) diskOf(volume *pb.Share) string {
	if disk, ok := strings.CutPrefix(volume.GetName(), p.volumeName("")); ok && ownerOf(disk) != "" {
		return disk
	}
	return ""
}

func (p *Plugin) findVolume(ctx context.Context, disk string) (*pb.Share, error) {
	resp, err := p.API.Shares().GetShare(ctx, &pb.GetShareRequest{Share: "volume/" + p.volumeName(disk)})
	return resp.GetShare(), err
}

// findReadyVolume returns the request's volume, when a clone has received its data.
func (p *Plugin) findReadyVolume(ctx context.Context) (*pb.Share, error) {
	return p.awaitData(ctx, p.Disk)
}

// awaitData is like findVolume, but waits while a clone is being created.
func (p *Plugin) awaitData(ctx context.Context, disk string) (*pb.Share, error) {
	volume, err := p.findVolume(ctx, disk)
	if volume.GetStatus() != string(cairn.StatusCreating) {
		return volume, err
	}
	p.Notef("%s: waiting until its data has been copied", p.Disk)
	err = hypervisor.Retry(ctx, time.Second, isTransient, func() (err error) {
		if volume, err = p.findVolume(ctx, disk); volume.GetStatus() != string(cairn.StatusCreating) {
			return err
		}
		if fault := volume.GetFault(); fault != nil {
			return fmt.Errorf("volume %s: cannot be created: %s: %w", volume.GetName(), fault.GetMessage(), cairn.ErrPrecondition)
		}
		return fmt.Errorf("volume %s: is still being copied; try again later: %w", volume.GetName(), cairn.ErrBusy)
	})
	return volume, err
}

// listVolumes returns the volumes that are disks of the storage.
func (p *Plugin) listVolumes(ctx context.Context) ([]*pb.Share, error) {
	return p.selectVolumes(ctx, func(v *pb.Share) bool { return p.diskOf(v) != "" })
}

func (p *Plugin) selectVolumes(ctx context.Context, isSelected func(*pb.Share) bool) (own []*pb.Share, _ error) {
	for req := (&pb.ListSharesRequest{Format: string(cairn.FormatBlock)}); ; {
		page, err := p.API.Shares().ListShares(ctx, req)
		if err != nil {
			return nil, err
		}
		own = append(own, slices.DeleteFunc(page.GetShares(), func(v *pb.Share) bool { return !isSelected(v) })...)
		if req.PageToken = page.GetNextPageToken(); req.PageToken == "" {
			return own, nil
		}
	}
}

// disk is an entry of Proxmox's list of images.
type disk struct {
	Name      string `json:"name"`
	Guest     string `json:"vmid"`
	Size      int64  `json:"size"`
	CreatedAt int64  `json:"ctime"`
}

func (p *Plugin) listDisks(ctx context.Context) ([]disk, error) {
	volumes, err := p.listVolumes(ctx)
	if err != nil {
		return nil, err
	}
	disks := []disk{}
	for _, v := range volumes {
		if status := cairn.Status(v.GetStatus()); status == cairn.StatusDeleting || status == cairn.StatusImporting {
			continue
		}
		createdAt, err := time.Parse(time.RFC3339, v.GetCreatedAt())
		if err != nil {
			return nil, fmt.Errorf("volume %s: %w", v.GetName(), err)
		}
		disks = append(disks, disk{p.diskOf(v), ownerOf(p.diskOf(v)), v.GetSize(), createdAt.Unix()})
	}
	return disks, nil
}

// selectTarget returns the requested name of a new disk, or else the guest's first free one.
func (p *Plugin) selectTarget(ctx context.Context) (string, error) {
	if isTemplate(p.Target) {
		return "", fmt.Errorf("disk name %q: is that of a template; want vm-%s-NAME: %w", p.Target, p.Guest, cairn.ErrInvalid)
	}
	if p.Target != "" {
		return p.Target, nil
	}
	return p.findFreeName(ctx, "vm")
}

// findFreeName returns a name whose number neither a disk nor a template of the guest has.
func (p *Plugin) findFreeName(ctx context.Context, kind string) (string, error) {
	volumes, err := p.listVolumes(ctx)
	if err != nil {
		return "", err
	}
	isUsed := make(map[string]bool)
	for _, v := range volumes {
		isUsed[p.diskOf(v)] = true
	}
	for n := 0; ; n++ {
		if rest := fmt.Sprintf("-%s-disk-%d", p.Guest, n); !isUsed["vm"+rest] && !isUsed["base"+rest] {
			return kind + rest, nil
		}
	}
}

func (p *Plugin) newCreateRequest(disk string, size int64) *pb.CreateShareRequest {
	return &pb.CreateShareRequest{
		Name: p.volumeName(disk), Size: size, Type: p.Type, Format: string(cairn.FormatBlock), Protocol: string(p.Protocol),
	}
}

// roundToSectors rounds no further, because QEMU mirrors a disk only to one of the same size.
func roundToSectors(size int64) int64 { return (size + 511) / 512 * 512 }

func (p *Plugin) allocate(ctx context.Context) (string, error) {
	return p.createDisk(ctx, roundToSectors(p.Size), "", p.wait)
}

// clone does not wait for a pool that has to copy the data, because Proxmox's lock expires first.
func (p *Plugin) clone(ctx context.Context) (string, error) {
	source, err := p.findSource(ctx)
	if err != nil {
		return "", err
	}
	return p.createDisk(ctx, 0, source.GetId(), p.waitBriefly)
}

func (p *Plugin) createDisk(ctx context.Context, size int64, sourceSnapshot string, wait func(context.Context, response) error) (_ string, err error) {
	if p.Disk, err = p.selectTarget(ctx); err != nil {
		return "", err
	}
	req := p.newCreateRequest(p.Disk, size)
	req.SourceSnapshot = sourceSnapshot
	resp, err := p.API.Shares().CreateShare(ctx, req)
	if err != nil {
		return "", err
	}
	if resp.GetExisted() { // Proxmox would take its data for zeros.
		return "", fmt.Errorf("volume %s: %w", req.GetName(), cairn.ErrExists)
	}
	for _, note := range resp.GetNotes() {
		p.Notef("%s: %s", p.Disk, note)
	}
	if temporaryDisk.MatchString(p.Disk) && hasBackupSchedule(resp.GetShare()) {
		p.Notef("%s: warning: is temporary, but its backups will never expire; put fleecing and saved memory on a storage without a backup schedule", p.Disk)
	}
	if err := wait(ctx, resp); err != nil {
		return "", p.discard(ctx, resp.GetShare().GetId(), err)
	}
	return p.Disk, nil
}

// hasBackupSchedule is for warnings: only an operator may exempt a volume from a schedule.
func hasBackupSchedule(volume *pb.Share) bool {
	when := volume.GetBackupSchedule().GetWhen()
	return when != "" && when != cairn.Never
}

// discard deletes a new volume that Proxmox will not learn of, and returns the cause.
func (p *Plugin) discard(ctx context.Context, id string, cause error) error {
	ctx, cancel := cleanupContext(ctx)
	defer cancel()
	if _, err := p.API.Shares().DeleteShare(ctx, &pb.DeleteShareRequest{Share: id, Snapshots: true, Now: true}); ignoreNotFound(err) != nil {
		p.Notef("%s: remains, and must be freed: %v", p.Disk, err)
	}
	return cause
}

func (p *Plugin) rename(ctx context.Context) (string, error) {
	if isTemplate(p.Disk) {
		return "", fmt.Errorf("%s: a template cannot be renamed: %w", p.Disk, cairn.ErrInvalid)
	}
	target, err := p.selectTarget(ctx)
	if err != nil {
		return "", err
	}
	volume, err := p.findVolume(ctx, p.Disk)
	if err != nil {
		return "", err
	}
	if err := p.releaseOnThisHost(ctx); err != nil {
		return "", err
	}
	return target, p.renameVolume(ctx, volume, target)
}

func (p *Plugin) renameVolume(ctx context.Context, volume *pb.Share, disk string) error {
	_, err := p.API.Shares().UpdateShare(ctx, &pb.UpdateShareRequest{Share: volume.GetId(), Name: new(p.volumeName(disk))})
	return err
}

func (p *Plugin) resize(ctx context.Context) (int64, error) {
	volume, err := p.findReadyVolume(ctx)
	if err != nil {
		return 0, err
	}
	size := roundToSectors(p.Size)
	switch {
	case isTemplate(p.Disk):
		return 0, fmt.Errorf("%s: a template cannot be resized; resize its clones: %w", p.Disk, cairn.ErrInvalid)
	case size < volume.GetSize():
		return 0, fmt.Errorf("%s: has %d bytes, and cannot shrink: %w", p.Disk, volume.GetSize(), cairn.ErrInvalid)
	case size > volume.GetSize():
		resp, err := p.API.Shares().ResizeShare(ctx, &pb.ResizeShareRequest{Share: volume.GetId(), Size: size})
		if err == nil {
			err = p.wait(ctx, resp)
		}
		if err != nil {
			return 0, err
		}
	}
	if !p.isAttachedHere(volume) {
		return size, nil
	}
	return size, awaitDeviceSize(ctx, volume.GetId(), size)
}

// scratchDisk matches the disks that Proxmox creates for one backup, or can generate again. They
// would only fill the recycle bin.
var scratchDisk = regexp.MustCompile(`^vm-[0-9]+-(cloudinit|fleece-[0-9]+|state-suspend-[0-9-]+)$`)

// temporaryDisk matches the disks that Proxmox creates again and again.
var temporaryDisk = regexp.MustCompile(`^vm-[0-9]+-(fleece|state)-`)

func (p *Plugin) free(ctx context.Context) error {
	volume, err := p.findVolume(ctx, p.Disk)
	if errors.Is(err, cairn.ErrNotFound) {
		p.Notef("%s: does not exist", p.Disk)
		return p.releaseOnThisHost(ctx)
	}
	if err != nil {
		return err
	}
	req := &pb.DeleteShareRequest{Mutation: &pb.Mutation{DryRun: true}, Share: volume.GetId(), Snapshots: true, Now: scratchDisk.MatchString(p.Disk) && volume.GetLockedUntil() == ""}
	// A protected volume must keep its hosts.
	if _, err := p.API.Shares().DeleteShare(ctx, req); err != nil && !errors.Is(err, cairn.ErrInUse) {
		return err
	}
	if err := p.releaseEverywhere(ctx, volume); err != nil {
		return err
	}
	req.Mutation = nil
	resp, err := p.API.Shares().DeleteShare(ctx, req)
	if err != nil {
		return err
	}
	return p.waitBriefly(ctx, resp)
}

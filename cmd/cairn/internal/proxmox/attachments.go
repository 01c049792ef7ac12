package proxmox

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cmd/cairn/internal/hypervisor"
	"github.com/cairn-storage/cairn/rpc/attach"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// linkDir contains a link to attach.StablePath for each active disk. Proxmox needs the path of a
// cloud-init disk before its volume exists, so the path cannot contain an ID.
const linkDir = "/dev/disk/cairn"

func (p *Plugin) linkPath(snapshot string) string {
	path := filepath.Join(linkDir, p.volumeName(p.Disk))
	if snapshot != "" {
		path += "@" + snapshot
	}
	return path
}

// isSnapshotLink also covers templates, of which any number of hosts read the snapshot.
func isSnapshotLink(link string) bool {
	_, disk, _ := strings.Cut(filepath.Base(link), ".")
	return isTemplate(disk) || strings.Contains(disk, "@")
}

func (p *Plugin) isThisHost(host string) bool { return host == p.Host }

// nodeOf returns Proxmox's name for a host, which has no domain.
func nodeOf(host string) string {
	node, _, _ := strings.Cut(host, ".")
	return node
}

func (p *Plugin) isProxmoxHost(host string) bool {
	return p.isThisHost(host) || slices.Contains(p.Nodes, nodeOf(host))
}

// checkNoGuestElsewhere rejects a disk that a guest may use on another node. Only that node can tell,
// because a stopped guest's disk stays connected. But a guest runs only where its configuration is.
func (p *Plugin) checkNoGuestElsewhere(volume *pb.Share) error {
	if p.GuestNode == nodeOf(p.Host) {
		return nil
	}
	for _, a := range volume.GetAttachments() {
		host := a.GetWho()
		if p.isThisHost(host) || !p.isProxmoxHost(host) || slices.Contains(p.OfflineNodes, nodeOf(host)) || cairn.RuleState(a.GetState()).Denied() {
			continue
		}
		return fmt.Errorf("%s: may be %w by a guest on node %s; stop the guest and repeat this there, or if none uses it, run: cairn volume detach %s --host %s --project %s",
			p.Disk, cairn.ErrInUse, nodeOf(host), volume.GetName(), host, volume.GetProject())
	}
	return nil
}

func (p *Plugin) isAttachedHere(volume *pb.Share) bool {
	return slices.ContainsFunc(volume.GetAttachments(), func(a *pb.AccessRule) bool {
		return p.isThisHost(a.GetWho()) && !cairn.RuleState(a.GetState()).Denied()
	})
}

// activate waits for a cluster that is still starting, as after a power failure. An export passes
// open, which is called before anything can deactivate the device. The activation then ends when the
// device is closed, unless Proxmox has requested it too.
func (p *Plugin) activate(ctx context.Context, open func() error) error {
	var reported string
	return hypervisor.Retry(ctx, time.Second, isTransient, func() error {
		err := p.activateOnce(ctx, open)
		if isTransient(err) && ctx.Err() == nil && err.Error() != reported {
			reported = err.Error()
			p.Notef("%s: waiting: %s", p.Disk, reported)
		}
		return err
	})
}

func (p *Plugin) activateOnce(ctx context.Context, open func() error) error {
	link := p.linkPath(p.Snapshot)
	if isSnapshotLink(link) {
		return p.activateSnapshot(ctx, link, open)
	}
	volume, err := p.findReadyVolume(ctx)
	if err != nil {
		return err
	}
	p.noteMissingLVMFilter(volume)
	return withLock(ctx, filepath.Base(link), func() error {
		return p.createLink(ctx, link, volume.GetId(), open, func() error {
			if err := p.releaseIfOutranked(ctx, volume.GetId()); err != nil {
				return err
			}
			return p.AttachVolume(ctx, volume, cairn.AccessRW)
		})
	})
}

func (p *Plugin) activateSnapshot(ctx context.Context, link string, open func() error) error {
	snapshot, err := p.findSource(ctx)
	if err != nil {
		return err
	}
	volume, err := p.findVolume(ctx, p.Disk)
	if err != nil {
		return err
	}
	return withLock(ctx, filepath.Base(link), func() error {
		if !cairn.Protocol(volume.GetProtocol()).Traits().ExportsSnapshots {
			return p.activateCopy(ctx, link, volume, snapshot, open)
		}
		return p.createLink(ctx, link, snapshot.GetId(), open, func() error { return p.AttachSnapshot(ctx, snapshot) })
	})
}

// createLink calls connect, and links to the device that it has created. The caller holds the link's
// lock.
func (p *Plugin) createLink(ctx context.Context, link, id string, open, connect func() error) error {
	old, err := readLink(link)
	if err != nil {
		return err
	}
	if old != "" && old != id { // Another host has renamed or freed the disk that had this name.
		if err := p.release(ctx, link, old); err != nil {
			return err
		}
	}
	if open == nil {
		err = os.RemoveAll(exportMarker(link))
	} else if old != id {
		err = os.WriteFile(exportMarker(link), nil, 0o600)
	}
	if err != nil {
		return err
	}
	// The link comes first, so that a deactivation finds whatever a failed attempt has left.
	if err := os.MkdirAll(linkDir, 0o755); err != nil {
		return err
	}
	if old != id {
		if err := removeLinksTo(id); err != nil {
			return err
		}
		if err := os.Symlink(attach.StablePath(id), link); err != nil {
			return err
		}
	}
	if err := connect(); err != nil || open == nil {
		return err
	}
	return open()
}

// removeLinksTo removes the links of a disk that another host has renamed. They would lead a new
// disk of the old name to this one.
func removeLinksTo(id string) error {
	links, err := filepath.Glob(filepath.Join(linkDir, "*"))
	if err != nil {
		return err
	}
	for _, link := range links {
		target, err := readLink(link)
		if err == nil && target == id {
			err = errors.Join(os.RemoveAll(link), os.RemoveAll(exportMarker(link)))
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// releaseIfOutranked removes an unused device that a stopped guest has left, if another host is
// incoming. That host's first write would revoke it, perhaps while the guest migrates back.
func (p *Plugin) releaseIfOutranked(ctx context.Context, id string) error {
	resp, err := p.API.Volumes().ListAttachments(ctx, &pb.ListAttachmentsRequest{Volume: id})
	if err != nil || !slices.ContainsFunc(resp.GetAttachments(), func(a *pb.Attachment) bool { return a.GetIncoming() && !p.isThisHost(a.GetHost()) }) {
		return err
	}
	if err := removeDevice(ctx, id); errors.Is(err, cairn.ErrInUse) {
		return nil // The guest runs here.
	} else if err != nil {
		return err
	}
	return p.detachVolume(ctx, id, p.isThisHost)
}

// deactivate also removes an attachment whose link was lost in a reboot.
func (p *Plugin) deactivate(ctx context.Context, snapshot string) error {
	link := p.linkPath(snapshot)
	return withLock(ctx, filepath.Base(link), func() error {
		id, err := readLink(link)
		if err == nil && id == "" {
			var found interface{ GetId() string }
			if isSnapshotLink(link) {
				found, err = p.findSnapshot(ctx, snapshot)
			} else {
				found, err = p.findVolume(ctx, p.Disk)
			}
			id = found.GetId()
		}
		if err != nil {
			return ignoreNotFound(err)
		}
		return p.release(ctx, link, id)
	})
}

// release removes a device, its attachment and its link. The caller holds the link's lock.
func (p *Plugin) release(ctx context.Context, link, id string) error {
	if err := removeDeviceWhenClosed(ctx, id); err != nil {
		return fmt.Errorf("%s: %w", filepath.Base(link), err)
	}
	var err error
	if isSnapshotLink(link) {
		err = p.releaseSnapshot(ctx, id, p.isThisHost)
	} else {
		err = p.detachVolume(ctx, id, p.isThisHost)
	}
	if err != nil {
		return err
	}
	if err := os.RemoveAll(link); err != nil {
		return err
	}
	return os.RemoveAll(exportMarker(link))
}

// releaseOnThisHost deactivates the disk and its snapshots.
func (p *Plugin) releaseOnThisHost(ctx context.Context) error {
	links, err := filepath.Glob(p.linkPath("*"))
	if err != nil {
		return err
	}
	for _, link := range links {
		if err := p.deactivate(ctx, strings.TrimPrefix(link, p.linkPath("")+"@")); err != nil {
			return err
		}
	}
	return p.deactivate(ctx, "")
}

// releaseEverywhere detaches a volume and its snapshots from the hosts of the Proxmox cluster, which
// leaves disks of stopped guests active. Other hosts remain, and make the caller's next step fail.
func (p *Plugin) releaseEverywhere(ctx context.Context, volume *pb.Share) error {
	if err := p.checkNoGuestElsewhere(volume); err != nil {
		return err
	}
	if err := p.releaseOnThisHost(ctx); err != nil {
		return err
	}
	snapshots, err := p.listSnapshots(ctx, volume.GetId())
	if err != nil {
		return err
	}
	for _, s := range snapshots {
		if err := p.detachSnapshot(ctx, s.GetId(), p.isProxmoxHost); err != nil {
			return err
		}
	}
	if err := p.deleteCopies(ctx, func(c snapshotCopy) bool { return c.volume == volume.GetId() }); err != nil {
		return err
	}
	return p.detachVolume(ctx, volume.GetId(), p.isProxmoxHost)
}

// releaseSnapshot ends the access of hosts to a snapshot. id may also be that of a copy.
func (p *Plugin) releaseSnapshot(ctx context.Context, id string, isSelected func(host string) bool) error {
	if err := p.detachSnapshot(ctx, id, isSelected); err != nil {
		return err
	}
	return p.deleteCopies(ctx, func(c snapshotCopy) bool {
		return (c.GetId() == id || c.GetSourceSnapshot() == id) && isSelected(c.host)
	})
}

func (p *Plugin) detachVolume(ctx context.Context, id string, isSelected func(host string) bool) error {
	resp, err := p.API.Volumes().ListAttachments(ctx, &pb.ListAttachmentsRequest{Volume: id})
	if err != nil {
		return ignoreNotFound(err)
	}
	return p.detachHosts(ctx, slices.Concat(resp.GetAttachments(), resp.GetFenced()), isSelected, func(host string) (response, error) {
		request := &pb.DetachVolumeRequest{Volume: id, Host: host}
		if p.isThisHost(host) {
			request.Machine = p.Machine
		}
		return p.API.Volumes().DetachVolume(ctx, request)
	})
}

func (p *Plugin) detachSnapshot(ctx context.Context, id string, isSelected func(host string) bool) error {
	resp, err := p.API.Volumes().ListSnapshotAttachments(ctx, &pb.ListSnapshotAttachmentsRequest{Snapshot: id})
	if err != nil {
		return ignoreNotFound(err)
	}
	return p.detachHosts(ctx, resp.GetAttachments(), isSelected, func(host string) (response, error) {
		return p.API.Volumes().DetachSnapshot(ctx, &pb.DetachSnapshotRequest{Snapshot: id, Host: host})
	})
}

func (p *Plugin) detachHosts(ctx context.Context, all []*pb.Attachment, isSelected func(string) bool, detach func(host string) (response, error)) error {
	for _, a := range all {
		if !isSelected(a.GetHost()) {
			continue
		}
		resp, err := detach(a.GetHost())
		if err == nil {
			err = p.wait(ctx, resp)
		}
		if ignoreNotFound(err) != nil {
			return err
		}
	}
	return nil
}

package proxmox

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"regexp"
	"strings"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// snapshotCopy is a clone through which one host reads a snapshot that its protocol cannot export.
// Hosts attach it only read-only, so it always has the snapshot's data.
type snapshotCopy struct {
	*pb.Share
	name   string // without the storage's prefix
	volume string // ID of the snapshot's volume
	host   string
}

// copyName has a random part, because a copy retains its name until its deletion is complete.
var copyName = regexp.MustCompile(`^copy\.([0-9a-f-]{36})\.[A-Z2-7]{6}\.(.+)$`)

func (p *Plugin) newCopyName(volume string) string {
	return fmt.Sprintf("copy.%s.%.6s.%s", volume, rand.Text(), p.Host)
}

// parseCopy returns false for a volume that is not a copy of this storage.
func (p *Plugin) parseCopy(v *pb.Share) (snapshotCopy, bool) {
	name, isOwn := strings.CutPrefix(v.GetName(), p.volumeName(""))
	if match := copyName.FindStringSubmatch(name); isOwn && match != nil {
		return snapshotCopy{v, name, match[1], match[2]}, true
	}
	return snapshotCopy{}, false
}

func (p *Plugin) listCopies(ctx context.Context, isSelected func(snapshotCopy) bool) (copies []snapshotCopy, _ error) {
	volumes, err := p.selectVolumes(ctx, func(v *pb.Share) bool { return v.GetStatus() != string(cairn.StatusDeleting) })
	for _, v := range volumes {
		if c, ok := p.parseCopy(v); ok && isSelected(c) {
			copies = append(copies, c)
		}
	}
	return copies, err
}

// activateCopy links to this host's copy of a snapshot. The caller holds the link's lock.
func (p *Plugin) activateCopy(ctx context.Context, link string, volume *pb.Share, snapshot *pb.Snapshot, open func() error) error {
	c, err := p.ensureCopy(ctx, volume, snapshot)
	if err != nil {
		return fmt.Errorf("%s: a snapshot over %s is read through a clone: %w", p.Disk, volume.GetProtocol(), err)
	}
	return p.createLink(ctx, link, c.GetId(), open, func() error {
		ready, err := p.awaitData(ctx, c.name)
		if errors.Is(err, cairn.ErrPrecondition) { // The next activation starts a new one.
			return p.discard(ctx, c.GetId(), err)
		} else if err != nil {
			return err
		}
		return p.AttachVolume(ctx, ready, cairn.AccessRO)
	})
}

// ensureCopy does not wait for the data. A new copy has the type and the protocol of its volume.
func (p *Plugin) ensureCopy(ctx context.Context, volume *pb.Share, snapshot *pb.Snapshot) (snapshotCopy, error) {
	copies, err := p.listCopies(ctx, func(c snapshotCopy) bool { return c.GetSourceSnapshot() == snapshot.GetId() && p.isThisHost(c.host) })
	if err != nil {
		return snapshotCopy{}, err
	}
	if len(copies) > 0 {
		return copies[0], nil
	}
	name := p.newCopyName(volume.GetId())
	resp, err := p.API.Shares().CreateShare(ctx, &pb.CreateShareRequest{
		Name: p.volumeName(name), Format: string(cairn.FormatBlock), SourceSnapshot: snapshot.GetId(),
		Description: fmt.Sprintf("Host %s reads snapshot %s of %s through this temporary copy.", p.Host, snapshot.GetName(), p.Disk),
	})
	if hasBackupSchedule(resp.GetShare()) {
		p.Notef("%s: warning: is read through a temporary clone, whose backups will never expire; schedule backups for the disks instead of their project", p.Disk)
	}
	return snapshotCopy{resp.GetShare(), name, volume.GetId(), p.Host}, err
}

func (p *Plugin) deleteCopies(ctx context.Context, isSelected func(snapshotCopy) bool) error {
	copies, err := p.listCopies(ctx, isSelected)
	if err != nil {
		return err
	}
	for _, c := range copies {
		if err := p.detachVolume(ctx, c.GetId(), func(host string) bool { return host == c.host }); err != nil {
			return err
		}
		resp, err := p.API.Shares().DeleteShare(ctx, &pb.DeleteShareRequest{Share: c.GetId(), Snapshots: true, Now: c.GetLockedUntil() == ""})
		if err == nil {
			err = p.waitBriefly(ctx, resp)
		}
		if ignoreNotFound(err) != nil {
			return err
		}
	}
	return nil
}

package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cmd/cairn/internal/hypervisor"
	"github.com/cairn-storage/cairn/cmd/cairn/internal/libvirt"
	"github.com/cairn-storage/cairn/drivers/disk"
	"github.com/cairn-storage/cairn/rpc/attach"
	"github.com/cairn-storage/cairn/rpc/errs"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// How long the libvirt hook waits for the cluster. libvirt blocks other commands meanwhile.
const (
	guestBootTimeout    = 10 * time.Minute // from the first start after a boot
	guestStartTimeout   = time.Minute
	guestReleaseTimeout = 30 * time.Second
)

// libvirtHook is one call of libvirt's hook. See cmd/cairn/internal/libvirt/DESIGN.md.
type libvirtHook struct {
	*runner
	local    libvirt.Host
	guest    libvirt.Guest
	hostName string
	isSaved  bool // virsh managedsave has stored the guest's memory
}

func (a *App) newVolumeLibvirtHookCmd() *cobra.Command {
	cmd := a.newCommand(commandSpec{
		use: "libvirt-hook", args: []arg{{name: "OPERATION"}}, short: "Attach or detach the disks of the guest whose XML is on stdin", features: withWait,
		run: func(ctx context.Context, r *runner, args []string) error { return r.runLibvirtHook(ctx, args[0]) },
	})
	cmd.Hidden = true
	return cmd
}

func (r *runner) runLibvirtHook(ctx context.Context, operation string) error {
	definition, err := io.ReadAll(r.Stdin)
	if err != nil {
		return fmt.Errorf("definition of the guest: %w", err)
	}
	h := &libvirtHook{runner: r}
	r.flags.disk.IsForGuest = true
	if h.guest, err = libvirt.ParseGuest(definition); err != nil && (operation != "release" || h.guest.Name == "") {
		return err
	}
	if h.hostName, err = r.resolveHost(""); err != nil {
		return err
	}
	if h.local, err = libvirt.OpenHost("/"); err != nil {
		return err
	}
	if h.isSaved, err = h.local.IsSaved(h.guest.Name); err != nil {
		return err
	}
	switch operation {
	case "migrate":
		return h.local.ExpectMigration(h.guest.Name)
	case "restore":
		return h.checkRestore()
	case "prepare":
		return h.prepare(ctx, definition)
	case "started":
		return errors.Join(h.local.ForgetSavedAttachments(h.guest.Name), h.local.Unclaim(h.guest.Name))
	case "release":
		return h.release(ctx)
	}
	return usagef("operation %q: want migrate, restore, prepare, started or release", operation)
}

// checkRestore rejects virsh restore, unless the operator vouches for each disk by attaching it. The
// hook sees neither virsh save nor its file, so it cannot tell what has happened to a disk since.
func (h *libvirtHook) checkRestore() error {
	for _, d := range h.guest.Disks {
		if h.isSaved || !d.IsExclusive() {
			continue
		}
		device, err := attach.Find(d.ID)
		if err != nil {
			return err
		}
		if device == "" {
			return preconditionf("disk %s: may have changed since virsh save, and the guest would then corrupt it; only if nothing has written to it, first run: cairn volume attach %s --here --guest --config %s",
				attach.StablePath(d.ID), d.ID, h.flags.config)
		}
	}
	return nil
}

// prepare does not undo a partial result, because libvirt calls release after a failure.
func (h *libvirtHook) prepare(ctx context.Context, definition []byte) error {
	isIncoming, err := h.local.TakeMigration(h.guest.Name, h.Now())
	if err != nil {
		return err
	}
	first, err := h.local.FirstStart()
	if err != nil {
		return err
	}
	timeout := guestStartTimeout
	if !isIncoming {
		timeout = max(timeout, guestBootTimeout-max(0, h.Now().Sub(first)))
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	if err := h.local.Claim(h.guest.Name, definition); err != nil {
		return err
	}
	for _, d := range h.guest.Disks {
		err := h.local.WithLock(ctx, d.ID, func() error {
			if err := h.checkLocalUsers(d); err != nil {
				return err
			}
			return retryUntilServed(ctx, func() error { return h.attachDisk(ctx, d, isIncoming) })
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// checkLocalUsers rejects a disk that this host uses in another way, because it has one attachment.
func (h *libvirtHook) checkLocalUsers(d libvirt.Disk) error {
	other, use, err := h.local.FindOtherUser(h.guest.Name, d.ID)
	if err != nil {
		return err
	}
	if other != "" && (use.IsReadOnly != d.IsReadOnly || use.IsExclusive() || d.IsExclusive()) {
		return preconditionf("disk %s: guest %s uses it on this host; stop that guest, or make the disk read-only or shareable in both", attach.StablePath(d.ID), other)
	}
	device, err := attach.Find(d.ID)
	if err != nil || device == "" {
		return err
	}
	if err = disk.CheckUnused(device); errors.Is(err, cairn.ErrInUse) {
		return preconditionf("disk %s: is mounted or otherwise in use on this host; see: lsblk %s", attach.StablePath(d.ID), device)
	}
	return err
}

// findDisk returns the volume or the snapshot that has an ID.
func (h *libvirtHook) findDisk(ctx context.Context, id string) (*pb.Share, *pb.Snapshot, error) {
	found, err := h.GetShare(ctx, &pb.GetShareRequest{Share: volumes.withKindPrefix(id)})
	if !errors.Is(err, cairn.ErrNotFound) {
		return found.GetShare(), nil, err
	}
	snapshot, err := h.GetSnapshot(ctx, &pb.GetSnapshotRequest{Snapshot: id})
	if errors.Is(err, cairn.ErrNotFound) {
		text := fmt.Sprintf("disk %s: the user of %s finds no volume or snapshot with that ID; check the ID, and the user's projects", attach.StablePath(id), h.flags.config)
		err = &messageError{text, cairn.ErrNotFound}
	}
	return nil, snapshot.GetSnapshot(), err
}

func (h *libvirtHook) attachDisk(ctx context.Context, d libvirt.Disk, isIncoming bool) error {
	volume, snapshot, err := h.findDisk(ctx, d.ID)
	switch {
	case err != nil:
		return err
	case snapshot == nil:
		return h.attachVolume(ctx, volume, d, isIncoming && (d.IsReadOnly || !d.IsShareable))
	case !d.IsReadOnly:
		return preconditionf("%s: cannot be written; add <readonly/> to the guest's disk", snapshotRef(snapshot))
	}
	attachment, err := h.attachSnapshotAndWait(ctx, snapshot, h.hostName, true)
	if err == nil {
		_, err = h.connectLocalDevice(ctx, attachment)
	}
	return err
}

// listHosts returns this host's attachment of a volume, or nil, and the other attachments.
func (h *libvirtHook) listHosts(ctx context.Context, id string) (own *pb.Attachment, others []*pb.Attachment, _ error) {
	resp, err := h.ListAttachments(ctx, &pb.ListAttachmentsRequest{Volume: id})
	for _, a := range resp.GetAttachments() {
		switch {
		case cairn.RuleState(a.GetState()).Denied():
		case a.GetHost() == h.hostName:
			own = a
		default:
			others = append(others, a)
		}
	}
	return own, others, err
}

func (h *libvirtHook) attachVolume(ctx context.Context, volume *pb.Share, d libvirt.Disk, isIncoming bool) error {
	if cairn.Protocol(volume.GetProtocol()).Traits().Initiators && !isMultipath(volume) {
		return preconditionf("%s: is served over %s; the libvirt hook needs a volume over NBD or NVMe", shareRef(volume), volume.GetProtocol())
	}
	own, others, err := h.listHosts(ctx, d.ID)
	if err != nil {
		return err
	}
	if h.isSaved && d.IsExclusive() {
		saved, err := h.local.SavedAttachment(h.guest.Name, d.ID)
		if err != nil {
			return err
		}
		if own == nil || own.GetId() != saved {
			return preconditionf("%s: does not have the attachment that was recorded when guest %s was saved, so the saved memory may not match the disk; discard that: virsh managedsave-remove %s",
				shareRef(volume), h.guest.Name, shellQuote(h.guest.Name))
		}
	}
	for _, other := range others {
		// A type with multiattach would admit a second writer. An incoming host may have crashed.
		if d.IsExclusive() && !isIncoming && !other.GetIncoming() && other.GetLevel() == string(cairn.AccessRW) {
			return newHeldError(volume, other.GetHost())
		}
	}
	level := cairn.AccessRW
	if d.IsReadOnly {
		level = cairn.AccessRO
	}
	_, err = h.attachGuestDisk(ctx, volume, h.hostName, level, isIncoming)
	switch {
	case !errors.Is(err, cairn.ErrInUse) || len(others) == 0 || isIncoming:
		return err
	case d.IsExclusive():
		return newHeldError(volume, others[0].GetHost())
	}
	return fmt.Errorf("a disk for several hosts needs a type with multiattach=true: %w", newHeldError(volume, others[0].GetHost()))
}

func newHeldError(volume *pb.Share, host string) error {
	return preconditionf("%s: is attached to host %s; only if that host is dead or does not run the guest, run: cairn volume detach %s --host %s --project %s",
		shareRef(volume), host, volume.GetName(), host, volume.GetProject())
}

// release continues after an error, so that one disk does not keep the others attached.
func (h *libvirtHook) release(ctx context.Context) error {
	failure := errors.Join(h.recordSavedAttachments(ctx), h.local.Unclaim(h.guest.Name))
	ctx, cancel := context.WithTimeout(ctx, guestReleaseTimeout)
	defer cancel()
	for _, d := range h.guest.Disks {
		failure = errors.Join(failure, h.local.WithLock(ctx, d.ID, func() error {
			if other, _, err := h.local.FindOtherUser(h.guest.Name, d.ID); err != nil || other != "" {
				return err
			}
			if isPermanent, err := attach.IsPermanent(d.ID); err != nil || isPermanent {
				return err
			}
			// QEMU has flushed. Another flush would block libvirt while the cluster is down.
			if err := attach.DisconnectWithoutFlush(ctx, d.ID); err != nil || h.isSaved && d.IsExclusive() {
				return err
			}
			return retryUntilServed(ctx, func() error { return h.detachDisk(ctx, d.ID) })
		}))
	}
	return failure
}

// recordSavedAttachments does nothing after a failed start, whose attachments are not those of the
// saved memory.
func (h *libvirtHook) recordSavedAttachments(ctx context.Context) error {
	if isClaimed, err := h.local.IsClaimed(h.guest.Name); err != nil || isClaimed || !h.isSaved {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, guestReleaseTimeout)
	defer cancel()
	for _, d := range h.guest.Disks {
		id, err := h.local.SavedAttachment(h.guest.Name, d.ID)
		if err == nil && id == "" && d.IsExclusive() { // A start can also fail before prepare.
			err = retryUntilServed(ctx, func() error { return h.recordSavedAttachment(ctx, d.ID) })
		}
		if err != nil {
			return fmt.Errorf("disk %s: its attachment is not recorded, so the saved guest cannot resume: %w", attach.StablePath(d.ID), err)
		}
	}
	return nil
}

func (h *libvirtHook) recordSavedAttachment(ctx context.Context, volume string) error {
	own, _, err := h.listHosts(ctx, volume)
	if err == nil && own.GetIncoming() { // Without its relay, this host would look like a crashed target.
		_, err = h.AttachVolume(ctx, &pb.AttachVolumeRequest{Volume: volume, Host: h.hostName, TakeOver: own.GetId()})
	}
	if err != nil {
		return err
	}
	return h.local.RecordSavedAttachment(h.guest.Name, volume, own.GetId())
}

func (h *libvirtHook) detachDisk(ctx context.Context, id string) error {
	volume, snapshot, err := h.findDisk(ctx, id)
	switch {
	case snapshot != nil:
		_, err = h.detachSnapshotAndWait(ctx, snapshot, h.hostName)
	case volume != nil:
		_, err = h.detachAndWait(ctx, volume, h.hostName)
	}
	if errors.Is(err, cairn.ErrNotFound) {
		return nil
	}
	return err
}

// retryUntilServed repeats an idempotent step while the cluster starts, fails over, or is still
// removing an attachment.
func retryUntilServed(ctx context.Context, step func() error) error {
	transient := []error{errs.ErrNoServer, cairn.ErrUnavailable, cairn.ErrTimeout, cairn.ErrUnknownOutcome, cairn.ErrBusy, cairn.ErrInUse, context.DeadlineExceeded}
	isTransient := func(err error) bool {
		return slices.ContainsFunc(transient, func(one error) bool { return errors.Is(err, one) })
	}
	return hypervisor.Retry(ctx, time.Second, isTransient, step)
}

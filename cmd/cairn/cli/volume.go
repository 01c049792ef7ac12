package cli

import (
	"bytes"
	"context"
	"errors"
	"fmt"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/proto"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/attach"
	"github.com/cairn-storage/cairn/rpc/client"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

var attachmentView = view[*pb.Attachment]{
	ref: func(a *pb.Attachment) string { return a.GetHost() },
	columns: []Column[*pb.Attachment]{
		{Header: "HOST", Cell: func(_ formatter, a *pb.Attachment) string { return a.GetHost() }},
		{Header: "LEVEL", Cell: func(_ formatter, a *pb.Attachment) string { return a.GetLevel() }},
		{Header: "STATE", Cell: func(_ formatter, a *pb.Attachment) string { return attachmentState(a) }},
		{Header: "AGE", Cell: func(f formatter, a *pb.Attachment) string { return f.formatAge(a.GetCreatedAt()) }},
		{Header: "INITIATOR", Wide: true, Cell: func(_ formatter, a *pb.Attachment) string { return a.GetInitiator() }},
		{Header: "URL", Wide: true, Cell: func(_ formatter, a *pb.Attachment) string { return attachmentURL(a) }},
		{Header: "ID", Wide: true, Cell: func(_ formatter, a *pb.Attachment) string { return a.GetId() }},
	},
}

func attachmentState(a *pb.Attachment) string {
	if a.GetIncoming() && a.GetState() == string(cairn.RuleActive) {
		return "incoming"
	}
	return a.GetState()
}

// attachmentURL returns the URL that the host connects to, or "" if the volume is not exported yet.
func attachmentURL(a *pb.Attachment) string {
	if len(a.GetUrls()) == 0 {
		return ""
	}
	return a.GetUrls()[0]
}

// volumeArg is the argument that names an existing volume.
var volumeArg = arg{"VOLUME", completeVolumes}

// newVolumeCmd returns cairn volume. It reuses the share commands, overriding help texts that
// differ, and adds the commands that attach volumes to hosts.
func (a *App) newVolumeCmd() *cobra.Command {
	withHelp := func(cmd *cobra.Command, long string) *cobra.Command {
		cmd.Long = long
		return cmd
	}
	n := volumes
	return a.newParentCommand("volume", "Volumes: disks for hosts",
		withHelp(a.newShareCreateCmd(n), `Create a volume and wait until it can be attached. It is a disk without a file system: see cairn volume attach.

You can repeat the command: the same name with the same specification is the same volume. A different specification
causes a conflict.

A volume from a snapshot is a clone in the snapshot's pool. If that pool is full, or not in --zone, the data is copied to another
pool of the same driver; the snapshot cannot be deleted until that is complete.

With --from the volume starts with the current data of another volume, which may be attached and does not change.`),
		a.newShareListCmd(n), a.newShareShowCmd(n),
		withHelp(a.newShareDeleteCmd(n), `Delete a volume. Its name is free again. The command refuses if the volume is attached, or if it has snapshots, unless --snapshots
deletes them, too. On a terminal it asks for confirmation.

For 7 days, or the period that its type specifies, cairn volume restore brings the volume back with its data and
snapshots. If a pool needs the space earlier, deleted volumes are purged oldest first. --now deletes the data
immediately, even for a volume that is already deleted.`), a.newShareRestoreCmd(n),
		withHelp(a.newShareExtendCmd(n), `Extend a volume to SIZE, or by SIZE if it begins with a plus sign. The volume may be attached; the host sees the new size when it
reconnects. A volume cannot shrink.`),
		withHelp(a.newShareRevertCmd(n), `Revert the data of a volume to any of its snapshots. Later changes are lost, so the command asks for confirmation; without a
terminal, pass --yes. It refuses while the volume is attached.`+revertSnapshotsHelp),
		withHelp(a.newShareRenameCmd(n), "Rename a volume. Its ID and the URLs of its attachments do not change."),
		a.newShareTransferCmd(n), a.newShareAcceptCmd(n), a.newShareMoveCmd(n), a.newShareSetCmd(n), a.newSharePromoteCmd(n),
		withHelp(a.newShareSetAddressCmd(n), `Set the service address of a synchronous volume, or of a volume over iSCSI with failover=auto. The node that serves the
volume has this address, so QEMU and iSCSI initiators that connect to it follow a failover. Give the address with its
prefix length; each node needs an interface in that network. "auto" assigns an address from a range (see cairn
address-range), which a project's members may do, too. "none" removes the address.`),
		withHelp(a.newShareManageCmd(n), `Manage a disk that exists on a pool as a volume, and keep its data. On an lvm pool the object is a logical volume, in the pool's
thin pool if it has one. Elsewhere it is a directory in the root of the pool with a single file named disk: a raw image.`),
		withHelp(a.newShareUnmanageCmd(n), `Stop managing a volume and keep its data on the pool. cairn volume manage imports it again. The command refuses if the
volume is attached or has snapshots.`),
		a.newVolumeAttachCmd(), a.newVolumeDetachCmd(), a.newVolumeReattachCmd(), a.newVolumeAttachmentsCmd(), a.newVolumeReleaseCmd(), a.newVolumeImportCmd(), a.newVolumeExportCmd(), a.newVolumeScrubCmd(), a.newVolumeDiskCmd(), a.newVolumeLibvirtHookCmd())
}

// resolveHost returns the given host name, or this machine's name if none is given.
func (a *App) resolveHost(explicit string) (string, error) {
	if explicit != "" {
		return explicit, cairn.CheckName("host", explicit)
	}
	host, err := a.Hostname()
	if err != nil || cairn.CheckName("host", host) != nil {
		return "", usagef("this machine's name, %q, cannot be used; name the host with --host", host)
	}
	return host, nil
}

// resolveInitiator returns the initiator name for an attachment. An explicit name takes precedence.
// Otherwise, if the protocol has names, it returns this machine's initiator name, or an error if
// host is another machine.
func (a *App) resolveInitiator(volume *pb.Share, host, explicit string) (string, error) {
	if explicit != "" || !cairn.Protocol(volume.GetProtocol()).Traits().Initiators {
		return explicit, nil
	}
	if isMultipath(volume) {
		return a.resolveHostNQN(volume, host)
	}
	if cairn.Protocol(volume.GetProtocol()).Traits().PortNames {
		return "", usagef("%s: is served over Fibre Channel; name the ports of host %s with --initiator PORT,PORT: they are in /sys/class/fc_host/*/port_name there", shareRef(volume), host)
	}
	if own, err := a.Hostname(); err != nil || own != host {
		return "", usagef("%s: is served over %s; name the initiator of host %s with --initiator: it is in /etc/iscsi/initiatorname.iscsi there", shareRef(volume), volume.GetProtocol(), host)
	}
	name, err := a.Initiator()
	if err != nil {
		return "", usagef("%s: is served over %s; name this machine's initiator with --initiator: %v", shareRef(volume), volume.GetProtocol(), err)
	}
	return name, nil
}

func (a *App) newVolumeAttachCmd() *cobra.Command {
	var target attachTarget
	var initiator, address string
	var readOnly, isIncoming bool
	var format attachFormat
	var disk attach.Options
	cmd := a.newCommand(commandSpec{
		use: "attach", args: []arg{volumeArg}, short: "Attach a volume to a host and print its URL",
		long: `Attach a volume to a host as a disk. When the volume is served, the command prints the URL that the host connects to.
The URL contains the secret of the attachment: anyone who has it can read and write the volume. If you repeat the
command for the same host, the attachment keeps its secret and gets the new access level, also for programs that are connected.

A volume over iSCSI is attached to one initiator of the host. -o json prints everything that the initiator needs to log in, with
the names that Cinder uses. For a volume over NVMe, the output is not a URL, but the commands that connect all paths on the host.

--format qemu prints options for QEMU's command line instead of the URL, and --format libvirt a disk element for virsh
attach-device. Protect them like the URL. A guest survives a failover only if the volume is synchronous and has a service address.
With --here, --format libvirt prints an element for the local device instead. It has no secret, and needs no service address.

--here connects the volume as a block device on this machine and prints the device path. It needs root, and the kernel
module nbd or else FUSE. If the server restarts or the volume moves to another node, reads and writes wait and then continue. With
--permanent, each boot connects the disk again until you detach it; that needs systemd. Volumes over iSCSI need open-iscsi, and wait as long as it is
configured to. Volumes over NVMe need the kernel module nvme_tcp.

A volume has one host at a time, unless its type has the extra spec multiattach=true. With --here --incoming, this machine
attaches it beside its host, as the target of a live migration. Its first write detaches that host.`,
		example: `
cairn volume attach db
cairn volume attach db --here
cairn volume attach db --here --permanent
cairn volume attach db --host web1 --read-only
cairn volume attach db --format libvirt > db.xml
cairn volume attach db --host web1 --initiator iqn.1993-08.org.debian:01:f3a2`,
		features: withOutput | withProject | withDryRun | withWait,
		run: func(ctx context.Context, r *runner, args []string) error {
			if err := format.check(r, target.isHere); err != nil {
				return err
			}
			disk.IsForGuest = disk.IsForGuest || target.isHere && format.name == attachAsLibvirt
			if err := r.setDiskOptions(disk, target.isHere, isIncoming); err != nil {
				return err
			}
			name, err := target.resolve(a)
			if err != nil {
				return err
			}
			level := cairn.AccessRW
			if readOnly {
				level = cairn.AccessRO
			}
			found, err := r.GetShare(ctx, &pb.GetShareRequest{Share: volumes.withKindPrefix(args[0])})
			if err == nil {
				err = format.checkProtocol(found.GetShare(), target.isHere)
			}
			if err != nil {
				return err
			}
			if cairn.Protocol(found.GetShare().GetProtocol()).Traits().PortNames && (target.isHere || format.name != attachAsURL) {
				return usagef("%s: is served over Fibre Channel, which has neither --here nor --format; attach it with --initiator, and scan for its LUN on the host", shareRef(found.GetShare()))
			}
			initiatorName, err := a.resolveInitiator(found.GetShare(), name, initiator)
			if err != nil {
				return err
			}
			in := &pb.AttachVolumeRequest{Volume: trimKindPrefix(cairn.KindVolume, args[0]), Host: name, Level: string(level), Initiator: initiatorName, Address: address}
			if in.Incoming = isIncoming; isIncoming {
				if !target.isHere {
					return usagef("--incoming needs --here, because only a local disk can take a volume over at its first write")
				}
				if err := r.detachAbandoned(ctx, found.GetShare(), name); err != nil {
					return err
				}
			} else if disk.IsForGuest && !r.flags.change.dryRun {
				if err := r.detachCrashedTargets(ctx, found.GetShare(), name); err != nil {
					return err
				}
			}
			return attachVolume(ctx, r, found.GetShare(), in, target.isHere, format)
		},
	})
	target.addFlags(cmd, "connect it as a block device on this machine and print the device path")
	cmd.Flags().BoolVar(&isIncoming, "incoming", false, "attach it beside another host, which this machine's first write detaches")
	cmd.Flags().BoolVar(&readOnly, "read-only", false, "attach the volume read-only")
	cmd.Flags().StringVar(&initiator, "initiator", "", "iSCSI `NAME` or NQN of the host (default: this machine's), or its Fibre Channel ports, separated by commas")
	cmd.Flags().StringVar(&address, "address", "", "admit an NVMe host that cannot authenticate from this IP `ADDRESS` or network")
	format.addFlags(cmd)
	addDiskFlags(cmd, &disk)
	return cmd
}

// checkLevelChange warns if a request changes the level of an existing attachment. It rejects that
// for a disk of this machine, whose device cannot follow the change.
func (r *runner) checkLevelChange(ctx context.Context, volume *pb.Share, in *pb.AttachVolumeRequest) error {
	existing, err := r.ListAttachments(ctx, &pb.ListAttachmentsRequest{Volume: volume.GetId()})
	if err != nil {
		return err
	}
	for _, old := range existing.GetAttachments() {
		if old.GetHost() != in.GetHost() || old.GetLevel() == in.GetLevel() || cairn.RuleState(old.GetState()).Denied() {
			continue
		}
		if own, _ := r.Hostname(); own == old.GetHost() { // Without a name, this machine has no attachment.
			switch device, err := attach.Find(volume.GetId()); {
			case err != nil:
				return err
			case device != "":
				return preconditionf("%s: is the %s disk %s of this machine; to change its level, first run: %s",
					shareRef(volume), old.GetLevel(), device, r.suggestCommand("cairn volume detach %s --here", in.GetVolume()))
			}
		}
		effect := "programs that use it can no longer write; to undo this, attach it again without --read-only"
		if in.GetLevel() == string(cairn.AccessRW) {
			effect = "anyone who has that secret can write; to get a new secret, detach the volume and attach it again"
		}
		r.notef("%s: warning: this changes the attachment of host %s from %s to %s and retains its secret, so %s", shareRef(volume), old.GetHost(), old.GetLevel(), in.GetLevel(), effect)
	}
	return nil
}

func attachVolume(ctx context.Context, r *runner, volume *pb.Share, in *pb.AttachVolumeRequest, here bool, format attachFormat) error {
	if err := r.checkLevelChange(ctx, volume, in); err != nil {
		return err
	}
	if here {
		if err := r.prepareLocalDisk(ctx, volume, in); err != nil {
			return err
		}
	}
	resp, err := r.attachAndWait(ctx, in)
	if err != nil {
		return err
	}
	attachment, ref := resp.GetAttachment(), volumes.withKindPrefix(in.GetVolume())
	r.printNotes(ref, resp.GetNotes())
	if format.name != attachAsURL {
		r.warnAboutPartialSector(shareRef(volume), volume.GetSize())
		if !here && resp.GetServiceAddress() == "" && len(resp.GetNotes()) == 0 {
			r.warnAboutGuestFailover(volume)
		}
	}
	if r.printIfDryRun("attach %s to host %s (%s)", ref, in.GetHost(), in.GetLevel()) {
		return r.print(attachmentView.newRowResult(attachment))
	}
	if !here {
		r.warnAboutUnservedAddress(ref, resp)
	}
	return r.printAttachment(ctx, ref, attachment, here, format, r.suggestCommand("cairn volume attachments %s -o wide", in.GetVolume()))
}

// printAttachment prints what a host connects to, or with here the device that it has connected.
// listing is the command that shows the URL later.
func (r *runner) printAttachment(ctx context.Context, ref string, attachment *pb.Attachment, here bool, format attachFormat, listing string) (err error) {
	res := attachmentView.newRowResult(attachment)
	url, err := connectionText(attachment)
	if err != nil {
		return err
	}
	if here {
		if url, err = r.connectLocalDevice(ctx, attachment); err != nil {
			return err
		}
	}
	if format.name != attachAsURL && url != "" {
		if url, err = format.render(r, attachment, here); err != nil {
			return err
		}
	}
	res.text = func(out *bytes.Buffer, _ printer) { fmt.Fprintln(out, url) }
	if url == "" { // There is no URL yet, because the command did not wait for the volume to be exported.
		r.notef("%s is not served yet; see: %s", ref, listing)
		res.text = func(*bytes.Buffer, printer) {}
	}
	return r.print(res)
}

// attachAndWait attaches a volume and waits until the host can connect. The attachment may exist
// even if an error is returned.
func (r *runner) attachAndWait(ctx context.Context, in *pb.AttachVolumeRequest) (*pb.AttachVolumeResponse, error) {
	machine, err := r.guestMachine()
	if err != nil {
		return nil, err
	}
	in.Mutation, in.Machine = r.newMutationOptions(), machine
	resp, err := r.AttachVolume(ctx, in)
	if err != nil {
		return nil, err
	}
	attachment, ref := resp.GetAttachment(), volumes.withKindPrefix(in.GetVolume())
	err = r.waitForOperation(ctx, ref, in, resp)
	if failed := (*client.TaskError)(nil); errors.As(err, &failed) && failed.Task.GetFault().GetCode() == string(cairn.FaultExport) {
		err = preconditionf("%s: cannot be attached to host %s; see: %s", ref, in.GetHost(), r.suggestCommand("cairn why %s", ref))
	}
	if err != nil || !r.shouldWait() {
		return resp, err
	}
	current, err := r.ListAttachments(ctx, &pb.ListAttachmentsRequest{Volume: attachment.GetVolume(), Project: in.GetProject()})
	resp.Attachment = findUpdatedItem(attachment, current.GetAttachments())
	return resp, err
}

func (a *App) newVolumeDetachCmd() *cobra.Command {
	var target attachTarget
	cmd := a.newCommand(commandSpec{
		use: "detach", args: []arg{volumeArg}, short: "Detach a volume from a host",
		long: `Detach a volume from a host. First unmount its file systems and disconnect the device there: data that the host has not written
yet is lost. When the command returns, the host can no longer read or write the volume, and the URL no longer works.

--here disconnects the device that cairn volume attach --here has created. It refuses while the device is in use.`,
		example: `
cairn volume detach db --here
cairn volume detach db --host web1`,
		features: withOutput | withProject | withDryRun | withWait,
		run: func(ctx context.Context, r *runner, args []string) error {
			name, err := target.resolve(a)
			if err != nil {
				return err
			}
			return detachVolume(ctx, r, trimKindPrefix(cairn.KindVolume, args[0]), name, target.isHere)
		},
	})
	target.addFlags(cmd, "disconnect its device on this machine first")
	return cmd
}

func detachVolume(ctx context.Context, r *runner, volume, host string, here bool) error {
	ref := volumes.withKindPrefix(volume)
	found, err := r.GetShare(ctx, &pb.GetShareRequest{Share: ref})
	if err != nil {
		return err
	}
	var device string
	if here && !r.flags.change.dryRun {
		if device, err = attach.Find(found.GetShare().GetId()); err != nil {
			return err
		}
		if err := attach.Disconnect(ctx, found.GetShare().GetId()); err != nil {
			return err
		}
	}
	resp, err := r.detachAndWait(ctx, found.GetShare(), host)
	if device != "" && errors.Is(err, cairn.ErrNotFound) { // Another host has taken the volume over.
		resp, err = &pb.DetachVolumeResponse{Host: host}, nil
	}
	if err != nil {
		return err
	}
	return r.printDetached(ref, host, resp)
}

func (r *runner) printDetached(ref, host string, resp proto.Message) error {
	r.printIfDryRun("detach %s from host %s", ref, host)
	return r.print(newMessageResult(ref, ref+" "+r.taskOutcomeText("detached from host "+host, "is being detached from host "+host), resp))
}

// detachAndWait detaches a volume and waits until the host can no longer reach it.
func (r *runner) detachAndWait(ctx context.Context, volume *pb.Share, host string) (*pb.DetachVolumeResponse, error) {
	machine, err := r.guestMachine()
	if err != nil {
		return nil, err
	}
	in := &pb.DetachVolumeRequest{Mutation: r.newMutationOptions(), Volume: volume.GetId(), Host: host, Machine: machine}
	resp, err := r.DetachVolume(ctx, in)
	if err != nil {
		return nil, err
	}
	return resp, r.waitForOperation(ctx, shareRef(volume), in, resp)
}

func (a *App) newVolumeAttachmentsCmd() *cobra.Command {
	return a.newCommand(commandSpec{
		use: "attachments", args: []arg{volumeArg}, short: "List the hosts that a volume is attached to", features: withOutput | withProject | withStale,
		long: "List the hosts that a volume is attached to. -o wide shows the URLs with their secrets, if you may attach volumes.",
		run: func(ctx context.Context, r *runner, args []string) error {
			name := trimKindPrefix(cairn.KindVolume, args[0])
			resp, err := r.ListAttachments(ctx, &pb.ListAttachmentsRequest{Volume: name, Read: r.readOptions()})
			if err != nil {
				return err
			}
			return r.print(attachmentView.newListResult(append(resp.GetAttachments(), resp.GetFenced()...), volumes.withKindPrefix(name)+" is not attached to any host"))
		},
	})
}

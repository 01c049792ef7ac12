package cli

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"strings"

	"github.com/spf13/cobra"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/attach"
	"github.com/cairn-storage/cairn/rpc/client"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

var attachmentView = view[*pb.Attachment]{
	ref: func(a *pb.Attachment) string { return a.GetHost() },
	columns: []Column[*pb.Attachment]{
		{Header: "HOST", Cell: func(_ format, a *pb.Attachment) string { return a.GetHost() }},
		{Header: "LEVEL", Cell: func(_ format, a *pb.Attachment) string { return a.GetLevel() }},
		{Header: "STATE", Cell: func(_ format, a *pb.Attachment) string { return a.GetState() }},
		{Header: "AGE", Cell: func(f format, a *pb.Attachment) string { return f.age(a.GetCreatedAt()) }},
		{Header: "INITIATOR", Wide: true, Cell: func(_ format, a *pb.Attachment) string { return a.GetInitiator() }},
		{Header: "URL", Wide: true, Cell: func(_ format, a *pb.Attachment) string { return attachmentURL(a) }},
		{Header: "ID", Wide: true, Cell: func(_ format, a *pb.Attachment) string { return a.GetId() }},
	},
}

// attachmentURL is where the host connects, "" while the volume is not served.
func attachmentURL(a *pb.Attachment) string {
	if len(a.GetUrls()) == 0 {
		return ""
	}
	return a.GetUrls()[0]
}

// volumeArg is the argument that names an existing volume.
var volumeArg = arg{"VOLUME", completeVolumes}

// volume has the commands of a share, with what is different told here, and those that give a volume to a host.
func (a *App) volume() *cobra.Command {
	told := func(cmd *cobra.Command, long string) *cobra.Command {
		cmd.Long = long
		return cmd
	}
	n := volumes
	return a.group("volume", "Volumes: disks for hosts",
		told(a.shareCreate(n), `Create a volume and wait until it can be attached. It is a disk without a file system: see cairn volume attach.

You can repeat the command: the same name with the same specification is the same volume. Another specification is a conflict.

A volume from a snapshot is a clone in the snapshot's pool. If that pool is full, or not in --zone, the data is copied to another
pool of the same driver; the snapshot cannot be deleted until that is complete.

With --from the volume starts with the current data of another volume, which may be attached and does not change.`),
		a.shareList(n), a.shareShow(n),
		told(a.shareDelete(n), `Delete a volume. Its name is free again. The command refuses if the volume is attached, or if it has snapshots, unless --snapshots
deletes them, too. On a terminal it asks for confirmation.

For 7 days, or as long as the type says, cairn volume restore brings the volume back with its data and snapshots. If a pool needs
the space earlier, the volume that was deleted first goes first. --now deletes the data immediately, also that of a volume that
is already deleted.`), a.shareRestore(n),
		told(a.shareExtend(n), `Extend a volume to SIZE, or by SIZE if it begins with a plus sign. The volume may be attached; the host sees the new size when it
reconnects. A volume cannot shrink.`),
		told(a.shareRevert(n), `Revert the data of a volume to its newest snapshot. Later changes are lost, so the command asks for confirmation; without a
terminal, pass --yes. It refuses while the volume is attached.`),
		told(a.shareRename(n), "Rename a volume. Its ID and the URLs of its attachments do not change."),
		a.shareTransfer(n), a.shareAccept(n), a.shareMove(n), a.shareSet(n),
		told(a.shareManage(n), `Manage a disk that exists on a pool as a volume, and keep its data. On an lvm pool the object is a logical volume, in the pool's
thin pool if it has one. Elsewhere it is a directory in the root of the pool with a single file named disk: a raw image.`),
		told(a.shareUnmanage(n), `Stop managing a volume and keep its data on the pool. cairn volume manage takes it back. The command refuses if the volume is
attached or has snapshots.`),
		a.volumeAttach(), a.volumeDetach(), a.volumeAttachments(), a.volumeImport(), a.volumeExport(), a.volumeDisk())
}

// attachingHost is the host that is meant: the one that was named, or this machine.
func (a *App) attachingHost(named string) (string, error) {
	if named != "" {
		return named, cairn.CheckName("host", named)
	}
	host, err := a.Hostname()
	if err != nil || cairn.CheckName("host", host) != nil {
		return "", usagef("this machine's name, %q, cannot be used; name the host with --host", host)
	}
	return host, nil
}

// machineInitiator reads the name that open-iscsi gives to this machine.
func machineInitiator() (string, error) {
	const file = "/etc/iscsi/initiatorname.iscsi"
	text, err := os.ReadFile(file)
	if err != nil {
		return "", err
	}
	for line := range strings.Lines(string(text)) {
		if name, ok := strings.CutPrefix(strings.TrimSpace(line), "InitiatorName="); ok {
			return name, nil
		}
	}
	return "", fmt.Errorf("%s: has no line that begins with InitiatorName=", file)
}

// initiator is the iSCSI name of the host, if the volume needs one: the one that was named, or that of this machine.
func (a *App) initiator(volume *pb.Share, host, named string) (string, error) {
	if named != "" || !cairn.Protocol(volume.GetProtocol()).Traits().Initiators {
		return named, nil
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

func (a *App) volumeAttach() *cobra.Command {
	var host, initiator string
	var readOnly, here bool
	cmd := a.command(spec{
		use: "attach", args: []arg{volumeArg}, short: "Attach a volume to a host and print its URL",
		long: `Attach a volume to a host as a disk. When the volume is served, the command prints the URL that the host connects to. The URL
contains the secret of the attachment: anyone who has it can read and write the volume. If you repeat the command for the same
host, it is the same attachment with the same secret, and the access that you gave last.

A volume over iSCSI is attached to one initiator of the host. -o json prints everything that the initiator needs to log in, with
the names that Cinder uses.

--here makes the volume a disk of this machine and prints the device. It needs root and the kernel module nbd. If the server
restarts or the volume moves to another node, reads and writes wait and then continue. After a restart of this machine, attach
the volume again. Volumes over iSCSI need open-iscsi, and wait as long as it is configured to.

A volume has one host at a time, unless its type has the extra spec multiattach=true.`,
		example: `
cairn volume attach db
cairn volume attach db --here
cairn volume attach db --host web1 --read-only
cairn volume attach db --host web1 --initiator iqn.1993-08.org.debian:01:f3a2`,
		takes: prints | inProject | mutates | waits,
		run: func(ctx context.Context, r *request, args []string) error {
			name, err := a.attachingHost(host)
			if err == nil && here {
				err = diskHost(host)
			}
			if err != nil {
				return err
			}
			level := cairn.AccessRW
			if readOnly {
				level = cairn.AccessRO
			}
			found, err := r.GetShare(ctx, &pb.GetShareRequest{Share: volumes.ref(args[0])})
			if err != nil {
				return err
			}
			as, err := a.initiator(found.GetShare(), name, initiator)
			if err != nil {
				return err
			}
			return attachVolume(ctx, r, &pb.AttachVolumeRequest{Volume: bare(cairn.KindVolume, args[0]), Host: name, Level: string(level), Initiator: as}, here)
		},
	})
	cmd.Flags().StringVar(&host, "host", "", "`NAME` of the host (default: this machine's)")
	cmd.Flags().BoolVar(&readOnly, "read-only", false, "the host can only read it")
	cmd.Flags().StringVar(&initiator, "initiator", "", "iSCSI `NAME` of the host, for volumes over iSCSI (default: this machine's)")
	cmd.Flags().BoolVar(&here, "here", false, "make it a disk of this machine and print the device")
	return cmd
}

func attachVolume(ctx context.Context, r *request, in *pb.AttachVolumeRequest, here bool) error {
	attachment, err := r.attach(ctx, in)
	ref := volumes.ref(in.GetVolume())
	switch {
	case err != nil:
		return err
	case r.would("attach %s to host %s (%s)", ref, in.GetHost(), in.GetLevel()):
		return r.print(attachmentView.row(attachment))
	}
	res, url := attachmentView.row(attachment), attachmentURL(attachment)
	if here {
		if url, err = r.attachHere(ctx, attachment); err != nil {
			return err
		}
	}
	res.text = func(out *bytes.Buffer, _ printer) { fmt.Fprintln(out, url) }
	if url == "" { // nobody has waited for it
		r.notef("%s is not served yet; see: %s", ref, r.advise("cairn volume attachments %s -o wide", in.GetVolume()))
		res.text = func(*bytes.Buffer, printer) {}
	}
	return r.print(res)
}

// attach waits until the host can connect. With an error there may be an attachment all the same.
func (r *request) attach(ctx context.Context, in *pb.AttachVolumeRequest) (*pb.Attachment, error) {
	in.Mutation = r.mutation()
	answer, err := r.AttachVolume(ctx, in)
	if err != nil {
		return nil, err
	}
	attachment, ref := answer.GetAttachment(), volumes.ref(in.GetVolume())
	err = r.waitFor(ctx, ref, in, answer)
	if failed := (*client.TaskError)(nil); errors.As(err, &failed) && failed.Task.GetFault().GetCode() == string(cairn.FaultExport) {
		err = refusef("%s: cannot be attached to host %s; see: %s", ref, in.GetHost(), r.advise("cairn why %s", ref))
	}
	if err != nil || !r.waits() {
		return attachment, err
	}
	now, err := r.ListAttachments(ctx, &pb.ListAttachmentsRequest{Volume: attachment.GetVolume()})
	return updated(attachment, now.GetAttachments()), err
}

func (a *App) volumeDetach() *cobra.Command {
	var host string
	var here bool
	cmd := a.command(spec{
		use: "detach", args: []arg{volumeArg}, short: "Detach a volume from a host",
		long: `Detach a volume from a host. First unmount its file systems and disconnect the device there: data that the host has not written
yet is lost. When the command returns, the host can no longer read or write the volume, and the URL no longer works.

--here disconnects the device that cairn volume attach --here has created. It refuses while the device is in use.`,
		example: `
cairn volume detach db --here
cairn volume detach db --host web1`,
		takes: prints | inProject | mutates | waits,
		run: func(ctx context.Context, r *request, args []string) error {
			name, err := a.attachingHost(host)
			if err == nil && here {
				err = diskHost(host)
			}
			if err != nil {
				return err
			}
			return detachVolume(ctx, r, bare(cairn.KindVolume, args[0]), name, here)
		},
	})
	cmd.Flags().BoolVar(&here, "here", false, "disconnect its device on this machine first")
	cmd.Flags().StringVar(&host, "host", "", "`NAME` of the host (default: this machine's)")
	return cmd
}

func detachVolume(ctx context.Context, r *request, volume, host string, here bool) error {
	ref := volumes.ref(volume)
	found, err := r.GetShare(ctx, &pb.GetShareRequest{Share: ref})
	if err != nil {
		return err
	}
	if here && !r.flags.change.dryRun {
		if err := attach.Disconnect(ctx, found.GetShare().GetId()); err != nil {
			return err
		}
	}
	answer, err := r.detach(ctx, found.GetShare(), host)
	if err != nil {
		return err
	}
	r.would("detach %s from host %s", ref, host)
	return r.print(sentence(ref, ref+" "+r.done("detached from host "+host, "is being detached from host "+host), answer))
}

// detach waits until the host cannot reach the volume any more.
func (r *request) detach(ctx context.Context, volume *pb.Share, host string) (*pb.DetachVolumeResponse, error) {
	in := &pb.DetachVolumeRequest{Mutation: r.mutation(), Volume: volume.GetId(), Host: host}
	answer, err := r.DetachVolume(ctx, in)
	if err != nil {
		return nil, err
	}
	return answer, r.waitFor(ctx, shareRef(volume), in, answer)
}

func (a *App) volumeAttachments() *cobra.Command {
	return a.command(spec{
		use: "attachments", args: []arg{volumeArg}, short: "List the hosts that a volume is attached to", takes: prints | inProject | reads,
		long: "List the hosts that a volume is attached to. -o wide shows the URLs with their secrets, if you may attach volumes.",
		run: func(ctx context.Context, r *request, args []string) error {
			name := bare(cairn.KindVolume, args[0])
			answer, err := r.ListAttachments(ctx, &pb.ListAttachmentsRequest{Volume: name, Read: r.read()})
			if err != nil {
				return err
			}
			return r.print(attachmentView.list(answer.GetAttachments(), volumes.ref(name)+" is not attached to any host"))
		},
	})
}

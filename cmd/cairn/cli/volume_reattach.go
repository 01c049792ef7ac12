package cli

import (
	"context"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/client"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// fencedAttachment is the attachment of a fenced host, with its volume.
type fencedAttachment struct {
	*pb.Attachment
	volume *pb.Share
}

func (f fencedAttachment) describe() string { return shareRef(f.volume) + " to host " + f.GetHost() }

func (a *App) newVolumeReattachCmd() *cobra.Command {
	var host string
	var all bool
	cmd := a.newCommand(commandSpec{
		use: "reattach", args: []arg{{"[VOLUME]", completeVolumes}}, short: "Enable the attachments that a power failure has fenced",
		long: `Enable fenced attachments again, with their old secrets, so that virtual machines start from their stored definitions.
A host is fenced if all replicas of a synchronous volume lost power while it may have had unflushed writes.

First stop the virtual machines that were using the volume, or unmount it. Pausing is not enough: a guest that continues
relies on writes that may be lost, and can corrupt its data. The command asks for confirmation; without a terminal, pass --yes.

cairn volume attach gives a fenced host a new secret instead, and cairn volume detach removes it. Both revoke the old secret.`,
		example: `
cairn volume reattach db
cairn volume reattach --all --host web1
cairn volume reattach --all --project '*' --dry-run`,
		features: withOutput | withProject | withDryRun | withWait | withConfirm,
		run: func(ctx context.Context, r *runner, args []string) error {
			if all == (len(args) > 0) {
				return usagef("name one volume, or pass --all")
			}
			fenced, err := r.listFencedAttachments(ctx, args, host)
			if err != nil {
				return err
			}
			return r.reattach(ctx, fenced)
		},
	})
	cmd.Flags().BoolVar(&all, "all", false, "reattach all volumes of the project")
	cmd.Flags().StringVar(&host, "host", "", "`NAME` of the host (default: all fenced hosts)")
	return cmd
}

// listFencedAttachments searches the named volume, or all volumes. An empty host matches any.
func (r *runner) listFencedAttachments(ctx context.Context, names []string, host string) (fenced []fencedAttachment, err error) {
	var candidates []*pb.Share
	if len(names) == 0 {
		candidates, err = r.listShares(ctx, cairn.FormatBlock)
	} else {
		var found *pb.GetShareResponse
		found, err = r.GetShare(ctx, &pb.GetShareRequest{Share: volumes.withKindPrefix(names[0])})
		candidates = append(candidates, found.GetShare())
	}
	if err != nil {
		return nil, err
	}
	for _, volume := range candidates {
		if !client.HasFencedHosts(volume) {
			continue
		}
		resp, err := r.ListAttachments(ctx, &pb.ListAttachmentsRequest{Volume: volume.GetId(), Project: volume.GetProject()})
		if err != nil {
			return nil, err
		}
		for _, attachment := range resp.GetFenced() {
			if host == "" || attachment.GetHost() == host {
				fenced = append(fenced, fencedAttachment{attachment, volume})
			}
		}
	}
	return fenced, nil
}

// reattach continues after an error, so that one volume does not keep the others fenced.
func (r *runner) reattach(ctx context.Context, fenced []fencedAttachment) error {
	if len(fenced) == 0 {
		return r.print(attachmentView.newListResult(nil, "no fenced attachment matches"))
	}
	var names []string
	for _, f := range fenced {
		names = append(names, f.describe())
	}
	if err := r.confirm(ctx, true, "reattaching %s can corrupt the data of guests that have not been stopped", strings.Join(names, ", ")); err != nil {
		return err
	}
	var done []*pb.Attachment
	var failure error
	for _, f := range fenced {
		resp, err := r.attachAndWait(ctx, &pb.AttachVolumeRequest{Volume: f.GetVolume(), Project: f.volume.GetProject(), Host: f.GetHost(), Reattach: true})
		if err != nil {
			if failure != nil {
				r.notef("%v", failure)
			}
			failure = err
			continue
		}
		if done = append(done, resp.GetAttachment()); !r.printIfDryRun("reattach %s", f.describe()) {
			r.notef("%s %s", r.taskOutcomeText("reattached", "reattaching"), f.describe())
		}
	}
	if failure != nil {
		return fmt.Errorf("%d of %d attachments failed: %w", len(fenced)-len(done), len(fenced), failure)
	}
	return r.print(attachmentView.newListResult(done, ""))
}

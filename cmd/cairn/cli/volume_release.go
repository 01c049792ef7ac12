package cli

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func (a *App) newVolumeReleaseCmd() *cobra.Command {
	return a.newCommand(commandSpec{
		use: "release", args: []arg{volumeArg, {name: "RESERVATION"}}, short: "Remove a reservation of a volume",
		long: `Remove a reservation of a volume. cairn why lists the IDs. No host is detached.

A program such as OpenStack reserves a volume for a machine, also while that is shut down. The program loses its record of the
attachment, so use this command only if the machine no longer exists.`,
		features: withOutput | withProject | withDryRun | withConfirm,
		run: func(ctx context.Context, r *runner, args []string) error {
			ref := volumes.withKindPrefix(trimKindPrefix(cairn.KindVolume, args[0]))
			found, err := r.GetShare(ctx, &pb.GetShareRequest{Share: ref})
			if err != nil {
				return err
			}
			all := found.GetShare().GetReservations()
			at := slices.IndexFunc(all, func(one *pb.Reservation) bool { return one.GetId() == args[1] })
			if at < 0 {
				return fmt.Errorf("%s: has no reservation %q; see: %s: %w", ref, args[1], r.suggestCommand("cairn why %s", ref), cairn.ErrNotFound)
			}
			if err := r.confirm(ctx, false, "%s will no longer be reserved for %s", ref, cmp.Or(all[at].GetConsumer(), "a host")); err != nil {
				return err
			}
			resp, err := r.client.Annotations().DeleteDocument(ctx, &pb.DeleteDocumentRequest{Mutation: r.newMutationOptions(), Kind: all[at].GetKind(), Id: args[1]})
			if err != nil || r.printIfDryRun("remove reservation %s of %s", args[1], ref) {
				return err
			}
			return r.print(newMessageResult(ref, ref+" released from reservation "+args[1], resp))
		},
	})
}

// formatRestrictions lists what limits the use of a share or volume.
func formatRestrictions(_ formatter, s *pb.Share) string {
	var all []string
	if s.GetIncomplete() != "" {
		all = append(all, "incomplete")
	}
	if s.GetDurability() == string(cairn.DurableOnFlush) {
		all = append(all, "durability:flush")
	}
	if s.GetReadOnly() {
		all = append(all, "read-only")
	}
	for _, one := range s.GetReservations() {
		all = append(all, "reserved:"+cmp.Or(one.GetConsumer(), one.GetId()))
	}
	for _, host := range s.GetPinningHosts() {
		all = append(all, "pinned:"+host)
	}
	return strings.Join(all, ",")
}

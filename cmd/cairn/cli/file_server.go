package cli

import (
	"context"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func (a *App) newShareServerCreateCmd() *cobra.Command {
	in := &pb.CreateFileServerRequest{}
	cmd := a.newCommand(commandSpec{
		use: "create", args: []arg{{"NAME", nil}}, short: "Give a project one name and address for its SMB shares",
		long: `Give a project a file server: a share server on the nodes' own network, with an address of an address range. The project's
new SMB shares appear on it under their plain names, and it fails over with them. Windows finds it by name if wsdd2 is
installed on the nodes, and Macs do if avahi-daemon is.

Existing shares keep their addresses, and are not on the server. --move-share moves one there, also later. Its clients are
disconnected, and must use the server from then on.`,
		example: `
cairn share-server create files --project team
cairn share-server create files --project team --move-share docs`,
		features: withOutput | withProject | withDryRun | withWait,
		run: func(ctx context.Context, r *runner, args []string) error {
			in.Mutation, in.Name = r.newMutationOptions(), args[0]
			resp, err := r.client.ShareServers().CreateFileServer(ctx, in)
			if err != nil {
				return err
			}
			r.printIfDryRun("create %s", shareServerRef(resp.GetServer()))
			server, err := r.pollServer(ctx, resp.GetServer(), func(s *pb.ShareServer) (string, error) {
				if step, err := r.pendingServerStep(s); step != "" || err != nil {
					return step, err
				}
				return r.pendingShareMove(ctx, s, in.GetShares())
			})
			if err != nil {
				return err
			}
			if others := resp.GetOtherShares(); len(others) > 0 {
				r.notef("these shares keep their addresses, and are not on the server: %s; an operator can move one there, which ends its old address: %s",
					strings.Join(others, ", "), r.suggestCommand("cairn share-server create %s --move-share %s", server.GetName(), others[0]))
			}
			return r.print(shareServerView.newRowResult(server))
		},
	})
	cmd.Flags().StringVar(&in.Address, "address", "", "unused IPv4 `ADDRESS` in a network of the nodes, such as 10.0.0.9/24 (default: one of an address range)")
	cmd.Flags().StringArrayVar(&in.Shares, "move-share", nil, "move this existing `SHARE` to the server, which ends its old address; may be repeated")
	return cmd
}

// pendingShareMove returns a step until the server serves the shares, which are names or IDs.
func (r *runner) pendingShareMove(ctx context.Context, server *pb.ShareServer, shares []string) (string, error) {
	host, _, _ := strings.Cut(server.GetAddresses()[0], "/")
	for _, served := range server.GetShares() {
		if served.GetDeleted() || !slices.Contains(shares, served.GetName()) && !slices.Contains(shares, served.GetId()) {
			continue
		}
		resp, err := r.client.Shares().GetShare(ctx, &pb.GetShareRequest{Share: served.GetId()})
		if err != nil {
			return "", err
		}
		if !slices.ContainsFunc(resp.GetShare().GetLocations(), func(l *pb.ExportLocation) bool { return strings.HasPrefix(l.GetUrl(), "smb://"+host+"/") }) {
			return "waiting for " + kindRef(cairn.KindShare, served.GetName()), nil
		}
	}
	return "", nil
}

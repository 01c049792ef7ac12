package cli

import (
	"context"

	"github.com/spf13/cobra"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cmd/cairn/internal/proxmox"
	"github.com/cairn-storage/cairn/rpc/attach"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func (a *App) newProxmoxCmd() *cobra.Command {
	return &cobra.Command{
		Use: "proxmox REQUEST", Short: "Execute a request of the Proxmox VE plugin", Long: "Execute a request of the Proxmox VE plugin.", Hidden: true,
		Args: newArgsValidator([]arg{{name: "REQUEST"}}), ValidArgsFunction: cobra.NoFileCompletions,
		RunE: func(cmd *cobra.Command, args []string) error { return a.runProxmoxRequest(cmd.Context(), args[0]) },
	}
}

func (a *App) runProxmoxRequest(ctx context.Context, text string) error {
	req, err := proxmox.ParseRequest(text)
	if err != nil {
		return err
	}
	host, err := a.resolveHost("")
	if err != nil {
		return err
	}
	path, err := proxmox.ConfigPath(ctx, req)
	if err != nil {
		return err
	}
	r, err := a.connect(&flags{config: path, timeout: waitTimeout, change: changeFlags{wait: true}, disk: attach.Options{IsForGuest: true}})
	if err != nil {
		return err
	}
	machine, err := r.guestMachine()
	if err != nil {
		return commandOrCloseError(err, r.close())
	}
	plugin := &proxmox.Plugin{
		Request: req, API: r.client, CA: r.config.CA, Host: host, Machine: machine, Stdin: a.Stdin, Stdout: a.Stdout, Notef: a.notef,
		AttachVolume: func(ctx context.Context, volume *pb.Share, level cairn.AccessLevel) error {
			_, err := r.attachGuestDisk(ctx, volume, host, level, level == cairn.AccessRW)
			return err
		},
		AttachSnapshot: func(ctx context.Context, snapshot *pb.Snapshot) error {
			attachment, err := r.attachSnapshotAndWait(ctx, snapshot, host, true)
			if err == nil {
				_, err = r.connectLocalDevice(ctx, attachment)
			}
			return err
		},
	}
	return commandOrCloseError(plugin.Run(ctx), r.close())
}

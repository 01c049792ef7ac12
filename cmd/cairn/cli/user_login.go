package cli

import (
	"context"

	"github.com/spf13/cobra"

	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func (a *App) newUserLoginCmd() *cobra.Command {
	return a.newCommand(commandSpec{
		use: "login", short: "Print a link that logs you in to the console",
		long: `Print a link that logs you in to the console, in a browser. You are logged in as the user whose certificate this command
uses, with that user's permissions. The link works once and expires after a minute; keep it secret until then.

The session ends after an hour of inactivity, after 12 hours, when you log out, or when the certificate expires. A new
certificate (cairn user create) ends all sessions of a user.

A browser that has your certificate needs no link: open https://NODE:PORT/console/, where PORT is the node's http port.`,
		example:  `xdg-open "$(cairn user login)"`,
		features: withOutput,
		run: func(ctx context.Context, r *runner, _ []string) error {
			resp, err := r.CreateLogin(ctx, &pb.CreateLoginRequest{})
			if err != nil {
				return err
			}
			r.notef("open it within a minute; it works once")
			return r.print(newMessageResult(resp.GetUrl(), resp.GetUrl(), resp))
		},
	})
}

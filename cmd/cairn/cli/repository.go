package cli

import (
	"context"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/proto"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func (a *App) newRepositoryCmd() *cobra.Command {
	cmd := a.newParentCommand("repository", "Places outside the cluster for backups",
		a.newRepositoryAddCmd(), a.newRepositoryRemoveCmd(), a.newRepositoryVerifyCmd(), a.newSettingListCmd(cairn.KindRepository, "repositories"))
	cmd.Aliases = []string{"repositories", "repo"}
	return cmd
}

// addRepositoryTimeout allows for a distant server, and for the server's own timeout, which names the cause.
const addRepositoryTimeout = 5 * time.Minute

func (a *App) newRepositoryAddCmd() *cobra.Command {
	in, members := &pb.AddRepositoryRequest{}, false
	var passwordFile, keyFile string
	var cmd *cobra.Command
	cmd = a.newCommand(commandSpec{
		use: "add", args: []arg{{name: "NAME"}, {name: "LOCATION"}}, short: "Add a backup repository to all nodes, or change it", features: withOutput | withDryRun | withWait,
		long: `Add a backup repository to all nodes, or change it. LOCATION is s3:https://HOST/BUCKET, sftp:USER@HOST:/PATH, or a directory
that all nodes have mounted below /mnt, /media, /srv or /var/backups. For SFTP, root on each node needs an SSH key that the
host accepts. Each node needs the package restic.

The first command creates the repository if there is none. Without --password-file, the cluster generates a password, and the command
prints it each time. Keep it outside the cluster: without it, nobody can read the backups after the cluster is lost.`,
		example: `
cairn repository add nas /mnt/nas/cairn
cairn repository add offsite s3:https://s3.example.com/cairn --access-key-id AKIA123 --secret-key-file s3.key`,
		run: func(ctx context.Context, r *runner, args []string) (err error) {
			in.Mutation, in.Name, in.Location = r.newMutationOptions(), trimKindPrefix(cairn.KindRepository, args[0]), args[1]
			if cmd.Flags().Changed("members") {
				in.Members = &members
			}
			if cmd.Flags().Changed("password-file") {
				if in.Password, err = r.readNewPassword(ctx, passwordFile); err != nil {
					return err
				}
			}
			if in.GetAccessKeyId() != "" || keyFile != "" {
				if in.SecretAccessKey, err = r.readNewPassword(ctx, keyFile); err != nil {
					return err
				}
			}
			creating, cancel := context.WithTimeout(ctx, addRepositoryTimeout)
			defer cancel()
			resp, err := r.client.Settings().AddRepository(creating, in)
			if err != nil {
				return err
			}
			ref := settingRef(resp.GetSetting())
			r.printIfDryRun("add %s", ref)
			if resp.GetPassword() != "" {
				r.notef("%s: keep its password outside the cluster, because the backups cannot be read without it: %s", ref, resp.GetPassword())
			}
			return r.finishSettingChange(ctx, resp.GetSetting(), func(s *pb.Setting) result {
				shown := newSettingView().newRowResult(s)
				shown.messages = []proto.Message{&pb.AddRepositoryResponse{Setting: s, Password: resp.GetPassword()}}
				return shown
			})
		},
	})
	cmd.Flags().StringVar(&passwordFile, "password-file", "", "read the repository's password from this `FILE`, instead of generating one")
	cmd.Flags().StringVar(&in.AccessKeyId, "access-key-id", "", "`ID` of the access key for S3; its secret is read from --secret-key-file, the terminal or stdin")
	cmd.Flags().StringVar(&keyFile, "secret-key-file", "", "`FILE` with the secret of the access key")
	cmd.Flags().BoolVar(&members, "members", false, "let members manage the backups of their projects in it; --members=false closes it again")
	cmd.Flags().BoolVar(&in.Relocate, "relocate", false, "let a known repository get another location, or start empty at its old one; no backups are moved")
	return cmd
}

func (a *App) newRepositoryRemoveCmd() *cobra.Command {
	return a.newCommand(commandSpec{
		use: "remove", args: []arg{{"NAME", completeSettings(cairn.KindRepository)}}, short: "Remove a repository that no schedule uses",
		features: withOutput | withDryRun | withWait,
		long:     "Remove a repository that no schedule uses. Its backups stay at its location, but the cluster forgets a password and keys that\nyou gave it. A generated password depends on the name, so a new repository of that name gets the same one.",
		run: func(ctx context.Context, r *runner, args []string) error {
			name := trimKindPrefix(cairn.KindRepository, args[0])
			if _, err := r.client.Settings().RemoveRepository(ctx, &pb.RemoveRepositoryRequest{Mutation: r.newMutationOptions(), Name: name}); err != nil {
				return err
			}
			return r.finishSettingRemoval(ctx, cairn.KindRepository, name, "remove", "removed")
		},
	})
}

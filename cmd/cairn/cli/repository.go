package cli

import (
	"cmp"
	"context"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/proto"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func (a *App) newRepositoryCmd() *cobra.Command {
	cmd := a.newParentCommand("repository", "Places outside the cluster for backups",
		a.newRepositoryAddCmd(), a.newRepositoryChangePasswordCmd(), a.newRepositoryRemoveCmd(), a.newRepositoryVerifyCmd(), a.newSettingListCmd(cairn.KindRepository, "repositories"))
	cmd.Aliases = []string{"repositories", "repo"}
	return cmd
}

// addRepositoryTimeout allows for a distant server, and for the server's own timeout, which names the cause.
const addRepositoryTimeout = 5 * time.Minute

func (a *App) newRepositoryAddCmd() *cobra.Command {
	in, members := &pb.AddRepositoryRequest{}, false
	var passwordFile, keyFile, restPasswordFile string
	var cmd *cobra.Command
	cmd = a.newCommand(commandSpec{
		use: "add", args: []arg{{name: "NAME"}, {name: "LOCATION"}}, short: "Add a backup repository to all nodes, or change it", features: withOutput | withDryRun | withWait,
		long: `Add a backup repository to all nodes, or change it. LOCATION is s3:https://HOST/BUCKET, rest:https://HOST/PATH,
sftp:USER@HOST:/PATH, or a directory that all nodes have mounted below /mnt, /media, /srv or /var/backups. For SFTP, root on
each node needs an SSH key that the host accepts. Each node needs the package restic.

The first command creates the repository if there is none. Without --password-file, the cluster generates a password, and the command
prints it each time. Keep it outside the cluster: without it, nobody can read the backups after the cluster is lost.

--append-only is for a server that rejects deletions. The cluster then deletes nothing there, and another machine expires the
backups. A backup that vanishes before it is DURATION old counts as lost.`,
		example: `
cairn repository add nas /mnt/nas/cairn
cairn repository add offsite s3:https://s3.example.com/cairn --access-key-id AKIA123 --secret-key-file s3.key
cairn repository add vault rest:https://vault.example:8000/cairn --rest-user cairn --rest-password-file login --append-only 30d`,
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
			if in.GetRestUser() != "" || restPasswordFile != "" {
				if in.RestPassword, err = r.readNewPassword(ctx, restPasswordFile); err != nil {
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
			if want := in.GetAppendOnly(); want != "" && want != cmp.Or(resp.GetSetting().GetValues()[cairn.SettingAppendOnly], "off") {
				return preconditionf("%s: is not append-only, because the server has an earlier release; upgrade, and repeat the command", ref)
			}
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
	cmd.Flags().StringVar(&in.RestUser, "rest-user", "", "`USER` of a REST server; the password is read from --rest-password-file, the terminal or stdin")
	cmd.Flags().StringVar(&restPasswordFile, "rest-password-file", "", "`FILE` with the password of that user")
	cmd.Flags().StringVar(&in.AppendOnly, "append-only", "", "delete nothing there, and expect each backup to stay for `DURATION`, such as 30d; off ends that")
	cmd.Flags().BoolVar(&members, "members", false, "let members manage the backups of their projects in it; --members=false closes it again")
	cmd.Flags().BoolVar(&in.Relocate, "relocate", false, "let a known repository get another location, or start empty at its old one; no backups are moved")
	return cmd
}

func (a *App) newRepositoryChangePasswordCmd() *cobra.Command {
	var passwordFile string
	cmd := a.newCommand(commandSpec{
		use: "change-password", args: []arg{{"NAME", completeSettings(cairn.KindRepository)}}, short: "Change the password of a repository",
		features: withOutput | withDryRun | noDeadline,
		long: `Change the password of a repository. Store the new one outside the cluster first. If the command fails or is interrupted,
repeat it with the same password; backups and restores work meanwhile.

The data is not encrypted again, so anyone who has opened the repository with the old password can still decrypt its files.
In an append-only repository, the old password works until the machine that expires the backups removes its key.`,
		example: "cairn repository change-password offsite --password-file new.password",
		run: func(ctx context.Context, r *runner, args []string) (err error) {
			in := &pb.ChangeRepositoryPasswordRequest{Mutation: r.newMutationOptions(), Name: trimKindPrefix(cairn.KindRepository, args[0])}
			if in.Password, err = r.readNewPassword(ctx, passwordFile); err != nil {
				return err
			}
			ctx, cancel := context.WithTimeout(ctx, addRepositoryTimeout)
			defer cancel()
			resp, err := r.client.Settings().ChangeRepositoryPassword(ctx, in)
			if err != nil {
				return err
			}
			ref := settingRef(resp.GetSetting())
			r.printIfDryRun("change the password of %s", ref)
			if resp.GetSetting().GetValues()[cairn.SettingAppendOnly] != "" {
				r.notef("%s: is append-only, so the old password works until you run restic key remove on the machine that expires its backups", ref)
			}
			return r.print(newMessageResult(ref, "password of "+ref+" "+r.verbOrDryRunText("changed"), resp))
		},
	})
	cmd.Flags().StringVar(&passwordFile, "password-file", "", "read the new password from this `FILE`, instead of the terminal or stdin")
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

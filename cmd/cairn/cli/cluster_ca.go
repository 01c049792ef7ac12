package cli

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/proto"

	"github.com/cairn-storage/cairn/rpc/client"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

var authorityView = view[*pb.Authority]{
	ref: func(a *pb.Authority) string { return "ca/" + a.GetFingerprint() },
	columns: []Column[*pb.Authority]{
		{Header: "FINGERPRINT", Cell: func(_ formatter, a *pb.Authority) string { return a.GetFingerprint() }},
		{Header: "CREATED", Cell: func(f formatter, a *pb.Authority) string { return f.formatAge(a.GetCreatedAt()) }},
		{Header: "EXPIRES", Cell: func(f formatter, a *pb.Authority) string { return f.formatAge(a.GetExpiresAt()) }},
	},
}

func (a *App) newClusterCACmd() *cobra.Command {
	return a.newParentCommand("ca", "The certificate authority of the cluster", a.newCAShowCmd(), a.newCAReplaceCmd(), a.newCAFinishCmd())
}

func (a *App) newCAShowCmd() *cobra.Command {
	var asPEM bool
	cmd := a.newCommand(commandSpec{
		use: "show", short: "Show the CA, or write its certificate for other programs", features: withOutput | withStale,
		long: `Show the certificate authority (CA) that clients use to verify the nodes. During a CA rotation there are two, the newer
one last.

--pem prints the certificates, for clients of WebDAV, NBD and /metrics.`,
		example: "cairn cluster ca show --pem > cairn-ca.pem",
		run: func(ctx context.Context, r *runner, _ []string) error {
			resp, err := r.GetAuthority(ctx, &pb.GetAuthorityRequest{Read: r.readOptions()})
			if err != nil {
				return err
			}
			res := authorityView.newListResult(resp.GetAuthorities(), "")
			res.isList, res.messages = false, []proto.Message{resp}
			table := res.text
			res.text = func(out *bytes.Buffer, p printer) {
				if asPEM {
					for _, authority := range resp.GetAuthorities() {
						out.WriteString(authority.GetCertificate())
					}
					return
				}
				table(out, p)
				if behind := resp.GetUsersBehind(); len(behind) > 0 {
					fmt.Fprintf(out, "\nUsers without a certificate of the new CA: %s\n", strings.Join(behind, ", "))
				}
			}
			return r.print(res)
		},
	})
	cmd.Flags().BoolVar(&asPEM, "pem", false, "print the certificates in PEM format")
	return cmd
}

func (a *App) newCAReplaceCmd() *cobra.Command {
	return a.newCommand(commandSpec{
		use: "replace", short: "Start a CA rotation", features: withOutput | withDryRun,
		long: `Start a CA rotation by creating a new certificate authority. All nodes must be up. Nothing stops working: both CAs are
trusted until you run cairn cluster ca finish. Before that, every user must run cairn user refresh, and other clients
need both CA certificates (cairn cluster ca show --pem).`,
		run: func(ctx context.Context, r *runner, _ []string) error {
			resp, err := r.ReplaceAuthority(ctx, &pb.ReplaceAuthorityRequest{Mutation: r.newMutationOptions()})
			if err != nil {
				return err
			}
			if !r.printIfDryRun("create a new CA") {
				r.notef("every user must now run `cairn user refresh`; then run `cairn cluster ca finish`")
			}
			return r.print(newMessageResult("ca", "CA "+r.verbOrDryRunText("added"), resp))
		},
	})
}

func (a *App) newCAFinishCmd() *cobra.Command {
	var force bool
	cmd := a.newCommand(commandSpec{
		use: "finish", short: "Finish a CA rotation and stop trusting the old CA", features: withOutput | withDryRun | withConfirm,
		long: `Issue certificates from the new CA to all nodes, and stop trusting the old CA. All nodes must be up. Clients that trust
only the old CA can no longer connect. Users who have not run cairn user refresh lose access; if there are any, the
command requires --force. Join tokens and console sessions are revoked.`,
		run: func(ctx context.Context, r *runner, _ []string) error {
			if err := r.confirm(ctx, true, "the old CA will be retired, and clients that trust only that CA will lose access"); err != nil {
				return err
			}
			resp, err := r.FinishAuthority(ctx, &pb.FinishAuthorityRequest{Mutation: r.newMutationOptions(), Force: force})
			if err != nil {
				return err
			}
			if !r.printIfDryRun("retire the old CA") {
				r.notef("run `cairn user refresh` once more to remove the old CA from your client configuration")
			}
			return r.print(newMessageResult("ca", "CA "+r.verbOrDryRunText("replaced"), resp))
		},
	})
	cmd.Flags().BoolVar(&force, "force", false, "finish even if some users lose access")
	return cmd
}

func (a *App) newUserRefreshCmd() *cobra.Command {
	return a.newCommand(commandSpec{
		use: "refresh", short: "Update your client configuration during a CA rotation", features: withOutput | withDryRun,
		long: `Update your client configuration during a CA rotation. The new CA signs your certificate, and the cluster's current CA
certificates are stored in the file. Your key, name and expiry date do not change. The command rewrites the
configuration file that it connects with. If the file has the address of a node, those of the other nodes are added.`,
		run: func(ctx context.Context, r *runner, _ []string) error { return refreshClientConfig(ctx, r) },
	})
}

func refreshClientConfig(ctx context.Context, r *runner) (err error) {
	path, err := r.clientConfigPath(r.flags)
	if err == nil {
		path, err = filepath.EvalSymlinks(path)
	}
	if err != nil {
		return err
	}
	// Reload the file, so that overrides from flags and the environment are not written back.
	cfg, err := client.LoadConfig(path)
	if err != nil {
		return err
	}
	file, err := openSecretFile(path, true)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, file.close()) }()
	resp, err := r.RefreshUser(ctx, &pb.RefreshUserRequest{Mutation: r.newMutationOptions(), Certificate: string(cfg.Certificate)})
	if err != nil {
		return err
	}
	if !r.printIfDryRun("write %s", path) {
		cfg.Certificate, cfg.CA = []byte(resp.GetCertificate()), []byte(resp.GetCa())
		cfg.Addresses = r.client.CompleteAddresses(cfg.Addresses)
		if err := file.commit(cfg.TOML()); err != nil {
			return err
		}
	}
	return r.print(newMessageResult(path, path+" "+r.verbOrDryRunText("refreshed"), resp))
}

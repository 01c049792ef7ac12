package cli

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn/cmd/cairn/doctor"
	"github.com/cairn-storage/cairn/cmd/cairn/node"
	"github.com/cairn-storage/cairn/cmd/cairn/support"
)

// bundleOptions holds the flags of cairn support-bundle.
type bundleOptions struct {
	client flags
	out    string
	force  bool
	server string // path of the server's configuration file
	log    string
}

func (a *App) newSupportBundleCmd() *cobra.Command {
	in := &bundleOptions{}
	cmd := &cobra.Command{
		Use: "support-bundle", Short: "Write an archive with diagnostic data and no secrets",
		Example: "  cairn support-bundle --out bundle.tar.gz\n  cairn support-bundle --out bundle.tar.gz --server /etc/cairn/cairn.toml",
		Long: `Write a compressed archive to attach to a support request. It contains the state of the cluster, its nodes, pools,
shares and volumes, recent events, and the output of cairn why for everything that is not healthy. With --server it also
contains the results of cairn doctor on this machine, the server's configuration, and the end of its log if that is a
file.

It contains names and addresses, but no passwords, keys or tokens, no descriptions, metadata or labels, and no data.
README.txt in the archive lists what is missing, for example because the cluster did not respond.`,
		Args: newArgsValidator(nil), ValidArgsFunction: cobra.NoFileCompletions,
		RunE: func(cmd *cobra.Command, _ []string) error { return a.writeBundle(cmd.Context(), in) },
	}
	set := cmd.Flags()
	set.StringVar(&in.client.config, "config", "", "client configuration `FILE` (default $CAIRN_CONFIG, or ~/.config/cairn/config.toml)")
	set.DurationVar(&in.client.timeout, "timeout", 30*time.Second, "omit any part that takes longer than this to collect")
	set.StringVar(&in.out, "out", "", "`FILE` to write, such as bundle.tar.gz")
	set.BoolVar(&in.force, "force", false, "replace the file if it exists")
	set.StringVar(&in.server, "server", "", "configuration `FILE` of the server on this machine")
	set.StringVar(&in.log, "log", "", "log `FILE` of that server (default: the file that it writes to now)")
	return cmd
}

func (a *App) writeBundle(ctx context.Context, in *bundleOptions) (err error) {
	switch {
	case in.out == "":
		return usagef("support-bundle: --out is missing; give the file to write, such as bundle.tar.gz")
	case in.client.timeout <= 0:
		return usagef("--timeout %s: must be more than 0", in.client.timeout)
	case in.log != "" && in.server == "":
		return usagef("support-bundle: --log needs --server with the configuration of the server that writes it")
	}
	file, err := openSecretFile(in.out, in.force)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, file.close()) }()
	parts := []support.Part{{Name: "version.txt", About: "versions of cairn and the kernel", Get: collectVersions}}
	r, connectErr := a.connect(&in.client)
	if connectErr == nil {
		defer func() { _ = r.close() }()
	} else {
		a.notef("the archive has nothing about the cluster: %s", strings.TrimPrefix(formatError(connectErr), "cairn: "))
	}
	for _, part := range r.clusterSupportBundleParts() {
		// Omit the error's text: it could quote the configuration, which contains a private key.
		if connectErr != nil {
			part.Get = func(context.Context) ([]byte, error) { return nil, errNoClient }
		}
		parts = append(parts, part)
	}
	if in.server != "" {
		parts = append(parts, a.localSupportBundleParts(in)...)
	}
	archive, problems, err := support.Bundle(ctx, a.Now(), in.client.timeout, parts)
	if err != nil {
		return err
	}
	if err := file.commit(archive); err != nil {
		return err
	}
	for _, problem := range problems {
		if !errors.Is(problem.Why, errNoClient) { // errNoClient was reported above.
			a.notef("%s", problem)
		}
	}
	a.notef("wrote %s; it contains names and addresses, but no secrets", in.out)
	return nil
}

var errNoClient = errors.New("there is no usable client configuration")

func collectVersions(context.Context) ([]byte, error) {
	var kernel unix.Utsname
	err := unix.Uname(&kernel)
	text := func(field []byte) string { return unix.ByteSliceToString(field) }
	return fmt.Appendf(nil, "%s\n%s %s %s\n", versionLine(), text(kernel.Sysname[:]), text(kernel.Release[:]), text(kernel.Version[:])), err
}

// disclosableChecks selects, by name prefix, the `cairn doctor` checks whose results may go into a
// support bundle. The results of other checks may quote secret configuration values.
var disclosableChecks = []string{"data directory", "tool ", "pool ", "NFS server", "port ", "open files", "space for state", "clock", "module "}

// localSupportBundleParts returns the parts of a support bundle that describe this machine.
func (a *App) localSupportBundleParts(in *bundleOptions) []support.Part {
	config, configErrs := node.ReadConfig(in.server)
	ifConfigValid := func(get func(context.Context) ([]byte, error)) func(context.Context) ([]byte, error) {
		if len(configErrs) == 0 {
			return get
		}
		// Report only the count: a configuration error could quote a misplaced secret.
		return func(context.Context) ([]byte, error) {
			return nil, fmt.Errorf("errors in the configuration: %d; see: cairn server --check", len(configErrs))
		}
	}
	return []support.Part{
		{Name: "configuration.txt", About: "configuration of the server on this machine", Get: ifConfigValid(func(context.Context) ([]byte, error) {
			return []byte(config.RedactedString()), nil
		})},
		{Name: "doctor.txt", About: "results of cairn doctor for this machine", Get: ifConfigValid(func(ctx context.Context) ([]byte, error) {
			findings := doctor.Run(ctx, append(doctor.Server(config), doctor.Machine(config)...))
			for i := range findings {
				if !slices.ContainsFunc(disclosableChecks, func(prefix string) bool { return strings.HasPrefix(findings[i].Check, prefix) }) {
					findings[i].Text = "not shown here; see: cairn doctor"
				}
			}
			table, _ := formatFindings(findings)
			return table, nil
		})},
		{Name: "network.txt", About: "results of cairn doctor for the connections to the nodes", Get: func(ctx context.Context) ([]byte, error) {
			table, _ := formatFindings(a.checkCluster(ctx, &in.client))
			return table, nil
		}},
		{Name: "log.txt", About: "the end of the server's log", Get: func(context.Context) ([]byte, error) {
			if in.log != "" {
				return support.ReadRedactedLog(in.log)
			}
			path, err := doctor.LogFile(config.DataDir)
			if err != nil {
				return nil, err
			}
			return support.ReadRedactedLog(path)
		}},
	}
}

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

// bundle is what support-bundle is asked for.
type bundle struct {
	client flags
	out    string
	force  bool
	server string // configuration file
	log    string
}

func (a *App) supportBundle() *cobra.Command {
	in := &bundle{}
	cmd := &cobra.Command{
		Use: "support-bundle", Short: "Write an archive with diagnostic data and no secrets",
		Example: "  cairn support-bundle --out bundle.tar.gz\n  cairn support-bundle --out bundle.tar.gz --server /etc/cairn/cairn.toml",
		Long: `Write a compressed archive that you can send to someone who helps you. It has the state of the cluster, its nodes, pools, shares
and volumes, recent events, and the output of cairn why for everything that is not healthy. With --server it also has the
results of cairn doctor on this machine, the server's configuration, and the end of its log if that is a file.

It has names and addresses, but no passwords, keys or tokens, no descriptions, metadata or labels, and no data. README.txt in the
archive lists what is missing, for example because the cluster did not answer.`,
		Args: checkArgs(nil), ValidArgsFunction: cobra.NoFileCompletions,
		RunE: func(cmd *cobra.Command, _ []string) error { return a.writeBundle(cmd.Context(), in) },
	}
	set := cmd.Flags()
	set.StringVar(&in.client.config, "config", "", "client configuration `FILE` (default $CAIRN_CONFIG, or ~/.config/cairn/config.toml)")
	set.DurationVar(&in.client.timeout, "timeout", 30*time.Second, "omit what takes longer than this")
	set.StringVar(&in.out, "out", "", "`FILE` to write, such as bundle.tar.gz")
	set.BoolVar(&in.force, "force", false, "replace the file if it exists")
	set.StringVar(&in.server, "server", "", "configuration `FILE` of the server on this machine")
	set.StringVar(&in.log, "log", "", "log `FILE` of that server (default: the file that it writes to now)")
	return cmd
}

func (a *App) writeBundle(ctx context.Context, in *bundle) (err error) {
	switch {
	case in.out == "":
		return usagef("support-bundle: --out is missing; give the file to write, such as bundle.tar.gz")
	case in.client.timeout <= 0:
		return usagef("--timeout %s: must be more than 0", in.client.timeout)
	case in.log != "" && in.server == "":
		return usagef("support-bundle: --log needs --server with the configuration of the server that writes it")
	}
	file, err := openSecret(in.out, in.force)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, file.close()) }()
	parts := []support.Part{{Name: "version.txt", About: "this program and this machine", Get: machineVersions}}
	r, unusable := a.connect(&in.client)
	if unusable == nil {
		defer func() { _ = r.close() }()
	} else {
		a.notef("the archive has nothing about the cluster: %s", strings.TrimPrefix(errorLine(unusable), "cairn: "))
	}
	for _, part := range r.clusterParts() {
		if unusable != nil { // the reason could repeat the configuration, which has a key
			part.Get = func(context.Context) ([]byte, error) { return nil, errNoClient }
		}
		parts = append(parts, part)
	}
	if in.server != "" {
		parts = append(parts, a.serverParts(in)...)
	}
	archive, problems, err := support.Bundle(ctx, a.Now(), in.client.timeout, parts)
	if err != nil {
		return err
	}
	if err := file.commit(archive); err != nil {
		return err
	}
	for _, problem := range problems {
		if !errors.Is(problem.Why, errNoClient) { // that was said
			a.notef("%s", problem)
		}
	}
	a.notef("%s is written; it has names and addresses, but no secrets", in.out)
	return nil
}

var errNoClient = errors.New("there is no usable client configuration")

func machineVersions(context.Context) ([]byte, error) {
	var kernel unix.Utsname
	err := unix.Uname(&kernel)
	text := func(field []byte) string { return unix.ByteSliceToString(field) }
	return fmt.Appendf(nil, "%s\n%s %s %s\n", versionLine(), text(kernel.Sysname[:]), text(kernel.Release[:]), text(kernel.Version[:])), err
}

// openChecks begin the names of doctor's checks whose texts a bundle has. Others repeat what Disclose keeps back.
var openChecks = []string{"data directory", "tool ", "pool ", "NFS server", "port ", "open files", "space for state", "clock", "module "}

// serverParts are about this machine.
func (a *App) serverParts(in *bundle) []support.Part {
	config, mistakes := node.ReadConfig(in.server)
	good := func(get func(context.Context) ([]byte, error)) func(context.Context) ([]byte, error) {
		if len(mistakes) == 0 {
			return get
		}
		return func(context.Context) ([]byte, error) { // what is wrong could repeat a secret at the wrong place
			return nil, fmt.Errorf("the configuration has mistakes: %d; see: cairn server --check", len(mistakes))
		}
	}
	return []support.Part{
		{Name: "configuration.txt", About: "of the server on this machine", Get: good(func(context.Context) ([]byte, error) {
			return []byte(config.Disclose()), nil
		})},
		{Name: "doctor.txt", About: "what cairn doctor finds on this machine", Get: good(func(ctx context.Context) ([]byte, error) {
			findings := doctor.Run(ctx, append(doctor.Server(config), doctor.Machine(config)...))
			for i := range findings {
				if !slices.ContainsFunc(openChecks, func(begin string) bool { return strings.HasPrefix(findings[i].Check, begin) }) {
					findings[i].Text = "not shown here; see: cairn doctor"
				}
			}
			table, _ := findingsTable(findings)
			return table, nil
		})},
		{Name: "network.txt", About: "what it finds between this machine and the nodes", Get: func(ctx context.Context) ([]byte, error) {
			table, _ := findingsTable(a.examineCluster(ctx, &in.client))
			return table, nil
		}},
		{Name: "log.txt", About: "the end of the server's log", Get: func(context.Context) ([]byte, error) {
			if in.log != "" {
				return support.Log(in.log)
			}
			path, err := doctor.LogFile(config.DataDir)
			if err != nil {
				return nil, err
			}
			return support.Log(path)
		}},
	}
}

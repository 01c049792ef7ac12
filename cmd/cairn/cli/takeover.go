package cli

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/spf13/cobra"

	"github.com/cairn-storage/cairn/cmd/cairn/internal/takeover"
)

const takeoverHelp = `

The command only reads the old API. It needs the credentials of an OpenStack administrator, from clouds.yaml or the OS_
variables. The old back end's service must be stopped, and its API must still run. Each --pool maps an old host to the
Cairn pool on the same storage; without one, the command lists the hosts.

It prints one line for each resource, and leaves those with a problem untouched. The exit code is then 5. If it is
interrupted, repeat it. Read docs/operations/takeover.md first.`

type readSource func(ctx context.Context, cloud takeover.Cloud, hosts []string) (*takeover.Source, error)

func (a *App) newTakeoverCmd() *cobra.Command {
	return a.newParentCommand("takeover", "Take over the shares or volumes of an OpenStack cloud",
		a.newTakeoverServiceCmd(commandSpec{
			use: "manila", short: "Take over the shares of Manila's ZFS driver",
			long: `Take over the shares of Manila's ZFS driver with their IDs, names, projects, snapshots and access rules. No data is
copied.` + takeoverHelp,
			example: "cairn takeover manila --pool 'store1@zfs#tank=n1/tank' --dry-run",
		}, takeover.ReadManila),
		a.newTakeoverServiceCmd(commandSpec{
			use: "cinder", short: "Take over the volumes of Cinder's LVM driver",
			long:    `Take over the volumes of Cinder's LVM driver with their IDs, names, projects and snapshots. No data is copied.` + takeoverHelp,
			example: "cairn takeover cinder --pool 'store1@lvm#lvm=n1/fast' --dry-run",
		}, func(ctx context.Context, cloud takeover.Cloud, _ []string) (*takeover.Source, error) {
			return takeover.ReadCinder(ctx, cloud)
		}))
}

func (a *App) newTakeoverServiceCmd(spec commandSpec, read readSource) *cobra.Command {
	var (
		cloud   takeover.Cloud
		options takeover.Options
	)
	spec.features = withDryRun | noDeadline
	spec.run = func(ctx context.Context, r *runner, _ []string) error {
		var printErr error
		cloud.Getenv, options.DryRun = r.Getenv, r.flags.change.dryRun
		options.Note = func(line string) { r.notef("%s", line) }
		options.Report = func(line string) {
			if _, err := fmt.Fprintln(r.Stdout, sanitizeLine(line)); err != nil {
				printErr = fmt.Errorf("stdout: %w", unwrapPathError(err))
			}
		}
		err := takeover.Run(ctx, takeover.NewCluster(r.client), func(ctx context.Context) (*takeover.Source, error) {
			return read(ctx, cloud, slices.Collect(maps.Keys(options.Hosts)))
		}, options)
		return cmp.Or(err, printErr)
	}
	cmd := a.newCommand(spec)
	cmd.Flags().Var(&options.Hosts, "pool", "an old host and its pool, as `HOST=NODE/POOL`; may be repeated")
	cmd.Flags().StringArrayVar(&options.Prefixes, "prefix", nil, "`TEXT` before the UUID in the old driver's names, if not the default; may be repeated")
	cmd.Flags().StringVar(&cloud.Name, "os-cloud", "", "`NAME` of the cloud in clouds.yaml (default $OS_CLOUD)")
	cmd.Flags().StringVar(&cloud.Endpoint, "endpoint", "", "`URL` of the old API, if the catalog already points to Cairn")
	cmd.Flags().BoolVar(&options.DissolveGroups, "dissolve-groups", false, "take over the members of groups without their groups")
	if spec.use == "cinder" {
		cmd.Flags().BoolVar(&options.LeaveAttached, "leave-attached", false, "continue although volumes are attached; Nova must then keep the old endpoint")
	}
	return cmd
}

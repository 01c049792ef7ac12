package cli

import (
	"cmp"
	"fmt"
	"runtime"
	"strings"

	"github.com/spf13/cobra"

	"github.com/cairn-storage/cairn/program"
)

const rootLong = `Cairn turns Linux machines with disks into a storage cluster.

Commands need a client configuration from cairn cluster init, cairn user create or cairn dev. They look for it in this order:
--config FILE, $CAIRN_CONFIG, ~/.config/cairn/config.toml. $CAIRN_ADDR (host:port, separated by commas) replaces its addresses.
Root on a node needs none: it is the first administrator where it created the cluster, and a reader elsewhere.
Without $CAIRN_ADDR, commands fall back on the cluster's other nodes, which they remember in ~/.cache/cairn.

Results go to stdout, everything else to stderr. -o chooses the format: json is the proto JSON of the resource (an array for
lists), and name prints what other commands accept. Write sizes as 10GiB or 1.5TiB. 10G means 10GiB, 10GB means 10 times
1000^3 bytes, and a plain number of at least 1MiB means bytes.

Exit codes: 0 ok; 2 usage; 3 not found; 4 conflict (exists, busy, in use); 5 precondition (state, quota, capacity, data
loss, not supported); 6 time-out or unknown outcome; 7 unavailable, nothing was changed; 130 interrupted; 1 anything
else, such as permission denied. An error is one line on stderr that says what failed, why, and what to do.`

// usageTemplate is cobra's default template, except that it does not show a parent command as
// runnable without a subcommand.
const usageTemplate = `Usage:{{if .HasAvailableSubCommands}}
  {{.CommandPath}} COMMAND{{else}}
  {{.UseLine}}{{end}}{{if .HasExample}}

Examples:
{{.Example}}{{end}}{{if .HasAvailableSubCommands}}

Commands:{{range .Commands}}{{if .IsAvailableCommand}}
  {{rpad .Name .NamePadding}} {{.Short}}{{end}}{{end}}{{end}}{{if .HasAvailableLocalFlags}}

Flags:
{{.LocalFlags.FlagUsages | trimTrailingWhitespaces}}{{end}}
`

// newRootCmd builds the whole command tree.
func (a *App) newRootCmd() *cobra.Command {
	root := a.newParentCommand("cairn", "A storage cluster in one binary",
		a.newServerCmd(), a.newDevCmd(), a.newStatusCmd(), a.newClusterCmd(), a.newNodeCmd(), a.newPoolCmd(), a.newTypeCmd(), a.newShareCmd(), a.newVolumeCmd(), a.newReplicaCmd(), a.newFailoverDrillCmd(), a.newSnapshotCmd(), a.newGroupCmd(), a.newScheduleCmd(), a.newBackupCmd(), a.newAccessCmd(), a.newProjectCmd(), a.newQuotaCmd(),
		a.newShareNetworkCmd(), a.newShareServerCmd(), a.newSecurityServiceCmd(), a.newSegmentRangeCmd(), a.newAddressRangeCmd(),
		a.newProtocolCmd(), a.newRepositoryCmd(), a.newAlertCmd(), a.newConfigCmd(),
		a.newApplyCmd(), a.newDiffCmd(), a.newExportCmd(), a.newTakeoverCmd(), a.newCSICmd(), a.newProxmoxCmd(),
		a.newTaskCmd(), a.newUserCmd(), a.newEventsCmd(), a.newHistoryCmd(), a.newTopCmd(), a.newWhyCmd(), a.newPlacementCmd(), a.newRebalanceCmd(), a.newChaosCmd(), a.newDoctorCmd(), a.newSupportBundleCmd(), a.newCompletionCmd(), a.newVersionCmd())
	addCommonForms(root)
	root.Long = rootLong
	root.SilenceErrors, root.SilenceUsage = true, true
	root.CompletionOptions.DisableDefaultCmd = true
	root.SetUsageTemplate(usageTemplate)
	root.SetFlagErrorFunc(handleFlagError)
	root.Version = versionLine()
	root.SetVersionTemplate("{{.Version}}\n")
	root.SetHelpCommand(a.newHelpCmd())
	unknown := root.RunE
	root.RunE = func(cmd *cobra.Command, args []string) error {
		if len(args) == 0 {
			return cmd.Help()
		}
		return unknown(cmd, args)
	}
	return root
}

// newHelpCmd replaces cobra's help command, so that an unknown topic is an error.
func (a *App) newHelpCmd() *cobra.Command {
	return &cobra.Command{
		Use: "help [COMMAND...]", Short: "Show the help of a command", Long: "Show the help of a command.",
		ValidArgsFunction: cobra.NoFileCompletions,
		RunE: func(cmd *cobra.Command, args []string) error {
			topic, rest, err := cmd.Root().Find(args)
			if err != nil {
				return err
			}
			if len(rest) > 0 {
				return unknownCommandError(topic, rest[0])
			}
			topic.InitDefaultHelpFlag()
			return topic.Help()
		},
	}
}

func (a *App) newCompletionCmd() *cobra.Command {
	shells := []string{"bash", "zsh", "fish"}
	return &cobra.Command{
		Use: "completion SHELL", Short: "Print a completion script for bash, zsh or fish",
		Long: `Print a completion script for bash, zsh or fish. It asks the cluster for names of shares, nodes and so on while you type.

  bash:  source <(cairn completion bash)
  zsh:   source <(cairn completion zsh)
  fish:  cairn completion fish | source`,
		Args: newArgsValidator([]arg{{name: "SHELL"}}), ValidArgs: shells,
		RunE: func(cmd *cobra.Command, args []string) error {
			switch args[0] {
			case "bash":
				return cmd.Root().GenBashCompletionV2(a.Stdout, true)
			case "zsh":
				return cmd.Root().GenZshCompletion(a.Stdout)
			case "fish":
				return cmd.Root().GenFishCompletion(a.Stdout, true)
			}
			return usagef("completion: shell %q: want one of %s", args[0], strings.Join(shells, ", "))
		},
	}
}

func (a *App) newVersionCmd() *cobra.Command {
	return &cobra.Command{
		Use: "version", Short: "Print the version of this program", Long: "Print the version of this program.",
		Args: newArgsValidator(nil), ValidArgsFunction: cobra.NoFileCompletions,
		RunE: func(*cobra.Command, []string) error {
			_, err := fmt.Fprintln(a.Stdout, versionLine())
			return err
		},
	}
}

// versionLine returns the version and build information that the Go toolchain embedded.
func versionLine() string {
	version, commit := program.Version()
	if commit != "" {
		commit = " " + commit
	}
	return fmt.Sprintf("cairn %s%s %s %s/%s", cmp.Or(version, "unknown"), commit, runtime.Version(), runtime.GOOS, runtime.GOARCH)
}

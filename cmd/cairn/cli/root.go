package cli

import (
	"cmp"
	"fmt"
	"runtime"
	"strings"

	"github.com/spf13/cobra"

	"github.com/cairn-storage/cairn/program"
)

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
	addHelp(root)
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

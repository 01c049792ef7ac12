package cli

import (
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/cairn-storage/cairn"
)

// This file gives similar commands the same forms, so that what a user learns from one works for
// the others. TestCommandsAreEven checks the whole tree.

// removingVerbs are the commands that accept --yes, whether or not they ask for confirmation.
var removingVerbs = []string{
	"cancel", "delete", "delete-object", "deny", "detach", "leave", "prune", "remove", "remove-subnet", "retire", "revert", "revoke", "shrink", "unmanage",
}

// valueFlags maps each argument that can also be given as a flag to that flag.
var valueFlags = map[string]string{"SIZE": "size", "NAME": "name", "NEW-NAME": "name"}

// addCommonForms adds the missing forms to cmd and its descendants.
func addCommonForms(cmd *cobra.Command) {
	for _, child := range cmd.Commands() {
		addCommonForms(child)
	}
	if cmd.HasSubCommands() {
		return
	}
	flags, args := cmd.Flags(), strings.Fields(cmd.Use)[1:]
	if slices.Contains(removingVerbs, cmd.Name()) && flags.Lookup("yes") == nil {
		flags.BoolP("yes", "y", false, "has no effect, because this command does not ask for confirmation")
	}
	if flags.Lookup("as") != nil && flags.Lookup("name") == nil {
		addFlagAlias(cmd, "name", "as")
	}
	if len(args) > 1 && args[1] == "SNAPSHOT" {
		acceptSnapshotPath(cmd)
	}
	// The first argument is the command's subject, and never a flag.
	if last := len(args) - 1; last > 0 && valueFlags[args[last]] != "" {
		acceptLastArgAsFlag(cmd, args, valueFlags[args[last]])
		return
	}
	for _, name := range []string{"SIZE", "NAME"} {
		if cmd.Name() == "create" && flags.Lookup(valueFlags[name]) != nil {
			acceptFlagAsLastArg(cmd, len(args), name, valueFlags[name])
			return
		}
	}
}

// acceptSnapshotPath lets one argument replace the first two: docs/before, as for --from-snapshot, or
// docs@before, as for a backup.
func acceptSnapshotPath(cmd *cobra.Command) {
	validate, run := cmd.Args, cmd.RunE
	split := func(args []string) []string {
		if len(args) == 0 {
			return args
		}
		path := args[0]
		if strings.Count(path, "/") > 1 {
			path = trimKindPrefix(cairn.KindSnapshot, path)
		}
		at := strings.LastIndexAny(path, "/@")
		if at < 0 || path[at] == '/' && isNamedInProject(cairn.Kind(path[:at])) {
			return args
		}
		return append([]string{path[:at], path[at+1:]}, args[1:]...)
	}
	cmd.Args = func(cmd *cobra.Command, args []string) error { return validate(cmd, split(args)) }
	cmd.RunE = func(cmd *cobra.Command, args []string) error { return run(cmd, split(args)) }
}

// addFlagAlias adds a flag that sets the value of an existing one.
func addFlagAlias(cmd *cobra.Command, alias, existing string) {
	cmd.Flags().Var(cmd.Flags().Lookup(existing).Value, alias, "the same as --"+existing)
}

// acceptLastArgAsFlag adds a flag that replaces the last of the named arguments.
func acceptLastArgAsFlag(cmd *cobra.Command, names []string, flag string) {
	name, validate, run := names[len(names)-1], cmd.Args, cmd.RunE
	value := cmd.Flags().String(flag, "", "the same as the argument `"+name+"`")
	complete := func(args []string) []string {
		if cmd.Flags().Changed(flag) {
			return append(slices.Clone(args), *value)
		}
		return args
	}
	cmd.Args = func(cmd *cobra.Command, args []string) error {
		if cmd.Flags().Changed(flag) {
			switch {
			case len(args) >= len(names):
				return givenTwiceError(cmd, name, flag)
			case len(args) < len(names)-1:
				return validate(cmd, args) // Name the argument that is really missing.
			}
		}
		return validate(cmd, complete(args))
	}
	cmd.RunE = func(cmd *cobra.Command, args []string) error { return run(cmd, complete(args)) }
}

// acceptFlagAsLastArg adds an optional argument that sets a flag, after count other arguments.
func acceptFlagAsLastArg(cmd *cobra.Command, count int, name, flag string) {
	validate, run := cmd.Args, cmd.RunE
	cmd.Use += " [" + name + "]"
	cmd.Args = func(cmd *cobra.Command, args []string) error {
		switch {
		case len(args) <= count:
			return validate(cmd, args)
		case len(args) > count+1 || args[count] == "":
			var want []arg
			for _, name := range strings.Fields(cmd.Use)[1:] {
				want = append(want, arg{name: name})
			}
			return newArgsValidator(want)(cmd, args)
		case cmd.Flags().Changed(flag):
			return givenTwiceError(cmd, name, flag)
		}
		if err := cmd.Flags().Lookup(flag).Value.Set(args[count]); err != nil {
			return fmt.Errorf("%s: %w", commandName(cmd), err)
		}
		return validate(cmd, args[:count])
	}
	cmd.RunE = func(cmd *cobra.Command, args []string) error { return run(cmd, args[:count]) }
}

func givenTwiceError(cmd *cobra.Command, name, flag string) error {
	return usagef("%s: give %s as an argument or as --%s, not both", commandName(cmd), name, flag)
}

// realCommands maps commands that users know from other tools, or from the other kind of share, to
// the commands that do the job.
var realCommands = map[string]string{
	"share access":         "cairn access allow SHARE KIND WHO LEVEL",
	"share backup":         "cairn backup create SHARE --to REPO",
	"share clone":          "cairn share create NAME --from SHARE",
	"share replica":        "cairn replica add SHARE",
	"share resize":         "cairn share extend SHARE SIZE, or cairn share shrink SHARE SIZE",
	"share snapshot":       "cairn snapshot create SHARE NAME",
	"volume backup":        "cairn backup create volume/VOLUME --to REPO",
	"volume clone":         "cairn volume create NAME --from VOLUME",
	"volume close-files":   "cairn volume detach VOLUME",
	"volume open-files":    "cairn volume attachments VOLUME",
	"volume replica":       "cairn replica add volume/VOLUME",
	"volume resize":        "cairn volume extend VOLUME SIZE",
	"volume shrink":        "cairn volume create NAME SIZE, and copy the data: a volume cannot shrink",
	"volume snapshot":      "cairn snapshot create volume/VOLUME NAME",
	"group clone":          "cairn group create NAME --from-snapshot GROUP/SNAPSHOT",
	"group revert":         "cairn group snapshot revert GROUP SNAPSHOT",
	"cluster upgrade":      "cairn cluster restart --help",
	"command line upgrade": "cairn cluster restart --help",
	"command line restart": "cairn cluster restart --help",
	"command line restore": "cairn snapshot files, cairn share restore for a deleted share, or cairn backup restore --help",
	"command line disk":    "cairn pool replace --help, or cairn pool add --help",
	"snapshot clone":       "cairn share create NAME --from-snapshot SHARE/SNAPSHOT, or cairn volume create",
	"snapshot revert":      "cairn share revert SHARE SNAPSHOT, or cairn volume revert",
}

package cli

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// commandSpec describes a command that calls the cluster. The usage line, argument validation and
// shell completion are derived from args.
type commandSpec struct {
	use      string
	args     []arg
	short    string
	long     string
	example  string
	features featureSet
	run      func(ctx context.Context, r *runner, args []string) error
	// namedProject returns the project that the command creates by naming it, if not --project.
	namedProject func(args []string) string
}

// arg is a positional argument. "SHARE" is required, "[SHARE]" is optional, and "RULE..." occurs
// zero or more times.
type arg struct {
	name     string
	complete completer
}

func (a arg) isOptional() bool { return strings.HasPrefix(a.name, "[") || a.isVariadic() }
func (a arg) isVariadic() bool { return strings.HasSuffix(a.name, "...") }

// newCommand builds a cobra command from its spec.
func (a *App) newCommand(s commandSpec) *cobra.Command {
	f := &flags{}
	cmd := &cobra.Command{
		Use: usageLine(s.use, s.args), Short: s.short, Long: s.long, Example: indentExample(s.example),
		Args: newArgsValidator(s.args),
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.connectAndRun(cmd.Context(), f, cmd.Flags().Changed("timeout"), s, args)
		},
		ValidArgsFunction: a.completeArgs(s.args),
	}
	if cmd.Long == "" {
		cmd.Long = s.short + "."
	}
	if s.features&withVolumes != 0 {
		cmd.Long += "\n\nWhat this says of shares also applies to volumes. For a volume, SHARE is volume/NAME."
	}
	f.register(a, cmd, s.features)
	return cmd
}

// connectAndRun connects to the cluster and runs the command. An explicit --timeout limits the
// whole command. For a command that waits for a task, the default timeout covers only the wait. Its
// other calls need no deadline, because the client soon gives up on an unresponsive cluster.
func (a *App) connectAndRun(ctx context.Context, f *flags, hasTimeoutFlag bool, s commandSpec, args []string) error {
	if f.timeout < 0 {
		return usagef("--timeout %s: must be more than 0", f.timeout)
	}
	if f.timeout > 0 && (hasTimeoutFlag || s.features&withWait == 0) {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, f.timeout)
		defer cancel()
	}
	hasProject := s.features&withProject != 0
	usesCurrent := hasProject && s.features&ignoresCurrentProject == 0 || s.features&withProjectArg != 0 && len(args) == 0
	r, err := a.connectInCurrentProject(f, usesCurrent)
	if err != nil {
		return err
	}
	if err := r.checkCurrentProjectIsMeant(ctx, s, args); err != nil {
		return commandOrCloseError(err, r.close())
	}
	project := ""
	switch {
	case s.namedProject != nil:
		project = s.namedProject(args)
	case slices.Contains(creatingVerbs, s.use):
		project = r.selectedProject()
	}
	err = r.warnIfProjectIsNew(ctx, project, func() error { return s.run(ctx, r, args) })
	// Scripts list a project before they create its first share, so this is only a warning.
	if err == nil && hasProject && (s.features&withStale != 0 || s.use == "export") {
		if missing := r.checkSelectedProjectExists(ctx); missing != nil {
			r.notef("warning: %v", missing)
		}
	}
	if hasProject {
		err = r.addOtherProjects(ctx, err)
	}
	return commandOrCloseError(r.addCallerRole(ctx, explainLocalRootError(r.config, err)), r.close())
}

// commandOrCloseError returns err if it is set, and otherwise the error from closing the
// connection.
func commandOrCloseError(err, closeErr error) error {
	if err != nil {
		return err
	}
	if closeErr != nil {
		return fmt.Errorf("connection: %w", closeErr)
	}
	return nil
}

// newParentCommand returns a command that only groups subcommands.
func (a *App) newParentCommand(use, short string, children ...*cobra.Command) *cobra.Command {
	cmd := &cobra.Command{
		Use: use, Short: short, Long: short + ".",
		Args: cobra.ArbitraryArgs,
		RunE: func(cmd *cobra.Command, args []string) error {
			if len(args) > 0 {
				return unknownCommandError(cmd, args[0])
			}
			var names []string
			for _, child := range cmd.Commands() {
				names = append(names, child.Name())
			}
			return usagef("%s: a command is missing; one of: %s", commandName(cmd), strings.Join(names, ", "))
		},
	}
	if !strings.HasSuffix(use, "s") {
		cmd.Aliases = []string{use + "s"}
	}
	for _, child := range children {
		child.Aliases = append(child.Aliases, commonAliases[child.Name()]...)
	}
	cmd.AddCommand(children...)
	return cmd
}

// commonAliases maps commands to the names that users know from other tools. Help and completion do
// not show them.
var commonAliases = map[string][]string{
	"list": {"ls"}, "show": {"get", "describe"}, "delete": {"rm"}, "remove": {"rm"}, "events": {"event"},
}

func unknownCommandError(cmd *cobra.Command, typed string) error {
	if instead := realCommands[commandName(cmd)+" "+typed]; instead != "" {
		return usagef("%s: unknown command %q; use: %s", commandName(cmd), typed, instead)
	}
	cmd.SuggestionsMinimumDistance = 2
	if near := cmd.SuggestionsFor(typed); len(near) > 0 {
		return usagef("%s: unknown command %q; did you mean %s?", commandName(cmd), typed, strings.Join(near, " or "))
	}
	if !cmd.HasParent() {
		return usagef("%s: unknown command %q; see: cairn help %s", commandName(cmd), typed, commandsTopic)
	}
	return usagef("%s: unknown command %q; see: %s --help", commandName(cmd), typed, cmd.CommandPath())
}

// commandName returns the command's path for error messages. It omits the program name, which
// already starts every error line.
func commandName(cmd *cobra.Command) string {
	if !cmd.HasParent() {
		return "command line"
	}
	return strings.TrimPrefix(cmd.CommandPath(), cmd.Root().Name()+" ")
}

// handleFlagError is cobra's callback for flags that cannot be parsed. If the command has
// subcommands and was given an argument, it reports an unknown subcommand instead, because that is
// the real mistake.
func handleFlagError(cmd *cobra.Command, err error) error {
	if cmd.HasSubCommands() && cmd.Flags().NArg() > 0 {
		return unknownCommandError(cmd, cmd.Flags().Arg(0))
	}
	if errors.Is(err, pflag.ErrHelp) {
		return err
	}
	return usagef("%s: %s; see: %s --help", commandName(cmd), err, cmd.CommandPath())
}

// usageLine returns the command name followed by its argument names.
func usageLine(use string, args []arg) string {
	for _, arg := range args {
		use += " " + arg.name
	}
	return use
}

// newArgsValidator returns a validator that rejects missing, extra and empty arguments. An empty
// argument usually comes from an unset shell variable.
func newArgsValidator(want []arg) cobra.PositionalArgs {
	return func(cmd *cobra.Command, args []string) error {
		path, synopsis := commandName(cmd), usageLine(cmd.CommandPath(), want)
		repeats := len(want) > 0 && want[len(want)-1].isVariadic()
		for i, value := range args {
			if i >= len(want) && !repeats {
				return usagef("%s: unexpected argument %q; usage: %s", path, value, synopsis)
			}
			if value == "" {
				return usagef("%s: %s is empty; usage: %s", path, want[min(i, len(want)-1)].name, synopsis)
			}
		}
		if len(args) < len(want) && !want[len(args)].isOptional() {
			return usagef("%s: %s is missing; usage: %s", path, want[len(args)].name, synopsis)
		}
		return nil
	}
}

func indentExample(text string) string {
	if text == "" {
		return ""
	}
	return "  " + strings.ReplaceAll(strings.TrimSpace(text), "\n", "\n  ")
}

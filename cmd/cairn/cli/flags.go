package cli

import (
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/attach"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// featureSet is a bit set that selects the common flags of a command.
type featureSet uint16

const (
	// withOutput adds -o and the other output format flags.
	withOutput featureSet = 1 << iota
	// withStale adds --stale, which allows possibly outdated reads.
	withStale
	// withProject adds --project, for commands on resources that belong to a project.
	withProject
	// withDryRun adds --dry-run, for commands that change state.
	withDryRun
	// withWait adds --wait and --progress, for commands that start a task.
	withWait
	// withConfirm adds --yes, for commands that prompt before they destroy data.
	withConfirm
	// noDeadline makes the command run without a deadline unless --timeout is set.
	noDeadline
	// withVolumes explains in the help that the argument SHARE can name a volume.
	withVolumes
	// ignoresCurrentProject is for a command with --project that cairn project use must not narrow.
	ignoresCurrentProject
	// withProjectArg is for a command whose only argument is a project, by default the current one.
	withProjectArg
)

// flags holds the values of the flags that are common to all commands.
type flags struct {
	config  string
	project string
	timeout time.Duration
	stale   bool
	output  outputFlags
	change  changeFlags
	disk    attach.Options // for --here
}

type outputFlags struct {
	style     string
	noHeaders bool
	exact     bool
}

type changeFlags struct {
	dryRun   bool
	wait     bool
	progress bool
	yes      bool
}

const (
	responseTimeout = 15 * time.Second
	waitTimeout     = 2 * time.Minute
)

func (f *flags) register(a *App, cmd *cobra.Command, features featureSet) {
	set := cmd.Flags()
	set.StringVar(&f.config, "config", "", "client configuration `FILE` (default $CAIRN_CONFIG, or ~/.config/cairn/config.toml)")
	switch {
	case features&noDeadline != 0:
		set.DurationVar(&f.timeout, "timeout", 0, "stop after this time; 0 means no limit")
	case features&withWait != 0:
		set.DurationVar(&f.timeout, "timeout", waitTimeout, "stop waiting after this time")
	default:
		set.DurationVar(&f.timeout, "timeout", responseTimeout, "give up after this time")
	}
	if features&withProject != 0 {
		set.StringVar(&f.project, "project", "", "project to operate in (default: see cairn project use)")
		mustRegisterCompletion(cmd, "project", a.completeFlag(completeProjects))
	}
	if features&withStale != 0 {
		set.BoolVar(&f.stale, "stale", false, "read the node's local state, which may be outdated; works without a quorum")
	}
	if features&withOutput != 0 {
		f.output.register(cmd, set)
	}
	f.change.register(set, features)
}

func (f *outputFlags) register(cmd *cobra.Command, set *pflag.FlagSet) {
	f.style = "table"
	set.VarP(&enumFlag{&f.style, outputStyles}, "output", "o", "`FORMAT` of the result: "+strings.Join(outputStyles, ", "))
	set.BoolVarP(&f.noHeaders, "no-headers", "H", false, "omit the headers of tables")
	set.BoolVarP(&f.exact, "exact", "p", false, "exact values in tables: sizes in bytes, times in RFC 3339")
	mustRegisterCompletion(cmd, "output", cobra.FixedCompletions(outputStyles, cobra.ShellCompDirectiveNoFileComp))
}

func (f *changeFlags) register(set *pflag.FlagSet, features featureSet) {
	if features&withDryRun != 0 {
		set.BoolVar(&f.dryRun, "dry-run", false, "validate the request on the leader without changing anything")
	}
	if features&withWait != 0 {
		set.BoolVar(&f.wait, "wait", true, "wait for the operation to finish; --wait=false returns when the change is committed")
		set.BoolVar(&f.progress, "progress", false, "show progress on stderr as plain lines, even if it is not a terminal")
	}
	if features&withConfirm != 0 {
		set.BoolVarP(&f.yes, "yes", "y", false, "do not ask for confirmation")
	}
}

// mustRegisterCompletion registers the completion function of a flag. It panics if the flag does
// not exist.
func mustRegisterCompletion(cmd *cobra.Command, flag string, complete cobra.CompletionFunc) {
	if err := cmd.RegisterFlagCompletionFunc(flag, complete); err != nil {
		panic(err)
	}
}

var outputStyles = []string{"table", "wide", "json", "yaml", "name"}

// enumFlag is a flag value that accepts one of a fixed set of strings.
type enumFlag struct {
	value   *string
	allowed []string
}

func (c *enumFlag) String() string {
	if c.value == nil {
		return ""
	}
	return *c.value
}

func (c *enumFlag) Type() string { return "string" }

func (c *enumFlag) Set(text string) error {
	if !slices.Contains(c.allowed, text) {
		return usagef("want one of %s", strings.Join(c.allowed, ", "))
	}
	*c.value = text
	return nil
}

// keyValues collects KEY=VALUE pairs from a repeated flag or from arguments.
type keyValues map[string]string

func (k *keyValues) String() string {
	if k == nil {
		return ""
	}
	return strings.ReplaceAll(formatPairs(*k), "\n", ",")
}

func (k *keyValues) Type() string { return "KEY=VALUE" }

func (k *keyValues) Set(text string) error {
	key, value, ok := strings.Cut(text, "=")
	if !ok || key == "" {
		return usagef("%q: want KEY=VALUE", text)
	}
	if *k == nil {
		*k = keyValues{}
	}
	(*k)[key] = value
	return nil
}

// optionalString is a flag that sets a pointer, so that an empty value differs from an absent flag.
type optionalString struct{ value **string }

func (o optionalString) String() string {
	if o.value == nil || *o.value == nil {
		return ""
	}
	return **o.value
}

func (o optionalString) Type() string { return "string" }

func (o optionalString) Set(text string) error {
	*o.value = &text
	return nil
}

func addDisplayNameFlag(cmd *cobra.Command, value **string) {
	cmd.Flags().Var(optionalString{value}, "display-name", "name that OpenStack clients show; any text, need not be unique")
}

func (r *runner) newMutationOptions() *pb.Mutation {
	return &pb.Mutation{DryRun: r.flags.change.dryRun}
}

// readOptions returns the options for a read request. It requests usage figures, which the server
// must gather from other nodes, only if the output format shows them.
func (r *runner) readOptions() *pb.Read {
	return &pb.Read{Stale: r.flags.stale, Usage: slices.Contains([]string{"wide", "json", "yaml"}, r.flags.output.style)}
}

// readOptionsWithUsage is like readOptions but always requests usage figures, for detail views.
func (r *runner) readOptionsWithUsage() *pb.Read { return &pb.Read{Stale: r.flags.stale, Usage: true} }

// durationValue is a flag for a duration that may be in days.
type durationValue time.Duration

func newDurationValue(into *time.Duration, initial time.Duration) *durationValue {
	*into = initial
	return (*durationValue)(into)
}

func (*durationValue) Type() string     { return "duration" }
func (d *durationValue) String() string { return time.Duration(*d).String() }

func (d *durationValue) Set(text string) error {
	length, err := cairn.ParseDuration(text)
	*d = durationValue(length)
	return err
}

package cli

import (
	"cmp"
	"fmt"
	"regexp"
	"strings"
	"testing"

	"github.com/spf13/cobra"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/errs"
)

// TestSuggestedCommandsAreValid checks that each command suggested in causeAdvice exists and
// accepts its flags and arguments.
func TestSuggestedCommandsAreValid(t *testing.T) {
	var hasFlag func(cmd *cobra.Command, name string) bool
	hasFlag = func(cmd *cobra.Command, name string) bool {
		found := cmd.Flags().Lookup(name) != nil
		for _, child := range cmd.Commands() {
			found = found || hasFlag(child, name)
		}
		return found
	}
	commands, flags := regexp.MustCompile("`cairn ([^`]+)`"), regexp.MustCompile(`--([a-z-]+)`)
	for cause := range causeAdvice {
		for kind, limit := range map[string]string{"share": "records", "volume": "volume-snapshot-size"} {
			samples := map[string]string{"kind": kind, "limit": limit, "needed": "4194304", "size": "4096"}
			var values []any
			for _, name := range cairn.Causes()[cause] {
				values = append(values, cmp.Or(samples[name], "x"))
			}
			advice := remedyForError(cause.Wrap(cairn.ErrBusy, values...))
			if advice == "" {
				t.Errorf("%s: the advice uses an argument that the cause lacks", cause)
			}
			for _, match := range flags.FindAllStringSubmatch(commands.ReplaceAllString(advice, ""), -1) {
				if !hasFlag((&App{}).newRootCmd(), match[1]) {
					t.Errorf("%s: no command has %s", cause, match[0])
				}
			}
			for _, match := range commands.FindAllStringSubmatch(advice, -1) {
				if err := parseSuggestedCommand(match[1], strings.Contains(advice, "run: ")); err != nil {
					t.Errorf("%s: %s: %v", cause, match[0], err)
				}
			}
		}
	}
}

func parseSuggestedCommand(line string, isComplete bool) error {
	cmd, rest, err := (&App{}).newRootCmd().Find(strings.Fields(line))
	if err != nil {
		return err
	}
	if cmd.HasSubCommands() {
		return fmt.Errorf("%s has no command %v", cmd.CommandPath(), rest)
	}
	cmd.InitDefaultHelpFlag()
	if err := cmd.ParseFlags(rest); err != nil || !isComplete && cmd.Flags().NArg() == 0 {
		return err
	}
	return cmd.ValidateArgs(cmd.Flags().Args())
}

func TestErrorLineSuggestsCommand(t *testing.T) {
	attached := fmt.Errorf("volume/db: detach it first: %w", cairn.ErrInUse)
	for name, test := range map[string]struct {
		err  error
		want string
	}{
		"arguments":               {cairn.CauseAttached.Wrap(attached, "db", "web1", "web"), "shut its guest down or unmount it, and if it is still attached, run: `cairn volume detach db --host web1 --project web`"},
		"safe to paste":           {cairn.CauseAttached.Wrap(attached, "db", "a b'$x", "web"), "shut its guest down or unmount it, and if it is still attached, run: `cairn volume detach db --host 'a b'\\''$x' --project web`"},
		"missing argument":        {cairn.CauseAttached.Wrap(attached, "db"), "remove what depends on it first"},
		"no repeatable placement": {cairn.CauseNoPoolFits.Wrap(attached, 1, "", ""), ""},
		"placement":               {cairn.CauseNoPoolFits.Wrap(attached, 1, "gold", "smb"), "an operator can see: `cairn placement explain --size 1B --type gold --proto smb`"},
		"newer server":            {cairn.Cause("FUTURE").Wrap(attached), "remove what depends on it first"},
	} {
		t.Run(name, func(t *testing.T) {
			if got := formatError(errs.FromStatus(errs.ToStatus(test.err))); got != strings.TrimSuffix("cairn: "+attached.Error()+"; "+test.want, "; ") {
				t.Errorf("got %s", got)
			}
		})
	}
}

func TestAdviceDependsOnRole(t *testing.T) {
	quota, noPool := cairn.CauseQuotaLimit.Wrap(cairn.ErrQuota, "web", "shares", 2), cairn.CauseNoPoolFits.Wrap(cairn.ErrCapacity, 1, "gold", "smb")
	for name, test := range map[string]struct {
		err  error
		want string
	}{
		"unknown role":     {quota, "; an administrator can run: `"},
		"administrator":    {&callerError{quota, cairn.UserAdmin}, "; run: `"},
		"operator":         {&callerError{quota, cairn.UserOperator}, "; ask an administrator, who can run: `"},
		"reader of all":    {&callerError{noPool, cairn.UserReader}, "; see: `"},
		"no role in whole": {&callerError{noPool, ""}, "; ask an operator, who can see: `"},
	} {
		if got := formatError(test.err); !strings.Contains(got, test.want) {
			t.Errorf("%s: got %q, want %q", name, got, test.want)
		}
	}
}

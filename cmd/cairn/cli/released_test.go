package cli

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// TestReleasedCommandsStillExist checks that every command and flag of the releases still
// exists, with the same shorthand and default. Scripts rely on them, so testdata/released.txt may
// only grow.
func TestReleasedCommandsStillExist(t *testing.T) {
	released, err := os.ReadFile(filepath.Join("testdata", "released.txt"))
	if err != nil {
		t.Fatal(err)
	}
	current := listCommandsAndFlags((&App{}).newRootCmd())
	lines := strings.Split(strings.TrimSpace(string(released)), "\n")
	if len(lines) < 2000 {
		t.Fatalf("released.txt has %d lines", len(lines))
	}
	for _, line := range lines {
		if !slices.Contains(current, line) {
			t.Errorf("released command or flag is missing: %s", line)
		}
	}
}

// listCommandsAndFlags returns one line for cmd, each of its descendants, and each of their flags.
func listCommandsAndFlags(cmd *cobra.Command) []string {
	all := []string{cmd.CommandPath()}
	cmd.InitDefaultHelpFlag()
	flags := func(f *pflag.Flag) {
		all = append(all, fmt.Sprintf("%s --%s -%s %q", cmd.CommandPath(), f.Name, f.Shorthand, f.DefValue))
	}
	cmd.NonInheritedFlags().VisitAll(flags)
	cmd.InheritedFlags().VisitAll(flags)
	for _, sub := range cmd.Commands() {
		all = append(all, listCommandsAndFlags(sub)...)
	}
	return all
}

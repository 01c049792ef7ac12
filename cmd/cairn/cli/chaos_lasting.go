package cli

import (
	"context"
	"fmt"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/spf13/pflag"

	"github.com/cairn-storage/cairn/chaos/scenarios"
)

// setUpLasting checks the flags of a run with --lasting, and applies its defaults.
func (f *chaosFlags) setUpLasting(flags *pflag.FlagSet) error {
	if !flags.Changed("nodes") {
		f.nodes = scenarios.LastingNodes
	}
	if !flags.Changed("protocols") {
		f.protocols = []string{"webdav", scenarios.SynchronousNBD}
	}
	if !flags.Changed("duration") {
		f.duration = 2 * time.Minute
	}
	if !flags.Changed("settle") {
		f.settle = 90 * time.Second
	}
	if len(f.faults) == 0 {
		f.faults = scenarios.LastingFaults(f.protocols...)
	}
	if len(f.targets) == 0 {
		f.targets = scenarios.LastingTargets()
	}
	switch {
	case f.existing || f.earlier != "":
		return usagef("chaos run: --lasting: starts servers of this version, so it cannot be used with --existing, --addr or --earlier")
	case f.nodes < 3:
		return usagef("chaos run: --lasting: needs 3 nodes or more, so that a majority remains")
	}
	return checkFlagValues("--targets", f.targets, scenarios.LastingTargets())
}

// runLastingChaos runs each fault on each target in a new cluster. It continues after a failure.
func (a *App) runLastingChaos(ctx context.Context, f chaosFlags) error {
	if len(f.faults) == 1 && len(f.targets) == 1 {
		return a.runChaos(ctx, f)
	}
	ctx, stop := signal.NotifyContext(ctx, syscall.SIGTERM)
	defer stop()
	var failed []string
	for _, fault := range f.faults {
		for _, target := range f.targets {
			one := f
			if one.faults, one.targets = []string{fault}, []string{target}; f.report != "" {
				one.report = filepath.Join(f.report, fault+"-"+target)
			}
			if err := a.runChaos(ctx, one); ctx.Err() != nil {
				return err
			} else if err != nil {
				fmt.Fprintf(a.Stdout, "failed: %v\n", err)
				failed = append(failed, fault+" of the "+target)
			}
			fmt.Fprintln(a.Stdout)
		}
	}
	if len(failed) > 0 {
		return fmt.Errorf("chaos: %d of %d cases failed: %s", len(failed), len(f.faults)*len(f.targets), strings.Join(failed, ", "))
	}
	return nil
}

// lastingOnlyFaults returns the names of the faults that need --lasting.
func lastingOnlyFaults(ordinary []string) []string {
	return slices.DeleteFunc(scenarios.LastingFaults(), func(name string) bool { return slices.Contains(ordinary, name) })
}

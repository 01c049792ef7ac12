// Ci runs the checks of .ci/run: the gate, and then the other checks that are due. It must start in
// the root of the repository. docs/development/testing.md has the rules.
package main

import (
	"context"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"syscall"
	"time"
)

func main() {
	keepGoing := flag.Bool("k", false, "continue after a check fails")
	elapsed := flag.Duration("elapsed", 0, "time that the caller has already spent")
	limit := flag.Duration("limit", 0, "stop units this long after the start (default: 55m, but none if checks are named)")
	flag.Parse()
	if *limit < 0 {
		fmt.Fprintln(os.Stderr, "ci: -limit: must not be negative")
		os.Exit(2)
	}
	r := &runner{repository: ".", out: os.Stdout, started: time.Now().Add(-*elapsed), limit: *limit, shouldKeepGoing: *keepGoing, execute: runMake}
	// This also ends a run that hangs outside a check: in git, in a download or in the kernel.
	_, hard := r.deadlines(flag.Args())
	time.AfterFunc(time.Until(hard.Add(exitTimeout)), func() {
		fmt.Fprintln(os.Stderr, "ci: the run has not stopped at its time limit")
		os.Exit(1)
	})
	if err := runInRepository(r, flag.Args()); err != nil {
		fmt.Fprintln(os.Stderr, "ci:", err)
		os.Exit(1)
	}
}

func runInRepository(r *runner, names []string) error {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM, syscall.SIGHUP)
	defer stop()
	var err error
	if r.skips, err = readSkipList(".ci/skips"); err != nil {
		return err
	}
	t, err := loadTree(".")
	if err != nil {
		return err
	}
	if err := checkCore(t); err != nil {
		return err
	}
	r.gate, r.units = gateChecks(t), unitChecks(t)
	r.loadUnits = func() ([]check, error) {
		current, err := loadTree(".")
		if err != nil {
			return nil, err
		}
		return unitChecks(current), nil
	}
	return r.run(ctx, names)
}

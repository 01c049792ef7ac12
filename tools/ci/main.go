// Ci runs the checks of .ci/run: the gate, and then the other checks that are due. It must start in
// the root of the repository. docs/testing.md has the rules.
package main

import (
	"context"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"syscall"
	"time"
)

func main() {
	keepGoing := flag.Bool("k", false, "continue after a check fails")
	elapsed := flag.Duration("elapsed", 0, "time that the caller has already spent")
	flag.Parse()
	r := &runner{out: os.Stdout, started: time.Now().Add(-*elapsed), shouldKeepGoing: *keepGoing, execute: runMake}
	if err := runInRepository(r, flag.Args()); err != nil {
		fmt.Fprintln(os.Stderr, "ci:", err)
		os.Exit(1)
	}
}

func runInRepository(r *runner, names []string) error {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM, syscall.SIGHUP)
	defer stop()
	cache, err := os.UserCacheDir()
	if err != nil {
		return err
	}
	r.records = records(filepath.Join(cache, "cairn", "checks"))
	if r.skips, err = readSkipList(".ci/skips"); err != nil {
		return err
	}
	t, err := loadTree(".")
	if err != nil {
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

package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
)

// runMake implements runner.execute. The lab and .ci/gotest write their events into one directory.
func runMake(ctx context.Context, args, omitted []string) (results, error) {
	gotest, err := filepath.Abs(".ci/gotest")
	if err != nil {
		return nil, err
	}
	reports, err := os.MkdirTemp("", "cairn-ci-")
	if err != nil {
		return nil, err
	}
	defer os.RemoveAll(reports)
	command := exec.CommandContext(ctx, "make", append([]string{"--no-print-directory", `GOTEST="` + gotest + `"`}, args...)...)
	command.Env = append(os.Environ(), "CI_REPORTS="+reports, "LAB_DIR="+reports, "CI_PASSED="+strings.Join(omitted, "|"))
	var output strings.Builder
	command.Stdout, command.Stderr = io.MultiWriter(os.Stdout, &output), os.Stderr
	command.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGTERM}
	var tests results
	var readErr, cause error
	command.Cancel = func() error {
		// The signals make tests fail, so only the earlier results count.
		tests, readErr = readResults(reports, true)
		cause = context.Cause(ctx)
		return stopDescendants(command)
	}
	command.WaitDelay = signalTimeout
	err = runAsSubreaper(command)
	if command.Process == nil {
		cause = context.Cause(ctx)
	}
	if cause == nil {
		tests, readErr = readResults(reports, false)
		tests = append(tests, parseChaosSkips(output.String())...)
	} else {
		err = fmt.Errorf("%w (%w)", cause, err)
	}
	if err != nil {
		err = fmt.Errorf("%s: %w", formatMake(args), err)
	}
	return tests, errors.Join(err, readErr)
}

// formatMake abbreviates lists of packages and tests. Make prints them in full when it runs.
func formatMake(args []string) string {
	const maxLength = 60
	text := "make " + strings.Join(args, " ")
	if len(text) > maxLength {
		return text[:maxLength] + "…"
	}
	return text
}

package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"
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
	command.Cancel = func() error { return syscall.Kill(-command.Process.Pid, syscall.SIGTERM) }
	command.WaitDelay = time.Minute
	if err = command.Run(); err != nil {
		err = fmt.Errorf("make %s: %w", strings.Join(args, " "), cmp.Or(context.Cause(ctx), err))
	}
	tests, readErr := readResults(reports)
	return append(tests, parseChaosSkips(output.String())...), errors.Join(err, readErr)
}

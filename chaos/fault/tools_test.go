package fault

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/chaos/local"
	"github.com/cairn-storage/cairn/drivers/tool"
)

// wrappedTool is a fake tool behind a fault-injecting wrapper. The tool echoes its input and then
// creates a marker file.
type wrappedTool struct {
	t          *testing.T
	path, done string
}

func newWrappedTool(t *testing.T) *wrappedTool {
	t.Helper()
	dir := filepath.Join(t.TempDir(), "it's a directory")
	s := &wrappedTool{t, filepath.Join(dir, "tools", "tool"), filepath.Join(dir, "done")}
	if err := writeToolWrapper(s.path, filepath.Join(dir, "tool")); err != nil {
		t.Fatal(err)
	}
	tool := fmt.Sprintf("#!/bin/sh\necho \"$# $1\"\ncat\n: > \"%s\"\n", s.done)
	if err := os.WriteFile(filepath.Join(dir, "tool"), []byte(tool), 0o700); err != nil {
		t.Fatal(err)
	}
	return s
}

func (s *wrappedTool) setFault(what func(string, *rand.Rand) error) {
	s.t.Helper()
	if err := what(faultFile(s.path), rand.New(rand.NewPCG(1, 1))); err != nil {
		s.t.Fatal(err)
	}
}

func (s *wrappedTool) runTool(ctx context.Context) (string, error) {
	result, err := tool.NewMachine().Run(ctx, tool.Cmd{Name: s.path, Args: []string{"an argument"}, Stdin: []byte("and more")})
	return string(result.Stdout), err
}

// checkRunsNormally checks that the wrapper passes arguments, input and output through unchanged.
func (s *wrappedTool) checkRunsNormally() {
	s.t.Helper()
	if out, err := s.runTool(s.t.Context()); out != "1 an argument\nand more" || err != nil {
		s.t.Errorf("a tool without a fault returned %q, %v", out, err)
	}
}

// hasRun reports whether the tool ran to completion since the last call.
func (s *wrappedTool) hasRun() bool {
	err := os.Remove(s.done)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		s.t.Fatal(err)
	}
	return err == nil
}

// TestToolFaultsSetExitStatus checks the exit status that Cairn sees for each tool fault, and that
// the tool works again after healing.
func TestToolFaultsSetExitStatus(t *testing.T) {
	fixedFault := func(text string) func(string, *rand.Rand) error {
		return func(path string, _ *rand.Rand) error { return os.WriteFile(path, []byte(text), 0o600) }
	}
	for _, test := range []struct {
		name string
		ails func(string, *rand.Rand) error
		want tool.ExitError
		runs bool
	}{
		{"fails", makeToolFail, tool.ExitError{Code: 1}, false},
		{"dies at once", fixedFault("dies 0.000001\n"), tool.ExitError{Code: -1, Signal: syscall.SIGKILL}, false},
		{"dies when it has done everything", fixedFault("done\n"), tool.ExitError{Code: -1, Signal: syscall.SIGKILL}, true},
	} {
		t.Run(test.name, func(t *testing.T) {
			s := newWrappedTool(t)
			s.checkRunsNormally()
			s.hasRun()
			s.setFault(test.ails)
			_, err := s.runTool(t.Context())
			var exit *tool.ExitError
			if !errors.As(err, &exit) || exit.Code != test.want.Code || exit.Signal != test.want.Signal {
				t.Errorf("tool error = %v, want code %d, signal %v", err, test.want.Code, test.want.Signal)
			}
			if s.hasRun() != test.runs {
				t.Errorf("tool ran to completion = %t, want %t", !test.runs, test.runs)
			}
			if err := errors.Join(clearToolFault(faultFile(s.path)), clearToolFault(faultFile(s.path))); err != nil {
				t.Error(err)
			}
			s.checkRunsNormally()
		})
	}
}

// TestHangingToolTimesOutOrResumes checks that a hanging tool has no effect, is killed at its
// deadline, and resumes when the fault is healed.
func TestHangingToolTimesOutOrResumes(t *testing.T) {
	s := newWrappedTool(t)
	s.setFault(makeToolHang)
	ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
	defer cancel()
	if _, err := s.runTool(ctx); !errors.Is(err, cairn.ErrTimeout) || s.hasRun() {
		t.Errorf("hanging tool: unexpected result %v", err)
	}
	hanging, err := tool.Start(tool.Spec{Name: s.path})
	if err != nil {
		t.Fatal(err)
	}
	err = local.Await(t.Context(), "a tool that hangs", func(context.Context) (bool, error) {
		text, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", hanging.Pid()))
		return strings.Contains(string(text), ") S "), err
	})
	if err != nil {
		t.Fatal(err)
	}
	if s.hasRun() {
		t.Error("the tool ran although its wrapper should hang")
	}
	if err := clearToolFault(faultFile(s.path)); err != nil {
		t.Fatal(err)
	}
	if err := hanging.Wait(); err != nil || !s.hasRun() {
		t.Errorf("the tool resumed with %v", err)
	}
	s.checkRunsNormally()
}

// TestToolDiesMidwayOrAfterFinishing checks that makeToolDie chooses both ways of killing a tool.
func TestToolDiesMidwayOrAfterFinishing(t *testing.T) {
	path := filepath.Join(t.TempDir(), "ailment")
	seen := map[string]bool{}
	for seed := range uint64(20) {
		if err := makeToolDie(path, rand.New(rand.NewPCG(seed, 1))); err != nil {
			t.Fatal(err)
		}
		text, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		how, _, _ := strings.Cut(strings.TrimSpace(string(text)), " ")
		seen[how] = true
	}
	if len(seen) != 2 || !seen["dies"] || !seen["done"] {
		t.Errorf("kill modes = %v, want both", seen)
	}
}

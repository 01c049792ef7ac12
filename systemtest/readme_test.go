package systemtest

import (
	"context"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"
)

// quickStartMarker precedes each code block of a page that a test runs. The blocks run in order in
// one shell.
const quickStartMarker = "<!-- quick start: tested by systemtest -->"

// TestQuickStart runs the commands of docs/quick-start.md as a new user would, in a copy of the
// repository and with an empty home directory. Every command must succeed.
func TestQuickStart(t *testing.T) {
	t.Parallel()
	if testing.Short() {
		t.Skip("starts server processes: run without -short")
	}
	clone := copyRepository(t)
	page, err := os.ReadFile(filepath.Join(clone, "docs", "quick-start.md"))
	if err != nil {
		t.Fatal(err)
	}
	out := runShell(t, clone, strings.Join(extractQuickStartBlocks(t, string(page)), "\n"),
		"HOME="+t.TempDir(), "GOPATH="+goEnv(t, "GOPATH"), "GOCACHE="+goEnv(t, "GOCACHE"),
		// Pass on this test's build flags, so that the build reuses the compiled packages.
		"RELEASE_FLAGS=-buildvcs=false "+goEnv(t, "GOFLAGS"))
	if !strings.Contains(out, "\nsame\n") {
		t.Error("the quick start did not confirm that the downloaded file equals the uploaded one")
	}
}

// TestReleasedDataStillLoads runs a cluster on data from the first release. Three servers of that
// release wrote testdata/release.tar.gz, which must never change. It contains a Raft log, state
// snapshots, and pools with a replicated share.
func TestReleasedDataStillLoads(t *testing.T) {
	t.Parallel()
	if testing.Short() {
		t.Skip("starts server processes: run without -short")
	}
	archive, err := filepath.Abs(filepath.Join("testdata", "release.tar.gz"))
	if err != nil {
		t.Fatal(err)
	}
	script, err := os.ReadFile(filepath.Join("testdata", "release.sh"))
	if err != nil {
		t.Fatal(err)
	}
	runShell(t, ".", string(script), "archive="+archive, "dir="+t.TempDir())
}

// runShell runs commands in bash and returns their output. Every command must succeed, and none may
// leave a process behind.
func runShell(t *testing.T, dir, commands string, env ...string) string {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	defer cancel()
	shell := exec.CommandContext(ctx, "bash", "-c", "set -e -o pipefail\n"+commands+"\nwait\n")
	shell.Dir = dir
	shell.Env = append(os.Environ(), env...)
	shell.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	shell.WaitDelay = 10 * time.Second
	shell.Cancel = func() error { return syscall.Kill(-shell.Process.Pid, syscall.SIGKILL) }
	out, err := shell.CombinedOutput()
	if killed := syscall.Kill(-shell.Process.Pid, syscall.SIGKILL); !errors.Is(killed, syscall.ESRCH) {
		t.Errorf("the commands left processes behind (%v)", killed)
	}
	if err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	t.Logf("%s", out)
	return string(out)
}

// extractQuickStartBlocks returns the fenced sh blocks that follow a quickStartMarker.
func extractQuickStartBlocks(t *testing.T, page string) []string {
	t.Helper()
	var blocks []string
	for _, part := range strings.Split(page, quickStartMarker)[1:] {
		block, ok := strings.CutPrefix(strings.TrimLeft(part, "\n"), "```sh\n")
		block, _, ended := strings.Cut(block, "\n```")
		if !ok || !ended {
			t.Fatalf("page: marker %q is not followed by a fenced sh block", quickStartMarker)
		}
		if regexp.MustCompile(`(?m)(^|\s)#`).MatchString(block) {
			t.Errorf("page: interactive zsh does not accept comments:\n%s", block)
		}
		blocks = append(blocks, block)
	}
	if len(blocks) == 0 {
		t.Fatalf("page: has no block marked %q", quickStartMarker)
	}
	return blocks
}

// copyRepository copies the working tree, including uncommitted files but not ignored ones, to a
// temporary directory.
func copyRepository(t *testing.T) string {
	t.Helper()
	clone := filepath.Join(t.TempDir(), "cairn")
	list := exec.Command("git", "ls-files", "-z", "--cached", "--others", "--exclude-standard")
	list.Dir = ".."
	names, err := list.Output()
	if err != nil {
		t.Fatalf("git ls-files: %v", err)
	}
	for name := range strings.SplitSeq(strings.TrimSuffix(string(names), "\x00"), "\x00") {
		data, err := os.ReadFile(filepath.Join("..", name))
		if errors.Is(err, os.ErrNotExist) {
			continue // The file is deleted, but the deletion is not committed yet.
		}
		if err == nil {
			err = os.MkdirAll(filepath.Dir(filepath.Join(clone, name)), 0o755)
		}
		if err == nil {
			err = os.WriteFile(filepath.Join(clone, name), data, 0o644)
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	return clone
}

func goEnv(t *testing.T, name string) string {
	t.Helper()
	out, err := exec.Command("go", "env", name).Output()
	if err != nil {
		t.Fatalf("go env %s: %v", name, err)
	}
	return strings.TrimSpace(string(out))
}

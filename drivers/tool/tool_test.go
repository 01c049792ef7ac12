package tool_test

import (
	"bytes"
	"context"
	"errors"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/tool"
)

// shellCmd returns a command that runs a shell script.
func shellCmd(script string, args ...string) tool.Cmd {
	return tool.Cmd{Name: "sh", Args: append([]string{"-c", script, "sh"}, args...)}
}

func TestRunPassesArgumentsStdinAndEnvironment(t *testing.T) {
	t.Setenv("LC_MESSAGES", "de_DE.UTF-8")
	t.Setenv("LANG", "de_DE.UTF-8")
	t.Setenv("CAIRN_ADDR", "10.0.0.1:7450")
	t.Setenv("CAIRN_CONFIG", "somebody's")
	tests := []struct {
		name string
		cmd  tool.Cmd
		want string
	}{
		{"stdout", shellCmd("echo out; echo err >&2"), "out\n"},
		{"stdin", tool.Cmd{Name: "cat", Stdin: []byte("in")}, "in"},
		{"no stdin", tool.Cmd{Name: "cat"}, ""},
		{"arguments are data", shellCmd(`printf '%s|' "$@"`, "a b", "$(id)", "`id`", "; id", "*", ""), "a b|$(id)|`id`|; id|*||"},
		{"no cluster", shellCmd("echo $CAIRN_ADDR,$CAIRN_CONFIG"), ",\n"},
		{"C locale", shellCmd("echo $LC_ALL,$LANG,$LC_MESSAGES,$TZ"), "C,,,UTC\n"},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			got, err := tool.NewMachine().Run(t.Context(), tt.cmd)
			if err != nil || string(got.Stdout) != tt.want {
				t.Errorf("Run: %q, %v; want %q", got.Stdout, err, tt.want)
			}
		})
	}
}

func TestExitErrorHasOutputAndRedactsSecrets(t *testing.T) {
	cmd := shellCmd(`echo partial; printf 'cannot open\n  %s\n' "$1" >&2; exit 3`, "hunter2")
	cmd.Redact = []string{"hunter2"}
	_, err := tool.NewMachine().Run(t.Context(), cmd)
	var exit *tool.ExitError
	if !errors.As(err, &exit) {
		t.Fatalf("Run: %v; want an ExitError", err)
	}
	if exit.Code != 3 || string(exit.Stdout) != "partial\n" || string(exit.Stderr) != "cannot open\n  hunter2\n" {
		t.Errorf("ExitError: %+v", exit)
	}
	if text := err.Error(); strings.Contains(text, "hunter2") || strings.Contains(text, "\n") || !strings.HasSuffix(text, "exit 3: cannot open ***") {
		t.Errorf("Error: %q; want one line without the secret", text)
	}
	for _, sentinel := range cairn.Sentinels() {
		if errors.Is(err, sentinel) {
			t.Errorf("error %v wraps %v, want no sentinel", err, sentinel)
		}
	}
}

func TestExitErrorReportsSignal(t *testing.T) {
	_, err := tool.NewMachine().Run(t.Context(), shellCmd("kill -TERM $$"))
	var exit *tool.ExitError
	if !errors.As(err, &exit) || exit.Code != -1 || exit.Signal != syscall.SIGTERM {
		t.Errorf("Run: %v; want an ExitError of SIGTERM", err)
	}
}

func TestCmdStringQuotesAndRedacts(t *testing.T) {
	tests := []struct {
		name string
		cmd  tool.Cmd
		want string
	}{
		{"plain", tool.Cmd{Name: "zfs", Args: []string{"list", "-Hp", "tank/a"}}, "zfs list -Hp tank/a"},
		{"quoted", tool.Cmd{Name: "x", Args: []string{"a b", "", "\n", "é"}}, `x "a b" "" "\n" é`},
		{"secret", tool.Cmd{Name: "x", Args: []string{"--password=pw", "pwd"}, Redact: []string{"pw", "pwd"}}, "x --password=*** ***"},
		{"quoted secret", tool.Cmd{Name: "x", Args: []string{"a\"b c"}, Redact: []string{"a\"b c"}}, `x "***"`},
		{"empty secret", tool.Cmd{Name: "x", Args: []string{"y"}, Redact: []string{""}}, "x y"},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			if got := tt.cmd.String(); got != tt.want {
				t.Errorf("String: %s; want %s", got, tt.want)
			}
		})
	}
}

func TestRunReportsStartFailures(t *testing.T) {
	deadline, cancel := context.WithDeadline(t.Context(), time.Unix(0, 0))
	defer cancel()
	canceled, cancel := context.WithCancel(t.Context())
	cancel()
	mark := filepath.Join(t.TempDir(), "mark")
	touch := tool.Cmd{Name: "touch", Args: []string{mark}}
	tests := []struct {
		name string
		ctx  context.Context
		cmd  tool.Cmd
		want error
	}{
		{"not installed", t.Context(), tool.Cmd{Name: "cairn-no-such-tool"}, cairn.ErrNotSupported},
		{"not executable", t.Context(), tool.Cmd{Name: t.TempDir()}, os.ErrPermission},
		{"after the deadline", deadline, touch, cairn.ErrTimeout},
		{"after a cancellation", canceled, touch, cairn.ErrUnavailable},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			if _, err := tool.NewMachine().Run(tt.ctx, tt.cmd); !errors.Is(err, tt.want) || errors.Is(err, cairn.ErrUnknownOutcome) {
				t.Errorf("Run() = %v; want %v and no unknown outcome", err, tt.want)
			}
		})
	}
	if _, err := os.Stat(mark); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("a tool ran although its context had ended: %v", err)
	}
}

// withManualDeadline returns a context whose deadline passes when the test calls expire. A real
// deadline could pass before the tool has started.
func withManualDeadline(parent context.Context) (_ context.Context, expire context.CancelFunc) {
	ctx, cancel := context.WithCancel(parent)
	return manualDeadline{ctx}, cancel
}

type manualDeadline struct{ context.Context }

// Value hides the embedded context, whose error derived contexts would otherwise copy.
func (manualDeadline) Value(any) any { return nil }

func (c manualDeadline) Err() error {
	if c.Context.Err() != nil {
		return context.DeadlineExceeded
	}
	return nil
}

// TestRunKillsProcessGroup checks that the end of the context promptly kills both the tool and its
// child, which keeps the output open.
func TestRunKillsProcessGroup(t *testing.T) {
	tests := []struct {
		name string
		end  func(context.Context) (context.Context, context.CancelFunc)
		want error
	}{
		{"deadline", withManualDeadline, cairn.ErrTimeout},
		{"cancellation", context.WithCancel, cairn.ErrUnknownOutcome},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			file := filepath.Join(t.TempDir(), "pid")
			ctx, cancel := tt.end(t.Context())
			defer cancel()
			go func() { readPid(t, file); cancel() }()
			_, err := tool.NewMachine().Run(ctx, shellCmd(`sleep 1000 & echo $! > "$1.tmp"; mv "$1.tmp" "$1"; wait`, file))
			if !errors.Is(err, tt.want) || !strings.Contains(err.Error(), "outcome unknown") {
				t.Errorf("Run: %v; want %v", err, tt.want)
			}
			waitForExit(t, readPid(t, file))
		})
	}
}

func TestOutputIsBounded(t *testing.T) {
	m := tool.NewMachine()
	m.MaxOutput = 1 << 20
	for _, script := range []string{"yes", "yes >&2", "head -c 2000000 /dev/zero"} {
		if _, err := m.Run(t.Context(), shellCmd(script)); !errors.Is(err, tool.ErrOutput) || !errors.Is(err, cairn.ErrUnknownOutcome) {
			t.Errorf("Run of %q: %v; want ErrOutput", script, err)
		}
	}
	got, err := m.Run(t.Context(), shellCmd("head -c 1048576 /dev/zero"))
	if err != nil || !bytes.Equal(got.Stdout, make([]byte, 1<<20)) {
		t.Errorf("Run(output at the limit) = %d bytes, %v", len(got.Stdout), err)
	}
}

// TestRunFailsIfToolLeavesDaemon checks that a daemon which keeps the tool's output open neither
// blocks the caller nor counts as success.
func TestRunFailsIfToolLeavesDaemon(t *testing.T) {
	m := tool.NewMachine()
	m.Grace = 50 * time.Millisecond
	file := filepath.Join(t.TempDir(), "pid")
	_, err := m.Run(t.Context(), shellCmd(`setsid sleep 1000 & echo $! > "$1"`, file))
	if !errors.Is(err, cairn.ErrUnknownOutcome) {
		t.Errorf("Run: %v; want cairn.ErrUnknownOutcome", err)
	}
	if err := syscall.Kill(readPid(t, file), syscall.SIGKILL); err != nil {
		t.Errorf("the daemon was gone: %v", err)
	}
}

// eventually polls condition and fails the test if it is not true within 10 seconds.
func eventually(t *testing.T, what string, condition func() bool) {
	t.Helper()
	tick := time.NewTicker(time.Millisecond)
	defer tick.Stop()
	timeout := time.After(10 * time.Second)
	for !condition() {
		select {
		case <-tick.C:
		case <-timeout:
			t.Errorf("timed out waiting for %s", what)
			return
		}
	}
}

func readPid(t *testing.T, file string) (pid int) {
	t.Helper()
	eventually(t, "a pid in "+file, func() bool {
		text, err := os.ReadFile(file)
		if err != nil {
			return false
		}
		pid, err = strconv.Atoi(strings.TrimSpace(string(text)))
		return err == nil
	})
	return pid
}

// waitForExit waits until a process that is not our child has exited or is a zombie.
func waitForExit(t *testing.T, pid int) {
	t.Helper()
	eventually(t, "exit of process "+strconv.Itoa(pid), func() bool {
		stat, err := os.ReadFile("/proc/" + strconv.Itoa(pid) + "/stat")
		return errors.Is(err, os.ErrNotExist) || errors.Is(err, syscall.ESRCH) || bytes.Contains(stat, []byte(") Z "))
	})
}

// TestUninterruptibleToolSurvivesTimeout checks that with Cmd.Steady, a timeout makes Run return
// but does not kill the tool.
func TestUninterruptibleToolSurvivesTimeout(t *testing.T) {
	m, speaks, fails := tool.NewMachine(), shellCmd("echo said; echo complained >&2"), shellCmd("echo no such disk >&2; exit 5")
	speaks.Steady, fails.Steady = true, true
	result, err := m.Run(t.Context(), speaks)
	if err != nil || string(result.Stdout) != "said\n" || string(result.Stderr) != "complained\n" {
		t.Errorf("Run() = stdout %q, stderr %q, %v", result.Stdout, result.Stderr, err)
	}
	var exit *tool.ExitError
	if _, err := m.Run(t.Context(), fails); !errors.As(err, &exit) || exit.Code != 5 || string(exit.Stderr) != "no such disk\n" {
		t.Errorf("a tool that fails: %v", err)
	}
	// The tool gets its input only after Run has returned, and must still reply.
	ask, answer := filepath.Join(t.TempDir(), "ask"), filepath.Join(t.TempDir(), "answer")
	for _, fifo := range []string{ask, answer} {
		if err := syscall.Mkfifo(fifo, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	ctx, expire := withManualDeadline(t.Context())
	go func() { readPid(t, ask+".pid"); expire() }()
	waits := shellCmd(`echo $$ >"$1.pid"; read -r word <"$1"; echo to nobody; echo "$word" >"$2"`, ask, answer)
	waits.Steady = true
	if _, err := m.Run(ctx, waits); !errors.Is(err, cairn.ErrTimeout) {
		t.Errorf("Run() after a timeout = %v", err)
	}
	if err := os.WriteFile(ask, []byte("on\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	if got, err := os.ReadFile(answer); err != nil || string(got) != "on\n" {
		t.Errorf("the tool replied %q, %v", got, err)
	}
}

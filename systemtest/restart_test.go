package systemtest

import (
	"bufio"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cairn-storage/cairn/chaos/local"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// startClusterWithOwnPrograms starts n servers, whose programs install can replace.
func startClusterWithOwnPrograms(t *testing.T, n int) *cluster {
	t.Helper()
	if testing.Short() {
		t.Skip("starts server processes: run without -short")
	}
	c := newClusterWithConfig(t, local.Config{Executable: binary, Patience: 3})
	for range n {
		s, err := c.Prepare()
		c.mustSucceed(err)
		c.install(s, c.findProgram())
		s.Use(installedProgram(s))
	}
	c.mustSucceed(c.Start(t.Context(), n))
	return c
}

func installedProgram(s *local.Server) string { return filepath.Join(s.Dir, "cairn") }

func (c *cluster) findProgram() string {
	c.t.Helper()
	path, err := exec.LookPath(binary)
	c.mustSucceed(err)
	return path
}

func (c *cluster) install(s *local.Server, program string) {
	c.t.Helper()
	c.mustSucceed(os.Symlink(program, installedProgram(s)+".new"))
	c.mustSucceed(os.Rename(installedProgram(s)+".new", installedProgram(s)))
}

// installScript installs a script that runs the given line, and then Cairn.
func (c *cluster) installScript(s *local.Server, line string) {
	c.t.Helper()
	path := filepath.Join(c.t.TempDir(), "script")
	c.mustSucceed(os.WriteFile(path, fmt.Appendf(nil, "#!/bin/sh\n%s\nexec %q \"$@\"\n", line, c.findProgram()), 0o700))
	c.install(s, path)
}

// runRestart runs cairn cluster restart, and passes each line of its progress to watch, which may be nil.
func (c *cluster) runRestart(watch func(line string, command *os.Process), args ...string) cliResult {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(c.t.Context(), 5*time.Minute)
	defer cancel()
	cmd := exec.CommandContext(ctx, binary, append([]string{"cluster", "restart", "--config", c.AdminFile()}, args...)...)
	var addresses []string
	for _, s := range c.Servers() {
		addresses = append(addresses, s.Address())
	}
	cmd.Env = append(os.Environ(), "CAIRN_ADDR="+strings.Join(addresses, ","))
	progress, err := cmd.StderrPipe()
	c.mustSucceed(err)
	c.mustSucceed(cmd.Start())
	o := cliResult{command: "cairn cluster restart " + strings.Join(args, " ")}
	for lines := bufio.NewScanner(progress); lines.Scan(); {
		c.t.Log(lines.Text())
		if o.stderr += lines.Text() + "\n"; watch != nil {
			watch(lines.Text(), cmd.Process)
		}
	}
	_ = cmd.Wait() // The caller checks the exit code.
	o.code = cmd.ProcessState.ExitCode()
	return o
}

func (o cliResult) expectProgress(t *testing.T, code int, words ...string) {
	t.Helper()
	if o.code != code {
		t.Fatalf("%s: exit %d, want %d", o.command, o.code, code)
	}
	for _, word := range words {
		if !strings.Contains(o.stderr, word) {
			t.Errorf("%s: has not printed %q", o.command, word)
		}
	}
}

// expectRestarts checks how often each server has been restarted on request.
func (c *cluster) expectRestarts(want int, servers ...*local.Server) {
	c.t.Helper()
	for _, s := range servers {
		log, err := os.ReadFile(s.Log)
		c.mustSucceed(err)
		if got := strings.Count(string(log), "restart: requested"); got != want {
			c.t.Errorf("%s was restarted %d times, want %d", s.Name, got, want)
		}
	}
}

// TestClusterRestartLosesNoWrite upgrades three servers under a busy volume. The command is
// interrupted, and then a server does not come back. Each is still restarted only once.
func TestClusterRestartLosesNoWrite(t *testing.T) {
	t.Parallel()
	c := startClusterWithOwnPrograms(t, 3)
	v := c.createSyncVolume("db", "mirrored", 3)
	upgraded := filepath.Join(t.TempDir(), "cairn")
	c.mustSucceed(execCommand("cp", c.findProgram(), upgraded))
	leader := c.leaderServer()
	var followers []*local.Server
	for _, s := range c.Servers() {
		if c.install(s, upgraded); s != leader {
			followers = append(followers, s)
		}
	}

	v.runStep("dry run", func(v *syncVolume) {
		o := v.runRestart(nil, "--dry-run")
		o.expectProgress(v.t, 0, "would restart node/"+leader.Name)
		if strings.Contains(o.stderr, "is served by this node") {
			v.t.Error("a volume that is handed over counts as interrupted")
		}
		v.expectRestarts(0, v.Servers()...)
	})
	v.runStep("unusable program on the last node", func(v *syncVolume) {
		v.installScript(leader, "exit 1")
		v.runRestart(nil).expectProgress(v.t, exitPrecondition, "node "+leader.Name+": the installed program does not run")
		v.expectRestarts(0, v.Servers()...)
		v.install(leader, upgraded)
	})
	v.installScript(followers[1], `[ "$2" != --config ] || exit 1`) // It passes the check.
	v.runStep("interruption", func(v *syncVolume) {
		v.runRestart(func(line string, command *os.Process) {
			if strings.HasSuffix(line, "is restarting") {
				v.mustSucceed(command.Signal(syscall.SIGINT))
			}
		}).expectProgress(v.t, 130, "node/"+followers[0].Name+": is restarting", "repeat the command to continue")
	})
	v.runStep("node does not come back", func(v *syncVolume) {
		v.runRestart(nil, "--node-timeout", "30s").
			expectProgress(v.t, exitTimeout, "node/"+followers[0].Name+": is already restarted", "node/"+followers[1].Name+" is not back")
		v.awaitWrites()
		v.expectNoOtherRestart(leader)
		v.expectRestarts(0, leader)
		v.install(followers[1], upgraded)
		v.mustSucceed(v.Revive(v.t.Context(), followers[1]))
	})
	v.runStep("continuation", func(v *syncVolume) {
		v.runRestart(nil).expectProgress(v.t, 0, "node/"+leader.Name+": is back")
		v.expectRestarts(1, v.Servers()...)
		for _, s := range v.Servers() {
			if running, err := os.Readlink(fmt.Sprintf("/proc/%d/exe", s.Pid())); running != upgraded {
				v.t.Errorf("%s runs %s (%v), want %s", s.Name, running, err, upgraded)
			}
		}
	})
}

// expectNoOtherRestart checks that the API itself protects a cluster that lacks a node.
func (c *cluster) expectNoOtherRestart(s *local.Server) {
	c.t.Helper()
	api, err := c.API(s)
	c.mustSucceed(err)
	server, err := api.Nodes().GetNodeRestart(c.t.Context(), &cairnv1.GetNodeRestartRequest{Node: s.Name})
	c.mustSucceed(err)
	_, err = api.Nodes().RestartNode(c.t.Context(), &cairnv1.RestartNodeRequest{Node: s.Name, RunId: server.GetRunId(), AllowInterruptions: true})
	if err == nil || !strings.Contains(err.Error(), "cannot restart now") {
		c.t.Errorf("RestartNode: got %v, want a rejection", err)
	}
}

func TestClusterRestartOfOneNode(t *testing.T) {
	t.Parallel()
	c := startClusterWithOwnPrograms(t, 1)
	s := c.Servers()[0]
	c.mustRun(nil, "share", "create", "docs", "--size", "16MiB")

	config, err := os.ReadFile(s.File)
	c.mustSucceed(err)
	c.mustSucceed(os.WriteFile(s.File, append([]byte("lisen = 1\n"), config...), 0o600))
	c.runRestart(nil, "--yes").expectProgress(t, exitPrecondition, "would not start", `"lisen"`)
	c.mustSucceed(os.WriteFile(s.File, config, 0o600))
	c.runLocalCommand("", "server", "--check", "--config", s.File, "--command-version", "1000").expectFailure(t, exitPrecondition, "install a later release")
	c.runRestart(nil).expectProgress(t, exitUsage, "share default/docs", "pass --yes")
	c.expectRestarts(0, s)

	for count := 1; count <= 2; count++ { // A finished restart does not keep the next one from running.
		c.runRestart(nil, "--yes").expectProgress(t, 0, "is back")
		c.expectRestarts(count, s)
	}
}

// TestClusterRestartUnderSupervisor starts the server as the packaged unit does.
func TestClusterRestartUnderSupervisor(t *testing.T) {
	t.Parallel()
	c := startClusterWithOwnPrograms(t, 1)
	s := c.Servers()[0]
	c.installScript(s, "export CAIRN_RESTART=exit")
	c.mustSucceed(s.Stop(t.Context()))
	c.mustSucceed(c.Revive(t.Context(), s))
	c.runRestart(func(line string, _ *os.Process) {
		if strings.HasSuffix(line, "is restarting") {
			if err := s.Wait(t.Context()); err == nil || !strings.Contains(err.Error(), "exit status 75") {
				t.Errorf("the server has ended with %v, want 75", err)
			}
			c.mustSucceed(s.Start())
		}
	}, "--yes").expectProgress(t, 0, "is back")
}

func TestClusterRestartWithWitnessAndLock(t *testing.T) {
	t.Parallel()
	c := startClusterWithOwnPrograms(t, 2)
	c.addWitness()
	var secret string
	for _, s := range c.Servers() {
		secret = c.bindToFile(s)
	}
	c.mustRun(nil, "cluster", "lock", "--passphrase-file", c.writePassphrase())
	c.mustSucceed(os.Rename(secret, secret+".away"))
	c.runRestart(nil).expectProgress(t, exitPrecondition, "is locked")
	c.expectRestarts(0, c.Servers()...)
	c.mustSucceed(os.Rename(secret+".away", secret))
	c.runRestart(nil).expectProgress(t, 0)
	c.expectRestarts(1, c.Servers()...)
}

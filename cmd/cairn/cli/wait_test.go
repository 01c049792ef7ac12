package cli

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/client"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// syncBuffer is a buffer that is safe for concurrent use. After each write it calls onWrite with
// its whole contents.
type syncBuffer struct {
	mu      sync.Mutex
	text    bytes.Buffer
	onWrite func(all string)
}

func (s *syncBuffer) Write(p []byte) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	n, err := s.text.Write(p)
	if s.onWrite != nil {
		s.onWrite(s.text.String())
	}
	return n, err
}

func (s *syncBuffer) String() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.text.String()
}

// newApp returns an App that uses the given streams. Only stdin counts as a terminal.
func (srv *fakeServer) newApp(stdin io.Reader, stdout, stderr io.Writer) *App {
	return &App{
		Getenv: func(key string) string { return map[string]string{"CAIRN_CONFIG": srv.config}[key] },
		Stdin:  stdin, Stdout: stdout, Stderr: stderr,
		Terminal: func(stream any) bool { return stream == stdin && stdin != nil },
		Now:      func() time.Time { return now }, Dial: client.Dial,
	}
}

// TestFollowEventsResumesBrokenStream checks that events --follow prints every event once and in
// order. The stream breaks after each event while new events occur, and each resumed stream repeats
// an event.
func TestFollowEventsResumesBrokenStream(t *testing.T) {
	srv := newFakeServer(t)
	srv.streamFailures, srv.repeatsEvent = 4, true
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	defer cancel()
	lines := 0
	stdout := &syncBuffer{onWrite: func(all string) {
		for ; lines < strings.Count(all, "\n"); lines++ {
			// The existing events have been listed. From here on, each printed line triggers a new
			// event.
			if lines >= 2 {
				go srv.publishTestEvent()
			}
		}
		if lines >= 8 {
			cancel()
		}
	}}
	stderr := &syncBuffer{}
	if code := srv.newApp(nil, stdout, stderr).Run(ctx, []string{"events", "--follow", "-o", "name"}); code != exitOK {
		t.Fatalf("exit code %d: %s", code, stderr)
	}
	if want := "event/1\nevent/2\nevent/3\nevent/4\nevent/5\nevent/6\nevent/7\nevent/8\n"; !strings.HasPrefix(stdout.String(), want) {
		t.Errorf("got\n%s", stdout)
	}
	if n := strings.Count(stderr.String(), "resuming when a node responds"); n != 4 {
		t.Errorf("%d of 4 interruptions were reported:\n%s", n, stderr)
	}
}

// publishTestEvent publishes a new event for the share "docs".
func (srv *fakeServer) publishTestEvent() {
	srv.mu.Lock()
	defer srv.mu.Unlock()
	srv.publishEvent(docsID, "news")
}

// TestProgressRedrawsEverySecond checks that a terminal's progress line is redrawn every second and
// erased at the end.
func TestProgressRedrawsEverySecond(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var out syncBuffer
		p := newProgress(&out, "share/docs", time.Now, false, true)
		p.setState("creating")
		<-time.After(2500 * time.Millisecond)
		p.setState("available")
		p.close()
		<-time.After(5 * time.Second) // Nothing may be drawn after close.
		want := strings.Join([]string{"", "share/docs: creating, 0s", "share/docs: creating, 1s", "share/docs: creating, 2s", "share/docs: available, 2s", ""}, clearLine)
		if out.String() != want {
			t.Errorf("got  %q\nwant %q", out.String(), want)
		}
	})
}

// TestProgressPrintsOneLinePerState checks that --progress prints exactly one line for each state
// change.
func TestProgressPrintsOneLinePerState(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var out syncBuffer
		p := newProgress(&out, "share/docs", time.Now, true, true)
		for _, state := range []string{"creating", "creating", "creating: pool\nis slow", "available"} {
			p.setState(state)
			<-time.After(time.Second)
		}
		p.close()
		want := "share/docs: creating, 0s\nshare/docs: creating: pool\\nis slow, 2s\nshare/docs: available, 3s\n"
		if out.String() != want {
			t.Errorf("got  %q\nwant %q", out.String(), want)
		}
	})
}

// TestProgressIsSilentWithoutTerminal checks that nothing is printed without a terminal or
// --progress.
func TestProgressIsSilentWithoutTerminal(t *testing.T) {
	var out syncBuffer
	p := newProgress(&out, "share/docs", time.Now, false, false)
	p.setState("creating")
	p.close()
	if out.String() != "" {
		t.Errorf("got %q", out.String())
	}
}

// TestProgressIsShownAndErasedOnTerminal checks that progress appears if stderr is a terminal, and
// is erased at the end.
func TestProgressIsShownAndErasedOnTerminal(t *testing.T) {
	o := newFakeServer(t).runCommand(t.Context(), invocation{args: []string{"share", "create", "new", "--size", "1GiB", "-o", "name"}, terminals: "stderr"})
	if o.code != exitOK || o.stdout != "share/new\n" {
		t.Fatalf("exit code %d: %q, %q", o.code, o.stdout, o.stderr)
	}
	progress, _, _ := strings.Cut(o.stderr, "share/new: has a single copy")
	if !strings.HasPrefix(progress, clearLine+"share/new: creating, ") || !strings.HasSuffix(progress, clearLine) || strings.Contains(progress, "\n") {
		t.Errorf("stderr %q", o.stderr)
	}
}

// TestRetriesUnavailableCluster checks that the same request is retried until --timeout expires
// when the cluster has no leader.
func TestRetriesUnavailableCluster(t *testing.T) {
	srv := newFakeServer(t)
	srv.fail["CreateShare"] = fmt.Errorf("cluster: no leader: %w", cairn.ErrUnavailable)
	o := srv.runCommand(t.Context(), invocation{args: []string{"share", "create", "new", "--size", "1GiB", "--timeout", "2s"}})
	if want := "cairn: cluster: no leader; nothing was changed; see: cairn status\n"; o.code != exitUnavailable || o.stderr != want {
		t.Errorf("exit code %d: %s", o.code, o.stderr)
	}
	if requests := srv.takeRequests(); len(requests) < 2 || len(slices.Compact(requests)) != 1 {
		t.Errorf("sent: %s", requests)
	}
}

// TestInterruptedWaitReportsTaskState checks that an interrupted wait reports the task's last state
// and says that the task continues.
func TestInterruptedWaitReportsTaskState(t *testing.T) {
	other := errors.New("share docs: gone")
	for _, c := range []struct {
		name, last string
		err        error
		want       string
		code       int
	}{
		{"done", "available", nil, "", exitOK},
		{"time-out", "creating", fmt.Errorf("wait: %w", cairn.ErrTimeout), "share/docs: creating: timed out; it continues, see: cairn why share/docs", exitTimeout},
		{"interrupt", "creating", context.Canceled, "share/docs: creating: context canceled; it continues, see: cairn why share/docs", exitInterrupted},
		{"nothing seen", "", fmt.Errorf("wait: %w", cairn.ErrUnavailable), "wait: unavailable", exitUnavailable},
		{"failed", "creating", other, "share docs: gone", exitOther},
	} {
		err := annotateWaitError("share/docs", c.last, "cairn why share/docs", c.err)
		if exitCode(err) != c.code || err != nil && err.Error() != c.want {
			t.Errorf("%s: %v, exit code %d", c.name, err, exitCode(err))
		}
	}
}

// TestFailedTaskIsReportedImmediately checks that a failed task ends the wait, regardless of its
// fault code.
func TestFailedTaskIsReportedImmediately(t *testing.T) {
	for _, test := range []struct {
		code cairn.FaultCode
		exit int
	}{{cairn.FaultTimeout, exitTimeout}, {cairn.FaultNodeDown, exitUnavailable}, {cairn.FaultNoSpace, exitPrecondition}} {
		srv := newFakeServer(t)
		srv.fault = &pb.Fault{Code: string(test.code), Message: "n2 is away"}
		o := srv.runCommand(t.Context(), invocation{args: []string{"share", "extend", "docs", "100GiB", "--timeout", "20s"}})
		if o.code != test.exit || !strings.HasPrefix(o.stderr, "cairn: share/docs: extend: n2 is away") {
			t.Errorf("%s: exit code %d: %s", test.code, o.code, o.stderr)
		}
	}
}

// TestInterruptedPromptSendsNothing checks that a signal stops a command at its confirmation prompt
// before it sends a request.
func TestInterruptedPromptSendsNothing(t *testing.T) {
	srv := newFakeServer(t)
	ctx, cancel := context.WithCancel(t.Context())
	stdin, keyboard := io.Pipe() // The test never writes to this pipe, so reads from stdin block.
	defer keyboard.Close()
	stderr := &syncBuffer{onWrite: func(all string) {
		if strings.Contains(all, "[y/N]") {
			cancel()
		}
	}}
	if code := srv.newApp(stdin, io.Discard, stderr).Run(ctx, []string{"share", "delete", "docs"}); code != exitInterrupted {
		t.Errorf("exit code %d: %s", code, stderr)
	}
	if requests := srv.takeRequests(); len(requests) > 0 {
		t.Errorf("sent: %s", requests)
	}
}

// TestRejectedNodeLeaveUndoesDrain simulates a share that lands on a node after `cairn node leave`
// has found the node empty. The command must undo its drain and keep the node in the cluster.
func TestRejectedNodeLeaveUndoesDrain(t *testing.T) {
	srv := newFakeServer(t)
	srv.queueStateChanges(func() { srv.sharesOnNode = []string{"default/late"} })
	o := srv.runCommand(t.Context(), invocation{args: []string{"node", "leave", "n1"}})
	if o.code != exitConflict || !strings.Contains(o.stderr, "default/late") {
		t.Errorf("exit code %d: %s", o.code, o.stderr)
	}
	var last string
	for _, request := range srv.takeRequests() {
		last = request
	}
	if last != `DrainNode {"node":"n1","undo":true}` {
		t.Errorf("the last request is %s", last)
	}
}

func TestDrainFailsIfSharesRemainOnNode(t *testing.T) {
	for _, args := range [][]string{{"node", "drain", "n1"}, {"node", "drain", "n1", "--dry-run"}} {
		srv := newFakeServer(t)
		srv.drainBlockers = []string{"share/huge: cannot move: no pool fits"}
		if o := srv.runCommand(t.Context(), invocation{args: args}); o.code != exitPrecondition || !strings.Contains(o.stderr, srv.drainBlockers[0]) {
			t.Errorf("%s: exit code %d: %s", args, o.code, o.stderr)
		}
	}
}

// TestSecretFileIsNotReplaced checks that commit does not overwrite a file that appeared after
// openSecretFile.
func TestSecretFileIsNotReplaced(t *testing.T) {
	path := t.TempDir() + "/key"
	file, err := openSecretFile(path, false)
	if err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(path, []byte("another's"), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := file.commit([]byte("mine")); !errors.Is(err, cairn.ErrExists) {
		t.Errorf("commit: %v", err)
	}
	if err := file.close(); err != nil {
		t.Error(err)
	}
	if content, err := os.ReadFile(path); string(content) != "another's" {
		t.Errorf("file content = %q, %v; want it unchanged", content, err)
	}
}

// TestCreateUserWritesConfig checks that the written configuration is valid, has mode 0600, and is
// overwritten only with --force.
func TestCreateUserWritesConfig(t *testing.T) {
	srv := newFakeServer(t)
	path := t.TempDir() + "/ann.toml"
	args := []string{"user", "create", "ann", "--role", "member", "--project", "team-a", "--out", path}
	if o := srv.runCommand(t.Context(), invocation{args: args}); o.code != exitOK {
		t.Fatalf("exit code %d: %s", o.code, o.stderr)
	}
	info, err := os.Stat(path)
	if err != nil || info.Mode().Perm() != 0o600 {
		t.Fatalf("mode %v, %v", info, err)
	}
	cfg, err := client.LoadConfig(path)
	if err != nil || cfg.Project != "team-a" || cfg.Addresses[0] != srv.address || string(cfg.Certificate) != "the certificate\n" || !bytes.Contains(cfg.Key, []byte("PRIVATE KEY")) {
		t.Errorf("configuration %v, %v", cfg, err)
	}
	before, _ := os.ReadFile(path)
	srv.takeRequests()
	if o := srv.runCommand(t.Context(), invocation{args: args}); o.code != exitConflict {
		t.Errorf("exit code %d: %s", o.code, o.stderr)
	}
	if requests := srv.takeRequests(); len(requests) > 0 {
		t.Errorf("the certificate was renewed although the file could not be written: %s", requests)
	}
	if after, _ := os.ReadFile(path); !bytes.Equal(before, after) {
		t.Error("the file was changed")
	}
	if o := srv.runCommand(t.Context(), invocation{args: append(args, "--force")}); o.code != exitOK {
		t.Errorf("exit code %d: %s", o.code, o.stderr)
	}
	if after, _ := os.ReadFile(path); bytes.Equal(before, after) {
		t.Error("--force left the old key")
	}
	if left, _ := os.ReadDir(path[:strings.LastIndex(path, "/")]); len(left) != 1 {
		t.Errorf("directory contains %v, want only the configuration file", left)
	}
}

// TestRetireChangesNothingInOlderCluster uses a server that ignores the field retire, as releases do.
func TestRetireChangesNothingInOlderCluster(t *testing.T) {
	for _, args := range [][]string{{"node", "retire", "n1"}, {"pool", "retire", "n1/data"}} {
		srv := newFakeServer(t)
		o := srv.runCommand(t.Context(), invocation{args: args})
		if requests := srv.takeRequests(); !strings.Contains(o.stderr, "upgrade it first") || len(requests) != 1 || !strings.Contains(requests[0], "dryRun") {
			t.Errorf("%q: exit code %d: %s; sent %q", args, o.code, o.stderr, requests)
		}
	}
}

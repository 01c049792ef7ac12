package main

import (
	"cmp"
	"context"
	"errors"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"
)

const sampleTests = `package sample

import (
	"os"
	"testing"
)

func TestListed(t *testing.T) { t.Run("sub", func(t *testing.T) { t.Skip("skipped clause") }) }
func TestMount(t *testing.T)  { t.Run("sub", func(t *testing.T) { t.Skip("cannot mount") }) }

func TestFlaky(t *testing.T) {
	if os.Getenv("CI_PASSED") == "" {
		t.Fail()
	}
}

var leaks int

func TestLeak(t *testing.T) { leaks++ }
func TestMain(m *testing.M) { code := m.Run(); os.Exit(code + leaks) }
`

// TestVerdictsOfRealTests runs make and go test on a small module.
func TestVerdictsOfRealTests(t *testing.T) {
	repo := newClone(t).repository
	t.Chdir(t.TempDir())
	for file, text := range map[string]string{
		"go.mod":         "module sample\n",
		"sample_test.go": sampleTests,
		"skips":          "# A reason.\n^check sample .*: skipped clause$\n^other .*mount\n",
		"Makefile": "all:\n\t@go test -json -run '$(RUN)' -skip '^($(CI_PASSED))$$' >$(CI_REPORTS)/1.json\n" +
			"\t@$(if $(findstring Chaos,$(RUN)),echo not done: NFS)\n",
	} {
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	skips, err := readSkipList("skips")
	if err != nil {
		t.Fatal(err)
	}
	for name, c := range map[string]struct {
		run, want  string
		shouldPass bool
	}{
		"a listed skip":                     {"Listed", "1 passed, 0 failed, 1 skipped", true},
		"an omission of chaos":              {"Listed|Chaos", "check chaos run: NFS", false},
		"a failure outside the tests":       {"Listed|Leak", "FAILED check: make", false},
		"no test":                           {"Renamed", "no test has passed", false},
		"a second try":                      {"Listed|Flaky", "FLAKY check: TestFlaky\n2 passed, 0 failed, 1 skipped", true},
		"an unlisted skip in the first try": {"Mount|Flaky", "check sample TestMount/sub: sample_test.go:9: cannot mount", false},
	} {
		t.Run(name, func(t *testing.T) {
			var log strings.Builder
			r := &runner{
				gate:       []check{{name: "check", args: []string{"RUN=" + c.run}, retry: retryUnpassed}},
				repository: repo, skips: skips, out: &log, started: time.Now(), execute: runMake,
			}
			if err := r.run(t.Context(), nil); (err == nil) != c.shouldPass || !strings.Contains(log.String(), c.want) {
				t.Errorf("got %v, and want %q in:\n%s", err, c.want, &log)
			}
		})
	}
}

// interruptedScript leaves a daemon without its parent, session and environment. It reports one
// failure before the interruption and one because of it.
const interruptedScript = `
(env -i setsid sleep 600 >/dev/null 2>&1 & printf %s $! >daemon)
printf '{"Action":"fail","Test":"TestEarly"}\n{"Action":"fail",' >"$CI_REPORTS/1.json"
finish() { echo '"Test":"TestLate"}' >>"$CI_REPORTS/1.json"; exit 1; }
trap finish TERM
sleep 600 &
echo >ready
wait
`

func TestInterruptionLeavesNoProcess(t *testing.T) {
	c := newClone(t)
	c.write("Makefile", "all:\n\t@sh script\n")
	c.write("script", interruptedScript)
	t.Chdir(string(c.repository))
	c.must(syscall.Mkfifo("ready", 0o600))
	ctx, cancel := context.WithCancelCause(t.Context())
	go func() {
		_, err := os.ReadFile("ready")
		cancel(cmp.Or(err, errTimeLimit))
	}()
	inherited := exec.Command("cat")
	input, err := inherited.StdinPipe()
	c.must(errors.Join(err, inherited.Start()))
	tests, err := runMake(ctx, nil, nil)
	if err := errors.Join(input.Close(), inherited.Wait()); err != nil {
		t.Errorf("a child that belongs to no check ends with %v", err)
	}
	if got := strings.Join(tests.topLevelNames(failed), " "); !errors.Is(err, errTimeLimit) || got != "TestEarly" {
		t.Errorf("got the failures %q and %v, want TestEarly and the time limit", got, err)
	}
	if _, err := os.Stat("/proc/" + c.read("daemon")); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("the daemon still exists: %v", err)
	}
}

func TestSkipNeedsReason(t *testing.T) {
	file := t.TempDir() + "/skips"
	if err := os.WriteFile(file, []byte("# A reason.\none\n\ntwo\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := readSkipList(file); err == nil || !strings.Contains(err.Error(), "skips:4:") {
		t.Errorf("got %v, want an error for line 4", err)
	}
}

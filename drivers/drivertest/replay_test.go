package drivertest

import (
	"os"
	"os/exec"
	"strings"
	"testing"
)

// TestReplay runs itself in two nested subprocesses. The middle process must report the subtests of
// the innermost one as its own.
func TestReplay(t *testing.T) {
	const stage = "CAIRN_TEST_REPLAY"
	runSubprocess := func(next, verbose string) ([]byte, error) {
		cmd := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^TestReplay$", verbose)
		cmd.Env = append(os.Environ(), stage+"="+next)
		return cmd.CombinedOutput()
	}
	inner, between := strings.CutPrefix(os.Getenv(stage), "between ")
	switch {
	case between:
		out, err := runSubprocess(inner, Verbose)
		Replay(t, out, err)
		return
	case inner != "":
		runInnermostTest(t, inner)
		return
	}
	for _, tc := range []struct {
		inner string
		want  []string
		fails bool
	}{
		{"passes", []string{
			"--- PASS: TestReplay (", "--- PASS: TestReplay/a_b (", "--- PASS: TestReplay/a_b/c/d (", "--- SKIP: TestReplay/a_b/skipped (",
			"the pool cannot", "--- SKIP: TestReplay/parallel/0 (", "--- SKIP: TestReplay/parallel/1 (", "no reason 1", "prints no newline",
		}, false},
		{"skips", []string{"--- SKIP: TestReplay (", "not on this machine"}, false},
		{"fails", []string{"--- FAIL: TestReplay (", "it is broken"}, true},
		{"dies", []string{"--- FAIL: TestReplay (", "exit status 7"}, true},
	} {
		t.Run(tc.inner, func(t *testing.T) {
			out, err := runSubprocess("between "+tc.inner, "-test.v")
			for _, text := range tc.want {
				if !strings.Contains(string(out), text) {
					t.Errorf("%q is missing", text)
				}
			}
			if (err != nil) != tc.fails || t.Failed() {
				t.Errorf("%v\n%s", err, out)
			}
		})
	}
}

// runInnermostTest runs the subtests to be replayed, and then passes, skips, fails or exits,
// depending on mode.
func runInnermostTest(t *testing.T, mode string) {
	t.Log("begins")
	t.Run("a b", func(t *testing.T) {
		t.Run("c/d", func(*testing.T) { _, _ = os.Stdout.WriteString("prints no newline") })
		t.Run("skipped", func(t *testing.T) { t.Skip("skipped clause: the pool cannot") })
		t.Run("broken", func(t *testing.T) {
			if mode == "fails" {
				t.Error("it is broken")
			}
		})
	})
	t.Run("parallel", func(t *testing.T) {
		for _, name := range []string{"0", "1"} {
			t.Run(name, func(t *testing.T) {
				t.Parallel()
				t.Skip("no reason " + name)
			})
		}
	})
	switch mode {
	case "skips":
		t.Skip("not on this machine")
	case "dies":
		os.Exit(7)
	}
}

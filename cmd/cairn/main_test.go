//go:build bugs

package main

import (
	"os"
	"os/exec"
	"strings"
	"testing"
)

// TestMain lets the test binary act as the cairn binary. The patches in chaos/bugs add deliberate
// bugs to the sources when the test is compiled. Servers contain those bugs only if they run from
// the test binary.
func TestMain(m *testing.M) {
	if len(os.Args) > 1 && !strings.HasPrefix(os.Args[1], "-test.") {
		main()
	}
	os.Exit(m.Run())
}

// TestChaosRun runs `cairn chaos run` with the flags in CAIRN_CHAOS_RUN, using the test binary for
// the servers.
func TestChaosRun(t *testing.T) {
	flags := os.Getenv("CAIRN_CHAOS_RUN")
	if flags == "" {
		t.Fatal("CAIRN_CHAOS_RUN is empty: this test is only for planted bugs (chaos/bugs)")
	}
	out, err := exec.CommandContext(t.Context(), os.Args[0], append([]string{"chaos", "run"}, strings.Fields(flags)...)...).CombinedOutput()
	t.Logf("%s", out)
	if err != nil {
		t.Error(err)
	}
}

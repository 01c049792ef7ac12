package dev

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn/drivers/tool"
)

func TestDescribeExit(t *testing.T) {
	log := filepath.Join(t.TempDir(), "log")
	if err := os.WriteFile(log, []byte("first line\nlast line\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	for script, want := range map[string]string{"exit 0": "stopped", "exit 4": "last line", "kill -KILL $$": "signal: killed"} {
		process, err := tool.Start(tool.Spec{Name: "sh", Args: []string{"-c", script}})
		if err != nil {
			t.Fatal(err)
		}
		if got := describeExit(process, log); !strings.HasSuffix(got, want) {
			t.Errorf("%s: got %q, want %q", script, got, want)
		}
	}
}

package restart

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
)

// TestCheckRejectsProgram covers the programs that TestClusterRestartLosesNoWrite cannot install.
func TestCheckRejectsProgram(t *testing.T) {
	const version = `[ "$1" != version ] || { echo cairn v0.5.0 go1.26 linux/amd64; exit; }; `
	for name, test := range map[string]struct{ script, want string }{
		"another program": {"echo hello", "does not print a version"},
		"earlier release": {version + `echo "cairn: server: unknown flag: $5; see: cairn server --help" >&2; exit 2`, "(v0.5.0) would not start: it is release 0.5.0 or earlier"},
		"two problems":    {version + `printf 'cairn: first\ncairn: second\n' >&2; exit 1`, "would not start: first: "},
		"crash":           {version + "kill -KILL $$", "killed by"},
	} {
		t.Run(name, func(t *testing.T) {
			p := &Program{path: filepath.Join(t.TempDir(), "cairn"), configPath: "/etc/cairn/cairn.toml"}
			if err := os.WriteFile(p.path, []byte("#!/bin/sh\n"+test.script+"\n"), 0o700); err != nil {
				t.Fatal(err)
			}
			if _, err := p.check(t.Context(), 11); !errors.Is(err, cairn.ErrPrecondition) || !strings.Contains(err.Error(), test.want) {
				t.Errorf("got %v, want %q", err, test.want)
			}
		})
	}
}

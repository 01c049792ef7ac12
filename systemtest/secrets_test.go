package systemtest

import (
	"io/fs"
	"net/http"
	"os"
	"path/filepath"
	"strings"

	"github.com/cairn-storage/cairn/chaos/local"
)

// expectNoSecrets fails the test if text contains a tracked secret. It ignores secrets that were
// typed into free-text fields.
func (s *secretTracker) expectNoSecrets(name, text string) {
	s.t.Helper()
	for where, secret := range s.byOrigin {
		if !s.isFreeText[where] && strings.Contains(text, secret) {
			s.t.Errorf("%s leaks a secret (%s)", name, where)
		}
	}
}

// scanRunningServer checks that events, metrics and process command lines contain no secrets.
func (s *secretTracker) scanRunningServer(server *local.Server) {
	s.t.Helper()
	s.expectNoSecrets("the list of events", s.runCLI("events", "-o", "json").stdout)
	code, metrics := s.scrapeMetrics(server, true)
	if code != http.StatusOK || !strings.Contains(metrics, "cairn_") {
		s.t.Fatalf("metrics: %d: %s", code, metrics)
	}
	s.expectNoSecrets("/metrics", metrics)
	processes, err := filepath.Glob("/proc/[0-9]*/cmdline")
	s.mustSucceed(err)
	for _, process := range processes {
		if line, err := os.ReadFile(process); err == nil { // An error means that the process has exited.
			s.expectNoSecrets("the command line "+strings.ReplaceAll(string(line), "\x00", " "), string(line))
		}
	}
}

// scanServerFiles checks that the files which servers wrote contain no secrets: logs, the Raft log
// and state snapshots. Only the identity directory may contain keys.
func (s *secretTracker) scanServerFiles() {
	s.t.Helper()
	description := false
	for _, server := range s.Servers() {
		s.mustSucceed(filepath.WalkDir(server.Dir, func(path string, entry fs.DirEntry, err error) error {
			switch {
			case err != nil:
				return err
			case entry.IsDir() && path == filepath.Join(server.DataDir(), "identity"):
				return filepath.SkipDir
			case !entry.Type().IsRegular():
				return nil
			}
			text, err := os.ReadFile(path)
			s.expectNoSecrets(path, string(text))
			description = description || strings.Contains(string(text), s.byOrigin["description"])
			return err
		}))
	}
	if !description {
		s.t.Error("the scan did not find the share's description, so it cannot be trusted to find secrets")
	}
}

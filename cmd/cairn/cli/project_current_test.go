package cli

import (
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn/rpc/client"
)

// chooseProject stores a current project for the server's client, and returns the environment.
func chooseProject(t *testing.T, srv *fakeServer, project string) (*runner, map[string]string) {
	t.Helper()
	env := map[string]string{"HOME": t.TempDir(), "CAIRN_CONFIG": srv.config}
	cfg, err := client.LoadConfig(srv.config)
	r := &runner{App: &App{Getenv: func(key string) string { return env[key] }}, api: api{config: cfg}}
	if err != nil || r.storeCurrentProject(project) != nil {
		t.Fatalf("cannot choose project %s: %v", project, err)
	}
	return r, env
}

func TestCurrentProjectSurvivesCARotation(t *testing.T) {
	r, _ := chooseProject(t, newFakeServer(t), "team")
	ca, _ := newCA(t)
	old, next := r.config.CA, encodePEM("CERTIFICATE", ca.Raw)
	for _, step := range []struct {
		name, want string
		ca         []byte
	}{{"another cluster", "", next}, {"during the rotation", "team", slices.Concat(next, old)}, {"after it", "team", next}} {
		r.config.CA = step.ca
		if got, err := r.loadCurrentProject(r.config); err != nil || got != step.want {
			t.Errorf("%s: got %q, %v; want %q", step.name, got, err, step.want)
		}
	}
}

func TestPromptNamesCurrentProject(t *testing.T) {
	srv := newFakeServer(t)
	_, env := chooseProject(t, srv, "team")
	o := runCLI(t.Context(), invocation{args: []string{"share", "delete", "docs"}, env: env, terminals: "stdin", stdin: "n\n"})
	if !strings.Contains(o.stderr, "project team: share/docs will be deleted. Continue?") {
		t.Errorf("exit %d: %s", o.code, o.stderr)
	}
}

func TestDamagedCurrentProjectIsNotIgnored(t *testing.T) {
	srv := newFakeServer(t)
	r, env := chooseProject(t, srv, "team")
	if err := os.WriteFile(r.currentProjectPaths(r.config)[0], nil, 0o600); err != nil {
		t.Fatal(err)
	}
	o := runCLI(t.Context(), invocation{args: []string{"share", "delete", "docs"}, env: env})
	if requests := srv.takeRequests(); o.code == 0 || len(requests) > 0 || !strings.Contains(o.stderr, "cairn project use --unset") {
		t.Errorf("exit %d after %v: %s", o.code, requests, o.stderr)
	}
	if o := runCLI(t.Context(), invocation{args: []string{"project", "use", "--unset"}, env: env}); o.code != 0 {
		t.Errorf("--unset: %s", o.stderr)
	}
}

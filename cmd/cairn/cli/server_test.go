package cli

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn/rpc/client"
)

// TestClusterInitWritesAdminConfig checks that `cairn cluster init` writes the administrator's
// configuration beside the data directory with mode 0600, and prints only its path. If that file
// already exists, the command must fail before it creates the cluster.
func TestClusterInitWritesAdminConfig(t *testing.T) {
	dir := t.TempDir()
	config := filepath.Join(dir, "cairn.toml")
	text := fmt.Sprintf("name = \"n1\"\ndata_dir = %q\n", filepath.Join(dir, "data"))
	if err := os.WriteFile(config, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	admin := filepath.Join(dir, "cairn-admin.toml")
	if err := os.WriteFile(admin, []byte("of another cluster"), 0o600); err != nil {
		t.Fatal(err)
	}
	args := []string{"cluster", "init", "--config", config, "--name", "berlin"}
	if o := runCLI(t.Context(), invocation{args: args}); o.code != exitConflict || o.stdout != "" {
		t.Fatalf("exit code %d: %q %s", o.code, o.stdout, o.stderr)
	}
	if _, err := os.Stat(filepath.Join(dir, "data")); !os.IsNotExist(err) {
		t.Errorf("a cluster was created whose administrator has no key: %v", err)
	}
	if err := os.Remove(admin); err != nil {
		t.Fatal(err)
	}
	if o := runCLI(t.Context(), invocation{args: args}); o.code != exitOK || o.stdout != admin+"\n" {
		t.Fatalf("exit code %d: %q %s", o.code, o.stdout, o.stderr)
	}
	// Simulate the retry of a killed `cairn cluster init`. The killed run may have left a partial
	// key file, or may have finished without reporting success.
	left := filepath.Join(dir, ".cairn-admin.toml.tmp")
	if err := os.WriteFile(left, []byte("half a key"), 0o600); err != nil {
		t.Fatal(err)
	}
	if o := runCLI(t.Context(), invocation{args: args}); o.code != exitOK || o.stdout != admin+"\n" {
		t.Errorf("repeated init: exit code %d: %q %s", o.code, o.stdout, o.stderr)
	}
	if _, err := os.Stat(left); !os.IsNotExist(err) {
		t.Errorf("the partial key file of a killed run still exists: %v", err)
	}
	if info, err := os.Stat(admin); err != nil || info.Mode().Perm() != 0o600 {
		t.Errorf("mode %v, %v", info, err)
	}
	if cfg, err := client.LoadConfig(admin); err != nil || strings.Join(cfg.Addresses, " ") != "127.0.0.1:7450" {
		t.Errorf("configuration %v, %v", cfg.Addresses, err)
	}
}

// TestJoinRejectsInvalidToken checks that an invalid token, given as an argument or on stdin, is
// rejected in one line that does not reveal it.
func TestJoinRejectsInvalidToken(t *testing.T) {
	config := filepath.Join(t.TempDir(), "cairn.toml")
	if err := os.WriteFile(config, []byte("data_dir = \"/nonexistent/data\"\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	for _, r := range []invocation{
		{args: []string{"node", "join", "c2VjcmV0", "--config", config}},
		{args: []string{"node", "join", "-", "--config", config}, stdin: "c2VjcmV0\n"},
	} {
		o := runCLI(t.Context(), r)
		if o.code != exitUsage || strings.Count(o.stderr, "\n") != 1 || strings.Contains(o.stderr, "c2VjcmV0") {
			t.Errorf("exit code %d: %s", o.code, o.stderr)
		}
	}
}

// TestServerCheckPrintsEachConfigError checks that server --check prints one line per configuration
// error and exits with code 1 for any error.
func TestServerCheckPrintsEachConfigError(t *testing.T) {
	dir := t.TempDir()
	for config, want := range map[string]string{
		"data_dir = \"DIR/data\"\nlisten = \"127.0.0.1:0\"\ngossip = \"127.0.0.1:0\"\nhttp = \"127.0.0.1:0\"\n": "FILE is good\n",
		"data_dir = \"d\"\nlisen = 1\n[gateway]\nwait = \"5\"\n": "cairn: FILE:2: unknown key \"lisen\"; remove it or correct its spelling\n" +
			"cairn: FILE:1: data_dir \"d\": must be an absolute path\ncairn: FILE:4: gateway.wait \"5\": want a time such as 15s, at most 5m\n",
	} {
		file := filepath.Join(dir, "cairn.toml")
		if err := os.WriteFile(file, []byte(strings.ReplaceAll(config, "DIR", dir)), 0o600); err != nil {
			t.Fatal(err)
		}
		code := exitOther
		if strings.HasSuffix(want, "good\n") {
			code = exitOK
		}
		o := runCLI(t.Context(), invocation{args: []string{"server", "--check", "--config", file}})
		if got := strings.ReplaceAll(o.stderr, file, "FILE"); o.code != code || got != want || o.stdout != "" {
			t.Errorf("exit code %d: %s\nwant %d: %s", o.code, got, code, want)
		}
	}
}

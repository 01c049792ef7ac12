package systemtest

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// mustRunForOutput runs a CLI command that must succeed, and returns its stdout.
func (c *cluster) mustRunForOutput(args ...string) string {
	c.t.Helper()
	o := c.runCLI(args...)
	if o.code != 0 {
		c.t.Fatalf("%s: exit %d: %s%s", o.command, o.code, o.stdout, o.stderr)
	}
	return o.stdout
}

func (c *cluster) writeManifest(text string) string {
	path := filepath.Join(c.t.TempDir(), "web.yaml")
	c.mustSucceed(os.WriteFile(path, []byte(text), 0o600))
	return path
}

// TestApplyManifest applies the example manifest from the manual, copies its export to an empty
// cluster, and changes it as a project member.
func TestApplyManifest(t *testing.T) {
	t.Parallel()
	c, empty := startCluster(t, 1), startCluster(t, 1)
	page, err := os.ReadFile("../docs/operations/apply.md")
	c.mustSucceed(err)
	_, example, _ := strings.Cut(string(page), "```yaml\n")
	example, _, _ = strings.Cut(example, "```")

	// The manifest has a valid type followed by an oversized share, which only the server can
	// reject. The type must not be created either.
	c.runCLI("apply", "-f", c.writeManifest(strings.Replace(example, "64M", "1P", 1))).expectFailure(t, exitPrecondition, "web.yaml:17:", "no pool fits")
	c.runCLI("type", "show", "kept").expectFailure(t, exitNotFound)

	// Simulate the share that an interrupted apply leaves behind.
	c.mustRunForOutput("share", "create", "docs", "--size", "50M", "--project", "web", "--wait=false")
	file := c.writeManifest(example)
	if o := c.runCLI("diff", "-f", file); o.code != 1 || !strings.Contains(o.stdout, "~ web share/docs: size 50MiB -> 100MiB\n") {
		t.Errorf("diff: exit %d: %s%s", o.code, o.stdout, o.stderr)
	}
	_, password, _ := strings.Cut(c.mustRunForOutput("apply", "-f", file), "login ann, password ")
	password, _, _ = strings.Cut(password, "\n")
	exported := c.mustRunForOutput("export", "--project", "*")
	if password == "" || strings.Contains(exported, password) {
		t.Errorf("password %q, export:\n%s", password, exported)
	}
	if out := c.mustRunForOutput("diff", "-f", file, "--prune") + c.mustRunForOutput("apply", "-f", c.writeManifest(exported), "--prune", "--project", "*"); out != "" {
		t.Errorf("diff after apply = %s, want no changes", out)
	}
	empty.mustRunForOutput("apply", "-f", c.writeManifest(exported))
	if copied := empty.mustRunForOutput("export", "--project", "*"); copied != exported {
		t.Errorf("export of the second cluster:\n%s\nwant:\n%s", copied, exported)
	}

	member := filepath.Join(t.TempDir(), "mia.toml")
	c.mustRun(nil, "user", "create", "mia", "--role", "member", "--project", "web", "--out", member)
	mine := runCLIAs(t.Context(), member, "export").stdout
	if mine != exported {
		t.Errorf("unexpected export for a project member:\n%s", mine)
	}
	runCLIAs(t.Context(), member, "apply", "-f", c.writeManifest(strings.Replace(mine, "shares: 20", "shares: 21", 1))).expectFailure(t, 1, "quota", "permission denied")
	file = c.writeManifest("shares: [{name: no, size: 16M}]\ngroups: []\n")
	runCLIAs(t.Context(), member, "apply", "-f", file, "--prune").expectFailure(t, exitUsage, "--yes")
	for _, step := range []struct {
		flags []string
		want  string
	}{
		{nil, "share/docs\nshare/no\n"},
		{[]string{"--prune", "--dry-run"}, "share/docs\nshare/no\n"},
		{[]string{"--prune", "--snapshots", "--yes"}, "share/no\n"},
	} {
		o := runCLIAs(t.Context(), member, append([]string{"apply", "-f", file}, step.flags...)...)
		if left := c.mustRunForOutput("share", "list", "--project", "web", "-o", "name"); o.code != 0 || left != step.want {
			t.Errorf("%s: exit %d, %s; the shares are\n%s", o.command, o.code, o.stderr, left)
		}
	}
	c.mustRunForOutput("volume", "show", "db", "--project", "web")

	c.mustRunForOutput("user", "grant", "mia", "shop", "reader")
	c.mustRunForOutput("share", "create", "cart", "--size", "16M", "--project", "shop")
	c.mustRunForOutput("share", "create", "secret", "--size", "16M", "--project", "other")
	all := runCLIAs(t.Context(), member, "export", "--project", "*")
	if !strings.Contains(all.stdout, "name: db") || !strings.Contains(all.stdout, "name: cart") || strings.Contains(all.stdout, "secret") {
		t.Errorf("unexpected export for a member of two projects:\n%s%s", all.stdout, all.stderr)
	}
}

package systemtest

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// applied runs a command that must succeed, and returns its stdout.
func (c *cluster) applied(args ...string) string {
	c.t.Helper()
	o := c.cli(args...)
	if o.code != 0 {
		c.t.Fatalf("%s: exit %d: %s%s", o.command, o.code, o.stdout, o.stderr)
	}
	return o.stdout
}

func (c *cluster) manifest(text string) string {
	path := filepath.Join(c.t.TempDir(), "web.yaml")
	c.check(os.WriteFile(path, []byte(text), 0o600))
	return path
}

// TestApply applies the example of the manual, copies it to an empty cluster, and changes it as a member.
func TestApply(t *testing.T) {
	t.Parallel()
	c, empty := start(t, 1), start(t, 1)
	page, err := os.ReadFile("../docs/operations/apply.md")
	c.check(err)
	_, example, _ := strings.Cut(string(page), "```yaml\n")
	example, _, _ = strings.Cut(example, "```")

	// Only the cluster can reject this, and its turn is after the creation of the type.
	c.cli("apply", "-f", c.manifest(strings.Replace(example, "64M", "1P", 1))).refused(t, exitPrecondition, "web.yaml:17:", "no pool fits")
	c.cli("type", "show", "kept").refused(t, exitNotFound)

	c.applied("share", "create", "docs", "--size", "50M", "--project", "web", "--wait=false") // as an interrupted apply leaves it
	file := c.manifest(example)
	if o := c.cli("diff", "-f", file); o.code != 1 || !strings.Contains(o.stdout, "~ web share/docs: size 50MiB -> 100MiB\n") {
		t.Errorf("diff: exit %d: %s%s", o.code, o.stdout, o.stderr)
	}
	_, password, _ := strings.Cut(c.applied("apply", "-f", file), "login ann, password ")
	password, _, _ = strings.Cut(password, "\n")
	exported := c.applied("export", "--project", "*")
	if password == "" || strings.Contains(exported, password) {
		t.Errorf("password %q, export:\n%s", password, exported)
	}
	if out := c.applied("diff", "-f", file, "--prune") + c.applied("apply", "-f", c.manifest(exported), "--prune", "--project", "*"); out != "" {
		t.Errorf("changes after the apply: %s", out)
	}
	empty.applied("apply", "-f", c.manifest(exported))
	if copied := empty.applied("export", "--project", "*"); copied != exported {
		t.Errorf("the copy exports\n%s\nwant\n%s", copied, exported)
	}

	member := filepath.Join(t.TempDir(), "mia.toml")
	c.must(nil, "user", "create", "mia", "--role", "member", "--project", "web", "--out", member)
	mine := runAs(t.Context(), member, "export").stdout
	if mine != exported {
		t.Errorf("the member exports\n%s", mine)
	}
	runAs(t.Context(), member, "apply", "-f", c.manifest(strings.Replace(mine, "shares: 20", "shares: 21", 1))).refused(t, 1, "quota", "permission denied")
	file = c.manifest("shares: [{name: no, size: 16M}]\ngroups: []\n")
	runAs(t.Context(), member, "apply", "-f", file, "--prune").refused(t, exitUsage, "--yes")
	for _, step := range []struct {
		flags []string
		want  string
	}{
		{nil, "share/docs\nshare/no\n"},
		{[]string{"--prune", "--dry-run"}, "share/docs\nshare/no\n"},
		{[]string{"--prune", "--snapshots", "--yes"}, "share/no\n"},
	} {
		o := runAs(t.Context(), member, append([]string{"apply", "-f", file}, step.flags...)...)
		if left := c.applied("share", "list", "--project", "web", "-o", "name"); o.code != 0 || left != step.want {
			t.Errorf("%s: exit %d, %s; the shares are\n%s", o.command, o.code, o.stderr, left)
		}
	}
	c.applied("volume", "show", "db", "--project", "web")

	c.applied("user", "grant", "mia", "shop", "reader")
	c.applied("share", "create", "cart", "--size", "16M", "--project", "shop")
	c.applied("share", "create", "secret", "--size", "16M", "--project", "other")
	all := runAs(t.Context(), member, "export", "--project", "*")
	if !strings.Contains(all.stdout, "name: db") || !strings.Contains(all.stdout, "name: cart") || strings.Contains(all.stdout, "secret") {
		t.Errorf("a member of two projects exports\n%s%s", all.stdout, all.stderr)
	}
}

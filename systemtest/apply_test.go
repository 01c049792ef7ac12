package systemtest

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"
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

// TestApplySetsUpCluster applies a pool, a protocol, a repository and backup schedules in one file.
// Shares that are created later must be backed up, or be at risk.
func TestApplySetsUpCluster(t *testing.T) {
	t.Parallel()
	if _, err := exec.LookPath("restic"); err != nil {
		t.Skip("needs restic: apt-get install restic")
	}
	withNamespaces(t, syscall.CLONE_NEWNS|syscall.CLONE_NEWNET, func(t *testing.T) {
		if err := errors.Join(execCommand("ip", "link", "set", "lo", "up"), syscall.Mount("tmpfs", "/mnt", "tmpfs", 0, "")); err != nil {
			t.Fatal(err)
		}
		c := startCluster(t, 1)
		file := c.writeManifest(fmt.Sprintf(`
pools: [{name: n1/second, location: %q}]
protocols: [{name: nbd, values: {plain: true}}]
repositories: [{name: nas, location: /mnt/cairn, password_file: password}]
types: [{name: replicated, backups: {when: 1w, keep: 4, to: nas}}]
project: web
backups: {when: 1d, keep: 7, to: nas}
shares: [{name: scratch, size: 16M, backups: {when: never}}]
`, filepath.Join(c.Servers()[0].Dir, "second")))
		c.mustSucceed(os.WriteFile(filepath.Join(filepath.Dir(file), "password"), []byte("not for export\n"), 0o600))
		c.mustRunForOutput("apply", "-f", file)
		exported := c.mustRunForOutput("export", "--project", "*")
		if strings.Contains(exported, "not for export") || !strings.Contains(exported, "n1/second") || !strings.Contains(exported, "/mnt/cairn") {
			t.Errorf("export:\n%s", exported)
		}
		c.mustRunForOutput("diff", "-f", file)
		c.mustRunForOutput("diff", "-f", c.writeManifest(exported), "--prune", "--project", "*")
		c.runCLI("repository", "remove", "nas").expectFailure(t, exitConflict, "project/web")

		c.mustRunForOutput("share", "create", "docs", "--size", "16M", "--project", "web")
		c.expectCLIOutput([]string{"share", "show", "docs", "--project", "web"}, "1d to nas, keep 7 (from project/web)")
		var listed string
		c.waitUntil(time.Minute, "the first backup", func(context.Context) (bool, error) {
			listed = c.mustRunForOutput("backup", "list", "nas", "--project", "web")
			return strings.Contains(listed, "docs@"), nil
		})
		if strings.Contains(listed, "scratch@") {
			t.Errorf("a share that opted out was backed up:\n%s", listed)
		}

		c.mustSucceed(os.Rename("/mnt/cairn", "/mnt/unplugged"))
		c.mustRunForOutput("project", "create", "shop", "--backup-schedule", "1d", "--backup-to", "nas", "--backup-keep", "7")
		c.mustRunForOutput("share", "create", "cart", "--size", "16M", "--project", "shop")
		c.awaitStatusOutput("shop", "is at risk", "share/cart", "backup fails")
		out := runShell(t, t.TempDir(), `cairn type set default --backup-schedule 1d --backup-to nas --backup-keep 7
cairn project set shop --backup-schedule ''
cairn type create plain
cairn share set cart --type plain --project shop --dry-run
cairn type set default --backup-schedule ''`, "CAIRN_CONFIG="+c.AdminFile())
		if strings.Count(out, "backups end for share/cart of project shop\n") != 1 || !strings.Contains(out, "backups would end") {
			t.Error("want a warning from each of the last two commands")
		}
		c.awaitStatusOutput("shop", "is healthy")
	})
}

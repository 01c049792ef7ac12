package systemtest

import (
	"cmp"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn/cmd/cairn/cli"
)

// TestCurrentProjectAndDefaultTypes runs commands in order, without a terminal. All users share a home
// directory, and "twin" has the name of "boss" in another cluster.
func TestCurrentProjectAndDefaultTypes(t *testing.T) {
	t.Parallel()
	c, other, dir := startCluster(t, 1), startCluster(t, 1), t.TempDir()
	c.mustRun(nil, "user", "create", "boss", "--role", "admin", "--out", filepath.Join(dir, "boss"))
	c.mustRun(nil, "user", "create", "cy", "--role", "member", "--project", "shop", "--out", filepath.Join(dir, "cy"))
	other.mustRun(nil, "user", "create", "boss", "--role", "admin", "--out", filepath.Join(dir, "twin"))
	for _, step := range []struct {
		user, line, stdin string
		code              int
		stdout, stderr    string // regular expressions
	}{
		{line: "project create team"},
		{line: "share create docs 16MiB --project team", stderr: `^share/docs: has a single copy, which is lost with its disk\n$`},
		{line: "share show docs", code: exitNotFound, stderr: `; project team has one: add --project team, or run: cairn project use team\n$`},
		{user: "cy", line: "share show docs", code: exitNotFound, stderr: `has none with that name; check the name and the project\n$`},

		{line: "project use tema", code: exitNotFound, stderr: "cairn project list"},
		{line: "status --project tema", code: 3, stdout: "^$", stderr: "project tema does not exist.* team"},
		{line: "share list --project tema", stderr: "warning: project tema does not exist"},
		{line: "export --project tema", stderr: "warning: project tema does not exist"},
		{line: "status --project default", stdout: "is healthy"},
		{line: "project use", stdout: "^default\n$"},
		{line: "project use team", stdout: "^team\n$"},
		{user: "twin", line: "project use", stdout: "^default\n$"},
		{user: "cy", line: "project use", stdout: "^shop\n$"},
		{line: "share list -o name", stdout: "^share/docs\n$", stderr: "^in project team\n$"},
		{line: "share list -o name --project shop", stdout: "^$", stderr: "^no shares in project shop\n$"},
		{line: "user add dora --role reader", code: exitUsage, stderr: "add --project team"},
		{line: "user create dora --role reader --out " + filepath.Join(dir, "dora"), code: exitUsage, stderr: "add --project team"},
		{line: "user add dora --role reader --project=", stdout: "as reader"},
		{line: "quota show", stdout: "team"},
		{line: "status", stderr: "^$"},
		{line: "snapshot create docs before", stderr: "^in project team\n"},
		{line: "snapshot files docs/before", stderr: "the directory is empty"},
		{line: "snapshot files docs@before", stderr: "the directory is empty"},

		{line: "share create docs 16MiB --project default"},
		{line: "share delete docs --snapshots --yes", code: exitUsage, stderr: "may mean that of project default.*pass --project"},
		{line: "snapshot delete docs/before", code: exitUsage, stderr: "may mean that of project default"},
		{line: "access allow docs user ann rw", code: exitUsage, stderr: "may mean that of project default"},
		{line: "backup delete offsite docs@1", code: exitUsage, stderr: "would act on the current project team"},
		{line: "apply -f - --prune --yes", stdin: "shares: []", code: exitUsage, stderr: "project is missing.*current project team"},
		{line: "backup restore-files offsite docs report --replace", code: exitUsage, stderr: "would act on the current project team"},
		{line: "type set local --default", code: exitUsage, stderr: "add --project team, or"},
		{line: "type set local --default --project * --dry-run", stdout: `\*`, stderr: "^[^\n]*would change[^\n]*\n$"},
		{line: "snapshot list docs -o name", stdout: "before"},
		{line: "project create old"},
		{line: "project use old", stdout: "^old\n$"},
		{line: "project delete old", stderr: "is no longer the current project"},
		{line: "project use", stdout: "^default\n$"},
		{line: "project use team"},
		{line: "project use --unset", stdout: "^default\n$"},
		{line: "snapshot list docs -o name", stdout: "^$"},

		{line: "type set mirrored --default --project shop", stderr: "warning: type/mirrored: nothing can be created"},
		{line: "type create plain"},
		{line: "type set plain --project team", code: exitUsage, stderr: "--project needs --default"},
		{line: "type set plain --default --project team", stdout: `DEFAULT FOR\n.* team\n$`},
		{line: "share create a 16MiB --project team", stdout: " plain "},
		{line: "share create a 16MiB", stdout: " default "},
		{line: "apply -f -", stdin: "{project: team, shares: [{name: b, size: 16MiB}]}", stdout: "type plain", stderr: "share/b: has a single copy"},
		{line: "export --project team", stdout: `default_for:\s+(- |\[)team`},
		{line: "type set plain --default=false --project team"},
		{line: "share create c 16MiB --project team", stdout: " default "},
		{line: "apply -f -", stdin: "{types: [{name: plain, default_for: ['*']}], shares: [{name: d, size: 16MiB}]}", stdout: `(?s)default for \*.*type plain`},
		{user: "cy", line: "share create e 16MiB", stdout: " plain "},
		{line: "diff -f -", stdin: "{project: Team, shares: [{name: docs, size: 16MiB}]}", code: 1, stderr: "project Team did not exist.* team"},
		{line: "apply -f -", stdin: "{project: Team, shares: [{name: docs, size: 16MiB}]}", stderr: "project Team did not exist.* team"},
	} {
		env := map[string]string{"HOME": dir, "CAIRN_CONFIG": filepath.Join(dir, cmp.Or(step.user, "boss"))}
		var stdout, stderr strings.Builder
		code := cli.Main(t.Context(), strings.Fields(step.line), func(key string) string { return env[key] }, strings.NewReader(step.stdin), &stdout, &stderr)
		if code != step.code || !regexp.MustCompile(step.stdout).MatchString(stdout.String()) || !regexp.MustCompile(step.stderr).MatchString(stderr.String()) {
			t.Errorf("%s: exit %d: %q %q, want exit %d: %q %q", step.line, code, &stdout, &stderr, step.code, step.stdout, step.stderr)
		}
	}
}

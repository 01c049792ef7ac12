package systemtest

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// TestManageProjectsAndUsers runs the commands for projects and users in order on one cluster.
func TestManageProjectsAndUsers(t *testing.T) {
	t.Parallel()
	c, dir := startCluster(t, 1), t.TempDir()
	c.mustRun(nil, "user", "create", "boss", "--role", "admin", "--out", filepath.Join(dir, "boss"))
	const typo = `^warning: project %s did not exist.*: default, .*shop`
	warning := func(project string) string { return strings.Replace(typo, "%s", project, 1) }
	for _, step := range []struct {
		user, line     string
		code           int
		stdout, stderr string // regular expressions; an empty stderr must be empty
	}{
		{line: "project create shop --description web", stdout: `shop +enabled +web`},
		{line: "project create shop", code: exitConflict, stderr: "already exists"},
		{line: "project set shpo --description x", code: exitNotFound, stderr: "shpo"},
		{line: "project set shop", code: exitUsage, stderr: "nothing to change"},

		{line: "user add ann --project shop --generate-password", stdout: `^user/ann created as member of shop\npassword: [A-Z2-7]{26}\n$`},
		{line: "user show ann", stdout: `(?s)ROLES +member of shop\nPASSWORD +yes.*DEFAULT PROJECT +shop`},
		{line: "user add bob --role member", code: exitUsage, stderr: "needs a project"},
		{line: "user add bob --role admin --project shop", code: exitUsage, stderr: "omit --project"},
		{line: "user add bob --project a/b", code: exitUsage, stderr: "a/b"},
		{line: "user add bob --project shop --generate-password --dry-run", stdout: `^[^\n]+\n$`, stderr: "would create"},
		{line: "user show bob", code: exitNotFound, stderr: "bob"},

		{line: "user grant ann shop reader"},
		{line: "user grant ann t1 member", stderr: warning("t1")},
		{line: "user add bob --project t2", stderr: warning("t2")},
		{line: "quota set t3 --shares 1", stderr: warning("t3")},
		{line: "share create docs 16MiB --project t4", stderr: "(?m)" + warning("t4")},
		{line: "share create more 16MiB --project t4", stderr: `^share/more: has a single copy[^\n]*\n$`},
		{line: "project delete t4", code: exitUsage, stderr: "leave its shares.*--yes"},
		{line: "project delete t4 --yes"},
		{line: "project delete t1"},
		{line: "user show ann", stdout: `ROLES +reader of shop\nPASSWORD`},

		{line: "user create cy --role member --project shop --out $DIR/cy", stderr: "^give "},
		{line: "user disable cy"},
		{user: "cy", line: "share list", code: 1, stderr: "disabled"},
		{line: "user enable cy"},
		{line: "project set shop --disabled", stdout: `shop +disabled +web`},
		{user: "cy", line: "share list", code: 1, stderr: "permission denied"},
		{line: "project set shop --disabled=false"},
		{user: "cy", line: "project show shop", stdout: `STATE +enabled`},

		{line: "user set cy --role admin", stdout: `member of shop,admin\n`},
		{user: "cy", line: "user list"},
		{user: "cy", line: "user set cy --role reader", stdout: `member of shop,reader\n`},
		{user: "cy", line: "user list", code: 1, stderr: "permission denied"},
		{user: "cy", line: "node list"},
		{line: "user set cy --role none", stdout: `member of shop\n`},
		{user: "cy", line: "node list", code: 1, stderr: "permission denied"},
		{line: "user set cy --role member", code: exitUsage, stderr: "cairn user grant cy PROJECT member"},
		{line: "user set boss --role reader --email x", code: exitPrecondition, stderr: "certificate"},
		{line: "user show", stdout: `(?s)ROLES +admin\nPASSWORD.*EMAIL +-`},
	} {
		if step.user == "" {
			step.user = "boss"
		}
		if step.stderr == "" {
			step.stderr = "^$"
		}
		o := runCLIAs(t.Context(), filepath.Join(dir, step.user), strings.Fields(os.Expand(step.line, func(string) string { return dir }))...)
		if o.code != step.code || !regexp.MustCompile(step.stdout).MatchString(o.stdout) || !regexp.MustCompile(step.stderr).MatchString(o.stderr) {
			t.Errorf("%s as %s: exit %d: %q %q, want exit %d: %q %q", o.command, step.user, o.code, o.stdout, o.stderr, step.code, step.stdout, step.stderr)
		}
	}
}

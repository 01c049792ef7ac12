package systemtest

import (
	"cmp"
	"context"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn/cmd/cairn/cli"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// runAs runs a command in this process, which is much cheaper than starting the binary.
func runAs(ctx context.Context, config string, args ...string) outcome {
	var stdout, stderr strings.Builder
	getenv := func(key string) string { return map[string]string{"CAIRN_CONFIG": config}[key] }
	code := cli.Main(ctx, args, getenv, strings.NewReader(""), &stdout, &stderr)
	return outcome{command: "cairn " + strings.Join(args, " "), stdout: stdout.String(), stderr: stderr.String(), code: code}
}

// helpByCommand returns the help of every command below path that has no subcommands.
func helpByCommand(t *testing.T, path ...string) map[string]string {
	help := runAs(t.Context(), "", append([]string{"help"}, path...)...).stdout
	_, list, isGroup := strings.Cut(help, "\nCommands:\n")
	if !isGroup {
		return map[string]string{strings.Join(path, " "): help}
	}
	all := map[string]string{}
	list, _, _ = strings.Cut(list, "\n\n")
	for line := range strings.Lines(list) {
		maps.Copy(all, helpByCommand(t, append(slices.Clone(path), strings.Fields(line)[0])...))
	}
	return all
}

// command returns the command of the line, or "" if there is none.
func (c commandCase) command(helps map[string]string) string {
	for name := range helps {
		if strings.HasPrefix(c.line+" ", name+" ") {
			return name
		}
	}
	return ""
}

// TestEveryCommandHasRoles fails when a command is missing from the table of TestCommandsByRole.
func TestEveryCommandHasRoles(t *testing.T) {
	helps, covered := helpByCommand(t), localCommands()
	for _, c := range commandCases() {
		if c.command(helps) == "" {
			t.Errorf("%s: no such command", c.line)
		}
		covered = append(covered, c.command(helps))
	}
	for name := range helps {
		if !slices.Contains(covered, name) {
			t.Errorf("cairn %s: add it to commandCases in roles_table_test.go", name)
		}
	}
}

// roleUser is a user of TestCommandsByRole.
type roleUser struct {
	name, config string
	may          []audience
	// outsider is bound to another project, and only runs commands that have --project.
	outsider bool
}

// TestCommandsByRole runs every command as the reader and the member of one project, and with
// --project in another. The default project stays empty, so a request that loses its project fails.
func TestCommandsByRole(t *testing.T) {
	t.Parallel()
	c := prepare(t)
	for _, program := range []string{"restic", "qemu-img"} {
		if _, err := exec.LookPath(program); err != nil {
			t.Skipf("needs %s: apt-get install restic qemu-utils", program)
		}
	}
	c.check(c.AddRepository(t.Context()))
	c.check(c.Start(t.Context(), 2))
	c.must(nil, "type", "create", "copies", "--spec", "replication_type=dr", "--spec", "snapshot_support=true", "--spec", "cairn:replication_interval=300ms")
	dir := t.TempDir()
	create := func(name string, args ...string) string {
		file := filepath.Join(dir, name+".toml")
		c.must(nil, append([]string{"user", "create", name, "--out", file}, args...)...)
		return file
	}
	member := create("member", "--role", "member", "--project", "web")
	for project, users := range map[string][]roleUser{ // the user who may do most comes last
		"web": {
			{name: "reader", config: create("reader", "--role", "reader", "--project", "web"), may: []audience{projectReader}},
			{name: "member", config: member, may: []audience{projectReader, projectMember}},
		},
		"shop": {
			{name: "member of web", config: member, outsider: true},
			{name: "reader of all projects", config: create("auditor", "--role", "reader"), may: []audience{projectReader, clusterReader}},
			{name: "administrator", config: create("root2", "--role", "admin"), may: []audience{projectReader, projectMember, clusterReader, administrator}},
		},
	} {
		t.Run(project, func(t *testing.T) { c.in(t).runCommandCases(project, project == "shop", users) })
	}
	if o := c.cli("share", "list", "-o", "name"); o.code != 0 || o.stdout != "" {
		t.Errorf("the default project has shares: %s%s", o.stdout, o.stderr)
	}
}

func (c *cluster) runCommandCases(project string, withFlag bool, users []roleUser) {
	helps, values := helpByCommand(c.t), map[string]string{"DIR": c.t.TempDir(), "PROJECT": project}
	for _, one := range commandCases() {
		if strings.Contains(one.line, "$STANDBY") {
			values["STANDBY"] = c.standbyOf("ha", project)
		}
		if kind, _, _ := strings.Cut(one.line, " "); strings.Contains(one.line, "$KEY") {
			c.must(nil, kind, "create", "gift", "--size", "16MiB", "--project", "donor")
			values["KEY"] = strings.TrimSpace(c.cli(kind, "transfer", "gift", "--project", "donor").stdout)
		}
		args := strings.Fields(os.Expand(one.line, func(key string) string { return values[key] }))
		hasFlag := withFlag && strings.Contains(helps[one.command(helps)], "      --project ")
		if hasFlag {
			args = append(args, "--project", project)
		}
		for _, user := range users {
			if user.outsider && !hasFlag {
				continue
			}
			o := runAs(c.t.Context(), user.config, args...)
			if !slices.Contains(user.may, one.who) {
				if o.code != cmp.Or(one.denied, 1) || !strings.Contains(o.stderr, "permission denied") {
					c.t.Errorf("%s as %s: exit %d, want permission denied: %s", o.command, user.name, o.code, o.stderr)
				}
				continue
			}
			if one.eventually {
				c.await(time.Minute, o.command, func(ctx context.Context) (bool, error) {
					if o.code != 0 {
						o = runAs(ctx, user.config, args...)
					}
					return o.code == 0, nil
				})
			}
			if o.code != one.code {
				c.t.Errorf("%s as %s: exit %d, want %d: %s", o.command, user.name, o.code, one.code, o.stderr)
			}
		}
	}
}

// standbyOf returns the node of a share's standby.
func (c *cluster) standbyOf(name, project string) string {
	var s cairnv1.Share
	c.must(&s, "share", "show", name, "--project", project)
	for _, r := range s.GetReplicas() {
		if r.GetState() != "active" {
			return r.GetNode()
		}
	}
	c.t.Fatalf("share %s has no standby", name)
	return ""
}

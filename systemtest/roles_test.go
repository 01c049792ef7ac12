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

// runCLIAs runs a CLI command with a user's configuration file. It runs in this process, which is
// much cheaper than starting the binary.
func runCLIAs(ctx context.Context, config string, args ...string) cliResult {
	var stdout, stderr strings.Builder
	getenv := func(key string) string { return map[string]string{"CAIRN_CONFIG": config}[key] }
	code := cli.Main(ctx, args, getenv, strings.NewReader(""), &stdout, &stderr)
	return cliResult{command: "cairn " + strings.Join(args, " "), stdout: stdout.String(), stderr: stderr.String(), code: code}
}

// collectCommandHelp returns the help of every command below path that has no subcommands.
func collectCommandHelp(t *testing.T, path ...string) map[string]string {
	topic := path
	if len(path) == 0 {
		topic = []string{"commands"}
	}
	help := runCLIAs(t.Context(), "", append([]string{"help"}, topic...)...).stdout
	_, list, isGroup := strings.Cut(help, "\nCommands:\n")
	if !isGroup {
		return map[string]string{strings.Join(path, " "): help}
	}
	all := map[string]string{}
	list, _, _ = strings.Cut(list, "\n\n")
	for line := range strings.Lines(list) {
		maps.Copy(all, collectCommandHelp(t, append(slices.Clone(path), strings.Fields(line)[0])...))
	}
	return all
}

// commandName returns the name of the command that the case's line runs, or "" if there is no such
// command.
func (c commandCase) commandName(helps map[string]string) string {
	for name := range helps {
		if strings.HasPrefix(c.line+" ", name+" ") {
			return name
		}
	}
	return ""
}

// TestRoleTableCoversEveryCommand fails when a command is missing from the table of
// TestCommandsEnforceRoles.
func TestRoleTableCoversEveryCommand(t *testing.T) {
	helps, covered := collectCommandHelp(t), localCommands()
	for _, c := range commandCases() {
		if c.commandName(helps) == "" {
			t.Errorf("%s: no such command", c.line)
		}
		covered = append(covered, c.commandName(helps))
	}
	for name := range helps {
		if !slices.Contains(covered, name) {
			t.Errorf("cairn %s: add it to commandCases in roles_table_test.go", name)
		}
	}
}

// roleUser is a test user of TestCommandsEnforceRoles, with the roles whose commands it may run.
type roleUser struct {
	name, config string
	roles        []minRole
	// isOutsider marks a user of another project, who runs only the commands that have --project.
	isOutsider bool
}

// TestCommandsEnforceRoles checks which users may run each CLI command. It runs every command as a
// reader and as a member of one project, and again with --project in another project. The default
// project stays empty, so a command that ignores the project finds nothing.
func TestCommandsEnforceRoles(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	for _, program := range []string{"restic", "qemu-img"} {
		if _, err := exec.LookPath(program); err != nil {
			t.Skipf("needs %s: apt-get install restic qemu-utils", program)
		}
	}
	c.mustSucceed(c.AddRepository(t.Context()))
	c.mustSucceed(c.Start(t.Context(), 2))
	c.mustRun(nil, "type", "create", "copies", "--spec", "replication_type=dr", "--spec", "snapshot_support=true", "--spec", "cairn:replication_interval=300ms")
	c.mustRun(nil, "segment-range", "create", "tenants", "overlay:vxlan:100-199", "--cidr", "10.0.0.0/24", "--allocation", "10.0.0.200-10.0.0.250")
	dir := t.TempDir()
	create := func(name string, args ...string) string {
		file := filepath.Join(dir, name+".toml")
		c.mustRun(nil, append([]string{"user", "create", name, "--out", file}, args...)...)
		return file
	}
	member := create("member", "--role", "member", "--project", "web")
	for project, users := range map[string][]roleUser{ // The most privileged user comes last.
		"web": {
			{name: "reader", config: create("reader", "--role", "reader", "--project", "web"), roles: []minRole{projectReader}},
			{name: "member", config: member, roles: []minRole{projectReader, projectMember}},
		},
		"shop": {
			{name: "member of web", config: member, isOutsider: true},
			{name: "reader of all projects", config: create("auditor", "--role", "reader"), roles: []minRole{projectReader, clusterReader}},
			{name: "administrator", config: create("root2", "--role", "admin"), roles: []minRole{projectReader, projectMember, clusterReader, administrator}},
		},
	} {
		t.Run(project, func(t *testing.T) { c.forSubtest(t).checkRolesForAllCommands(project, project == "shop", users) })
	}
	if o := c.runCLI("share", "list", "-o", "name"); o.code != 0 || o.stdout != "" {
		t.Errorf("the default project has shares: %s%s", o.stdout, o.stderr)
	}
}

func (c *cluster) checkRolesForAllCommands(project string, withFlag bool, users []roleUser) {
	helps, values := collectCommandHelp(c.t), map[string]string{"DIR": c.t.TempDir(), "PROJECT": project}
	for _, tc := range commandCases() {
		if strings.Contains(tc.line, "$STANDBY") {
			values["STANDBY"] = c.standbyNode("ha", project)
		}
		if strings.Contains(tc.line, "$RESERVATION") {
			values["RESERVATION"] = c.reserveVolume("db", project)
		}
		if kind, _, _ := strings.Cut(tc.line, " "); strings.Contains(tc.line, "$KEY") {
			c.mustRun(nil, kind, "create", "gift", "--size", "16MiB", "--project", "donor")
			values["KEY"] = strings.TrimSpace(c.runCLI(kind, "transfer", "gift", "--project", "donor").stdout)
		}
		args := strings.Fields(os.Expand(tc.line, func(key string) string { return values[key] }))
		hasFlag := withFlag && strings.Contains(helps[tc.commandName(helps)], "      --project ")
		if hasFlag {
			args = append(args, "--project", project)
		}
		for _, user := range users {
			if user.isOutsider && !hasFlag {
				continue
			}
			o := runCLIAs(c.t.Context(), user.config, args...)
			if !slices.Contains(user.roles, tc.role) {
				if o.code != cmp.Or(tc.denied, 1) || !strings.Contains(o.stderr, "permission denied") {
					c.t.Errorf("%s as %s: exit %d, want permission denied: %s", o.command, user.name, o.code, o.stderr)
				}
				continue
			}
			if tc.eventually {
				c.waitUntil(time.Minute, o.command, func(ctx context.Context) (bool, error) {
					if o.code != 0 {
						o = runCLIAs(ctx, user.config, args...)
					}
					return o.code == 0, nil
				})
			}
			if o.code != tc.code {
				c.t.Errorf("%s as %s: exit %d, want %d: %s", o.command, user.name, o.code, tc.code, o.stderr)
			}
		}
	}
}

// reserveVolume returns the ID of a new reservation.
func (c *cluster) reserveVolume(name, project string) string {
	var volume cairnv1.Share
	c.mustRun(&volume, "volume", "show", name, "--project", project)
	api, err := c.API()
	c.mustSucceed(err)
	response, err := api.Annotations().PutDocument(c.t.Context(), &cairnv1.PutDocumentRequest{
		Document: &cairnv1.Document{Kind: "reservation", Project: project, Owner: volume.GetId(), ReservedFor: new("vm1")},
	})
	c.mustSucceed(err)
	return response.GetDocument().GetId()
}

// standbyNode returns the node of a share's standby.
func (c *cluster) standbyNode(name, project string) string {
	var s cairnv1.Share
	c.mustRun(&s, "share", "show", name, "--project", project)
	for _, r := range s.GetReplicas() {
		if r.GetState() != "active" {
			return r.GetNode()
		}
	}
	c.t.Fatalf("share %s has no standby", name)
	return ""
}

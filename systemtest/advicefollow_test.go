package systemtest

import (
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	wires "github.com/cairn-storage/cairn/chaos/network"
)

// findRecommendedCommand returns the advice to run a command, and its arguments, or nil.
func findRecommendedCommand(message string) []string {
	return regexp.MustCompile("run: `cairn ([^`]+)`").FindStringSubmatch(message)
}

// TestFollowingAdviceLeadsToSMBShare starts without SMB, on a pool that cannot enforce sizes.
func TestFollowingAdviceLeadsToSMBShare(t *testing.T) {
	t.Parallel()
	skipUnlessVolumeSharesRun(t)
	withCustomNetwork(t, func(t *testing.T) (*wires.Network, error) { return createBridge(t, 1) }, func(t *testing.T, n *networkCluster) {
		n.mustSucceed(n.Start(t.Context(), 1))
		create := []string{"share", "create", "team", "16MiB", "--proto", "smb"}
		for _, want := range []string{"protocol enable smb", "protocol enable smb ignore_size=true"} {
			failure := n.runCLI(create...).stderr
			if advice := findRecommendedCommand(failure); advice == nil || advice[1] != want || strings.Contains(failure, "ask an") {
				t.Fatalf("got %q, want the advice %q", failure, want)
			}
			t.Log(failure)
			n.mustRun(nil, strings.Fields(want)...)
		}
		n.mustRun(nil, create...)
		n.mustSucceed(n.Server("n1").Stop(t.Context())) // A killed server would leave its mounts behind.
	})
}

// TestFollowingAdviceHelps runs a command that fails, then the command that its error recommends,
// and then the first one again, which must succeed. A member runs the recommended command too,
// unless the error says to ask an administrator, and only then is the member denied.
func TestFollowingAdviceHelps(t *testing.T) {
	t.Parallel()
	c, dir := startCluster(t, 1), t.TempDir()
	admin, member := filepath.Join(dir, "admin"), filepath.Join(dir, "member")
	c.mustRun(nil, "user", "create", "boss", "--role", "admin", "--out", admin)
	c.mustRun(nil, "user", "create", "ann", "--role", "member", "--project", "web", "--out", member)
	for _, test := range []struct {
		name, line string
		setup      []string
		needsAdmin bool
	}{
		{name: "deleted", line: "share show a", setup: []string{"share create a 16MiB", "share delete a"}},
		{name: "protected", line: "share delete a", setup: []string{"share set a --protected"}},
		{name: "in a group", line: "share delete b", setup: []string{"share create b 16MiB", "group create g", "group add g b"}},
		{name: "attached", line: "volume delete c", setup: []string{"volume create c 16MiB", "volume attach c --host web1"}},
		{name: "read-only", line: "volume attach d --host web1", setup: []string{"volume create d 16MiB", "volume set d --read-only"}},
		{name: "quota", line: "share create e 16MiB", setup: []string{"quota set web --shares 0"}, needsAdmin: true},
	} {
		t.Run(test.name, func(t *testing.T) {
			run := func(config, line string) cliResult { return runCLIAs(t.Context(), config, strings.Fields(line)...) }
			mustRun := func(config, line string) {
				t.Helper()
				if o := run(config, line); o.code != 0 {
					t.Fatalf("%s: exit %d: %s", o.command, o.code, o.stderr)
				}
			}
			adviser := member
			if test.needsAdmin {
				adviser = admin
			}
			for _, line := range test.setup {
				mustRun(adviser, line)
			}
			failure := run(member, test.line).stderr
			advice := findRecommendedCommand(failure)
			if advice == nil || strings.Contains(failure, "ask an administrator") != test.needsAdmin {
				t.Fatalf("advice for a member: %q", failure)
			}
			if test.needsAdmin {
				if o := run(member, advice[1]); !strings.Contains(o.stderr, "permission denied") {
					t.Errorf("%s as a member: %q", o.command, o.stderr)
				}
				if o := run(admin, test.line+" --project web"); !strings.Contains(o.stderr, "; "+advice[0]) {
					t.Errorf("advice for an administrator: %q", o.stderr)
				}
			}
			mustRun(adviser, advice[1])
			mustRun(member, test.line)
		})
	}
}

package cli

import (
	"bytes"
	"context"
	"errors"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster/clustertest"
	"github.com/cairn-storage/cairn/cmd/cairn/doctor"
	"github.com/cairn-storage/cairn/cmd/cairn/node"
	"github.com/cairn-storage/cairn/drivers/dir"
)

// testMachine is a machine whose files are in a temporary directory.
type testMachine struct {
	machine
	t         *testing.T
	home      string
	addresses []string
	answer    string // typed on a terminal; there is none if it is empty
}

func newTestMachine(t *testing.T) *testMachine {
	root := t.TempDir()
	m := &testMachine{t: t, home: root, addresses: []string{"10.0.0.1"}}
	m.machine = machine{
		configPath: filepath.Join(root, "cairn.toml"), dataDir: filepath.Join(root, "data"), poolPath: filepath.Join(root, "pool"),
		check: func(context.Context, node.Config) []doctor.Finding { return nil },
		findAddresses: func(ctx context.Context, peers []string) (found []netip.Addr, _ error) {
			if len(peers) > 0 {
				return findAddresses(ctx, peers)
			}
			for _, address := range m.addresses {
				found = append(found, netip.MustParseAddr(address))
			}
			return found, nil
		},
	}
	return m
}

func (m *testMachine) newApp() *App {
	return &App{
		machine: m.machine, Stdin: strings.NewReader(m.answer), Terminal: func(any) bool { return m.answer != "" },
		Getenv:   func(key string) string { return map[string]string{"HOME": m.home}[key] },
		Hostname: func() (string, error) { return "oak.example.com", nil },
	}
}

// expect runs a command, and checks its exit code and a part of its output.
func (m *testMachine) expect(code int, want string, args ...string) {
	m.t.Helper()
	var out bytes.Buffer
	app := m.newApp()
	app.Stdout, app.Stderr = &out, &out
	if got := app.Run(m.t.Context(), args); got != code || !strings.Contains(out.String(), want) {
		m.t.Fatalf("exit code %d: %s\nwant %d with %q", got, &out, code, want)
	}
}

func (m *testMachine) mustSucceed(err error) {
	m.t.Helper()
	if err != nil {
		m.t.Fatal(err)
	}
}

func TestClusterInitChoosesConfiguration(t *testing.T) {
	two := []string{"10.1.0.1", "10.0.0.1"}
	for name, c := range map[string]struct {
		addresses    []string
		answer, args string
		code         int
		want         string
	}{
		"one address":       {addresses: []string{"fd00::1", "10.0.0.1"}, want: "node oak at 10.0.0.1:7450"},
		"only IPv6":         {addresses: []string{"fd00::1"}, want: "node oak at [fd00::1]:7450"},
		"no address":        {code: exitUsage, want: "pass --address"},
		"ambiguous":         {addresses: two, code: exitUsage, want: "10.0.0.1, 10.1.0.1; pass --address"},
		"answered":          {addresses: two, answer: "2\n", want: "node oak at 10.1.0.1:7450"},
		"wrong answer":      {addresses: two, answer: "3\n", code: exitUsage, want: "not in the list"},
		"flags":             {addresses: two, args: "--address 10.1.0.1 --node-name elm", want: "node elm at 10.1.0.1:7450"},
		"address with port": {args: "--address 10.0.0.1:7450", code: exitUsage, want: "without a port"},
		"relative pool":     {addresses: two[:1], args: "--pool-path here", code: exitUsage, want: "absolute"},
		"system directory":  {addresses: two[:1], args: "--pool-path /etc", code: exitPrecondition, want: "system directory"},
		"no service":        {addresses: two[:1], args: "--start", code: exitUsage, want: "needs systemd"},
	} {
		t.Run(name, func(t *testing.T) {
			m := newTestMachine(t)
			m.addresses, m.answer = c.addresses, c.answer
			m.expect(c.code, c.want, append([]string{"cluster", "init"}, strings.Fields(c.args)...)...)
			if left, err := os.ReadDir(m.home); err != nil || (len(left) == 0) != (c.code != exitOK) {
				t.Errorf("the command left %v, %v", left, err)
			}
		})
	}
}

func TestClusterInitReplacesOnlyUneditedExample(t *testing.T) {
	m := newTestMachine(t)
	edited := []byte(strings.ReplaceAll(node.ExampleConfiguration(), "/var/lib/cairn", m.dataDir))
	m.mustSucceed(os.WriteFile(m.configPath, edited, 0o644))
	m.expect(exitUsage, "does not overwrite", "cluster", "init", "--address", "10.0.0.1")
	m.expect(exitOK, "start the node", "cluster", "init")
	if got, err := os.ReadFile(m.configPath); err != nil || !bytes.Equal(got, edited) {
		t.Errorf("the operator's file has changed: %v\n%s", err, got)
	}

	m = newTestMachine(t)
	m.mustSucceed(os.WriteFile(m.configPath, []byte(node.ExampleConfiguration()), 0o644))
	args := []string{"cluster", "init", "--address", "10.0.0.1"}
	m.expect(exitOK, "wrote", args...)
	m.expect(exitOK, "start the node", args...)
	m.mustSucceed(os.Remove(m.configPath)) // as after a crash before the last step
	m.expect(exitOK, "wrote", args...)
	if config, err := m.newApp().loadClientConfig(&flags{}); err != nil || isLocalRoot(config) || !slices.Equal(config.Addresses, []string{"10.0.0.1:7450"}) {
		t.Errorf("root connects to %v (%v), want the administrator's configuration", config.Addresses, err)
	}
}

func TestJoinChoosesConfiguration(t *testing.T) {
	c, m := clustertest.Start(t, 1), newTestMachine(t)
	token := c.Token("")
	m.expect(exitConflict, "with --node-name", "node", "join", token, "--node-name", "n1")
	m.expect(exitOK, "node oak at 127.0.0.1:7450", "node", "join", token)
	m.expect(exitOK, "now a member", "node", "join", token)
	m.mustSucceed(os.Remove(m.configPath)) // as after a crash before the last step
	m.expect(exitPrecondition, "already used it as node oak", "node", "join", token, "--node-name", "elm")
	m.expect(exitOK, "wrote", "node", "join", token)

	config, err := m.newApp().loadClientConfig(&flags{})
	if err != nil || !strings.Contains(explainLocalRootError(config, cairn.ErrDenied).Error(), "cairn cluster admin") {
		t.Errorf("root does not connect with the node's certificate: %v", err)
	}
	if _, err := m.newApp().loadClientConfig(&flags{config: filepath.Join(m.home, "mistyped")}); err == nil {
		t.Error("a mistyped --config falls back on the node's certificate")
	}
	newTestMachine(t).expect(exitOK, "node elm at", "node", "join", c.Token("elm"))
}

func TestJoinAsWitness(t *testing.T) {
	c, m := clustertest.Start(t, 1), newTestMachine(t)
	token := c.Token("")
	m.expect(exitUsage, "a witness has no pool", "node", "join", token, "--witness", "--pool-path", m.poolPath)
	m.expect(exitOK, "witness oak at 127.0.0.1:7450", "node", "join", token, "--witness")
	m.expect(exitOK, "now a member", "node", "join", token, "--witness")
	m.expect(exitConflict, "delete the directory", "node", "join", token)
	m.expect(exitConflict, "delete the directory", "node", "join", c.Token(""), "--witness")
	m.expect(exitPrecondition, "is a witness", "cluster", "recover", "--config", m.configPath, "--lost", "n1")

	former := newTestMachine(t)
	former.mustSucceed(os.WriteFile(former.configPath, node.FirstConfiguration("elm", netip.MustParseAddr("127.0.0.1"), former.dataDir, former.poolPath), 0o644))
	former.expect(exitUsage, "remove first_pool, first_protocols", "node", "join", c.Token(""), "--witness")
}

func TestJoinAfterMistakenInit(t *testing.T) {
	token, m := clustertest.Start(t, 1).Token(""), newTestMachine(t)
	m.addresses = []string{"127.0.0.1"}
	m.expect(exitOK, "wrote", "cluster", "init")
	m.expect(exitConflict, "repeat the join: cairn cluster undo-init\n", "node", "join", token)
	m.expect(exitOK, "can now join", "cluster", "undo-init")
	if keys, _ := filepath.Glob(filepath.Join(m.dataDir, "undone-*", "identity")); len(keys) != 1 || !isMissing(node.DefaultAdminConfigPath(m.dataDir)) {
		t.Errorf("the keys are in %v, or the administrator's file remains", keys)
	}
	m.expect(exitOK, "now a member", "node", "join", token)
	m.expect(exitPrecondition, "has not created", "cluster", "undo-init")
}

func TestUndoInitRejectsClusterWithOtherNodes(t *testing.T) {
	c, m := clustertest.Start(t, 2), newTestMachine(t)
	c.Kill(0)
	m.mustSucceed(os.WriteFile(m.configPath, node.FirstConfiguration("n1", netip.MustParseAddr("127.0.0.1"), c.Nodes[0].DataDir, m.poolPath), 0o644))
	m.expect(exitPrecondition, "has node/n2, so nothing was undone", "cluster", "undo-init")
	c.Restart(0)
}

// TestSetupRejectsPoolOfEarlierNode covers a removed node that joins again. Its server could not
// open the old pool, so the join must fail before it uses the token.
func TestSetupRejectsPoolOfEarlierNode(t *testing.T) {
	token, m := clustertest.Start(t, 1).Token("n2"), newTestMachine(t)
	pool, err := dir.Open(t.Context(), dir.Config{Path: m.poolPath, PoolID: cairn.MakePoolID("removed", "data")})
	m.mustSucceed(err)
	m.mustSucceed(pool.Close())
	m.expect(exitPrecondition, "move the directory away", "cluster", "init")
	m.expect(exitPrecondition, "move the directory away", "node", "join", token)
	if _, err := os.Stat(m.configPath); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("the rejected commands wrote a configuration: %v", err)
	}
	m.mustSucceed(os.Rename(m.poolPath, m.poolPath+".old"))
	m.expect(exitOK, "now a member", "node", "join", token)
}

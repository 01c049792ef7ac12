package systemtest

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cairn-storage/cairn/cmd/cairn/node"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// TestFirstConfigurationLeavesChangesToCommands follows a machine with the file that cluster init
// writes: it serves volumes, gives up its protocol and its pool, and then joins another cluster.
func TestFirstConfigurationLeavesChangesToCommands(t *testing.T) {
	t.Parallel()
	withNamespaces(t, syscall.CLONE_NEWNS|syscall.CLONE_NEWNET, func(t *testing.T) {
		if err := execCommand("ip", "link", "set", "lo", "up"); err != nil {
			t.Fatal(err)
		}
		c, root := &cluster{t: t}, t.TempDir()
		file := filepath.Join(root, "cairn.toml")
		c.mustSucceed(os.WriteFile(file, node.FirstConfiguration("oak", netip.MustParseAddr("127.0.0.1"), root+"/state", root+"/pool"), 0o644))
		run := func(args string) string {
			cli := exec.CommandContext(t.Context(), binary, strings.Fields(args)...)
			cli.Env = append(os.Environ(), "HOME="+root, "CAIRN_ADDR=", "CAIRN_CONFIG="+root+"/cairn-admin.toml")
			out, err := cli.CombinedOutput()
			return string(out) + map[bool]string{true: "[ok]"}[err == nil]
		}
		expect := func(args, want string) {
			t.Helper()
			if out := run(args); !strings.Contains(out, want) {
				t.Fatalf("cairn %s: %s\nwant %q", args, out, want)
			}
		}
		await := func(what string, isDone func() bool) {
			t.Helper()
			c.waitUntil(30*time.Second, what, func(context.Context) (bool, error) { return isDone(), nil })
		}
		serve := func() (stop func()) {
			server := exec.CommandContext(t.Context(), binary, "server", "--config", file)
			server.Stderr = t.Output()
			c.mustSucceed(server.Start())
			t.Cleanup(func() { _ = server.Wait() })
			return func() { c.mustSucceed(errors.Join(server.Process.Signal(syscall.SIGTERM), server.Wait())) }
		}
		servesNBD := func() bool {
			conn, err := net.Dial("tcp", "127.0.0.1:10809")
			return err == nil && conn.Close() == nil
		}
		undo := "cluster undo-init --config " + file

		expect("cluster init --config "+file, "[ok]")
		stop := serve()
		await("the first pool", func() bool { return strings.Contains(run("pool list"), "oak/data") })
		expect("volume create db 16MiB", "[ok]")
		expect(undo, "has data")
		expect("volume delete db --now --yes", "[ok]")
		await("the cluster's setting", func() bool { return strings.Contains(run("protocol disable nbd"), "[ok]") })
		expect("pool remove oak/data", "[ok]")
		expect(undo, "stop the server")
		stop()
		stop = serve()
		await("the node to register", func() bool { return strings.Contains(run("pool add oak/x "+root+"/x --dry-run"), "[ok]") })
		if pools := run("pool list"); strings.Contains(pools, "oak/data") || servesNBD() {
			t.Fatalf("after a restart, NBD is served: %t, and the pools are: %s", servesNBD(), pools)
		}
		stop()
		raft := filepath.Join(root, "state", "raft")
		c.mustSucceed(os.Rename(raft, raft+".lost"))
		expect(undo, "may have other nodes")
		c.mustSucceed(os.Mkdir(raft, 0o700))
		expect(undo, "may have other nodes")
		c.mustSucceed(errors.Join(os.RemoveAll(raft), os.Rename(raft+".lost", raft)))

		c = startCluster(t, 1) // Only now, because it takes the port of NBD.
		var token cairnv1.CreateNodeTokenResponse
		c.mustRun(&token, "node", "token", "create")
		join := "node join " + token.GetToken() + " --config " + file
		expect(join, "cairn "+undo)
		expect(undo, "[ok]")
		expect(join, "[ok]")
		defer serve()()
		await("the pool in the other cluster", func() bool { return strings.Contains(c.runCLI("pool", "list").stdout, "oak/data") })
	})
}

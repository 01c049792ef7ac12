package systemtest

import (
	"bytes"
	"context"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn/chaos/local"
)

// writeModifiedConfig writes a copy of a server's configuration with one string replaced, and
// returns the copy's path.
func writeModifiedConfig(t *testing.T, s *local.Server, old, changed string) string {
	t.Helper()
	text, err := os.ReadFile(s.File)
	if err != nil {
		t.Fatal(err)
	}
	if !strings.Contains(string(text), old) {
		t.Fatalf("%s does not contain %q", s.File, old)
	}
	path := filepath.Join(t.TempDir(), "cairn.toml")
	if err := os.WriteFile(path, []byte(strings.ReplaceAll(string(text), old, changed)), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

// occupyPort listens on an address until the test ends.
func occupyPort(t *testing.T, address string) {
	t.Helper()
	listener, err := net.Listen("tcp", address)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = listener.Close() })
}

// TestMisconfiguredServerExitsWithError checks that a misconfigured server prints a one-line error
// and exits without changing anything.
func TestMisconfiguredServerExitsWithError(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	first := c.Servers()[0]
	second, err := c.Prepare()
	c.mustSucceed(err)
	before := c.awaitSameState()

	t.Run("unknown key", func(t *testing.T) {
		file := writeModifiedConfig(t, second, "[[pool]]", "lisen = 1\n\n[[pool]]")
		c.runLocalCommand("", "server", "--config", file).expectFailure(t, exitUsage, file+":7: ", `"lisen"`)
	})
	t.Run("no configuration", func(t *testing.T) {
		c.runLocalCommand("", "server", "--config", filepath.Join(t.TempDir(), "none")).expectFailure(t, 1, "none", "no such file")
	})
	t.Run("not a member", func(t *testing.T) {
		c.runLocalCommand("", "server", "--config", second.File).expectFailure(t, exitNotFound, second.DataDir(), "cairn node join")
	})
	t.Run("second init", func(t *testing.T) {
		o := c.runLocalCommand("", "cluster", "init", "--config", first.File, "--out", filepath.Join(t.TempDir(), "admin"))
		o.expectFailure(t, exitConflict, first.DataDir())
	})
	t.Run("join by an existing member", func(t *testing.T) {
		c := c.forSubtest(t)
		token, err := c.Token(t.Context(), "n9")
		c.mustSucceed(err)
		file := writeModifiedConfig(t, first, `"n1"`, `"n9"`)
		c.runLocalCommand(token, "node", "join", "-", "--config", file).expectFailure(t, exitConflict, first.DataDir())
		before = c.awaitSameState() // Reset the expected state, because creating the token changed it.
	})
	t.Run("server already running", func(t *testing.T) {
		c.runLocalCommand("", "server", "--config", first.File).expectFailure(t, exitConflict, first.PoolDir(), "another process")
	})
	t.Run("check while the server runs", func(t *testing.T) {
		if o := c.runLocalCommand("", "server", "--check", "--config", first.File); o.code != 0 {
			t.Errorf("exit code %d: %s", o.code, o.stderr)
		}
		// This configuration uses ports that the running server occupies.
		file := writeModifiedConfig(t, first, first.DataDir(), second.DataDir())
		if o := c.runLocalCommand("", "server", "--check", "--config", file); o.code != 1 || !strings.Contains(o.stderr, first.Address()+`": another program`) {
			t.Errorf("exit code %d: %s", o.code, o.stderr)
		}
	})
	t.Run("data directory in use", func(t *testing.T) {
		c := c.forSubtest(t)
		// Use the second server's address and drop the pool section, so that only the data
		// directory conflicts.
		file := writeModifiedConfig(t, first, first.Host, second.Host)
		text, err := os.ReadFile(file)
		c.mustSucceed(err)
		text, _, _ = bytes.Cut(text, []byte("[[pool]]"))
		c.mustSucceed(os.WriteFile(file, text, 0o600))
		c.runLocalCommand("", "server", "--config", file).expectFailure(t, exitConflict, first.DataDir(), "another process")
	})
	if after := c.awaitSameState(); after.Digest != before.Digest {
		t.Errorf("the state has changed: digest %s, was %s", after.Digest, before.Digest)
	}
	t.Run("port in use", func(t *testing.T) { testBusyPortPreventsStart(t, c.forSubtest(t), first) })
	t.Run("data directory of another node", func(t *testing.T) {
		file := writeModifiedConfig(t, first, `"n1"`, `"n7"`)
		c.runLocalCommand("", "server", "--config", file).expectFailure(t, exitPrecondition, first.DataDir(), "n1", "n7")
	})
	t.Run("pool of another node", func(t *testing.T) { testForeignPoolPreventsStart(t, c.forSubtest(t), first) })
	c.mustSucceed(first.Start())
	c.mustSucceed(c.AwaitUp(t.Context(), first))
}

// testBusyPortPreventsStart stops the server, occupies one of its ports, and checks that the server
// fails to start.
func testBusyPortPreventsStart(t *testing.T, c *cluster, s *local.Server) {
	c.mustSucceed(s.Stop(t.Context()))
	for what, address := range map[string]string{"API": s.Address(), "WebDAV": s.HTTPAddress()} {
		t.Run(what, func(t *testing.T) {
			occupyPort(t, address)
			c.runLocalCommand("", "server", "--config", s.File).expectFailure(t, exitConflict, address, "listens")
		})
	}
}

// testForeignPoolPreventsStart checks that a server does not start with a pool directory that
// belongs to another cluster.
func testForeignPoolPreventsStart(t *testing.T, c *cluster, s *local.Server) {
	other := startCluster(t, 1).Servers()[0]
	file := writeModifiedConfig(t, s, s.PoolDir(), other.PoolDir())
	c.runLocalCommand("", "server", "--config", file).expectFailure(t, exitConflict, other.PoolDir())
	c.mustSucceed(other.Kill())
	c.runLocalCommand("", "server", "--config", file).expectFailure(t, exitPrecondition, other.PoolDir(), "belongs to pool")
}

// TestJoinTokenIsSingleUseAndExpires checks that a join token works only once and only until it
// expires. A rejected machine does not become a member, and can still join with a valid token.
func TestJoinTokenIsSingleUseAndExpires(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	second, err := c.Prepare()
	c.mustSucceed(err)
	third, err := c.Prepare()
	c.mustSucceed(err)
	token, err := c.Token(t.Context(), second.Name)
	c.mustSucceed(err)
	c.mustSucceed(c.Enrol(t.Context(), second, token))
	before := c.awaitSameState()

	expectRejected := func(name, file, token string, code int, wantWords ...string) {
		t.Run(name, func(t *testing.T) {
			c.runLocalCommand(token, "node", "join", "-", "--config", file).expectFailure(t, code, wantWords...)
			c.runLocalCommand("", "server", "--config", third.File).expectFailure(t, exitNotFound, "cairn node join")
		})
	}
	// Simulate another machine that presents the same token.
	impostor := writeModifiedConfig(t, third, `"n3"`, `"n2"`)
	expectRejected("used twice", impostor, token, exitPrecondition, "used")
	expectRejected("garbage", third.File, "bm9uc2Vuc2U", exitUsage, "token")
	expectRejected("empty", third.File, "", exitUsage, "token")
	if after := c.awaitSameState(); after.Digest != before.Digest {
		t.Errorf("the state has changed: digest %s, was %s", after.Digest, before.Digest)
	}
	expired := strings.TrimSpace(c.runCLI("node", "token", "create", "--name", third.Name, "--ttl", "1s").stdout)
	c.waitUntil(10*time.Second, "the token to expire", func(context.Context) (bool, error) {
		return strings.TrimSpace(c.runCLI("node", "token", "list", "-o", "name").stdout) == "", nil
	})
	expectRejected("expired", third.File, expired, exitPrecondition, "expired")
	wrongName, err := c.Token(t.Context(), "n8")
	c.mustSucceed(err)
	expectRejected("for another node", third.File, wrongName, exitPrecondition, "n8", third.Name)
	good, err := c.Token(t.Context(), third.Name)
	c.mustSucceed(err)
	c.mustSucceed(c.Enrol(t.Context(), third, good))
	c.mustSucceed(third.Start())
	c.mustSucceed(c.AwaitUp(t.Context(), third))
}

package systemtest

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn/chaos/dav"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// TestReplaceCA rotates the CA with the commands in docs/operations/ca.md while clients write.
// Clients with the new certificates see no errors, even if a server is killed meanwhile. Clients
// with only the old certificates are rejected afterwards.
func TestReplaceCA(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	docs := c.createShare("docs", "1GiB")
	c.putFile(docs, "file", []byte("before"))
	old, err := c.ClientConfig()
	c.mustSucceed(err)
	before := startMetadataWriter(t, old, "docs")
	before.awaitWrites(1)
	c.mustRun(nil, "user", "create", "ann", "--role", "reader", "--out", filepath.Join(t.TempDir(), "ann.toml"))
	c.runCLI("cluster", "ca", "finish", "--yes").expectFailure(t, exitPrecondition, "cairn cluster ca replace")
	c.mustRun(nil, "cluster", "ca", "replace")
	before.awaitWrites(50)
	var authority cairnv1.GetAuthorityResponse
	c.mustRun(&authority, "cluster", "ca", "show")
	if len(authority.GetAuthorities()) != 2 || strings.Join(authority.GetUsersBehind(), " ") != "admin ann" {
		t.Fatalf("got %d CA certificates; users without a new certificate: %v", len(authority.GetAuthorities()), authority.GetUsersBehind())
	}
	if both := c.runCLI("cluster", "ca", "show", "--pem").stdout; both != authority.GetAuthorities()[0].GetCertificate()+authority.GetAuthorities()[1].GetCertificate() {
		t.Errorf("--pem prints %s", both)
	}
	for range 2 { // The refresh must be repeatable, because its response may be lost.
		if o := c.runLocalCommand("", "user", "refresh", "--config", c.AdminFile()); o.code != 0 {
			t.Fatalf("%s: exit %d: %s", o.command, o.code, o.stderr)
		}
	}
	before.stopAndWait()

	now, err := c.ClientConfig()
	c.mustSucceed(err)
	after := startMetadataWriter(t, now, "docs")
	c.runCLI("cluster", "ca", "finish", "--yes").expectFailure(t, exitPrecondition, "ann", "cairn user refresh")
	c.mustRun(nil, "cluster", "ca", "finish", "--yes", "--force")
	victim := c.pickFollower(c.runningServersExcept(nil, "docs"))
	c.mustSucceed(victim.Kill())
	after.awaitWrites(50)
	c.mustSucceed(victim.Start())
	c.mustSucceed(c.AwaitUp(t.Context(), victim))
	written, slowest := after.stopAndWait()
	t.Logf("%d changes with the new certificate, the slowest in %s", written, slowest)

	c.mustRun(nil, "cluster", "status")
	stale := filepath.Join(t.TempDir(), "stale.toml")
	c.mustSucceed(os.WriteFile(stale, old.TOML(), 0o600))
	c.runLocalCommand("", "cluster", "status", "--config", stale).expectFailure(t, exitUnavailable, "CA was replaced")
	var access cairnv1.AllowAccessResponse
	c.mustRun(&access, "access", "allow", "docs", "user", "bob", "ro")
	for name, test := range map[string]struct {
		ca    []byte
		knows bool
	}{"the old CA alone": {old.CA, false}, "both": {now.CA, true}} {
		files, err := dav.New(dav.Config{URL: docs.GetLocations()[0].GetUrl(), CA: test.ca, User: "bob", Password: access.GetPassword().GetPassword(), Connections: 1, Timeout: 10 * time.Second})
		c.mustSucceed(err)
		got, err := readDAVFile(t.Context(), files, "file")
		if knows := err == nil && string(got) == "before"; knows != test.knows {
			t.Errorf("a client that trusts %s reads %q, %v", name, got, err)
		}
		files.Close()
	}
}

package systemtest

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/samba/smbtest"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// smbCluster is a cluster that exports shares through Samba.
type smbCluster struct{ *cluster }

func startSMBCluster(t *testing.T) *smbCluster {
	t.Helper()
	if _, err := exec.LookPath("smbd"); err != nil || os.Geteuid() != 0 {
		t.Skip("needs root and smbd: apt-get install samba libnss-wrapper")
	}
	c := newCluster(t)
	s, err := c.Prepare()
	c.mustSucceed(err)
	text, err := os.ReadFile(s.File)
	c.mustSucceed(err)
	smb := fmt.Sprintf("[smb]\nport = %d\nignore_size = true\n\n[[pool]]", freePort(t))
	c.mustSucceed(os.WriteFile(s.File, []byte(strings.Replace(string(text), "[[pool]]", smb, 1)), 0o600))
	c.mustSucceed(c.Start(t.Context(), 1))
	t.Cleanup(func() { // Stop gracefully, because a killed server leaves its mounts behind.
		ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
		defer cancel()
		c.mustSucceed(s.Stop(ctx))
	})
	return &smbCluster{c}
}

// createSMBShare creates an SMB share and returns its export location.
func (s *smbCluster) createSMBShare(name, project string) cairn.ExportLocation {
	s.t.Helper()
	var created cairnv1.Share
	s.mustRun(&created, "share", "create", name, "--size", "1GiB", "--proto", "smb", "--project", project)
	return cairn.ExportLocation{URL: created.GetLocations()[0].GetUrl()}
}

// grantUserAccess grants a user access to a share. It returns the user's new credentials, or nil if
// the user already has a password.
func (s *smbCluster) grantUserAccess(share, project, user, level string) *cairnv1.NewPassword {
	s.t.Helper()
	var allowed cairnv1.AllowAccessResponse
	s.mustRun(&allowed, "access", "allow", share, "user", user, level, "--project", project)
	return allowed.GetPassword()
}

func (s *smbCluster) clientFor(user *cairnv1.NewPassword) *smbtest.Client {
	client := &smbtest.Client{User: user.GetWho(), Password: user.GetPassword()}
	s.t.Cleanup(client.Close)
	return client
}

func (s *smbCluster) expectAccessDenied(what string, err error) {
	s.t.Helper()
	if !errors.Is(err, cairn.ErrDenied) && !errors.Is(err, cairn.ErrUnauthenticated) && !errors.Is(err, cairn.ErrNotFound) {
		s.t.Errorf("%s: %v; want the server to reject it", what, err)
	}
}

// TestShareOverSMB checks that a user has one password for all shares of a project, that ACLs are
// stored in the files, and that access rules are enforced, also after the server was killed.
func TestShareOverSMB(t *testing.T) {
	t.Parallel()
	s, ctx := startSMBCluster(t), t.Context()
	docs, media, web := s.createSMBShare("docs", "default"), s.createSMBShare("media", "default"), s.createSMBShare("docs", "web")
	login := s.grantUserAccess("docs", "default", "alice", "rw")
	if again := s.grantUserAccess("media", "default", "alice", "ro"); again != nil || login.GetWho() != "alice" {
		t.Errorf("alice's login is %q; password for her second share = %v, want none", login.GetWho(), again)
	}
	other := s.grantUserAccess("docs", "web", "alice", "rw")
	if other.GetWho() != "web+alice" || other.GetPassword() == login.GetPassword() {
		t.Errorf("login of alice in another project = %q; same password: %t", other.GetWho(), other.GetPassword() == login.GetPassword())
	}
	alice, bob := s.clientFor(login), s.clientFor(s.grantUserAccess("docs", "default", "bob", "rw"))
	s.mustSucceed(alice.Write(ctx, docs, "plan", []byte("hers")))
	s.expectAccessDenied("a write with an ro rule", alice.Write(ctx, media, "plan", nil))
	s.expectAccessDenied("a user of another project", s.clientFor(other).Write(ctx, docs, "plan", nil))
	s.mustSucceed(s.clientFor(other).Write(ctx, web, "plan", []byte("of web")))

	_, err := bob.Read(ctx, docs, "plan")
	s.mustSucceed(err)
	s.mustSucceed(alice.RestrictToOwner(ctx, docs, "plan"))
	_, err = bob.Read(ctx, docs, "plan")
	s.expectAccessDenied("a file whose access list names another user", err)

	host := s.Servers()[0]
	s.mustSucceed(host.Kill())
	s.mustSucceed(host.Start())
	s.mustSucceed(s.AwaitUp(ctx, host))
	s.waitUntil(time.Minute, "the share after a restart", func(ctx context.Context) (bool, error) {
		got, err := alice.Read(ctx, docs, "plan")
		return string(got) == "hers", err
	})
	_, err = bob.Read(ctx, docs, "plan")
	s.expectAccessDenied("a file whose access list names another user, after a restart", err)

	s.mustRun(nil, "access", "deny", "docs", "user", "alice")
	_, err = alice.Read(ctx, docs, "plan")
	s.expectAccessDenied("a read after the rule was deleted", err)
	s.mustRun(nil, "share", "delete", "docs", "--yes")
	s.mustRun(nil, "share", "delete", "media", "--yes")
	s.mustRun(nil, "share", "delete", "docs", "--project", "web", "--yes")
	s.mustSucceed(s.AwaitEmptyPools(ctx))
}

package systemtest

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/samba/smbtest"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// office runs commands in the project team, and logs in to its SMB shares.
type office struct{ *cluster }

// run runs a command that must succeed, and returns its warnings.
func (o office) run(line string, more ...string) (stderr string) {
	o.t.Helper()
	result := runCLIAs(o.t.Context(), o.configOf("boss"), append(strings.Fields(line), more...)...)
	if result.code != 0 {
		o.t.Fatalf("%s: exit %d: %s", line, result.code, result.stderr)
	}
	return result.stderr
}

func (o office) configOf(user string) string {
	return filepath.Join(filepath.Dir(o.Servers()[0].File), user+".toml")
}

func (o office) file(text string) string {
	path := filepath.Join(o.t.TempDir(), "file")
	o.mustSucceed(os.WriteFile(path, []byte(text), 0o600))
	return path
}

func newOffice(c *cluster) office {
	o := office{c}
	c.mustRun(nil, "user", "create", "boss", "--role", "admin", "--out", o.configOf("boss"))
	o.run("project create team")
	return o
}

// awaitLogin waits until a new session can write, or is rejected for its password.
func (o office) awaitLogin(at cairn.ExportLocation, user, password string, works bool) {
	o.t.Helper()
	o.waitUntil(time.Minute, "the login of "+user+" with "+password+" at "+at.URL, func(ctx context.Context) (bool, error) {
		ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
		defer cancel()
		client := &smbtest.Client{User: user, Password: password}
		defer client.Close()
		err := client.Write(ctx, at, "of-"+user, nil)
		if !works && (errors.Is(err, cairn.ErrUnauthenticated) || errors.Is(err, cairn.ErrDenied) || errors.Is(err, cairn.ErrNotFound)) {
			return true, nil
		}
		return works && err == nil, err
	})
}

// expectAccessEnds checks that a command closes an open file of the user, and rejects new sessions.
func (o office) expectAccessEnds(at cairn.ExportLocation, user, password string, command func()) {
	o.t.Helper()
	o.awaitLogin(at, user, password, true)
	client := &smbtest.Client{User: user, Password: password}
	defer client.Close()
	file, err := client.Begin(o.t.Context(), at, time.Now().Format("150405.000000"), nil)
	o.mustSucceed(err)
	command()
	o.waitUntil(30*time.Second, "the end of the session", func(context.Context) (bool, error) {
		_, err := file.Write([]byte("x"))
		return err != nil, nil
	})
	o.awaitLogin(at, user, password, false)
}

// TestOneAccountOverSMB follows a user who only works with files, from her first rule to her deletion.
func TestOneAccountOverSMB(t *testing.T) {
	t.Parallel()
	s := startSMBCluster(t)
	o := newOffice(s.cluster)
	const first, second = "her first password", "ihr zweites Paßwort 🔑"
	docs, media := s.createSMBShare("docs", "team"), s.createSMBShare("media", "team")
	o.run("user add ann --project team --role reader --password-file", o.file(first))
	if password := s.grantUserAccess("docs", "team", "ann", "rw"); password != nil {
		t.Errorf("ann got a second password, as %s", password.GetWho())
	}
	s.mustSucceed(s.clientFor(&cairnv1.NewPassword{Who: "team+ann", Password: first}).Write(t.Context(), docs, "plan", nil))

	// A script of an earlier release chooses the password of a login, although a user has its name.
	o.run("user add bob --project team --role reader --password-file", o.file(first))
	o.run("access allow docs user bob rw --project team --password-file", o.file(second))
	o.awaitLogin(docs, "team+bob", second, true)

	// A right guess and a wrong one get the same answer.
	for _, line := range []string{"access allow media user ann rw", "access allow docs user ann rw", "access reset-password docs ann"} {
		for _, guess := range []string{first, second} {
			s.runCLI(append(strings.Fields(line), "--project", "team", "--password-file", o.file(guess))...).expectFailure(t, exitPrecondition, "password of user/ann")
		}
	}
	s.runCLI("access", "reset-password", "docs", "ann", "--project", "team").expectFailure(t, exitPrecondition, "password of user/ann")

	o.expectAccessEnds(docs, "team+ann", first, func() { o.run("user password ann --password-file", o.file(second)) })
	o.run("apply -f", o.file("project: team\nshares: [{name: media, size: 1GiB, protocol: smb, rules: [{kind: user, who: ann, level: rw}]}]\n"))
	o.awaitLogin(media, "team+ann", second, true)

	for _, change := range [][2]string{
		{"user disable ann", "user enable ann"},
		{"user revoke ann team", "user grant ann team reader"},
		{"project set team --disabled", "project set team --disabled=false"},
	} {
		o.expectAccessEnds(docs, "team+ann", second, func() { o.run(change[0]) })
		o.awaitLogin(media, "team+ann", second, false)
		o.run(change[1])
	}
	o.expectAccessEnds(docs, "team+ann", second, func() { o.run("user delete ann") })
	o.awaitLogin(media, "team+ann", second, false)
}

// TestReaderChangesOwnSMBPassword has a user who can write files, but cannot delete the share.
func TestReaderChangesOwnSMBPassword(t *testing.T) {
	t.Parallel()
	s := startSMBCluster(t)
	o := newOffice(s.cluster)
	const first, second = "her first password", "her second password"
	docs := s.createSMBShare("docs", "team")
	o.run("user create ann --role reader --project team --out", o.configOf("ann"))
	asAnn := func(args ...string) cliResult { return runCLIAs(t.Context(), o.configOf("ann"), args...) }
	change := func(current string) cliResult {
		return asAnn("user", "password", "--password-file", o.file(second), "--current-password-file", o.file(current))
	}
	change(first).expectFailure(t, exitPrecondition, "has no password yet")
	o.run("user password ann --password-file", o.file(first))
	o.run("access set docs user:ann:rw --project team --yes")
	asAnn("share", "delete", "docs", "--yes").expectFailure(t, 1, "permission denied")
	change(second).expectFailure(t, 1, "password is wrong")
	o.expectAccessEnds(docs, "team+ann", first, func() {
		if got := change(first); got.code != 0 {
			t.Fatalf("ann changes her password: %s", got.stderr)
		}
	})
	o.awaitLogin(docs, "team+ann", second, true)
}

// TestJoiningAnSMBLogin checks that older logins, and those with an administrator's name, keep their
// own passwords until an administrator joins them.
func TestJoiningAnSMBLogin(t *testing.T) {
	t.Parallel()
	s := startSMBCluster(t)
	o := newOffice(s.cluster)
	const password = "password of the account"
	docs := s.createSMBShare("docs", "team")
	bob := s.grantUserAccess("docs", "team", "bob", "rw")
	o.run("user add bob --project team --password-file", o.file(password))
	o.run("user add chief --admin --password-file", o.file(password))
	o.run("user grant chief team member")
	chief := s.grantUserAccess("docs", "team", "chief", "rw")
	for name, login := range map[string]*cairnv1.NewPassword{"bob": bob, "chief": chief} {
		if got := o.run("access allow docs user " + name + " rw --project team"); !strings.Contains(got, "password of its own") {
			t.Errorf("a rule for %s has no warning: %q", name, got)
		}
		o.expectAccessEnds(docs, login.GetWho(), login.GetPassword(), func() { o.run("user disable " + name) })
		o.run("user enable " + name)
		o.awaitLogin(docs, login.GetWho(), password, false)
		o.expectAccessEnds(docs, login.GetWho(), login.GetPassword(), func() { o.run("user password "+name+" --join team --password-file", o.file(password)) })
		o.expectAccessEnds(docs, login.GetWho(), password, func() { o.run("user password "+name+" --password-file", o.file("another password")) })
		o.awaitLogin(docs, login.GetWho(), "another password", true)
	}
}

// TestOneAccountSurvivesFailover logs in with the plain name, at the address of a mirrored share.
func TestOneAccountSurvivesFailover(t *testing.T) {
	t.Parallel()
	withVolumeShares(t, 3, func(c *volumeShareCluster) {
		o := newOffice(c.cluster)
		o.run("user add ann --project team --role reader --password-file", o.file("her first password"))
		var share cairnv1.Share
		c.mustRun(&share, "share", "create", "docs", "--size", "400MiB", "--type", cairn.MirroredShareType, "--proto", "smb", "--project", "team")
		if got := o.run("access allow docs user ann rw --project team"); !strings.Contains(got, "logs in with the password of user/ann") {
			t.Fatalf("ann's login is not joined: %s", got)
		}
		state := &replicatedShare{c.cluster, share.GetId(), ""}
		state.awaitReplicasInSync(3)
		current, err := state.getShare(c.ctx)
		c.mustSucceed(err)
		at := cairn.ExportLocation{URL: current.GetLocations()[0].GetUrl()}
		o.expectAccessEnds(at, "ann", "her first password", func() { o.run("user password ann --password-file", o.file("her second password")) })

		old := state.activeServer()
		c.mustSucceed(old.Kill())
		o.awaitLogin(at, "ann", "her second password", true)
		o.awaitLogin(at, "team+ann", "her second password", true)
		o.awaitLogin(at, "ann", "her first password", false)
		c.mustSucceed(old.Start())
		o.expectAccessEnds(at, "ann", "her second password", func() { o.run("user disable ann") })
	})
}

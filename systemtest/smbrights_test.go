package systemtest

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/chaos/local"
	"github.com/cairn-storage/cairn/drivers/samba/smbtest"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// TestLeaversName gives a leaver's files only to a user whom an administrator calls the same person.
func TestLeaversName(t *testing.T) {
	t.Parallel()
	s := startSMBCluster(t)
	o := newOffice(s.cluster)
	const password = "correct horse battery"
	docs, add := s.createSMBShare("docs", "team"), "user add carl --project team --role reader --group staff --password-file "+o.file(password)
	rejects := func(line string, code int, words ...string) {
		t.Helper()
		runCLIAs(t.Context(), o.configOf("boss"), strings.Fields(line)...).expectFailure(t, code, words...)
	}
	expectDiary := func() {
		t.Helper()
		o.awaitLogin(docs, "team+carl", password, true)
		_, err := s.clientFor(&cairnv1.NewPassword{Who: "team+carl", Password: password}).Read(t.Context(), docs, "carl/diary")
		s.mustSucceed(err)
	}
	rejects(add+" --same-person", exitNotFound, "no earlier user")
	o.run(add)
	o.run("access allow docs group staff home --project team")
	s.mustSucceed(s.clientFor(&cairnv1.NewPassword{Who: "team+carl", Password: password}).Write(t.Context(), docs, "carl/diary", nil))
	o.run("user group remove staff carl --project team")
	o.run("user delete carl")

	rejects(add, exitConflict, "earlier user", "--same-person")
	rejects("access allow docs user carl rw --project team", exitConflict, "earlier user")
	o.run(add + " --same-person")
	expectDiary()

	// A user who gets the name in another way needs the same decision.
	o.run("user delete carl")
	o.run("user create carl --role reader --project team --out", o.configOf("carl"))
	o.run("user password carl --password-file", o.file(password))
	rejects("user group add staff carl --project team", exitConflict, "earlier user", "user password carl --join team")
	rejects("access allow docs user carl rw --project team", exitConflict, "earlier user")
	o.run("user password carl --join team --password-file", o.file(password))
	o.run("access allow docs user carl ro --project team")
	for _, line := range []string{"user group add staff carl", "access allow docs user carl ro", "access allow docs group staff rw"} {
		if notes := o.run(line + " --project team"); !strings.Contains(notes, "carl can write despite its rule ro") {
			t.Errorf("%s: warnings = %q", line, notes)
		}
	}
	expectDiary()

	// No user is created that its groups would reject.
	s.grantUserAccess("docs", "team", "zed", "rw")
	rejects("user add zed --project team --group staff", exitPrecondition, "without groups", "--join team")
	rejects("user add Ann --project team --group staff", exitUsage, "lowercase")
	rejects("user add jürgen --project team --group staff", exitUsage, "cannot log in over SMB")
	rejects("user add it --project team --group network", exitUsage, "special meaning")
	for _, name := range []string{"zed", "Ann", "jürgen"} {
		o.run("user add " + name + " --project team")
	}
}

// TestSeparateLoginEndsWithUser covers logins with a password of their own.
func TestSeparateLoginEndsWithUser(t *testing.T) {
	t.Parallel()
	s := startSMBCluster(t)
	o := newOffice(s.cluster)
	docs, theirs := s.createSMBShare("docs", "team"), s.createSMBShare("theirs", "default")
	bob, namesake := s.grantUserAccess("docs", "team", "bob", "rw"), s.grantUserAccess("theirs", "default", "bob", "rw")
	o.run("user add bob --project team --role reader")
	o.expectAccessEnds(docs, bob.GetWho(), bob.GetPassword(), func() { o.run("user disable bob") })
	o.run("user enable bob")
	o.expectAccessEnds(docs, bob.GetWho(), bob.GetPassword(), func() {
		if notes := o.run("user delete bob"); !strings.Contains(notes, "remove them from theirs") || !strings.Contains(notes, "end too, in docs") {
			t.Errorf("notes = %q", notes)
		}
	})
	o.awaitLogin(theirs, namesake.GetWho(), namesake.GetPassword(), true)

	// Carl's last rule is removed while a deleted share has another. Dee has only that one.
	old := s.createSMBShare("old", "team")
	carl, dee := s.grantUserAccess("old", "team", "carl", "rw"), s.grantUserAccess("old", "team", "dee", "rw")
	eve := s.grantUserAccess("old", "team", "eve", "rw")
	s.grantUserAccess("docs", "team", "carl", "rw")
	o.run("share delete old --project team --yes")
	o.run("access deny docs user carl --project team")
	o.run("access allow docs user dee rw --project team --password-file", o.file("a newcomer's password"))
	o.awaitLogin(docs, dee.GetWho(), "a newcomer's password", true)
	o.awaitLogin(docs, dee.GetWho(), dee.GetPassword(), false)
	o.run("share restore old --project team")
	o.awaitLogin(old, eve.GetWho(), eve.GetPassword(), true)
	o.awaitLogin(old, carl.GetWho(), carl.GetPassword(), false)
	o.awaitLogin(old, dee.GetWho(), "a newcomer's password", false)
}

func TestWebDAVRuleEndsWithUser(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	docs := c.createShare("docs", "1GiB")
	c.putFile(docs, "file", []byte("text"))
	c.mustRun(nil, "user", "add", "tester", "--project", "default")
	for _, command := range []string{"disable", "enable", "delete"} {
		c.mustRun(nil, "user", command, "tester")
		c.waitUntil(30*time.Second, "the effect of "+command, func(ctx context.Context) (bool, error) {
			_, err := readDAVFile(ctx, docs.files, "file")
			return (err == nil) == (command == "enable"), nil
		})
	}
}

// TestHomesStayPrivateInCopies follows home folders through each way to copy or move a share.
func TestHomesStayPrivateInCopies(t *testing.T) {
	t.Parallel()
	withVolumeShares(t, 3, func(c *volumeShareCluster) {
		const password = "correct horse battery"
		o := newOffice(c.cluster)
		for _, user := range []string{"ann", "bob"} {
			o.run("user add "+user+" --role reader --project default --group staff --password-file", o.file(password))
			o.run("user grant " + user + " team reader")
		}
		o.run("user group add staff ann bob --project team")
		locate := func(name, project string) cairn.ExportLocation {
			var share cairnv1.Share
			c.mustRun(&share, "share", "show", name, "--project", project)
			return cairn.ExportLocation{URL: share.GetLocations()[0].GetUrl()}
		}
		expectHomes := func(name, project, level string) {
			t.Helper()
			o.run("access allow " + name + " group staff " + level + " --project " + project)
			at := locate(name, project)
			ann := &smbtest.Client{User: cairn.Login(cairn.ProjectID(project), "ann"), Password: password}
			bob := &smbtest.Client{User: cairn.Login(cairn.ProjectID(project), "bob"), Password: password}
			defer ann.Close()
			defer bob.Close()
			c.waitUntil(time.Minute, "ann's diary in "+name, func(ctx context.Context) (bool, error) {
				_, err := ann.Read(ctx, at, "ann/diary")
				return err == nil, err
			})
			c.mustSucceed(ann.Write(c.ctx, at, "ann/new", nil))
			c.mustSucceed(bob.Write(c.ctx, at, "bob/new", nil))
			for _, file := range []string{"ann/diary", "ann/moved", "ann/new"} {
				if _, err := bob.Read(c.ctx, at, file); err == nil {
					t.Errorf("bob reads %s in %s", file, name)
				}
			}
			if out := runSMBCommands(c.ctx, at, bob.User, password, "rename ann his"); !strings.Contains(out, "ACCESS_DENIED") {
				t.Errorf("bob renames ann's home in %s: %s", name, out)
			}
		}
		o.run("share create homes --size 300MiB --proto smb")
		o.run("access allow homes group staff home")
		file := o.file("secret")
		if out := runSMBCommands(c.ctx, locate("homes", "default"), "ann", password, "put "+file+" ann/diary; put "+file+" open; rename open ann/moved"); strings.Contains(out, "NT_STATUS") {
			t.Fatal(out)
		}
		o.run("share set homes --yes --type " + cairn.MirroredShareType)
		o.run("task wait homes")
		expectHomes("homes", "default", "home")

		o.run("backup create homes --to " + local.Repository)
		o.run("backup restore " + local.Repository + " homes --as restored")
		expectHomes("restored", "default", "home")
		o.run("share create clone --from homes")
		expectHomes("clone", "default", "rw")

		for name, level := range map[string]string{"restored": "home", "clone": "rw"} {
			var offer cairnv1.OfferShareResponse
			c.mustRun(&offer, "share", "transfer", name)
			o.run("share accept --project team", offer.GetKey())
			expectHomes(name, "team", level)
		}
	})
}

// runSMBCommands returns the output of smbclient, and its error.
func runSMBCommands(ctx context.Context, at cairn.ExportLocation, user, password, commands string) string {
	out, err := runProgram(ctx, "smbclient", strings.TrimPrefix(at.URL, "smb:"), "-U", user+"%"+password, "-c", commands)
	return fmt.Sprint(out, err)
}

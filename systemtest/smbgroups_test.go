package systemtest

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/samba/smbtest"
)

// TestSMBGroupsAndAdministrator closes a folder to a group, and follows its users through a failover
// and until they leave.
func TestSMBGroupsAndAdministrator(t *testing.T) {
	t.Parallel()
	withVolumeShares(t, 3, func(c *volumeShareCluster) {
		const password = "correct horse battery"
		o, at := newOffice(c.cluster), cairn.ExportLocation{URL: "smb://" + serviceAddress + "/docs"}
		clients := make(map[string]*smbtest.Client)
		for user, groups := range map[string]string{"ann": "staff", "bob": "staff,sales", "cy": "staff,sales", "dee": "staff"} {
			o.run("user add "+user+" --role reader --project default --group "+groups, "--password-file", o.file(password))
			clients[user] = &smbtest.Client{User: user, Password: password}
			defer clients[user].Close()
		}
		o.run("share create docs --size 400MiB --proto smb --type " + cairn.MirroredShareType)
		o.run("access allow docs group staff home")
		o.run("access allow docs user ann admin")
		if notes := o.run("access allow docs user bob ro"); !strings.Contains(notes, "bob can write despite its rule ro") {
			t.Errorf("warnings = %q", notes)
		}
		o.run("access deny docs user bob")
		if list := c.runCLI("access", "list", "docs").stdout; strings.Count(list, "active") != 2 || !strings.Contains(list, "home") || !strings.Contains(list, "admin") {
			t.Errorf("want two rules with their levels:\n%s", list)
		}
		asAnn := func(program string, args ...string) string {
			out, err := runProgram(c.ctx, program, append([]string{"//" + serviceAddress + "/docs", "-U", "ann%" + password}, args...)...)
			c.mustSucceed(err)
			return out
		}
		expectClosed := func(user, name string) {
			t.Helper()
			for range 2 { // The first attempt may only find its connection closed.
				if _, err := clients[user].Read(c.ctx, at, name); err == nil {
					t.Errorf("%s can read %s", user, name)
				}
			}
		}
		awaitOpen := func(user, name string) {
			c.waitUntil(time.Minute, user+" reads "+name, func(ctx context.Context) (bool, error) {
				ctx, cancel := context.WithTimeout(ctx, attemptTimeout)
				defer cancel()
				_, err := clients[user].Read(ctx, at, name)
				return err == nil, err
			})
		}
		asAnn("smbclient", "-c", "mkdir offers")
		asAnn("smbcacls", "offers", "-S", "ACL:sales:ALLOWED/OI|CI/CHANGE")
		c.mustSucceed(clients["bob"].Write(c.ctx, at, "offers/q1", []byte("offer")))
		c.mustSucceed(clients["cy"].Write(c.ctx, at, "cy/diary", []byte("secret")))

		share := &replicatedShare{c.cluster, "docs", ""}
		share.awaitReplicasInSync(3)
		old := share.activeServer()
		c.mustSucceed(old.Kill())
		share.awaitActiveReplicaMoved(old)
		awaitOpen("bob", "offers/q1")
		awaitOpen("cy", "offers/q1")
		c.mustSucceed(old.Start())
		c.mustSucceed(c.AwaitUp(c.ctx, old))
		expectClosed("dee", "offers/q1")
		expectClosed("bob", "cy/diary")
		if list := asAnn("smbcacls", "offers"); !strings.Contains(list, `Unix Group\sales`) {
			t.Errorf("the list does not name the group:\n%s", list)
		}
		if clients["bob"].RestrictToOwner(c.ctx, at, "offers/q1") == nil {
			t.Error("a writer has locked the others out")
		}

		// Each command returns once open sessions have lost their access.
		o.run("user group remove sales bob")
		expectClosed("bob", "offers/q1")
		c.mustSucceed(clients["bob"].Write(c.ctx, at, "bob/notes", nil))
		o.run("user group remove staff bob")
		expectClosed("bob", "bob/notes")
		o.run("user group add sales dee")
		awaitOpen("dee", "offers/q1")

		o.run("user disable dee")
		o.awaitLogin(at, "dee", password, false)
		o.run("user delete cy")
		o.awaitLogin(at, "cy", password, false)
		// This command does not wait, and the node rejects new logins before it closes sessions.
		c.waitUntil(time.Minute, "the end of cy's session", func(context.Context) (bool, error) {
			_, err := clients["cy"].Read(c.ctx, at, "cy/diary")
			return err != nil, nil
		})
		expectClosed("cy", "cy/diary")
		awaitOpen("ann", "cy/diary")
		if list := c.runCLI("user", "group", "list").stdout; !strings.Contains(list, "ann,dee") || strings.Contains(list, "cy") {
			t.Errorf("groups:\n%s", list)
		}
	})
}

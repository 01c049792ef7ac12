package samba_test

import (
	"fmt"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/samba"
	"github.com/cairn-storage/cairn/drivers/samba/smbtest"
)

// newOfficeShare returns a share on port 445, the only one that smbcacls can use. To get that port,
// it runs the test again in a network namespace, and returns nil in the first process.
func newOfficeShare(t *testing.T, options ...func(*samba.Config)) *testShare {
	t.Helper()
	requireSamba(t)
	const marker = "CAIRN_TEST_OWN_NETWORK"
	if os.Getenv(marker) != "" {
		must(t, exec.CommandContext(t.Context(), "ip", "link", "set", "lo", "up").Run())
		return newTestShare(t, append(options, func(c *samba.Config) { c.Port = 445 })...)
	}
	child := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^"+t.Name()+"$", "-test.timeout=5m")
	child.Env = append(os.Environ(), marker+"=1")
	child.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWNET, Pdeathsig: syscall.SIGKILL}
	if out, err := child.CombinedOutput(); err != nil {
		t.Errorf("%v\n%s", err, out)
	}
	return nil
}

// officeRule returns a user's rule as an exporter gets it.
func officeRule(user string, level cairn.AccessLevel, groups ...string) cairn.AccessRule {
	rule, _ := userRule(nil, user, cairn.AccessRW)
	rule.IsAdmin, rule.HasHome, rule.Groups = level == cairn.AccessAdmin, level == cairn.AccessHome, groups
	return rule
}

func (s *testShare) setRules(rules ...cairn.AccessRule) {
	s.Helper()
	s.spec.Rules = rules
	at := s.mustExport(s.spec)
	s.at = at[len(at)-1] // by name, if the share has one
}

// runAs runs smbclient or smbcacls, and returns its output.
func (s *testShare) runAs(user, program string, args ...string) string {
	s.Helper()
	u, err := url.Parse(s.at.URL)
	must(s.T, err)
	args = append([]string{"//" + u.Hostname() + u.Path, "-U", user + "%password of " + user}, args...)
	out, err := exec.CommandContext(s.Context(), program, args...).CombinedOutput()
	return fmt.Sprintf("%s(error: %v)", out, err)
}

// expect fails unless the output has the text. For "", the program must succeed.
func (s *testShare) expect(want, user, program string, args ...string) {
	s.Helper()
	out := s.runAs(user, program, args...)
	if want == "" && (strings.Contains(out, "NT_STATUS") || !strings.HasSuffix(out, "<nil>)")) || !strings.Contains(out, want) {
		s.Errorf("%s runs %s %q: want %q, got:\n%s", user, program, args, want, out)
	}
}

func (s *testShare) connect(user string) *smbtest.Client {
	client := &smbtest.Client{User: user, Password: "password of " + user}
	s.Cleanup(client.Close)
	return client
}

const denied = "ACCESS_DENIED"

func TestAdministratorOwnsTheLists(t *testing.T) {
	s := newOfficeShare(t)
	if s == nil {
		return
	}
	s.spec.Name = "docs"
	alice, bob := officeRule("alice", cairn.AccessRW), officeRule("bob", cairn.AccessRW)
	s.setRules(alice, bob)
	s.expect("", "alice", "smbclient", "-c", "mkdir hers; mkdir empty; put /etc/hostname open")
	for _, folder := range []string{"hers", "empty"} {
		s.expect("", "alice", "smbcacls", folder, "-S", "ACL:alice:ALLOWED/OI|CI/FULL")
	}
	s.expect("", "alice", "smbclient", "-c", "put /etc/hostname hers/plan")
	s.expect("hers", "bob", "smbclient", "-c", "ls")

	s.setRules(bob, officeRule("boss", cairn.AccessAdmin)) // Alice has left.
	s.expect(denied, "bob", "smbcacls", "/", "-S", "ACL:bob:ALLOWED/OI|CI/FULL")
	s.expect(denied, "bob", "smbcacls", "open", "-C", "bob")
	s.expect(denied, "bob", "smbclient", "-c", "rename hers his")
	s.expect(denied, "bob", "smbclient", "-c", "rmdir empty")
	s.expect("", "bob", "smbclient", "-c", "mkdir new; put /etc/hostname new/a; rename new/a new/b; rename new old; del old/b; rmdir old; put /etc/hostname open")
	if out := s.runAs("bob", "smbclient", "-c", "ls"); strings.Contains(out, "hers") || !strings.Contains(out, "open") {
		t.Errorf("bob must see only what he can open:\n%s", out)
	}

	s.expect("", "boss", "smbclient", "-c", "get hers/plan /dev/null")
	s.expect("", "boss", "smbcacls", "hers/plan", "-C", "bob")
	s.expect(`OWNER:CAIRN\bob`, "boss", "smbcacls", "hers/plan")
	s.expect("", "boss", "smbcacls", "hers", "--propagate-inheritance", "-a", "ACL:bob:ALLOWED/OI|CI/FULL")
	s.expect("", "bob", "smbclient", "-c", "get hers/plan /dev/null")

	// robocopy also copies the owner and group of another server's root.
	s.expect("", "boss", "smbcacls", "/", "-G", "S-1-22-2-100")
	s.expect("", "bob", "smbclient", "-c", "put /etc/hostname open")

	// The limits outlive smbd.
	must(t, s.e.Suspend(t.Context(), cairn.ErrUnavailable))
	must(t, s.e.Resume(t.Context(), nil))
	s.expect(denied, "bob", "smbcacls", "open", "-C", "bob")

	// A former administrator's connection loses its power.
	boss := s.connect("boss")
	_, err := boss.Read(t.Context(), s.at, "hers/plan")
	must(t, err)
	s.setRules(officeRule("bob", cairn.AccessAdmin), officeRule("boss", cairn.AccessRW))
	for range 2 { // The first attempt may only find the connection closed.
		if _, err := boss.Read(t.Context(), s.at, "hers/plan"); err == nil {
			t.Error("a former administrator reads a closed file")
		}
	}

	s.setRules(bob, officeRule("boss", cairn.AccessRW))
	s.expect("", "bob", "smbcacls", "open", "-a", "ACL:bob:ALLOWED/0/FULL")
}

func TestGroupsInAccessLists(t *testing.T) {
	s := newOfficeShare(t)
	if s == nil {
		return
	}
	boss, bob := officeRule("boss", cairn.AccessAdmin), officeRule("bob", cairn.AccessRW, "sales")
	s.setRules(boss, bob, officeRule("alice", cairn.AccessRW, "sales", "staff"), officeRule("carl", cairn.AccessRW, "staff"))
	s.expect("", "boss", "smbclient", "-c", "mkdir offers")
	s.expect("", "boss", "smbcacls", "offers", "-S", "ACL:sales:ALLOWED/OI|CI/CHANGE")
	s.expect(`ACL:Unix Group\sales:ALLOWED`, "boss", "smbcacls", "offers")
	s.expect(fmt.Sprintf("ACL:S-1-22-2-%d:", cairn.UserGroupGID("sales")), "boss", "smbcacls", "offers", "--numeric")
	alice := s.connect("alice")
	must(t, alice.Write(t.Context(), s.at, "offers/q1", []byte("offer")))
	s.expect("offer", "bob", "smbclient", "-c", "get offers/q1 -")
	s.expect(denied, "carl", "smbclient", "-c", "get offers/q1 -")

	s.setRules(boss, bob, officeRule("alice", cairn.AccessRW, "staff"), officeRule("carl", cairn.AccessRW, "sales", "staff"))
	for range 2 {
		if _, err := alice.Read(t.Context(), s.at, "offers/q1"); err == nil {
			t.Error("a session keeps a group that its user has left")
		}
	}
	must(t, alice.Write(t.Context(), s.at, "notes", nil))
	s.expect("offer", "carl", "smbclient", "-c", "get offers/q1 -")
}

func TestAccountsOverRPC(t *testing.T) {
	s := newOfficeShare(t)
	if s == nil {
		return
	}
	s.setRules(officeRule("bob", cairn.AccessRW, "sales"))
	const bob = "bob%password of bob"
	for _, call := range []struct{ login, command, want string }{
		{bob, "lookupnames sales", fmt.Sprint("S-1-22-2-", cairn.UserGroupGID("sales"))},
		{bob, `chgpasswd2 bob "password of bob" another-password`, "PASSWORD_RESTRICTION"},
		{bob, "enumdomusers", "user:[bob]"},
		{"%", "enumdomusers", denied},
	} {
		out, err := exec.CommandContext(t.Context(), "rpcclient", "127.0.0.1", "-U", call.login, "-c", call.command).CombinedOutput()
		if !strings.Contains(string(out), call.want) {
			t.Errorf("%s as %s: %s (%v), want %s", call.command, call.login, out, err, call.want)
		}
	}
}

// recordWarning returns an option that stores the latest warning.
func recordWarning(latest *atomic.Value) func(*samba.Config) {
	return func(c *samba.Config) { c.Warn = func(_ cairn.ReplicaID, err error) { latest.Store(fmt.Sprint(err)) } }
}

func TestHomeFolders(t *testing.T) {
	var warning atomic.Value
	s := newOfficeShare(t, recordWarning(&warning))
	if s == nil {
		return
	}
	alice, bob := officeRule("alice", cairn.AccessHome), officeRule("bob", cairn.AccessHome)
	s.setRules(alice, bob)
	s.expect("", "alice", "smbclient", "-c", "mkdir alice/tax; put /etc/hostname alice/tax/2026; put /etc/hostname alice/x; del alice/x")
	s.expect(denied, "alice", "smbclient", "-c", "rename alice other")
	s.expect(denied, "bob", "smbclient", "-c", "get alice/tax/2026 -")
	s.expect(denied, "bob", "smbclient", "-c", "rename alice other")
	s.expect("", "alice", "smbclient", "-c", "put /etc/hostname open; rename open alice/moved")
	s.expect(denied, "bob", "smbclient", "-c", "get alice/moved -")
	if out := s.runAs("bob", "smbclient", "-c", "ls"); strings.Contains(out, "alice") || !strings.Contains(out, "bob") {
		t.Errorf("bob must see only his folder:\n%s", out)
	}
	if info, err := os.Stat(filepath.Join(s.spec.Root, "bob")); err != nil || info.Sys().(*syscall.Stat_t).Uid != cairn.LoginUID("bob") {
		t.Errorf("bob does not own his folder (%v)", err)
	}

	// Others have taken the names of new users, and an administrator has prepared some folders.
	boss := officeRule("boss", cairn.AccessAdmin)
	s.setRules(alice, bob, boss, officeRule("eve", cairn.AccessRW))
	s.expect("", "bob", "smbclient", "-c", "mkdir Carl; put /etc/hostname Carl/his; put /etc/hostname gus")
	s.expect("", "alice", "smbclient", "-c", "mkdir alice/closed; rename alice/closed fred")
	s.expect("", "boss", "smbclient", "-c", "mkdir Dora; put /etc/hostname Dora/old; mkdir eve; put /etc/hostname eve/old; mkdir hr")
	s.expect("", "boss", "smbcacls", "eve", "-S", "ACL:eve:ALLOWED/OI|CI/FULL")
	s.expect("", "boss", "smbcacls", "hr", "-S", "ACL:alice:ALLOWED/OI|CI/FULL")
	rules := []cairn.AccessRule{alice, bob, boss, officeRule("hr", cairn.AccessHome)}
	newcomers := []string{"carl", "dora", "eve", "fred", "gus"}
	for _, user := range newcomers {
		rules = append(rules, officeRule(user, cairn.AccessHome))
	}
	s.setRules(rules...)
	for _, user := range newcomers {
		s.expect("", user, "smbclient", "-c", "put /etc/hostname "+user+"/diary")
		s.expect(denied, "bob", "smbclient", "-c", "get "+user+"/diary -")
	}
	for _, user := range []string{"dora", "eve"} {
		s.expect("", user, "smbclient", "-c", "get "+user+"/old -")
		s.expect(denied, "bob", "smbclient", "-c", "get "+user+"/old -")
	}
	if aside, _ := filepath.Glob(filepath.Join(s.spec.Root, "Carl (moved *)", "his")); len(aside) != 1 {
		t.Errorf("bob's folder was moved to %q", aside)
	}
	s.waitForWarning(&warning, "home folder hr: a closed folder")
	s.expect(denied, "hr", "smbclient", "-c", "ls hr/*")

	// Without a change of the rules, a missing folder appears, and one whose owner has changed returns.
	s.expect("", "boss", "smbcacls", "alice", "-C", "bob")
	s.expect("", "boss", "smbclient", "-c", "rename hr personnel")
	s.waitForWarning(&warning, "<nil>")
	s.expect("", "hr", "smbclient", "-c", "put /etc/hostname hr/diary")
	for _, user := range []string{"alice", "boss"} {
		s.expect("", user, "smbclient", "-c", "get alice/moved -; get alice/tax/2026 -")
	}

	s.setRules(officeRule("alice", cairn.AccessRW), officeRule("bob", cairn.AccessRW)) // as in a clone
	s.expect(denied, "bob", "smbclient", "-c", "rename alice other")
	s.expect(denied, "bob", "smbcacls", "/", "-S", "ACL:bob:ALLOWED/OI|CI/FULL")
	s.expect("", "bob", "smbclient", "-c", "mkdir a; rename a b; rmdir b")
}

func TestFoldersOfUnixGroupsAreReported(t *testing.T) {
	var warning atomic.Value
	s := newOfficeShare(t, recordWarning(&warning))
	if s == nil {
		return
	}
	s.spec.Root = t.TempDir()
	for name, mode := range map[string]os.FileMode{"sales": 0o770, "secret": 0o700} {
		path := filepath.Join(s.spec.Root, name)
		must(t, os.Mkdir(path, mode))
		must(t, os.Chown(path, 1000, 2000))
	}
	alice := officeRule("alice", cairn.AccessRW)
	s.setRules(alice)
	s.waitForWarning(&warning, "stay closed to the share's users: 1, such as sales")
	s.setRules(alice, officeRule("boss", cairn.AccessAdmin))
	s.waitForWarning(&warning, "<nil>")
	s.expect("", "boss", "smbclient", "-c", "ls sales/*")
}

func (s *testShare) waitForWarning(latest *atomic.Value, want string) {
	s.Helper()
	ticker := time.NewTicker(10 * time.Millisecond)
	defer ticker.Stop()
	for timeout := time.After(30 * time.Second); !strings.Contains(fmt.Sprint(latest.Load()), want); {
		select {
		case <-ticker.C:
		case <-timeout:
			s.Fatalf("warning = %q, want %q", latest.Load(), want)
		}
	}
}

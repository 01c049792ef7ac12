//go:build lab

package lab_test

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn/chaos/local"
	"github.com/cairn-storage/cairn/drivers/tool"
)

// TestLabFirstMonthOfAnOffice builds the file server of docs/tutorial.md, and uses it. Ann
// administers the files. Bob works in sales, with the kernel's client. The others use smbclient.
func TestLabFirstMonthOfAnOffice(t *testing.T) {
	s := newMirroredShare(t, 1)
	s.share = "docs"
	s.startOnDirPools("")
	o := newOffice(s.lan)
	alerts := o.receiveAlerts()

	o.logPhase("day 1: one server for all")
	o.run("protocol enable smb")
	o.run("project create team")
	o.addUser("ann", "team", "staff")
	o.addUser("cy", "team", "staff")
	// Bob has the command line instead of the console, which calls the same API.
	bobsConfig, first := filepath.Join(t.TempDir(), "bob.toml"), rand.Text()
	o.runInTeam("user create bob --role reader --out " + bobsConfig)
	o.run("user password bob --password-file " + o.file(first))
	o.runInTeam("user group add staff bob")
	o.runInTeam("user group add sales bob")
	o.runInTeam("share-server create files --address " + serviceAddress + "/24")
	o.runInTeam("share create docs --size 300MiB --type mirrored-share --proto smb --metadata smb:recycle_days=30")
	o.runInTeam("access allow docs group staff home")
	o.runInTeam("access allow docs user ann admin")
	s.share = o.find(`"id": *"([^"]+)"`, o.runInTeam("share show docs -o json"))
	o.expect("cy", `(?m)^Disk\|docs\|`, "smbclient", "-gL", serviceAddress)

	nas := t.TempDir()
	runCommand(t, "sh", "-ec", `cd "$0"; mkdir archive; echo old invoice >archive/2019; chown -R 1026:1027 .; chmod -R u=rwX,g=rX,o= .`, nas)
	o.runInTeam("share import docs " + nas + "/archive --to archive --map-user 1026=ann --map-group 1027=sales")

	o.logPhase("day 2: Bob chooses a password, and Ann closes a folder")
	o.expectSMB("bob%"+first, "ls", `(?m)^  bob +D`)
	o.passwords["bob"] = rand.Text()
	runCommand(t, "cairn", "user", "password", "--config", bobsConfig, "--timeout", "5m",
		"--current-password-file", o.file(first), "--password-file", o.file(o.passwords["bob"]))
	o.expectSMB("bob", "ls", `(?m)^  bob +D`)
	o.expectSMB("bob%"+first, "ls", "NT_STATUS_LOGON_FAILURE")
	o.expectSMB("ann", "mkdir offers; ls", "offers")
	o.expect("ann", `^$`, "smbcacls", "//"+serviceAddress+"/docs", "offers", "-S", "ACL:sales:ALLOWED/OI|CI/CHANGE")
	drive := s.mount(0, "cifs", "//"+serviceAddress+"/docs", "hard,echo_interval=10,username=bob,password="+o.passwords["bob"])
	for name, text := range map[string]string{"offers/q1": "first offer", "bob/contacts": "his customers", "plan": "the old plan", "minutes": "of Monday"} {
		writeFile(t, filepath.Join(drive, name), text)
	}
	o.expectSMB("bob", "get archive/2019 -", "old invoice")
	expectRights := func() {
		o.expectSMB("cy", "get offers/q1 -", "NT_STATUS_ACCESS_DENIED")
		o.expectSMB("cy", "get bob/contacts -", "NT_STATUS_ACCESS_DENIED")
		if list := o.expectSMB("cy", "ls", `(?m)^  cy +D`); regexp.MustCompile(`(?m)^  (offers|archive|bob|ann) `).MatchString(list) {
			t.Errorf("Cy sees folders that she cannot open:\n%s", list)
		}
	}
	expectRights()

	o.logPhase("week 2: mistakes")
	o.runInTeam("snapshot create docs monday")
	writeFile(t, drive+"/plan", "a bad plan")
	mustSucceed(t, os.Remove(drive+"/minutes"))

	o.logPhase("week 3: a machine fails while Bob edits a document")
	editor := s.startClient(drive, ":memory:")
	editor.expect("lock budget", "ok")
	editor.expect("write budget before", "ok")
	editor.expect("sync budget", "ok")
	o.find(`/budget +team\+bob `, o.runInTeam("share open-files docs"))
	o.expectSMB("cy", "get budget -", "NT_STATUS_FILE_LOCK_CONFLICT")
	lost := s.awaitMirrors(s.share)
	mustSucceed(t, lost.Kill())
	s.waitForFailover(lost)
	o.expectSMB("cy", "get plan -", "a bad plan")
	o.logPhase("another node serves the share")
	editor.expect("write budget ,after", "ok")
	editor.expect("close budget", "ok")
	mustSucceed(t, editor.stop())
	o.expectSMB("cy", "get budget -", "before,after")
	o.expectSMB("bob%"+first, "ls", "NT_STATUS_LOGON_FAILURE")
	expectRights()
	o.awaitAlert(alerts, "node "+lost.Name+" is down")
	mustSucceed(t, s.cluster.Revive(t.Context(), lost))

	o.logPhase("week 3: the mistakes are undone")
	mustSucceed(t, os.Rename(drive+"/#deleted/team+bob/minutes", drive+"/minutes"))
	o.expectSMB("cy", "get minutes -", "of Monday")
	version := o.find(`(@GMT-[-.\d]+)`, o.expectSMB("cy", "allinfo plan", "@GMT-"))
	o.expectSMB("cy", "get "+version+"/plan -", "the old plan")
	o.expectSMB("cy", "get "+version+"/offers/q1 -", "NT_STATUS_ACCESS_DENIED")
	o.runInTeam("snapshot restore-files docs monday plan --replace")
	o.expectSMB("cy", "get plan -", "the old plan")

	o.logPhase("week 4: the share fills up")
	s.awaitMirrors(s.share)
	// XFS itself takes 27 %. An emulated machine would need many minutes to reach the default of 80 %.
	o.runInTeam("share set docs --warn-at 30")
	o.awaitFull(false)
	writeFile(t, drive+"/scans", strings.Repeat("scan", 12<<20/4))
	o.awaitFull(true)
	o.awaitAlert(alerts, "share_full")
	o.runInTeam("share extend docs 600MiB")
	o.awaitFull(false)
	o.expectSMB("cy", "du", `\b5\d{5} blocks of size 1024`)

	o.logPhase("day 30: Bob leaves")
	o.run("user disable bob")
	o.expectSMB("bob", "ls", "NT_STATUS_(LOGON_FAILURE|ACCESS_DENIED|ACCOUNT_DISABLED)")
	if err := os.WriteFile(drive+"/farewell", nil, 0o644); err == nil {
		t.Error("Bob's mount still works")
	}
	o.expectSMB("ann", "get bob/contacts -", "his customers")
	o.expectSMB("ann", "get offers/q1 -", "first offer")
	expectRights()
	s.run("umount", "-l", drive)
}

// office has the users of the SMB share docs at the service address.
type office struct {
	*lan
	passwords map[string]string
}

func newOffice(s *lan) *office { return &office{s, map[string]string{}} }

func (o *office) run(line string) string {
	o.Helper()
	defer o.logPhase(line)
	return o.runCLI(strings.Fields(line + " --timeout 5m")...)
}

func (o *office) runInTeam(line string) string {
	o.Helper()
	return o.run(line + " --project team")
}

// file returns the path of a new file.
func (o *office) file(text string) string {
	path := filepath.Join(o.TempDir(), "file")
	writeFile(o.T, path, text)
	return path
}

func (o *office) addUser(name, project, groups string) {
	o.Helper()
	o.passwords[name] = rand.Text()
	o.run(fmt.Sprintf("user add %s --project %s --role reader --group %s --password-file %s", name, project, groups, o.file(o.passwords[name])))
}

// find returns the last group of the pattern's match.
func (o *office) find(pattern, text string) string {
	o.Helper()
	match := regexp.MustCompile(pattern).FindStringSubmatch(text)
	if match == nil {
		o.Fatalf("want %q in %q", pattern, text)
	}
	return match[len(match)-1]
}

// expect repeats a client of Samba until its output matches. The login is NAME or NAME%PASSWORD.
func (o *office) expect(login, pattern, program string, args ...string) (output string) {
	o.Helper()
	if password, ok := o.passwords[login]; ok {
		login += "%" + password
	}
	mustSucceed(o.T, local.Await(o.Context(), fmt.Sprint(login, ": ", args), func(ctx context.Context) (bool, error) {
		result, err := tool.NewMachine().Run(ctx, tool.Cmd{Name: program, Args: append([]string{"-U", login}, args...)})
		if exit := new(tool.ExitError); errors.As(err, &exit) {
			result = tool.Result{Stdout: exit.Stdout, Stderr: exit.Stderr}
		} else if err != nil {
			return false, err
		}
		if output = string(result.Stdout) + string(result.Stderr); regexp.MustCompile(pattern).MatchString(output) {
			return true, nil
		}
		if strings.HasSuffix(pattern, "DENIED") && err == nil {
			o.Fatalf("%s: %v is allowed: %s", login, args, output)
		}
		local.Pause(ctx, 3*time.Second) // Leave the CPU to the servers.
		return false, fmt.Errorf("want %q in %q", pattern, output)
	}))
	return output
}

func (o *office) expectSMB(login, commands, pattern string) string {
	o.Helper()
	return o.expect(login, pattern, "smbclient", "//"+serviceAddress+"/docs", "-t", "120", "-c", commands)
}

// awaitFull waits for the start or the end of the share's warning.
func (o *office) awaitFull(want bool) {
	o.Helper()
	mustSucceed(o.T, local.Await(o.Context(), fmt.Sprint("share_full to be ", want), func(ctx context.Context) (bool, error) {
		share, err := o.getShare(ctx, o.cluster.Servers()[0])
		if err == nil && strings.Contains(share.String(), "share_full") != want {
			local.Pause(ctx, 3*time.Second)
			err = fmt.Errorf("%v", share)
		}
		return err == nil, err
	}))
}

// receiveAlerts uses a webhook, because the guest has no mail server.
func (o *office) receiveAlerts() <-chan string {
	o.Helper()
	alerts := make(chan string, 1000)
	listener, err := net.Listen("tcp", strings.TrimSuffix(guestAddress, "/24")+":0")
	mustSucceed(o.T, err)
	server := &httptest.Server{Listener: listener, Config: &http.Server{ReadHeaderTimeout: time.Minute, Handler: http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		if body, err := io.ReadAll(r.Body); err == nil {
			alerts <- string(body)
		}
	})}}
	server.Start()
	o.Cleanup(server.Close)
	o.run("alert add ops --webhook " + server.URL)
	return alerts
}

func (o *office) awaitAlert(alerts <-chan string, text string) {
	o.Helper()
	for limit, others := time.After(5*time.Minute), ""; ; {
		select {
		case alert := <-alerts:
			if strings.Contains(alert, text) {
				return
			}
			others += alert + "\n"
		case <-limit:
			o.Fatalf("no alert has %q:\n%s", text, others)
		}
	}
}

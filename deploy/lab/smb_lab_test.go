//go:build lab

package lab_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn/drivers/tool"
)

// TestLabSMB takes the kernel's SMB client through a planned promotion and a failover between real
// servers with zpools. The client mounts the share's service address. An open file must stay
// usable, and no call may fail.
func TestLabSMB(t *testing.T) {
	s := newLAN(t, "docs")
	s.createNetwork()
	s.startCluster(func(string) string { return "[smb]\n" })
	s.runCLI("type", "create", "safe", "--spec", "replication_type=dr", "--spec", "failover=auto")
	var created struct{ ID string }
	text := s.runCLI("share", "create", "docs", "--size", "64MiB", "--proto", "smb", "--type", "safe", "--replicas", "2", "--service-address", serviceAddress+"/24", "-o", "json")
	mustSucceed(t, json.Unmarshal([]byte(text), &created))
	var allowed struct{ Password struct{ Password string } }
	mustSucceed(t, json.Unmarshal([]byte(s.runCLI("access", "allow", "docs", "user", "alice", "rw", "-o", "json")), &allowed))
	s.logPhase("share")
	checkOfficeFiles := newOffice(s).createOfficeFiles()

	dir := s.mountSMB(created.ID, "alice", allowed.Password.Password)
	file, err := os.Create(filepath.Join(dir, "open"))
	mustSucceed(t, err)
	defer file.Close()
	w := &smbWriter{lan: s, file: file}
	w.appendRecords(3)
	s.waitForStandbySyncAfter(time.Now())

	old := s.activeServer()
	s.runCLI("share", "promote", "docs")
	if s.activeServer() == old {
		t.Errorf("the share is still at %s", old.Name)
	}
	start := time.Now()
	w.appendRecords(3)
	s.logPhase(fmt.Sprintf("promoted: the next writes took %s", time.Since(start).Round(time.Millisecond)))
	s.waitForStandbySyncAfter(time.Now())

	old, start = s.activeServer(), time.Now()
	mustSucceed(t, old.Kill())
	s.waitForFailover(old)
	w.appendRecords(3)
	s.logPhase(fmt.Sprintf("failover: written again %s after kill -9", time.Since(start).Round(time.Millisecond)))
	w.verifyRecords()
	checkOfficeFiles()
	mustSucceed(t, old.Start())
	mustSucceed(t, s.cluster.AwaitUp(t.Context(), old))
}

// createOfficeFiles uses the features that depend on the pool's modes and extended attributes: groups,
// home folders, the recycle bin and resource forks. It returns a function that checks the files.
func (o *office) createOfficeFiles() (check func()) {
	o.addUser("ann", "default", "staff")
	o.addUser("bob", "default", "staff,sales")
	o.addUser("cy", "default", "staff")
	o.run("share set docs smb:recycle_days=30 smb:large_forks=true")
	o.run("access allow docs group staff home")
	o.run("access allow docs user ann admin")
	small, fork := o.file("secret"), o.file(strings.Repeat("fork", 1<<15)+"end")
	o.expectSMB("ann", "mkdir offers; ls", "offers")
	o.expect("ann", `^$`, "smbcacls", "//"+serviceAddress+"/docs", "offers", "-S", "ACL:sales:ALLOWED/OI|CI/CHANGE")
	o.expectSMB("bob", fmt.Sprintf("put %s offers/q1; put %[1]s bob/diary; put %[1]s old; del old; put %[1]s font; put %s font:AFP_Resource; ls", small, fork), "font")
	return func() {
		for _, name := range []string{"offers/q1", "bob/diary", "#deleted/bob/old"} {
			o.expectSMB("bob", "get "+name+" -", "secret")
			o.expectSMB("cy", "get "+name+" -", "NT_STATUS_ACCESS_DENIED")
		}
		o.expectSMB("ann", "get bob/diary -", "secret")
		o.expectSMB("cy", "get font:AFP_Resource -", "forkend")
	}
}

// mountSMB mounts a share on the client through the service address, until the test ends.
func (s *lan) mountSMB(share, user, password string) string {
	s.Helper()
	client := s.net.Nodes[serverCount]
	dir, err := os.MkdirTemp("/srv", "client")
	mustSucceed(s.T, err)
	options := fmt.Sprintf("username=%s,password=%s,hard,cache=none,echo_interval=2", user, password)
	_, err = client.Run(s.Context(), tool.Cmd{Name: "mount", Args: []string{"-t", "cifs", "-o", options, "//" + serviceAddress + "/" + share, dir}})
	mustSucceed(s.T, err)
	s.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
		defer cancel()
		if _, err := client.Run(ctx, tool.Cmd{Name: "umount", Args: []string{"-l", dir}}); err != nil {
			s.Error(err)
		}
	})
	s.logPhase("mounted")
	return dir
}

// smbWriter appends records to a file that stays open.
type smbWriter struct {
	*lan
	file    *os.File
	records int
}

func (w *smbWriter) appendRecords(n int) {
	w.Helper()
	for range n {
		_, err := fmt.Fprintf(w.file, "record %4d\n", w.records)
		if err := errors.Join(err, w.file.Sync()); err != nil {
			w.Fatalf("record %d: %v", w.records, err)
		}
		w.records++
	}
}

// verifyRecords reads the file through a new descriptor and checks all records.
func (w *smbWriter) verifyRecords() {
	w.Helper()
	text, err := os.ReadFile(w.file.Name())
	mustSucceed(w.T, err)
	want := ""
	for i := range w.records {
		want += fmt.Sprintf("record %4d\n", i)
	}
	if string(text) != want {
		w.Errorf("unexpected file content:\n%s", text)
	}
}

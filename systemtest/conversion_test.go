package systemtest

import (
	"bytes"
	"context"
	"fmt"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/chaos/local"
	"github.com/cairn-storage/cairn/internal/testkit/nfsclient"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// TestShareConversion converts shares of dir pools, which can neither move nor have snapshots.
func TestShareConversion(t *testing.T) {
	t.Parallel()
	ignoreNFSSize := func(s *local.Server) {
		text, err := os.ReadFile(s.File)
		if err == nil {
			err = os.WriteFile(s.File, bytes.Replace(text, []byte("[smb]"), []byte("ignore_size = true\n[smb]"), 1), 0o600)
		}
		if err != nil {
			t.Error(err)
		}
	}
	withPreparedVolumeShares(t, 3, "ignore_size = true\n", ignoreNFSSize, func(c *volumeShareCluster) {
		c.testNFSConversion()
		c.testSMBConversion()
	})
}

// findFile returns the only path that matches a pattern.
func (c *volumeShareCluster) findFile(pattern string) string {
	c.t.Helper()
	found, err := filepath.Glob(pattern)
	if err != nil || len(found) != 1 {
		c.t.Fatalf("%s matches %q: %v", pattern, found, err)
	}
	return found[0]
}

func (c *volumeShareCluster) testNFSConversion() {
	s := c.create("home", "share", "create", "home", "--size", "300MiB", "--proto", "nfs")
	client := c.mount(s.location, "before")
	c.mustSucceed(client.WriteFile(c.ctx, "report", []byte("text")))
	old := filepath.Dir(c.findFile(s.state.activeServer().PoolDir() + "/*/data/report"))
	c.mustSucceed(os.Chown(old+"/report", 1234, 5678))
	c.mustSucceed(os.Link(old+"/report", old+"/link"))
	c.mustSucceed(unix.Mkfifo(old+"/pipe", 0o600))
	c.mustSucceed(os.WriteFile(old+"/sparse", nil, 0o600))
	c.mustSucceed(os.Truncate(old+"/sparse", 1<<40))
	c.runCLI("share", "move", "home").expectFailure(c.t, 5, "--type local-share")

	// The pool does not enforce the size, so the files may not fit.
	c.mustSucceed(os.WriteFile(old+"/large", make([]byte, 240<<20), 0o600))
	c.mustRun(nil, "share", "set", "home", "--type", cairn.LocalShareType)
	if got := c.runCLI("task", "wait", "home"); !strings.Contains(got.stderr, "extend the share first") {
		c.t.Fatalf("a share that is too small: %s", got.stderr)
	}
	c.expectContent(client, "report", "text")
	c.mustSucceed(os.Remove(old + "/large"))

	s.awaitOneReplica()
	created := c.convertWhileWriting(s, client, old)
	s.awaitOneReplica()
	if _, err := os.Stat(old); !os.IsNotExist(err) {
		c.t.Errorf("the old replica remains: %v", err)
	}
	c.mustRun(nil, "snapshot", "create", "home", "first")
	c.mustRun(nil, "share", "move", "home")
	client = c.mountWhenServed(s, "after the move")
	c.expectContent(client, "link", "TEXT")
	c.expectContent(client, "renamed", "moved")
	for _, name := range created {
		c.expectContent(client, name, name)
	}
	if names, err := client.List(c.ctx, ""); err != nil || slices.Contains(names, "draft") {
		c.t.Errorf("the share has %q: %v", names, err)
	}
	share, err := s.state.getShare(c.ctx)
	c.mustSucceed(err)
	root := c.findFile(fmt.Sprintf("/proc/%d/root/run/cairn/volumes/*/%s-*/data", s.state.activeServer().Pid(), share.GetId()))
	var report, pipe, sparse syscall.Stat_t
	c.mustSucceed(syscall.Stat(root+"/report", &report))
	c.mustSucceed(syscall.Stat(root+"/pipe", &pipe))
	c.mustSucceed(syscall.Stat(root+"/sparse", &sparse))
	if report.Uid != 1234 || report.Gid != 5678 || report.Nlink != 2 || pipe.Mode != syscall.S_IFIFO|0o600 || sparse.Size != 1<<40 {
		c.t.Errorf("the files have changed:\n%+v\n%+v\n%+v", report, pipe, sparse)
	}
}

// convertWhileWriting lets a client change files that the first pass has copied, and then create
// files until the share is withdrawn. It returns the names of those that were acknowledged.
func (c *volumeShareCluster) convertWhileWriting(s *volumeShare, client *nfsclient.Client, old string) (created []string) {
	c.mustSucceed(client.WriteFile(c.ctx, "draft", []byte("moved")))
	gate := c.blockOpens(old + "/~last")
	c.mustRun(nil, "share", "set", "home", "--type", cairn.LocalShareType)
	c.mustSucceed(gate.SetReadDeadline(time.Now().Add(time.Minute)))
	_, err := gate.Read(make([]byte, 4096))
	c.mustSucceed(err)
	c.mustRun(nil, "access", "allow", "home", "ip", "192.0.2.1", "ro")
	c.mustSucceed(client.WriteFile(c.ctx, "report", []byte("TEXT")))
	c.mustSucceed(client.Rename(c.ctx, "draft", "renamed"))

	writing, stop := context.WithCancel(c.ctx)
	var writer sync.WaitGroup
	writer.Go(func() {
		for name := "0"; client.WriteFile(writing, name, []byte(name)) == nil; name = fmt.Sprint(len(created)) {
			created = append(created, name)
		}
	})
	defer stop()
	c.mustSucceed(gate.Close())
	c.mustRun(nil, "task", "wait", "home")
	stop()
	writer.Wait()
	return created
}

// blockOpens creates a file that no process can open until the result is closed. The result becomes
// readable when a process waits.
func (c *volumeShareCluster) blockOpens(path string) *os.File {
	c.mustSucceed(os.WriteFile(path, nil, 0o600))
	fd, err := unix.FanotifyInit(unix.FAN_CLASS_CONTENT|unix.FAN_CLOEXEC|unix.FAN_NONBLOCK, unix.O_RDONLY|unix.O_CLOEXEC)
	c.mustSucceed(err)
	gate := os.NewFile(uintptr(fd), "fanotify")
	c.t.Cleanup(func() { _ = gate.Close() }) // The test closes it unless it fails.
	c.mustSucceed(unix.FanotifyMark(fd, unix.FAN_MARK_ADD, unix.FAN_OPEN_PERM, unix.AT_FDCWD, path))
	return gate
}

func (s *volumeShare) awaitOneReplica() {
	s.waitUntil(time.Minute, "the other replica to be removed", func(ctx context.Context) (bool, error) {
		share, err := s.state.getShare(ctx)
		return len(share.GetReplicas()) == 1, err
	})
}

func (c *volumeShareCluster) mountWhenServed(s *volumeShare, client string) *nfsclient.Client {
	var share *cairnv1.Share
	c.waitUntil(time.Minute, "the share to be served", func(ctx context.Context) (_ bool, err error) {
		share, err = s.state.getShare(ctx)
		return len(share.GetLocations()) > 0, err
	})
	return c.mount(share.GetLocations()[0].GetUrl(), client)
}

func (c *volumeShareCluster) testSMBConversion() {
	c.mustRun(nil, "share", "create", "team", "--size", "300MiB", "--proto", "smb")
	state, login := &replicatedShare{c.cluster, "team", ""}, (&smbCluster{c.cluster}).grantUserAccess("team", "default", "alice", "rw")
	run := func(program string, args ...string) string {
		c.t.Helper()
		share, err := state.getShare(c.ctx)
		c.mustSucceed(err)
		location, err := url.Parse(share.GetLocations()[0].GetUrl())
		c.mustSucceed(err)
		out, err := runProgram(c.ctx, program, append([]string{"//" + location.Hostname() + "/team", "-U", login.GetWho() + "%" + login.GetPassword()}, args...)...)
		c.mustSucceed(err)
		return out
	}
	note := c.t.TempDir() + "/note"
	c.mustSucceed(os.WriteFile(note, []byte("a note"), 0o600))
	run("smbclient", "-c", "put "+note+" file; put "+note+" file:note")
	run("smbcacls", "file", "--numeric", "--add", "ACL:S-1-5-21-1-2-3-1001:ALLOWED/0/READ")
	acl := run("smbcacls", "file", "--numeric")

	c.mustRun(nil, "share", "set", "team", "--type", cairn.MirroredShareType)
	c.mustRun(nil, "task", "wait", "team")
	state.awaitReplicasInSync(3)
	c.mustRun(nil, "share", "promote", "team")
	if got := run("smbcacls", "file", "--numeric"); got != acl || !strings.Contains(got, "S-1-5-21-1-2-3-1001") {
		c.t.Errorf("the access list was\n%s\nand is\n%s", acl, got)
	}
	if got := run("smbclient", "-c", "get file:note -; put "+note+" new"); !strings.Contains(got, "a note") {
		c.t.Errorf("the stream has %q", got)
	}
}

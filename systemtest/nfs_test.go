package systemtest

import (
	"bytes"
	"context"
	"fmt"
	"net"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/cairn-storage/cairn/chaos/nfs"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// nfsShare is a share in a dir pool that Ganesha exports. Tests access it with libnfs, so the
// kernel needs no NFS support.
type nfsShare struct {
	*cluster
	*cairnv1.Share
	url string // format string for a file's URL; %s is the file name
}

// startNFSCluster starts one server that exports a dir pool through Ganesha, and creates a share.
func startNFSCluster(t *testing.T, keys ...string) *nfsShare {
	t.Helper()
	for _, program := range []string{"ganesha.nfsd", "nfs-cat", "nfs-cp"} {
		if _, err := exec.LookPath(program); err != nil || os.Geteuid() != 0 {
			t.Skipf("needs root and %s: apt-get install nfs-ganesha nfs-ganesha-vfs libnfs-utils", program)
		}
	}
	c := newCluster(t)
	s, err := c.Prepare()
	c.mustSucceed(err)
	port := freePort(t)
	nfs := fmt.Sprintf("[nfs]\nserver = \"ganesha\"\nport = %d\ngrace = \"3s\"\nignore_size = true\n%s\n[[pool]]", port, strings.Join(keys, "\n"))
	text, err := os.ReadFile(s.File)
	c.mustSucceed(err)
	c.mustSucceed(os.WriteFile(s.File, []byte(strings.Replace(string(text), "[[pool]]", nfs, 1)), 0o600))
	c.mustSucceed(c.Start(t.Context(), 1))
	var created cairnv1.Share
	c.mustRun(&created, "share", "create", "docs", "--size", "1GiB", "--proto", "nfs")
	if len(created.GetLocations()) != 2 {
		t.Fatalf("locations %v, want one by ID and one by name", created.GetLocations())
	}
	where := created.GetLocations()[0].GetUrl()
	hostPort := net.JoinHostPort(s.Host, fmt.Sprint(port))
	if !strings.HasPrefix(where, "nfs://"+hostPort+"/") {
		t.Fatalf("location %s, want one at %s", where, hostPort)
	}
	return &nfsShare{c, &created, strings.Replace(where, hostPort, s.Host, 1) + "/%s?version=4&nfsport=" + fmt.Sprint(port)}
}

// portsTried counts the ports that freePort has tried, so that parallel tests never get the same
// unbound port.
var portsTried atomic.Int32

// freePort returns an unused TCP port below the ephemeral port range.
func freePort(t *testing.T) int {
	t.Helper()
	next := func() int { return 20000 + os.Getpid()%10000 + int(portsTried.Add(1)) }
	for port := next(); port < 32000; port = next() {
		if listener, err := net.Listen("tcp", fmt.Sprintf(":%d", port)); err == nil {
			if err := listener.Close(); err != nil {
				t.Fatal(err)
			}
			return port
		}
	}
	t.Fatal("no port is free")
	return 0
}

// runProgram runs a program and returns its combined output. On failure, the error includes that
// output.
func runProgram(ctx context.Context, name string, args ...string) (string, error) {
	out, err := exec.CommandContext(ctx, name, args...).CombinedOutput()
	if err != nil {
		err = fmt.Errorf("%s: %w: %s", name, err, out)
	}
	return string(out), err
}

func (s *nfsShare) fileURL(file string) string { return fmt.Sprintf(s.url, file) }

// awaitFileContent retries until the file has the wanted content, because Ganesha rejects reads
// during its grace period.
func (s *nfsShare) awaitFileContent(file, want string) {
	s.t.Helper()
	s.waitUntil(time.Minute, "a read of "+file, func(ctx context.Context) (bool, error) {
		out, err := runProgram(ctx, "nfs-cat", s.fileURL(file))
		return out == want, err
	})
}

func (s *nfsShare) expectNFSError(what, name string, args ...string) {
	s.t.Helper()
	if out, err := runProgram(s.t.Context(), name, args...); err == nil || !strings.Contains(err.Error(), "NFS4ERR") {
		s.t.Errorf("%s: %q, %v; want an NFS error", what, out, err)
	}
}

// TestShareOverNFS serves a share through Ganesha to a real NFS client, and checks that access
// rules are enforced.
func TestShareOverNFS(t *testing.T) {
	t.Parallel()
	s := startNFSCluster(t)
	s.expectNFSError("a read without a rule", "nfs-cat", s.fileURL("file"))
	s.mustRun(nil, "access", "allow", "docs", "ip", "127.0.0.0/8", "rw")
	local := filepath.Join(t.TempDir(), "file")
	s.mustSucceed(os.WriteFile(local, []byte("over NFS"), 0o600))
	s.waitUntil(time.Minute, "a file written over NFS", func(ctx context.Context) (bool, error) {
		_, err := runProgram(ctx, "nfs-cp", local, s.fileURL("file"))
		return err == nil, err
	})
	s.awaitFileContent("file", "over NFS")
	host := s.cluster.Server(s.GetReplicas()[0].GetNode())
	found, err := filepath.Glob(filepath.Join(host.PoolDir(), s.GetReplicas()[0].GetId(), "*", "file"))
	s.mustSucceed(err)
	if len(found) != 1 {
		t.Fatalf("the file is in %v, want it once in the pool's directory", found)
	}
	if got, err := os.ReadFile(found[0]); err != nil || string(got) != "over NFS" {
		t.Errorf("the file in the pool contains %q (%v)", got, err)
	}

	s.testChaosNFSClient(filepath.Dir(found[0]))
	s.testRootSquash(local, found[0], 1234, 1235)

	s.mustRun(nil, "access", "deny", "docs", "ip", "127.0.0.0/8")
	s.expectNFSError("a read after the rule was deleted", "nfs-cat", s.fileURL("file"))
	s.mustRun(nil, "access", "allow", "docs", "ip", "127.0.0.1", "ro")
	s.awaitFileContent("file", "over NFS")
	s.expectNFSError("a write with an ro rule", "nfs-cp", local, s.fileURL("other"))

	s.mustSucceed(host.Kill())
	s.mustSucceed(host.Start())
	s.mustSucceed(s.AwaitUp(t.Context(), host))
	s.awaitFileContent("file", "over NFS")
	s.mustRun(nil, "share", "delete", "docs", "--yes")
	s.mustSucceed(s.AwaitEmptyPools(t.Context()))
}

// testChaosNFSClient writes, lists and reads files with the NFS client that chaos runs use.
func (s *nfsShare) testChaosNFSClient(root string) {
	s.t.Helper()
	location, err := url.Parse(s.GetLocations()[0].GetUrl())
	s.mustSucceed(err)
	client := nfs.New(nfs.Config{Address: location.Host, Path: location.Path, Name: "records", Timeout: time.Minute})
	defer client.Close()
	s.mustSucceed(client.Put(s.t.Context(), "empty", nil))
	s.mustSucceed(client.Put(s.t.Context(), "long", bytes.Repeat([]byte("0123456789"), 20_000)))
	s.mustSucceed(client.Put(s.t.Context(), "long", bytes.Repeat([]byte("abcdefghij"), 20_000)))
	names, err := client.List(s.t.Context())
	s.mustSucceed(err)
	slices.Sort(names)
	if want := []string{"empty", "file", "long"}; !slices.Equal(names, want) {
		s.t.Errorf("files in the share = %q, want %q", names, want)
	}
	for _, name := range names {
		got, err := client.Get(s.t.Context(), name)
		s.mustSucceed(err)
		if onDisk, err := os.ReadFile(filepath.Join(root, name)); err != nil || !bytes.Equal(got, onDisk) {
			s.t.Errorf("%s: read %d bytes, but the file on disk has %d (%v)", name, len(got), len(onDisk), err)
		}
	}
	if _, err := client.Get(s.t.Context(), "nothing"); err == nil {
		s.t.Error("reading a missing file succeeded")
	}
	s.mustSucceed(client.Put(s.t.Context(), "after", []byte("on a connection of its own, since the last one ended with the error")))
}

// testRootSquash enables NFS user squashing on a share while it is exported. Files written by the
// client's root user must then get the given UID and GID.
func (s *nfsShare) testRootSquash(local, first string, uid, gid uint32) {
	s.t.Helper()
	// Let the squashed user write to the share's top directory, which belongs to root.
	s.mustSucceed(os.Chmod(filepath.Dir(first), 0o777))
	s.mustRun(nil, "share", "set", "docs", "nfs:squash=all", fmt.Sprintf("nfs:anonuid=%d", uid), fmt.Sprintf("nfs:anongid=%d", gid))
	attempt := 0
	s.waitUntil(time.Minute, "a file owned by the squashed user", func(ctx context.Context) (bool, error) {
		attempt++
		name := fmt.Sprintf("squashed-%d", attempt)
		if _, err := runProgram(ctx, "nfs-cp", local, s.fileURL(name)); err != nil {
			return false, err
		}
		info, err := os.Stat(filepath.Join(filepath.Dir(first), name))
		if err != nil {
			return false, err
		}
		owner := info.Sys().(*syscall.Stat_t)
		if owner.Uid != uid || owner.Gid != gid {
			return false, fmt.Errorf("%s is owned by %d:%d", name, owner.Uid, owner.Gid)
		}
		return true, nil
	})
	s.mustRun(nil, "share", "set", "docs", "--remove", "nfs:squash", "--remove", "nfs:anonuid", "--remove", "nfs:anongid")
}

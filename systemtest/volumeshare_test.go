package systemtest

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/chaos/local"
	wires "github.com/cairn-storage/cairn/chaos/network"
	"github.com/cairn-storage/cairn/internal/testkit/disktest"
	"github.com/cairn-storage/cairn/internal/testkit/nfsclient"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// volumeShareCluster has servers with plain dir pools, NFS, SMB and a backup repository. The test
// process is the client.
type volumeShareCluster struct {
	*networkCluster
	ctx context.Context // limits the calls of clients, which otherwise retry forever
}

// withVolumeShares starts the servers. Several servers get an address range.
func withVolumeShares(t *testing.T, servers int, body func(c *volumeShareCluster)) {
	t.Helper()
	withPreparedVolumeShares(t, servers, "", func(*local.Server) {}, body)
}

func skipUnlessVolumeSharesRun(t *testing.T) {
	t.Helper()
	for _, program := range []string{"mkfs.xfs", "ganesha.nfsd", "smbd", "smbclient", "restic"} {
		if _, err := exec.LookPath(program); err != nil {
			t.Skipf("needs %s: apt-get install xfsprogs nfs-ganesha nfs-ganesha-vfs samba samba-vfs-modules libnss-wrapper smbclient restic", program)
		}
	}
}

// withPreparedVolumeShares adds to the configuration, and calls prepare before each server starts.
func withPreparedVolumeShares(t *testing.T, servers int, config string, prepare func(*local.Server), body func(c *volumeShareCluster)) {
	t.Helper()
	withVolumeSharesOf(t, local.Config{Executable: binary}, servers, config, prepare, body)
}

func withVolumeSharesOf(t *testing.T, base local.Config, servers int, config string, prepare func(*local.Server), body func(c *volumeShareCluster)) {
	t.Helper()
	skipUnlessVolumeSharesRun(t)
	withNetworkOf(t, base, 10*time.Minute, func(t *testing.T) (*wires.Network, error) { return createBridge(t, servers) }, func(t *testing.T, n *networkCluster) {
		n.mustSucceed(n.AddRepository(t.Context()))
		for range servers {
			s, err := n.Prepare()
			n.mustSucceed(err)
			text, err := os.ReadFile(s.File)
			n.mustSucceed(err)
			n.mustSucceed(os.WriteFile(s.File, append(text, "[nfs]\nserver = \"ganesha\"\n[smb]\n"+config...), 0o600))
			prepare(s)
		}
		n.mustSucceed(n.Start(t.Context(), servers))
		if servers > 1 {
			n.mustRun(nil, "address-range", "add", "lan", serviceAddress+"-10.77.0.250"+bridgeBits)
		}
		ctx, cancel := context.WithTimeout(t.Context(), 4*time.Minute)
		defer cancel()
		body(&volumeShareCluster{n, ctx})
	})
}

// volumeShare is a share that the test process may write to.
type volumeShare struct {
	*volumeShareCluster
	state    *replicatedShare
	location string
}

// create runs a command that creates the named share.
func (c *volumeShareCluster) create(name string, command ...string) *volumeShare {
	c.t.Helper()
	c.mustRun(nil, command...)
	c.mustRun(nil, "access", "allow", name, "ip", "0.0.0.0/0", "rw")
	s := &volumeShare{volumeShareCluster: c, state: &replicatedShare{c.cluster, name, ""}}
	share, err := s.state.getShare(c.ctx)
	c.mustSucceed(err)
	s.location = share.GetLocations()[0].GetUrl()
	return s
}

func (c *volumeShareCluster) createMirrored(name, protocol string) *volumeShare {
	c.t.Helper()
	s := c.create(name, "share", "create", name, "--size", "400MiB", "--type", cairn.MirroredShareType, "--proto", protocol)
	s.state.awaitReplicasInSync(3)
	return s
}

func (c *volumeShareCluster) mount(location, client string) *nfsclient.Client {
	c.t.Helper()
	host, path, _ := strings.Cut(location, ":")
	mounted, err := nfsclient.Mount(c.ctx, nfsclient.Config{Address: net.JoinHostPort(host, "2049"), Path: path, Name: client})
	c.mustSucceed(err)
	c.t.Cleanup(func() { _ = mounted.Close() }) // The server may be gone.
	return mounted
}

func (c *volumeShareCluster) expectContent(client *nfsclient.Client, path, want string) {
	c.t.Helper()
	if got, err := client.ReadFile(c.ctx, path); err != nil || string(got) != want {
		c.t.Fatalf("%s: read %.60q, %v; want %.60q", path, got, err, want)
	}
}

// disruption makes a share leave its node, and returns a function that lets the node work again.
type disruption struct {
	name  string
	start func(s *volumeShare, old *local.Server) (repair func() error)
}

func volumeShareDisruptions() []disruption {
	return []disruption{
		{"kill -9", func(s *volumeShare, old *local.Server) func() error {
			s.mustSucceed(old.Kill())
			return old.Start
		}},
		{"promotion", func(s *volumeShare, _ *local.Server) func() error {
			s.mustRun(nil, "share", "promote", s.state.name)
			return func() error { return nil }
		}},
		{"SIGSTOP", func(s *volumeShare, old *local.Server) func() error {
			s.mustSucceed(old.Signal(syscall.SIGSTOP))
			return func() error { return old.Signal(syscall.SIGCONT) }
		}},
		{"stop", func(s *volumeShare, old *local.Server) func() error {
			s.mustSucceed(old.Stop(s.ctx))
			return old.Start
		}},
	}
}

// TestMirroredNFSShare disrupts the node of a share while a client has a locked file open. The last
// change before each disruption is of another kind, because any later sync would also save it.
func TestMirroredNFSShare(t *testing.T) {
	t.Parallel()
	withVolumeShares(t, 3, func(c *volumeShareCluster) {
		s := c.createMirrored("team", "nfs")
		client, rival := c.mount(s.location, "client"), c.mount(s.location, "rival")
		file, err := client.Open(c.ctx, "database")
		c.mustSucceed(err)
		c.mustSucceed(file.Lock(c.ctx))
		rivalFile, err := rival.Open(c.ctx, "database")
		c.mustSucceed(err)
		changes := []struct {
			do   func() error
			path string
			mode uint32
		}{
			{func() error { return client.Chmod(c.ctx, "database", 0o640) }, "database", 0o640},
			{func() error { return client.Mkdir(c.ctx, "new") }, "new", 0o755},
			{func() error { return client.Rename(c.ctx, "new", "renamed") }, "renamed", 0o755},
			{func() error { return client.Chmod(c.ctx, "renamed", 0o700) }, "renamed", 0o700},
		}
		want := ""
		for i, d := range volumeShareDisruptions() {
			old := s.state.activeServer()
			c.mustSucceed(file.WriteAt(c.ctx, []byte("stable "), int64(len(want))))
			c.mustSucceed(file.WriteUnstable(c.ctx, []byte("unstable "), int64(len(want)+len("stable "))))
			want += "stable unstable "
			c.mustSucceed(changes[i].do())
			startedAt := time.Now()
			repair := d.start(s, old)
			s.state.awaitActiveReplicaMoved(old)
			c.mustSucceed(file.Commit(c.ctx))
			c.t.Logf("%s: the client wrote again after %v", d.name, time.Since(startedAt).Round(time.Millisecond))
			c.expectContent(rival, "database", want)
			c.t.Logf("%s: a client opened a file after %v", d.name, time.Since(startedAt).Round(time.Millisecond))
			if got, err := rival.Stat(c.ctx, changes[i].path); err != nil || got.Mode != changes[i].mode {
				c.t.Fatalf("%s: %s has mode %o (%v), want %o", d.name, changes[i].path, got.Mode, err, changes[i].mode)
			}
			if err := rivalFile.Lock(c.ctx); !errors.Is(err, nfsclient.ErrLocked) {
				c.t.Fatalf("%s: a second client locks the file: %v", d.name, err)
			}
			c.mustSucceed(repair())
			c.mustSucceed(c.AwaitUp(c.ctx, old))
			s.state.awaitReplicasInSync(3)
		}
		c.mustRun(nil, "share", "delete", "team", "--yes")
		c.mustSucceed(c.AwaitEmptyPools(c.ctx))
	})
}

// TestShareReturnsToItsClients restarts the primary of a share without a service address. A mirror
// takes over, because it has better data, but clients know only the address of the old node.
func TestShareReturnsToItsClients(t *testing.T) {
	t.Parallel()
	withVolumeShares(t, 3, func(c *volumeShareCluster) {
		c.mustRun(nil, "type", "create", "manual", "--spec", "replication_type=sync")
		s := c.create("team", "share", "create", "team", "--size", "400MiB", "--type", "manual", "--replicas", "3", "--proto", "nfs")
		s.state.awaitReplicasInSync(3)
		file, err := c.mount(s.location, "writer").Open(c.ctx, "file")
		c.mustSucceed(err)
		c.mustSucceed(file.WriteAt(c.ctx, []byte("written"), 0))
		old := s.state.activeServer()
		c.mustSucceed(old.Kill())
		c.mustSucceed(old.Start())
		c.waitUntil(time.Minute, "a mirror to take over", func(ctx context.Context) (bool, error) {
			share, err := s.state.getShare(ctx)
			return err == nil && share.GetReplicas()[0].GetNode() != old.Name, err
		})
		c.expectContent(c.mount(s.location, "reader"), "file", "written")
	})
}

// TestMirroredSMBShare checks that SMB clients keep even the writes that they have not flushed, and
// the previous versions of their files.
func TestMirroredSMBShare(t *testing.T) {
	t.Parallel()
	withVolumeShares(t, 3, func(c *volumeShareCluster) {
		var created cairnv1.Share
		c.mustRun(&created, "share", "create", "team", "--size", "400MiB", "--type", cairn.MirroredShareType, "--proto", "smb")
		logins := &smbCluster{c.cluster}
		s := &smbFailoverFixture{replicatedShare: &replicatedShare{c.cluster, "team", ""}, id: created.GetId()}
		s.client = logins.clientFor(logins.grantUserAccess("team", "default", "alice", "rw"))
		s.awaitReplicasInSync(3)
		s.writeRecords(1)
		c.mustRun(nil, "snapshot", "create", "team", "first")
		smbclient := func(ctx context.Context, command string) (string, error) {
			return runProgram(ctx, "smbclient", "//"+serviceAddress+"/team", "-U", s.client.User+"%"+s.client.Password, "-c", command)
		}
		for _, d := range volumeShareDisruptions() {
			old, name := s.activeServer(), fmt.Sprint("record-", s.written)
			local := c.t.TempDir() + "/" + name
			c.mustSucceed(os.WriteFile(local, []byte(recordContent(s.written)), 0o600))
			_, err := smbclient(c.ctx, "put "+local+" "+name) // This sends no flush.
			c.mustSucceed(err)
			s.written++
			repair := d.start(&volumeShare{volumeShareCluster: c, state: s.replicatedShare}, old)
			s.awaitActiveReplicaMoved(old)
			s.writeRecords(1)
			s.expectRecordsReadable(s.written)
			c.waitUntil(time.Minute, "a previous version", func(ctx context.Context) (bool, error) {
				out, err := smbclient(ctx, "allinfo record-0")
				if version := regexp.MustCompile(`@GMT-[-.\d]+`).FindString(out); version != "" {
					out, err = smbclient(ctx, "get "+version+"/record-0 -; ls "+version+"/*")
				}
				return strings.Contains(out, recordContent(0)) && !strings.Contains(out, "record-1"), err
			})
			c.mustSucceed(repair())
			c.mustSucceed(c.AwaitUp(c.ctx, old))
			s.awaitReplicasInSync(3)
		}
		s.client.Close() // The logout needs the share's address.
		c.mustRun(nil, "share", "delete", "team", "--yes", "--snapshots")
		c.mustSucceed(c.AwaitEmptyPools(c.ctx))
	})
}

// TestVolumeShareOperations runs the operations on one machine, whose own Ganesha then serves a share,
// its snapshot and its clone, and on three machines.
func TestVolumeShareOperations(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		servers  int
		typeName string
	}{"one machine": {1, cairn.DefaultType}, "three machines": {3, cairn.MirroredShareType}} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			withVolumeShares(t, test.servers, func(c *volumeShareCluster) {
				s := c.create("team", "share", "create", "team", "--size", "300MiB", "--proto", "nfs", "--type", test.typeName)
				client := c.mount(s.location, "client")
				s.testSnapshotAndClone(client)
				s.testBackup()
				s.testSize(client)
				c.mustRun(nil, "share", "revert", "team", "before", "--yes")
				c.expectContent(c.mount(s.location, "after the revert"), "file", "old")
			})
		})
	}
}

// testSnapshotAndClone checks that three file systems with one UUID each show their own data.
func (s *volumeShare) testSnapshotAndClone(client *nfsclient.Client) {
	file, err := client.Open(s.ctx, "file")
	s.mustSucceed(err)
	s.mustSucceed(file.WriteUnstable(s.ctx, []byte("old"), 0))
	s.mustRun(nil, "snapshot", "create", "team", "before")
	s.mustSucceed(file.Close(s.ctx))
	s.mustSucceed(client.WriteFile(s.ctx, "file", []byte("new")))

	clone := s.mount(s.create("copy", "share", "create", "copy", "--from-snapshot", "team/before", "--size", "500MiB").location, "of the clone")
	s.expectContent(clone, "file", "old")
	s.mustSucceed(clone.WriteFile(s.ctx, "file", []byte("cloned")))
	s.expectSize(clone, 500<<20)

	s.mustRun(nil, "snapshot", "allow", "team", "before", "ip", wires.Gate)
	var snapshot cairnv1.Snapshot
	s.mustRun(&snapshot, "snapshot", "show", "team", "before")
	s.expectContent(s.mount(snapshot.GetLocations()[0].GetUrl(), "of the snapshot"), "file", "old")
	s.expectContent(client, "file", "new")
	s.expectContent(clone, "file", "cloned")

	if got := s.runCLI("snapshot", "download", "team", "before", "file", "-"); got.stdout != "old" {
		s.t.Errorf("downloaded %q: %s", got.stdout, got.stderr)
	}
}

func (s *volumeShare) testBackup() {
	s.mustRun(nil, "backup", "create", "team", "--to", local.Repository)
	disktest.Device(s.t, s.t.TempDir(), 1<<20) // It takes the first free loop device.
	var unchanged cairnv1.Backup
	if s.mustRun(&unchanged, "backup", "create", "team", "--to", local.Repository); unchanged.GetStored() > 0 {
		s.t.Errorf("the backup of an unchanged share has stored %d bytes", unchanged.GetStored())
	}
	restored := s.mount(s.create("restored", "backup", "restore", local.Repository, "team", "--as", "restored").location, "of the restored share")
	s.expectContent(restored, "file", "new")
	if names, err := restored.List(s.ctx, ""); err != nil || len(names) != 1 {
		s.t.Errorf("the restored share has %q (%v), want only the file", names, err)
	}
}

// expectSize allows for the file system's log.
func (c *volumeShareCluster) expectSize(client *nfsclient.Client, size int64) {
	c.t.Helper()
	if total, _, err := client.Space(c.ctx); err != nil || total > size || total < size-65<<20 {
		c.t.Errorf("the file system has %d bytes (%v), want about %d", total, err, size)
	}
}

// testSize fills and extends the share, and checks that a deleted file returns its space.
func (s *volumeShare) testSize(client *nfsclient.Client) {
	file, err := client.Open(s.ctx, "large")
	s.mustSucceed(err)
	chunk, size := bytes.Repeat([]byte("data"), 1<<20), int64(0)
	for ; err == nil && size <= 300<<20; size += int64(len(chunk)) {
		err = file.WriteAt(s.ctx, chunk, size)
	}
	if !errors.Is(err, nfsclient.ErrNoSpace) {
		s.t.Fatalf("after %d bytes: %v, want a full share", size, err)
	}
	s.waitUntil(time.Minute, "the usage of a full share", func(context.Context) (bool, error) {
		var share cairnv1.Share
		s.mustRun(&share, "share", "show", "team")
		return share.GetUsage().GetBytes() > 296<<20, nil
	})
	s.mustRun(nil, "backup", "create", "team", "--to", local.Repository)
	var restored cairnv1.Share
	s.mustRun(nil, "backup", "restore", local.Repository, "team", "--as", "roomy")
	if s.mustRun(&restored, "share", "show", "roomy"); restored.GetSize() <= 300<<20 {
		s.t.Errorf("a full share is restored with %d bytes, which leaves no room", restored.GetSize())
	}
	s.runCLI("share", "shrink", "team", "200MiB").expectFailure(s.t, 5, "cannot shrink")
	s.mustRun(nil, "share", "extend", "team", "400MiB")
	s.expectSize(client, 400<<20)
	s.mustSucceed(file.WriteAt(s.ctx, chunk, size))
	full := s.allocatedBytes()
	s.mustSucceed(file.Close(s.ctx))
	s.mustSucceed(client.Remove(s.ctx, "large"))
	s.waitUntil(time.Minute, "the pool to get the space back", func(ctx context.Context) (bool, error) {
		// XFS discards freed blocks when it next commits its log.
		return s.allocatedBytes() < full-150<<20, client.Chmod(ctx, "file", 0o644)
	})
}

// allocatedBytes returns how much the pool of the active replica uses.
func (s *volumeShare) allocatedBytes() int64 {
	total, _ := s.measureTree(s.state.activeServer().PoolDir())
	return total
}

// measureTree returns the allocated bytes and the number of entries of a directory that is in use.
func (c *cluster) measureTree(dir string) (total, entries int64) {
	c.mustSucceed(fs.WalkDir(os.DirFS(dir), ".", func(_ string, entry fs.DirEntry, err error) error {
		if err == nil {
			var info fs.FileInfo
			if info, err = entry.Info(); err == nil {
				total += info.Sys().(*syscall.Stat_t).Blocks * 512
				entries++
			}
		}
		if errors.Is(err, fs.ErrNotExist) { // The server has removed a temporary file.
			return nil
		}
		return err
	}))
	return total, entries
}

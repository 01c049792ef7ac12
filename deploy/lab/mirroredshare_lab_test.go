//go:build lab

package lab_test

import (
	"context"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn/chaos/local"
	"github.com/cairn-storage/cairn/deploy/lab/netlab"
	"github.com/cairn-storage/cairn/drivers/tool"
)

const (
	mirroredShareMiB = 500
	// The grace period ends as soon as all clients have reclaimed their state.
	ganeshaConfig = "[nfs]\nserver = \"ganesha\"\ngrace = \"180s\"\n"
)

// TestLabMirroredNFS kills each node in turn while it serves a share to two kernel clients. They
// commit to one SQLite database and unpack trees, and the first has a lock and unsynced writes.
func TestLabMirroredNFS(t *testing.T) {
	s := newMirroredShare(t, 2)
	s.startOnDirPools(ganeshaConfig)
	s.create("nfs")
	holder, rival := s.startClient(s.mountNFS(0, "4"), "db"), s.startClient(s.mountNFS(1, "4.1"), "db")
	holder.expect("lock held", "ok")
	want := ""
	s.killEachNode([]*shareClient{holder, rival}, func(node string) {
		holder.expect("write held "+node, "ok")
		want += node
	}, func(string) {
		rival.expect("lock held", "locked")
		holder.expect("sync held", "ok") // This fails if the kernel has lost the lock.
	})
	holder.expect("close held", "ok")
	rival.expect("lock held", "ok")
	rival.expect("read held", want)
	s.runFio(holder.dir, rival.dir)
	s.stopAndCheck(holder, rival)
}

// mirroredShare is a test fixture: a share of the type mirrored-share on three nodes.
type mirroredShare struct {
	*lan
	location string
	mounts   []string
	// mayInterruptCalls is set if the protocol lets the calls fail that run during a failover.
	mayInterruptCalls bool
}

func newMirroredShare(t *testing.T, clients int) *mirroredShare {
	s := &lan{operator: &operator{T: t}, share: "team", servers: serverCount, clients: clients, startedAt: time.Now(), timeoutScale: 2 * defaultTimeoutScale}
	runCommand(t, "modprobe", "-a", "fuse", "xfs")
	s.createNetwork()
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("the kernel's log:\n%s", runCommand(t, "sh", "-c", "dmesg | tail -n 100"))
		}
	})
	return &mirroredShare{lan: s}
}

// startOnDirPools starts servers whose pools are on the guest's ext4.
func (s *mirroredShare) startOnDirPools(config string) {
	s.startServers(func(node *netlab.Node) []string { return node.Command("cairn") }, func(server *local.Server) string {
		return fmt.Sprintf("driver = \"dir\"\npath = %q\n%s", server.PoolDir(), config)
	})
}

func (s *mirroredShare) create(protocol string) {
	s.Helper()
	s.runCLI("share", "create", s.share, "--size", fmt.Sprint(mirroredShareMiB, "MiB"), "--type", "mirrored-share", "--proto", protocol,
		"--service-address", serviceAddress+"/24", "--timeout", "5m")
	if protocol == "nfs" {
		s.runCLI("access", "allow", s.share, "ip", "10.77.0.0/24", "rw", "--timeout", "5m")
	}
	share, err := s.getShare(s.Context(), s.awaitMirrors(s.share))
	mustSucceed(s.T, err)
	s.location = share.GetLocations()[0].GetUrl()
	s.logPhase("share " + s.location)
}

func (s *mirroredShare) mountNFS(client int, version string) string {
	s.Helper()
	return s.mount(client, "nfs", s.location, "hard,timeo=100,vers="+version)
}

// mount mounts the share on a client's node, whose host name is its identity.
func (s *mirroredShare) mount(client int, kind, source, options string) string {
	s.Helper()
	dir, err := os.MkdirTemp("/srv", "client")
	mustSucceed(s.T, err)
	line := s.net.Nodes[serverCount+client].Command("mount", "-t", kind, "-o", options, source, dir)
	s.run(line[0], line[1:]...)
	s.mounts = append(s.mounts, dir)
	s.logPhase("mounted")
	return dir
}

// run runs a program that may have to wait for a failover.
func (s *mirroredShare) run(name string, args ...string) {
	s.Helper()
	mustSucceed(s.T, <-s.start(name, args...))
}

func (s *mirroredShare) start(name string, args ...string) <-chan error {
	done := make(chan error, 1)
	go func() {
		ctx, cancel := context.WithTimeout(s.Context(), 15*time.Minute)
		defer cancel()
		result, err := tool.NewMachine().Run(ctx, tool.Cmd{Name: name, Args: args})
		if err != nil {
			err = fmt.Errorf("%w\n%s%s", err, result.Stdout, result.Stderr)
		}
		done <- err
	}()
	return done
}

// killEachNode kills each node while it is the primary and all clients work. It calls before and
// after around each failover.
func (s *mirroredShare) killEachNode(clients []*shareClient, before, after func(node string)) {
	archive := s.createArchive()
	var trees []string
	isKilled := make(map[*local.Server]bool)
	for range s.servers {
		primary := s.awaitMirrors(s.share)
		for _, other := range s.cluster.Servers() {
			if isKilled[primary] && !isKilled[other] {
				primary = other
				s.promoteMirror(s.share, primary)
			}
		}
		isKilled[primary] = true
		for _, c := range clients {
			c.expect("start", "ok")
		}
		before(primary.Name)
		var unpacked []<-chan error
		unpack := func(dir string) <-chan error { return s.start("tar", "-xf", archive, "--no-same-owner", "-C", dir) }
		for i, c := range clients {
			trees = append(trees, fmt.Sprint(primary.Name, "-", i))
			dir := filepath.Join(c.dir, trees[len(trees)-1])
			mustSucceed(s.T, os.Mkdir(dir, 0o755))
			unpacked = append(unpacked, unpack(dir))
		}
		mustSucceed(s.T, local.Await(s.Context(), "the first files", func(context.Context) (bool, error) {
			_, err := os.Stat(filepath.Join(clients[len(clients)-1].dir, trees[len(trees)-1], "0", "1"))
			return err == nil, err
		}))
		mustSucceed(s.T, primary.Kill())
		s.logPhase("killed " + primary.Name)
		s.waitForFailover(primary)
		s.logPhase("another node is active")
		for i, c := range clients {
			if result := c.call("stop"); result != "ok" && s.mayInterruptCalls {
				c.expect("recover", "ok")
			} else if result != "ok" {
				s.Errorf("stop: %s", result)
			}
			err := <-unpacked[i]
			if err != nil && s.mayInterruptCalls {
				err = <-unpack(filepath.Join(c.dir, trees[len(trees)-len(clients)+i]))
			}
			if err != nil {
				s.Error(err)
			}
		}
		after(primary.Name)
		s.logPhase("the clients continue without " + primary.Name)
		mustSucceed(s.T, s.cluster.Revive(s.Context(), primary))
	}
	for i, tree := range trees { // A client that has not written the tree has nothing cached.
		s.run("diff", "-r", filepath.Join(filepath.Dir(archive), "tree"), filepath.Join(clients[(i+1)%len(clients)].dir, tree))
	}
	for _, c := range clients {
		c.expect("check", "ok")
		s.logPhase("a client has committed " + c.call("count") + " rows")
	}
}

// createArchive returns an archive of the directory "tree" next to it.
func (s *mirroredShare) createArchive() string {
	dir, random := s.TempDir(), rand.NewChaCha8([32]byte{})
	for i := range 24 {
		path, data := filepath.Join(dir, "tree", fmt.Sprint(i/6), fmt.Sprint(i%6)), make([]byte, i*i*200)
		_, _ = random.Read(data) // It never fails.
		mustSucceed(s.T, os.MkdirAll(filepath.Dir(path), 0o755))
		mustSucceed(s.T, os.WriteFile(path, data, 0o644))
	}
	archive := filepath.Join(dir, "tree.tar")
	s.run("tar", "-cf", archive, "--sort=name", "-C", filepath.Join(dir, "tree"), ".")
	return archive
}

// runFio writes blocks of random sizes through one mount, and verifies them through the other.
func (s *mirroredShare) runFio(writer, reader string) {
	s.Helper()
	job := []string{"--name=random", "--size=4m", "--rw=randwrite", "--bsrange=1k-64k", "--fsync=16", "--verify=crc32c", "--verify_state_save=0"}
	s.run("fio", append(job, "--directory="+writer, "--do_verify=0")...)
	s.run("fio", append(job, "--directory="+reader, "--verify_only")...)
	s.logPhase("fio")
}

// stopAndCheck stops the clients, kills the servers, and checks the file system of each replica.
func (s *mirroredShare) stopAndCheck(clients ...*shareClient) {
	s.Helper()
	for _, c := range clients {
		mustSucceed(s.T, c.stop())
	}
	s.run("umount", s.mounts...)
	s.awaitMirrors(s.share)
	mustSucceed(s.T, s.cluster.Close())
	for _, server := range s.cluster.Servers() {
		s.checkFileSystem(server)
	}
	s.logPhase("the file systems are clean")
}

// checkFileSystem runs xfs_repair on a copy of a killed server's volume. A mount replays the log of XFS.
func (s *mirroredShare) checkFileSystem(server *local.Server) {
	s.Helper()
	s.run("cairn", "pool", "replay", "--config", server.File)
	var volumes []string
	mustSucceed(s.T, filepath.Walk(server.PoolDir(), func(path string, info fs.FileInfo, err error) error {
		if err == nil && info.Size() == mirroredShareMiB<<20 {
			volumes = append(volumes, path)
		}
		return err
	}))
	if len(volumes) != 1 {
		s.Fatalf("%s: has the volumes %q, want one", server.Name, volumes)
	}
	s.run("sh", "-ec", `cd "$1"; cp --sparse=auto "$0" copy; mkdir point; mount -o loop,nouuid copy point; umount point
		xfs_repair -n -o force_geometry -f copy; rm copy`, volumes[0], s.TempDir())
}

// shareClient is testdata/shareclient.py on a mount.
type shareClient struct {
	*lineProcess
	dir string
}

func (s *mirroredShare) startClient(dir, database string) *shareClient {
	return &shareClient{startLineProcess(s.T, "python3", "testdata/shareclient.py", dir, filepath.Base(dir), database), dir}
}

func (c *shareClient) call(command string) string {
	c.Helper()
	index := len(c.lines())
	_, err := fmt.Fprintln(c.input, command)
	mustSucceed(c.T, err)
	return strings.TrimSpace(c.awaitLine(index))
}

func (c *shareClient) expect(command, want string) {
	c.Helper()
	if got := c.call(command); got != want {
		c.Errorf("%s: got %q, want %q", command, got, want)
	}
}

package systemtest

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/chaos/local"
	wires "github.com/cairn-storage/cairn/chaos/network"
	"github.com/cairn-storage/cairn/internal/testkit/nfsclient"
)

// lockedFile is a file that one client has locked, and that another has open.
type lockedFile struct {
	*volumeShare
	client      *nfsclient.Client
	held, rival *nfsclient.File
	content     string
}

func (s *volumeShare) lockFile() *lockedFile {
	s.t.Helper()
	f := &lockedFile{volumeShare: s, client: s.mount(s.location, "holder of "+s.state.name)}
	var err error
	f.held, err = f.client.Open(s.ctx, "database")
	s.mustSucceed(err)
	s.mustSucceed(f.held.Lock(s.ctx))
	f.rival, err = s.mount(s.location, "rival for "+s.state.name).Open(s.ctx, "database")
	s.mustSucceed(err)
	f.expectIntact("the start")
	return f
}

// expectIntact appends to the file, and checks its content and its lock.
func (f *lockedFile) expectIntact(after string) {
	f.t.Helper()
	if err := f.held.WriteAt(f.ctx, []byte(after+"\n"), int64(len(f.content))); err != nil {
		f.t.Fatalf("write after %s: %v", after, err)
	}
	f.content += after + "\n"
	f.expectContent(f.client, "database", f.content)
	if err := f.rival.Lock(f.ctx); !errors.Is(err, nfsclient.ErrLocked) {
		f.t.Fatalf("after %s, a second client locks the file: %v", after, err)
	}
}

// findChild returns the ID of the server's child whose arguments contain the text, or 0.
func findChild(server *local.Server, text string) int {
	lists, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/children", server.Pid())) // The pattern is valid.
	for _, list := range lists {
		children, _ := os.ReadFile(list) // The thread or the child may have exited.
		for child := range strings.FieldsSeq(string(children)) {
			if args, _ := os.ReadFile("/proc/" + child + "/cmdline"); strings.Contains(string(args), text) {
				pid, _ := strconv.Atoi(child)
				return pid
			}
		}
	}
	return 0
}

// killChild kills a child of the server, and waits until another has replaced the share's Ganesha.
func (s *volumeShare) killChild(text string) {
	s.t.Helper()
	server := s.state.activeServer()
	pid, ganesha := findChild(server, text), findChild(server, "ganesha.nfsd")
	if pid == 0 {
		s.t.Fatalf("%s has no child %s", server.Name, text)
	}
	s.mustSucceed(syscall.Kill(pid, syscall.SIGKILL))
	s.waitUntil(time.Minute, "another Ganesha", func(context.Context) (bool, error) { return findChild(server, "ganesha.nfsd") != ganesha, nil })
}

// TestMirroredShareSurvivesLocalFaults breaks the parts of the node that serves a share, and then
// fills all pools.
func TestMirroredShareSurvivesLocalFaults(t *testing.T) {
	t.Parallel()
	withPreparedVolumeShares(t, 3, "", func(s *local.Server) { mountSmallFS(t, s.PoolDir(), 512<<20) }, func(c *volumeShareCluster) {
		f := c.createMirrored("team", "nfs").lockFile()
		f.killChild("ganesha.nfsd")
		f.expectIntact("the loss of Ganesha")
		f.killChild("--relay-devices")
		f.expectIntact("the loss of the relay")

		old := f.state.activeServer()
		c.mustSucceed(execCommand("ip", "netns", "exec", old.Name, "nft", "flush", "ruleset"))
		f.expectIntact("a flush of the packet filter")

		// Only the next relay notices that the node has lost /dev/fuse.
		old = f.state.activeServer()
		c.mustSucceed(execCommand("nsenter", "--mount", "--target", strconv.Itoa(old.Pid()), "mount", "--bind", "/dev/null", "/dev/fuse"))
		f.killChild("--relay-devices")
		f.state.awaitActiveReplicaMoved(old)
		f.expectIntact("a lasting failure to mount")
		c.mustSucceed(execCommand("nsenter", "--mount", "--target", strconv.Itoa(old.Pid()), "umount", "/dev/fuse"))
		f.state.awaitReplicasInSync(3)

		f.testFullPools("too many pools")
	})
}

// The node's own Ganesha serves this share, and would reject its clients during a new mount.
func TestLocalShareLeavesFullPool(t *testing.T) {
	t.Parallel()
	withPreparedVolumeShares(t, 1, "", func(s *local.Server) { mountSmallFS(t, s.PoolDir(), 512<<20) }, func(c *volumeShareCluster) {
		s := c.create("team", "share", "create", "team", "--size", "300MiB", "--proto", "nfs", "--type", cairn.LocalShareType)
		s.lockFile().testFullPools("its pool is full")
	})
}

// testFullPools lets another writer fill all pools completely. The share must reject new data, and
// accept it again after a file and its snapshot have been deleted.
func (f *lockedFile) testFullPools(cause string) {
	data := bytes.Repeat([]byte("data"), 8<<20)
	f.mustSucceed(f.client.WriteFile(f.ctx, "large", data))
	f.mustRun(nil, "snapshot", "create", f.state.name, "before")
	for _, s := range f.Servers() {
		fillFileSystem(f.t, filepath.Join(s.PoolDir(), "filler"), 0)
	}
	f.waitUntil(time.Minute, "a share without free space", func(ctx context.Context) (bool, error) {
		_, free, err := f.client.Space(ctx)
		return err == nil && free <= 1<<20 && strings.Contains(f.runCLI("status").stdout, "clients cannot write new data: "+cause), err
	})
	if err := f.client.WriteFile(f.ctx, "new", data); !errors.Is(err, nfsclient.ErrNoSpace) {
		f.t.Fatalf("write to full pools: %v, want no space", err)
	}
	primary := f.state.activeServer()
	f.expectContent(f.client, "large", string(data))
	f.mustSucceed(f.client.Remove(f.ctx, "large"))
	if now := f.state.activeServer(); now != primary {
		f.t.Errorf("the share has moved from %s to %s, whose pool is as full", primary.Name, now.Name)
	}
	f.mustRun(nil, "snapshot", "delete", f.state.name, "before", "--yes")
	f.waitUntil(time.Minute, "the condition to end", func(context.Context) (bool, error) {
		return !strings.Contains(f.runCLI("status").stdout, "cannot write new data"), nil
	})
	f.mustSucceed(f.client.WriteFile(f.ctx, "new", data[:1<<20]))
	f.expectIntact("full pools")
}

// withVolumeSharesInNetwork connects the test process to the share network "tenant".
func withVolumeSharesInNetwork(t *testing.T, body func(c *volumeShareCluster)) {
	t.Helper()
	config := fmt.Sprintf("[share_servers]\n[[share_servers.networks]]\nname = \"overlay\"\ndevice = \"out\"\nvxlan_peers = [%q, %q, %q, %q]\n",
		wires.Gate, wires.Address(1), wires.Address(2), wires.Address(3))
	withPreparedVolumeShares(t, 3, config, func(*local.Server) {}, func(c *volumeShareCluster) {
		commands := []string{"ip link add tenant up type vxlan id 1 dstport 4789 dev bridge", "ip address add " + tenantClient + "/24 dev tenant"}
		for _, s := range c.Servers() {
			commands = append(commands, "bridge fdb append 00:00:00:00:00:00 dev tenant dst "+s.Host)
		}
		for _, command := range commands {
			c.mustSucceed(execCommand(strings.Fields(command)...))
		}
		c.mustRun(nil, "segment-range", "create", "tenant", "overlay:vxlan:1", "--for-project", "default")
		c.mustRun(nil, "share-network", "create", "tenant", "--segment", "overlay:vxlan:1", "--cidr", tenantCIDR, "--allocation", tenantServer+"-192.168.0.20")
		body(c)
	})
}

// TestMirroredShareInShareNetwork fails over a share server that has two shares on volumes.
func TestMirroredShareInShareNetwork(t *testing.T) {
	t.Parallel()
	withVolumeSharesInNetwork(t, func(c *volumeShareCluster) {
		first := c.create("first", "share", "create", "first", "--size", "300MiB", "--type", cairn.MirroredShareType, "--network", "tenant").lockFile()
		c.mustRun(nil, "snapshot", "create", "first", "start")
		clone := c.create("clone", "share", "create", "clone", "--from-snapshot", "first/start", "--near", "first").lockFile()
		first.state.awaitReplicasInSync(3)
		clone.state.awaitReplicasInSync(3)
		clone.expectIntact("a write to the clone")
		old := first.state.activeServer()
		c.awaitClientRecords(old, "rival for clone", 2)
		c.mustSucceed(old.Kill())
		first.state.awaitActiveReplicaMoved(old)
		first.expectIntact("kill -9")
		clone.expectIntact("kill -9")
	})
}

// awaitClientRecords waits until that many shares of the server have a record of the client.
func (c *volumeShareCluster) awaitClientRecords(server *local.Server, client string, shares int) {
	c.waitUntil(time.Minute, "the copies of the client records", func(context.Context) (bool, error) {
		copies, err := filepath.Glob(fmt.Sprintf("/proc/%d/root/run/cairn/volumes/*/*/nfs/*/clients", server.Pid()))
		found := 0
		for _, path := range copies {
			if text, _ := os.ReadFile(path); strings.Contains(string(text), client) { // A failure only delays the test.
				found++
			}
		}
		return found == shares, err
	})
}

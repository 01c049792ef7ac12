//go:build upgrade

package systemtest

import (
	"context"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/chaos/local"
	wires "github.com/cairn-storage/cairn/chaos/network"
)

// testUpgradeGrowth extends shares beyond the limit of the file systems that release 0.5.0 has
// created for them, and kills their nodes during the copy.
func testUpgradeGrowth(t *testing.T, earlier string) {
	const timeout = 12 * time.Minute
	skipUnlessVolumeSharesRun(t)
	if strings.Contains(readHelp(t, earlier, "share", "extend"), "--copy") {
		t.Log("the earlier program creates file systems that need no copy")
		return
	}
	withNetworkOf(t, local.Config{Executable: earlier, Patience: 5}, timeout, bridgeOfThree, func(t *testing.T, n *networkCluster) {
		current, err := wires.Wrap(binary, t.TempDir(), "cairn-in-network")
		n.mustSucceed(err)
		ctx, cancel := context.WithTimeout(t.Context(), timeout-time.Minute)
		defer cancel()
		c := &volumeShareCluster{n, ctx}
		c.mustSucceed(c.Start(ctx, 3))
		for _, s := range c.Servers() { // The configured pools are too small.
			c.mustRun(nil, "pool", "add", s.Name+"/large", s.Dir+"/large", "--over-subscription-percent", "10000")
			c.mustRun(nil, "pool", "freeze", s.Name+"/data")
		}
		c.mustRun(nil, "address-range", "add", "lan", serviceAddress+"-10.77.0.250"+bridgeBits)
		c.mustRun(nil, "protocol", "enable", "smb")
		c.mustRun(nil, "protocol", "enable", "nfs", "server=ganesha", "grace=10s")
		c.mustRun(nil, "share", "create", "team", "--size", "300MiB", "--type", cairn.MirroredShareType, "--proto", "smb")
		team := c.admitAnn("team", "")
		single := c.create("single", "share", "create", "single", "--size", "300MiB", "--type", cairn.LocalShareType, "--proto", "nfs")
		for _, server := range c.Servers() {
			c.restartWith(server, current)
			(&replicatedShare{c.cluster, "team", ""}).awaitReplicasInSync(3)
		}
		c.UseExecutable(current)
		team.testGrowthOnFileServer()
		single.testGrowthWithoutMirrors()
	})
}

// findMount returns the directory with the files of a share on a volume.
func (c *volumeShareCluster) findMount(s *replicatedShare) string {
	share, err := s.getShare(c.ctx)
	c.mustSucceed(err)
	return c.findFile(fmt.Sprintf("/proc/%d/root/run/cairn/volumes/*/%s-*/data", s.activeServer().Pid(), share.GetId()))
}

// startCopy returns when the first pass has reached its last file, where it waits until the result is
// closed.
func (c *volumeShareCluster) startCopy(s *replicatedShare, name string) *os.File {
	gate := c.blockOpens(c.findMount(s) + "/~last")
	c.mustRun(nil, "share", "extend", name, "40GiB", "--copy", "--snapshots", "--yes", "--wait=false")
	c.mustSucceed(gate.SetReadDeadline(time.Now().Add(time.Minute)))
	_, err := gate.Read(make([]byte, 4096))
	c.mustSucceed(err)
	return gate
}

// expectGroupSize checks the allocation groups of a server's only mounted share with the file.
func (c *volumeShareCluster) expectGroupSize(s *replicatedShare, file string, want int64) {
	c.t.Helper()
	const ioctlGeometry = 0x80705864 // XFS_IOC_FSGEOMETRY_V1
	mounted, err := os.Open(c.findFile(fmt.Sprintf("/proc/%d/root/run/cairn/volumes/*/*/data/%s", s.activeServer().Pid(), file)))
	c.mustSucceed(err)
	defer mounted.Close()
	var fields [28]uint32
	_, _, errno := unix.Syscall(unix.SYS_IOCTL, mounted.Fd(), ioctlGeometry, uintptr(unsafe.Pointer(&fields)))
	if got := int64(fields[0]) * int64(fields[2]); errno != 0 || got != want {
		c.t.Fatalf("the allocation groups have %d bytes, want %d: %v", got, want, errno)
	}
}

func (s *dailyShare) testGrowthOnFileServer() {
	state, note := &replicatedShare{s.cluster, s.name, ""}, s.t.TempDir()+"/note"
	s.mustSucceed(os.WriteFile(note, []byte("a note"), 0o600))
	s.awaitOutput("share-server create files --move-share team", "files")
	s.mustRun(nil, "access", "allow", "team", "user", "ann", "home")
	s.mustRun(nil, "share", "set", "team", "owner=ann", "--warn-at", "90")
	s.mustRun(nil, "schedule", "set", "team", "1w", "--keep", "3")
	s.awaitOutput("share show team", `smb://[0-9.]+/team`)
	share, err := state.getShare(s.ctx)
	s.mustSucceed(err)
	s.url = share.GetLocations()[0].GetUrl()
	s.smbclient("put "+note+" ann/file; put "+note+" ann/file:stream; put "+note+" draft; get ann/file -", "a note")
	readACL := func() string {
		out, err := runProgram(s.ctx, "smbcacls", strings.TrimPrefix(s.url, "smb:"), "-U", "ann%"+s.password, "ann", "--numeric")
		s.mustSucceed(err)
		return out
	}
	acl := readACL()
	s.expectGroupSize(state, "draft", 75<<20)

	s.runCLI("share", "extend", "team", "40GiB").expectFailure(s.t, exitUsage, "--copy --dry-run")
	s.mustRun(nil, "snapshot", "create", "team", "monday")
	s.runCLI("share", "extend", "team", "40GiB", "--copy").expectFailure(s.t, exitPrecondition, "add --snapshots")
	state.awaitReplicasInSync(3)

	// The old mirrors take over.
	gate, lost := s.startCopy(state, "team"), state.activeServer()
	s.smbclient("put "+note+" during; get during -", "a note")
	s.mustSucceed(lost.Kill())
	s.mustSucceed(gate.Close())
	s.smbclient("get during -", "a note")
	s.awaitOutput("task list", `convert[^\n]* failed`)
	s.mustSucceed(s.Revive(s.ctx, lost))
	state.awaitReplicasInSync(3)
	s.awaitReplicaCount(state, 3)
	s.expectOutput("snapshot list team", 0, "monday[^\n]*available")

	s.mustRun(nil, "share", "set", "team", "--durability", "flush")
	exported := s.mustRunForOutput("export")
	s.smbclient("get during -", "a note")
	gate = s.startCopy(state, "team")
	s.smbclient("rename draft renamed; put "+note+" ann/late; get ann/late -", "a note")
	s.mustSucceed(gate.Close())
	s.mustRun(nil, "task", "wait", "team")
	s.expectGroupSize(state, "renamed", 32<<30)
	s.awaitReplicaCount(state, 3)
	state.awaitReplicasInSync(3)
	s.mustRun(nil, "share", "extend", "team", "41GiB")
	s.mustRun(nil, "snapshot", "create", "team", "monday") // The old one is gone.
	if got := s.mustRunForOutput("export"); got != strings.Replace(exported, "name: team\n    size: 300MiB", "name: team\n    size: 41GiB", 1) {
		s.t.Errorf("the project was\n%s\nand is\n%s", exported, got)
	}

	// The new mirrors have the new file system.
	lost = state.activeServer()
	s.mustSucceed(lost.Kill())
	for _, name := range []string{"ann/file", "ann/file:stream", "ann/late", "renamed", "during"} {
		s.smbclient("get "+name+" -", "a note")
	}
	if got := readACL(); got != acl {
		s.t.Errorf("the access list of the home folder was\n%s\nand is\n%s", acl, got)
	}
	s.mustSucceed(s.Revive(s.ctx, lost))
	state.awaitReplicasInSync(3)
}

func (c *volumeShareCluster) awaitReplicaCount(s *replicatedShare, want int) {
	c.waitUntil(2*time.Minute, fmt.Sprint(want, " replicas"), func(ctx context.Context) (bool, error) {
		share, err := s.getShare(ctx)
		return len(share.GetReplicas()) == want && !strings.Contains(share.String(), "deleting"), err
	})
}

// testGrowthWithoutMirrors checks that the copy starts again after a restart.
func (s *volumeShare) testGrowthWithoutMirrors() {
	client := s.mountWhenServed(s, "before")
	s.mustSucceed(client.WriteFile(s.ctx, "report", []byte("text")))
	gate, server := s.startCopy(s.state, "single"), s.state.activeServer()
	s.mustSucceed(client.WriteFile(s.ctx, "report", []byte("TEXT")))
	s.mustSucceed(server.Kill())
	s.mustSucceed(gate.Close())
	s.mustSucceed(s.Revive(s.ctx, server))
	s.mustRun(nil, "task", "wait", "single")
	s.expectGroupSize(s.state, "report", 32<<30)
	s.expectContent(s.mountWhenServed(s, "after"), "report", "TEXT")
	s.awaitOneReplica()
}

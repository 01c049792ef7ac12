//go:build upgrade

package systemtest

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cairn-storage/cairn/chaos/local"
	wires "github.com/cairn-storage/cairn/chaos/network"
)

// testUpgradeMirroredShare upgrades the nodes of a mirrored share under a client with an open file.
// No node's file has the share's pools, protocol, address or repository, so the share works only if
// the upgrade retains what the earlier release has stored about them.
func testUpgradeMirroredShare(t *testing.T, earlier string) {
	const timeout = 10 * time.Minute
	skipUnlessVolumeSharesRun(t)
	withNetworkOf(t, local.Config{Executable: earlier, Patience: 3}, timeout, bridgeOfThree, func(t *testing.T, n *networkCluster) {
		current, err := wires.Wrap(binary, t.TempDir(), "cairn-in-network")
		n.mustSucceed(err)
		ctx, cancel := context.WithTimeout(t.Context(), timeout-time.Minute)
		defer cancel()
		c := &volumeShareCluster{n, ctx}
		c.startWithSettings()
		s := c.createMirrored("team", "nfs")
		client := c.mount(s.location, "client")
		file, err := client.Open(ctx, "file")
		c.mustSucceed(err)
		content, snapshots := "", map[string]string{}
		appendAndSnapshot := func(name string) {
			c.mustSucceed(file.WriteAt(ctx, []byte(name), int64(len(content))))
			content += name
			s.state.awaitReplicasInSync(3)
			c.mustRun(nil, "snapshot", "create", "team", name)
			snapshots[name] = content
		}
		appendAndSnapshot("before")
		c.mustRun(nil, "project", "set", "default", "--backup-schedule", "1d", "--backup-to", "nas", "--backup-keep", "7")
		backup := c.awaitBackup("team")

		for _, server := range c.Servers() {
			if o := c.runCLI("protocol", "enable", "nfs", "max_version=4.1"); o.code == 0 || strings.Contains(o.stderr, "is stored") {
				t.Fatalf("%s is accepted, although %s does not know that key", o.command, server.Name)
			}
			c.restartWith(server, current)
			appendAndSnapshot("after-" + server.Name)
		}
		c.UseExecutable(current)
		c.expectContent(client, "file", content)
		c.mustSucceed(file.Close(ctx))
		for name, want := range snapshots {
			c.expectOutput("snapshot download team "+name+" file -", 0, "^"+want+"$")
		}
		s.expectSettingsRetained()

		restored := c.create("restored", "backup", "restore", "nas", backup, "--as", "restored")
		if !strings.HasPrefix(restored.location, secondAddress+":") {
			t.Errorf("the restored share is at %s, want the free address of the range, %s", restored.location, secondAddress)
		}
		c.expectContent(c.mount(restored.location, "of the restored share"), "file", "before")
		c.awaitBackup("restored") // It follows the project's schedule.
		s.state.awaitReplicasInSync(3)
		c.mustRun(nil, "share", "revert", "team", "before", "--yes")
		c.expectContent(c.mount(s.location, "after the revert"), "file", "before")
		if c.hasFaultyGanesha() {
			s.testChoiceOfNFSVersion(current)
		}
		c.awaitSameState()
	})
}

// testChoiceOfNFSVersion checks that each node reports its faulty NFS 4.2 until it stops offering it.
func (s *volumeShare) testChoiceOfNFSVersion(program string) {
	const warning = "returns empty files"
	s.awaitOutput("status", warning)
	s.expectOutput("protocol enable nfs max_version=4.1", exitPrecondition, "is stored, but not in effect")
	for _, server := range s.Servers() {
		s.restartWith(server, program)
		s.state.awaitReplicasInSync(3)
	}
	s.waitUntil(2*time.Minute, "the warning to end", func(context.Context) (bool, error) {
		o := s.runCLI("status")
		return o.stdout != "" && !strings.Contains(o.stdout, warning), nil
	})
}

// secondAddress ends the range that starts at serviceAddress.
const secondAddress = "10.77.0.201"

func (c *volumeShareCluster) startWithSettings() {
	// Servers do not see the mounts that follow their start.
	c.mustSucceed(syscall.Mount("tmpfs", "/mnt", "tmpfs", 0, ""))
	c.mustSucceed(c.Start(c.t.Context(), 3))
	c.mustRun(nil, "protocol", "enable", "nfs", "server=ganesha", "grace=10s")
	c.mustRun(nil, "repository", "add", "nas", "/mnt/nas", "--timeout", "3m") // restic derives a key, which is slow.
	c.mustRun(nil, "address-range", "add", "lan", serviceAddress+"-"+secondAddress+bridgeBits)
	for _, s := range c.Servers() {
		c.mustRun(nil, "pool", "add", s.Name+"/added", filepath.Join(s.Dir, "added"))
		c.mustRun(nil, "pool", "freeze", s.Name+"/data")
	}
}

func (s *volumeShare) expectSettingsRetained() {
	s.awaitOutput("protocol list", `nfs .*n1:applied n2:applied n3:applied`)
	s.awaitOutput("repository list", `nas .*n1:applied n2:applied n3:applied`)
	s.expectOutput("address-range remove lan", exitConflict, "share/team")
	share, err := s.state.getShare(s.ctx)
	s.mustSucceed(err)
	for _, r := range share.GetReplicas() {
		s.expectOutput("config show --node "+r.GetNode(), 0, `nfs.grace +"?10s"? +cluster`)
		_, err := os.Stat(filepath.Join(s.Server(r.GetNode()).Dir, "added", r.GetId()))
		s.mustSucceed(err)
	}
}

// awaitBackup returns the name of a backup of the share.
func (c *volumeShareCluster) awaitBackup(share string) (name string) {
	c.t.Helper()
	c.waitUntil(3*time.Minute, "a backup of "+share, func(context.Context) (bool, error) {
		name, _, _ = strings.Cut(c.mustRunForOutput("backup", "list", "nas", share, "-o", "name"), "\n")
		return name != "", nil
	})
	return name
}

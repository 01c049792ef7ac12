package systemtest

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/chaos/local"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func withQEMUAndVolumeShares(t *testing.T, body func(c *volumeShareCluster)) {
	t.Helper()
	if _, err := exec.LookPath("qemu-io"); err != nil {
		t.Skip("needs qemu-io: apt-get install qemu-utils")
	}
	withVolumeSharesOf(t, local.Config{Executable: binary, NBDHost: "0.0.0.0"}, 3, "", func(*local.Server) {}, body)
}

// attachMirrored creates the volume db, and returns how its host connects.
func (c *volumeShareCluster) attachMirrored(flags ...string) (*replicatedShare, *cairnv1.ConnectionData) {
	c.t.Helper()
	c.mustRun(nil, append([]string{"volume", "create", "db", "--type", cairn.MirroredType, "--size", "64MiB"}, flags...)...)
	var attachment cairnv1.Attachment
	c.mustRun(&attachment, "volume", "attach", "db", "--host", "web1")
	volume := &replicatedShare{c.cluster, "volume/db", ""}
	volume.awaitReplicasInSync(3)
	return volume, attachment.GetConnection().GetData()
}

// awaitListed waits until a server has recorded a connection whose address or port has the text.
func (c *volumeShareCluster) awaitListed(s *local.Server, text string) {
	c.t.Helper()
	c.waitUntil(time.Minute, "the list of connections", func(context.Context) (bool, error) {
		list, err := os.ReadFile(filepath.Join(s.DataDir(), "connections.json"))
		return strings.Contains(string(list), text), err
	})
}

// silence ends a server without a packet to its clients, as a power failure does.
func (c *volumeShareCluster) silence(s *local.Server) {
	c.t.Helper()
	c.mustSucceed(execCommand("ip", "link", "set", "to-"+s.Name, "down"))
	c.mustSucceed(s.Kill())
}

// The request has reached the machine when it fails, so QEMU has nothing to retransmit.
func TestWaitingQEMUSurvivesPowerFailure(t *testing.T) {
	t.Parallel()
	withQEMUAndVolumeShares(t, func(c *volumeShareCluster) {
		const address = "fd00::200"
		c.mustSucceed(execCommand("ip", "address", "add", "fd00::100/64", "dev", "bridge", "nodad"))
		for i, s := range c.Servers() {
			c.mustSucceed(execCommand("ip", "-n", s.Name, "address", "add", fmt.Sprintf("fd00::%d/64", i+1), "dev", "out", "nodad"))
		}
		volume, to := c.attachMirrored("--service-address", address+"/64")
		disk, old := c.openWithQEMU(to), volume.activeServer()
		guest := c.startBackgroundClient(disk.WriteBlock)
		guest.awaitProgress()
		c.awaitListed(old, address)
		c.mustSucceed(old.Signal(syscall.SIGSTOP))
		stoppedAt := time.Now()
		c.waitUntil(time.Minute, "the acknowledgement of the request", func(ctx context.Context) (bool, error) {
			out, err := runProgram(ctx, "ss", "-Htni", "dst", "["+address+"]")
			_, after, _ := strings.Cut(out, "lastsnd:")
			var idle int
			_, scanErr := fmt.Sscan(after, &idle)
			return idle > 200 && !strings.Contains(out, "unacked") || time.Since(stoppedAt) > time.Second, errors.Join(err, scanErr)
		})
		c.silence(old)
		guest.awaitProgress()
		c.mustSucceed(disk.VerifyBlocks(guest.stopAndWait()))
	})
}

// A connection on which the client sends nothing stands for any client that waits.
func TestSilentFileClientsAreReset(t *testing.T) {
	t.Parallel()
	withVolumeSharesInNetwork(t, func(c *volumeShareCluster) {
		c.mustRun(nil, "share", "create", "smb", "--size", "300MiB", "--type", cairn.MirroredShareType, "--proto", "smb")
		(&smbCluster{c.cluster}).grantUserAccess("smb", "default", "alice", "rw")
		smb, nfs := &replicatedShare{c.cluster, "smb", ""}, c.createMirrored("nfs", "nfs")
		tenant := c.create("tenant", "share", "create", "tenant", "--size", "300MiB", "--type", cairn.MirroredShareType, "--network", "tenant")
		host, _, _ := strings.Cut(nfs.location, ":")
		expectReset := func(share *replicatedShare, address string, disrupt func(*local.Server)) {
			share.awaitReplicasInSync(3)
			var conn net.Conn
			c.waitUntil(time.Minute, address, func(ctx context.Context) (_ bool, err error) {
				conn, err = (&net.Dialer{KeepAlive: -1, Timeout: attemptTimeout}).DialContext(ctx, "tcp", address)
				return err == nil, err
			})
			defer conn.Close()
			c.awaitListed(share.activeServer(), conn.LocalAddr().String())
			disrupt(share.activeServer())
			c.mustSucceed(conn.SetDeadline(time.Now().Add(time.Minute)))
			if _, err := conn.Read(make([]byte, 1)); err == nil || errors.Is(err, os.ErrDeadlineExceeded) {
				c.t.Errorf("the client of share %s still waits: %v", share.name, err)
			}
		}
		expectReset(smb, serviceAddress+":445", func(*local.Server) { c.mustRun(nil, "share", "promote", "smb") })
		expectReset(nfs.state, host+":2049", func(*local.Server) { c.mustRun(nil, "share", "promote", "nfs") })
		expectReset(tenant.state, tenantServer+":2049", c.silence)
	})
}

func TestConnectedClientsAreCounted(t *testing.T) {
	t.Parallel()
	withQEMUAndVolumeShares(t, func(c *volumeShareCluster) {
		volume, to := c.attachMirrored()
		c.mustSucceed(c.openWithQEMU(to).WriteBlock(c.ctx, 0))
		expectOutput := func(want string, command ...string) {
			if out, err := runProgram(c.ctx, binary, append(command, "--config", c.AdminFile())...); !strings.Contains(out, want) {
				c.t.Errorf("%v prints %s, %v; want %q", command, out, err, want)
			}
		}
		expectOutput("is connected to "+serviceAddress, "volume", "set-address", "db", "none", "--dry-run")
		front := c.Servers()[0]
		if front == volume.activeServer() {
			front = c.Servers()[1]
		}
		awaitApproval := func() {
			c.waitUntil(time.Minute, "ok-to-stop", func(context.Context) (bool, error) { return c.runCLI("node", "ok-to-stop", front.Name).code == 0, nil })
		}
		awaitApproval()
		to.TargetPortal = front.Host + ":10809"
		forwarded := c.openWithQEMU(to)
		c.mustSucceed(forwarded.VerifyBlocks(1))
		expectOutput("volume default/db: client ", "node", "ok-to-stop", front.Name)
		expectOutput("volume default/db: client ", "node", "drain", front.Name, "--dry-run")
		forwarded.Close()
		awaitApproval()
	})
}

func TestUnusableServiceAddressIsReported(t *testing.T) {
	t.Parallel()
	withQEMUAndVolumeShares(t, func(c *volumeShareCluster) {
		awaitStatus := func(text string, want bool) {
			c.waitUntil(2*time.Minute, text, func(context.Context) (bool, error) {
				out := c.runCLI("status", "-o", "json").stdout
				return out != "" && strings.Contains(out, text) == want, nil
			})
		}
		c.mustSucceed(execCommand("ip", "-n", clientName, "address", "add", serviceAddress+bridgeBits, "dev", "out"))
		for _, s := range c.Servers() {
			c.filterInput(s, "ip daddr 10.77.0.201 drop")
		}
		volume, to := c.attachMirrored()
		c.createMirrored("filtered", "nfs")
		awaitStatus(serviceAddress+": belongs to another machine", true)
		awaitStatus("10.77.0.201: other nodes reach this node, but not this address", true)
		if out, err := runProgram(c.ctx, "ip", "-n", volume.activeServer().Name, "address"); err != nil || strings.Contains(out, serviceAddress) {
			c.t.Errorf("the node has taken the address: %s, %v", out, err)
		}
		c.mustSucceed(execCommand("ip", "-n", clientName, "address", "delete", serviceAddress+bridgeBits, "dev", "out"))
		for _, s := range c.Servers() {
			c.runNft(s, "delete table inet test")
		}
		awaitStatus("address_failing", false)
		c.mustSucceed(c.openWithQEMU(to).WriteBlock(c.ctx, 0))
	})
}

func TestLapsedServiceAddressIsReported(t *testing.T) {
	t.Parallel()
	withQEMUAndVolumeShares(t, func(c *volumeShareCluster) {
		for _, s := range c.Servers() { // A node needs no program for its addresses.
			c.mustSucceed(os.MkdirAll(s.ToolDir(), 0o755))
			c.mustSucceed(os.WriteFile(filepath.Join(s.ToolDir(), "ip"), []byte("#!/bin/sh\nexit 1\n"), 0o755))
		}
		volume, to := c.attachMirrored()
		host := c.openWithQEMU(to)
		c.mustSucceed(host.WriteBlock(c.ctx, 0))
		c.mustSucceed(execCommand("ip", "-n", volume.activeServer().Name, "address", "flush", "to", serviceAddress))
		for _, want := range []bool{true, false} {
			c.waitUntil(2*time.Minute, "the condition", func(context.Context) (bool, error) {
				out := c.runCLI("status", "-o", "json").stdout
				return out != "" && strings.Contains(out, serviceAddress+" has lapsed") == want, nil
			})
			c.mustSucceed(host.WriteBlock(c.ctx, 1))
		}
	})
}

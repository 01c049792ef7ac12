package systemtest

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/chaos/local"
	"github.com/cairn-storage/cairn/internal/nvme/initiator"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// nvmeHost is a host of the volume db, with the paths that its attachment had.
type nvmeHost struct {
	*cluster
	paths *initiator.Host
}

func (c *cluster) connectNVMe(attachment *cairnv1.Attachment) nvmeHost {
	c.t.Helper()
	data := attachment.GetConnection().GetData()
	config := initiator.Config{Host: data.GetHostNqn(), Subsystem: data.GetTargetNqn()}
	if data.GetDhchapSecret() != "" {
		var failures [2]error
		config.Keys.HostKey, failures[0] = cairn.ParseDHCHAPKey(data.GetDhchapSecret())
		config.Keys.ControllerKey, failures[1] = cairn.ParseDHCHAPKey(data.GetDhchapCtrlSecret())
		c.mustSucceed(errors.Join(failures[:]...))
	}
	h := nvmeHost{c, initiator.NewHost(config, data.GetTargetPortals())}
	c.t.Cleanup(h.paths.Close)
	return h
}

func (c *cluster) attachNVMe(host string, flags ...string) nvmeHost {
	c.t.Helper()
	var attachment cairnv1.Attachment
	c.mustRun(&attachment, append([]string{"volume", "attach", "db", "--host", host, "--initiator", "nqn.2027-01.test:" + host}, flags...)...)
	return c.connectNVMe(&attachment)
}

// connectAll connects the paths that are missing, which Linux does by itself.
func (h nvmeHost) connectAll() {
	h.t.Helper()
	h.waitUntil(syncTimeout, "all paths are connected", func(ctx context.Context) (bool, error) {
		err := h.paths.CheckPaths(ctx)
		return err == nil, err
	})
}

// write fills the block with that number with it, without a flush.
func (h nvmeHost) write(block byte) error {
	ctx, cancel := context.WithTimeout(h.t.Context(), syncTimeout)
	defer cancel()
	return h.paths.Do(ctx, func(c *initiator.Controller) error {
		return c.Write(ctx, bytes.Repeat([]byte{block}, 4096), int64(block)*4096, false)
	})
}

// expectBlocks checks the blocks up to last.
func (h nvmeHost) expectBlocks(last byte) {
	h.t.Helper()
	ctx, cancel := context.WithTimeout(h.t.Context(), syncTimeout)
	defer cancel()
	got := make([]byte, (int(last)+1)*4096)
	h.mustSucceed(h.paths.Do(ctx, func(c *initiator.Controller) error { return c.Read(ctx, got, 0) }))
	for i, b := range got {
		if int(b) != i/4096 {
			h.t.Fatalf("block %d has %d", i/4096, b)
		}
	}
}

func (c *cluster) primaryOf(volume string) string {
	c.t.Helper()
	var share cairnv1.Share
	c.mustRun(&share, "volume", "show", volume)
	return share.GetReplicas()[0].GetNode()
}

// TestNVMeHostFollowsVolume uses a host that never adds a path by itself.
func TestNVMeHostFollowsVolume(t *testing.T) {
	t.Parallel()
	c := newClusterWithConfig(t, local.Config{Executable: binary, ServesNVMe: true})
	c.mustSucceed(c.Start(t.Context(), 3))
	c.mustRun(nil, "volume", "create", "db", "--size", "16MiB", "--type", "mirrored", "--proto", "nvme")
	host := c.attachNVMe("web1")
	host.connectAll()
	c.mustSucceed(host.write(1))
	c.mustRun(nil, "volume", "promote", "db", "--yes")
	c.mustSucceed(host.write(2))
	old := c.Server(c.primaryOf("db"))
	c.mustSucceed(errors.Join(old.Kill(), host.write(3), c.Revive(t.Context(), old)))
	host.connectAll()
	c.awaitOutput("status", "is healthy")

	added, err := c.Join(t.Context())
	c.mustSucceed(err)
	c.awaitOutput("volume attachments db -o json", added.Host+":4420")
	c.expectOutput("volume move db --to "+added.Name, 5, "host web1 has no path to node "+added.Name)
	c.mustRun(nil, "replica", "add", "volume/db")
	c.awaitOutput("status", "host web1 has no path to node "+added.Name)
	host.paths.Close()
	host = c.attachNVMe("web1")
	host.connectAll()
	c.awaitOutput("status", "is healthy")
	c.mustRun(nil, "volume", "promote", "db", "--to", added.Name, "--yes")
	c.mustSucceed(host.write(4))

	// The primary is not the leader, so the takeover is a command from one node to another.
	api, err := c.API(c.Servers()...)
	c.mustSucceed(err)
	_, err = api.Volumes().AttachVolume(t.Context(), &cairnv1.AttachVolumeRequest{Volume: "db", Host: "web2", Initiator: "nqn.2027-01.test:web2", Incoming: true})
	c.mustSucceed(err)
	listed, err := api.Volumes().ListAttachments(t.Context(), &cairnv1.ListAttachmentsRequest{Volume: "db"})
	c.mustSucceed(err)
	incoming := c.connectNVMe(listed.GetAttachments()[1])
	incoming.expectBlocks(4)
	c.mustSucceed(errors.Join(host.write(5), incoming.write(6)))
	if err := host.write(7); err == nil || errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("write of the replaced host: %v, want a rejection", err)
	}
	incoming.expectBlocks(6)
}

// TestNVMeHostThatOmitsPaths connects only one mirror, as if a firewall blocked the other nodes.
func TestNVMeHostThatOmitsPaths(t *testing.T) {
	t.Parallel()
	c := newClusterWithConfig(t, local.Config{Executable: binary, ServesNVMe: true})
	c.mustSucceed(c.Start(t.Context(), 3))
	c.mustRun(nil, "volume", "create", "db", "--size", "16MiB", "--type", "mirrored", "--proto", "nvme")
	var attachment cairnv1.Attachment
	c.mustRun(&attachment, "volume", "attach", "db", "--host", "web1", "--initiator", "nqn.2027-01.test:web1")
	first, data := c.primaryOf("db"), attachment.GetConnection().GetData()
	portals := data.GetTargetPortals()
	data.TargetPortals = portals[1:2]
	host := c.connectNVMe(&attachment)
	host.connectAll()
	c.waitUntil(3*time.Minute, "the mirror takes over", func(context.Context) (bool, error) { return c.primaryOf("db") != first, nil })
	c.mustSucceed(host.write(1))
	c.awaitOutput("status", "host web1 has no path to node "+first)
	c.expectOutput("volume promote db --yes --to "+first, 5, "host web1 has no path to the node")

	host.paths.Close()
	data.TargetPortals = portals
	c.connectNVMe(&attachment).connectAll()
	c.awaitOutput("status", "is healthy")
}

func TestNVMeHostWithoutKeysNeedsPermission(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	c.mustRun(nil, "protocol", "enable", "nvme", fmt.Sprint("listen=0.0.0.0:", freePort(t)))
	c.mustRun(nil, "volume", "create", "db", "--size", "16MiB", "--proto", "nvme")
	c.expectOutput("volume attach db --host web1 --initiator nqn.a --address 127.0.0.1", 5, "protocol nvme with plain=true")
	c.mustRun(nil, "protocol", "enable", "nvme", "plain=true")
	host := c.attachNVMe("web1", "--address", "127.0.0.0/8")
	c.mustSucceed(host.write(1))
	c.mustRun(nil, "protocol", "enable", "nvme", "plain=false")
	if host.paths.Close(); !errors.Is(host.write(2), cairn.ErrDenied) {
		t.Error("the host is still admitted without keys")
	}
}

package systemtest

import (
	"context"
	"errors"
	"fmt"
	"os/exec"
	"strings"
	"testing"
	"time"

	wires "github.com/cairn-storage/cairn/chaos/network"
	"github.com/cairn-storage/cairn/chaos/nfs"
	"github.com/cairn-storage/cairn/internal/testkit/busyclient"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

const volumeAddress = "10.77.0.201" // service address of the volume; the share uses serviceAddress

// retryTimeout is how long the NFS client keeps retrying one operation.
const retryTimeout = time.Minute

// TestClientsKeepServiceAddressDuringMove moves an NFS share and an iSCSI volume to another node
// and back while clients that know only the service address keep writing. Like kernel clients, they
// retry requests that get no response. No request may fail, and no acknowledged write may be lost.
func TestClientsKeepServiceAddressDuringMove(t *testing.T) {
	t.Parallel()
	for _, program := range []string{"mkfs.btrfs", "ganesha.nfsd", "tgtd", "qemu-io"} {
		if _, err := exec.LookPath(program); err != nil {
			t.Skipf("needs %s: apt-get install btrfs-progs nfs-ganesha nfs-ganesha-vfs tgt qemu-utils qemu-block-extra", program)
		}
	}
	withCustomNetwork(t, func(t *testing.T) (*wires.Network, error) { return createBridge(t, 2) }, func(t *testing.T, n *networkCluster) {
		n.startServersWithGanesha(2, "[iscsi]\nserver = \"tgt\"\n\n")
		for name, format := range map[string]string{"files": "files", "disks": "block"} {
			n.mustRun(nil, "type", "create", name, "--format", format, "--spec", "replication_type=dr", "--spec", "failover=auto")
		}
		n.mustRun(nil, "share", "create", "docs", "--type", "files", "--size", "64MiB", "--proto", "nfs", "--service-address", serviceAddress+bridgeBits)
		n.mustRun(nil, "access", "allow", "docs", "ip", wires.Gate, "rw")
		n.mustRun(nil, "volume", "create", "db", "--type", "disks", "--size", "64MiB", "--proto", "iscsi", "--service-address", volumeAddress+bridgeBits)
		files, disk := n.mountNFS("docs"), n.attachISCSI("db")
		written, flushed := n.startBackgroundClient(files.writeFile), n.startBackgroundClient(disk.WriteBlock)
		n.moveToOtherNodeAndBack("share", "docs", written)
		n.moveToOtherNodeAndBack("volume", "db", flushed)
		for i := range written.stopAndWait() {
			n.mustSucceed(files.verifyFile(t.Context(), i))
		}
		n.mustSucceed(disk.VerifyBlocks(flushed.stopAndWait()))
	})
}

// moveToOtherNodeAndBack moves a share or volume to the other node and back, and checks that the
// client makes progress after each move.
func (n *networkCluster) moveToOtherNodeAndBack(kind, name string, client *backgroundClient) {
	n.t.Helper()
	target := &replicatedShare{n.cluster, kind + "/" + name, ""}
	for range 2 {
		client.awaitProgress()
		to := map[string]string{"n1": "n2", "n2": "n1"}[target.activeServer().Name]
		n.mustRun(nil, kind, "move", name, "--to", to+"/data")
		if at := target.activeServer().Name; at != to {
			n.t.Errorf("%s is on node %s after the move, want %s", target.name, at, to)
		}
	}
	client.awaitProgress()
}

// nfsMount is an NFS client that retries unanswered requests, like a mount with the "hard" option.
type nfsMount struct{ client *nfs.Client }

func (n *networkCluster) mountNFS(share string) *nfsMount {
	n.t.Helper()
	var created cairnv1.Share
	n.mustRun(&created, "share", "show", share)
	at := created.GetLocations()[0].GetUrl()
	path, ok := strings.CutPrefix(at, serviceAddress+":")
	if !ok {
		n.t.Fatalf("share location = %s, want the service address", at)
	}
	client := nfs.New(nfs.Config{Address: serviceAddress + ":2049", Path: path, Name: "mounted", Timeout: attemptTimeout})
	n.t.Cleanup(client.Close)
	return &nfsMount{client}
}

// retryUntilResponse calls the do function repeatedly until the server responds or retryTimeout
// expires.
func (m *nfsMount) retryUntilResponse(ctx context.Context, do func(ctx context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, retryTimeout)
	defer cancel()
	for {
		err := do(ctx)
		if err == nil || errors.Is(err, nfs.ErrAnswer) {
			return err
		}
		select {
		case <-ctx.Done():
			return err
		case <-time.After(20 * time.Millisecond): // Avoid a busy loop while connections are refused.
		}
	}
}

func (m *nfsMount) writeFile(ctx context.Context, i int) error {
	return m.retryUntilResponse(ctx, func(ctx context.Context) error {
		return m.client.Put(ctx, fmt.Sprint("file-", i), []byte(recordContent(i)))
	})
}

func (m *nfsMount) verifyFile(ctx context.Context, i int) error {
	return m.retryUntilResponse(ctx, func(ctx context.Context) error {
		got, err := m.client.Get(ctx, fmt.Sprint("file-", i))
		if err == nil && string(got) != recordContent(i) {
			err = fmt.Errorf("file %d is %q: %w", i, got, nfs.ErrAnswer)
		}
		return err
	})
}

func (n *networkCluster) attachISCSI(volume string) *busyclient.Disk {
	n.t.Helper()
	const initiator = "iqn.2020-01.org.example:web1"
	var attachment cairnv1.Attachment
	n.mustRun(&attachment, "volume", "attach", volume, "--host", "web1", "--initiator", initiator)
	to := attachment.GetConnection().GetData()
	if !strings.HasPrefix(to.GetTargetPortal(), volumeAddress+":") {
		n.t.Fatalf("target portal = %s, want the service address", to.GetTargetPortal())
	}
	disk, err := busyclient.OpenISCSI(n.t.Context(), to, initiator)
	n.mustSucceed(err)
	return disk
}

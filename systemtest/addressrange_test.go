package systemtest

import (
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/chaos/local"
	"github.com/cairn-storage/cairn/internal/testkit/busyclient"
	"github.com/cairn-storage/cairn/rpc/client"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// An operator declares a range of one address. A member's QEMU then survives the loss of the primary.
func TestQEMUFollowsAssignedAddress(t *testing.T) {
	t.Parallel()
	if _, err := exec.LookPath("qemu-io"); err != nil {
		t.Skip("needs qemu-io: apt-get install qemu-utils")
	}
	withNetworkOf(t, local.Config{Executable: binary, NBDHost: "0.0.0.0"}, 5*time.Minute, bridgeOfThree, func(t *testing.T, n *networkCluster) {
		n.mustSucceed(n.Start(t.Context(), 3))
		n.mustRun(nil, "address-range", "add", "lan", volumeAddress+"-"+volumeAddress+bridgeBits)
		file := filepath.Join(t.TempDir(), "ann.toml")
		n.mustRun(nil, "user", "create", "ann", "--role", "member", "--project", "default", "--out", file)
		config, err := client.LoadConfig(file)
		n.mustSucceed(err)
		member, err := client.Dial(config)
		n.mustSucceed(err)
		defer member.Close()
		attach := func(name string) *cairnv1.AttachVolumeResponse {
			n.mustRun(nil, "volume", "create", name, "--type", cairn.MirroredType, "--size", "64MiB")
			attached, err := member.Volumes().AttachVolume(t.Context(), &cairnv1.AttachVolumeRequest{Volume: name, Host: "web1"})
			n.mustSucceed(err)
			_, err = member.WaitTask(t.Context(), attached.GetTask(), nil)
			n.mustSucceed(err)
			return attached
		}
		first := attach("db")
		if got := first.GetServiceAddress(); got != volumeAddress+bridgeBits {
			t.Fatalf("service address = %q, want that of the range", got)
		}
		if portal := first.GetAttachment().GetConnection().GetData().GetTargetPortal(); portal != "" && !strings.HasPrefix(portal, volumeAddress) {
			t.Errorf("the response sends the host to %s, where it cannot follow a failover", portal)
		}
		if notes := fmt.Sprint(attach("logs").GetNotes()); !strings.Contains(notes, "address-range/lan has no free address") {
			t.Errorf("notes = %s, want that the range is exhausted", notes)
		}
		n.runCLI("address-range", "remove", "lan").expectFailure(t, exitConflict, "volume/db")

		listed, err := member.Volumes().ListAttachments(t.Context(), &cairnv1.ListAttachmentsRequest{Volume: "db"})
		n.mustSucceed(err)
		disk, volume := n.openWithQEMU(listed.GetAttachments()[0].GetConnection().GetData()), &replicatedShare{n.cluster, "volume/db", ""}
		volume.awaitReplicasInSync(3)
		flushed := n.startBackgroundClient(disk.WriteBlock)
		flushed.awaitProgress()
		n.mustSucceed(volume.activeServer().Kill())
		flushed.awaitProgress()
		n.mustSucceed(disk.VerifyBlocks(flushed.stopAndWait()))
	})
}

func (n *networkCluster) openWithQEMU(to *cairnv1.ConnectionData) *busyclient.Disk {
	n.t.Helper()
	ca, err := n.CA()
	n.mustSucceed(err)
	disk, err := busyclient.OpenNBD(n.t.Context(), to, ca, n.t.TempDir())
	n.mustSucceed(err)
	return disk
}

func TestNodeOnSingleAddressReportsItsOwn(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 2)
	c.mustRun(nil, "address-range", "add", "lan", "192.0.2.100-192.0.2.199/24")
	c.mustRun(nil, "volume", "create", "db", "--type", cairn.MirroredType, "--size", "16MiB", "--replicas", "2")
	c.mustRun(nil, "volume", "attach", "db", "--host", "web1")
	c.awaitStatusOutput("default", "it has no service address")
	c.runCLI("share", "set-address", "volume/db", "auto").expectFailure(t, exitPrecondition, "nbd.listen")
	c.mustRun(nil, "share", "set-address", "volume/db", "192.0.2.9/24")
	var attachment cairnv1.Attachment
	c.mustRun(&attachment, "volume", "attach", "db", "--host", "web1")
	if portals := attachment.GetConnection().GetData().GetTargetPortals(); len(portals) != 1 || strings.HasPrefix(portals[0], "192.0.2.") {
		t.Errorf("portals = %v, want only the address on which the node listens", portals)
	}
}

package systemtest

import (
	"cmp"
	"errors"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/chaos/local"
	wires "github.com/cairn-storage/cairn/chaos/network"
	"github.com/cairn-storage/cairn/internal/testkit/smbtorture"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// TestTortureMirroredShare compares mirrored shares with those of a plain Samba.
func TestTortureMirroredShare(t *testing.T) {
	if os.Getenv("CAIRN_SMBTORTURE") == "" {
		t.Skip("takes minutes: make smbtorture-mirrored")
	}
	withNamespacesFor(t, syscall.CLONE_NEWNS|syscall.CLONE_NEWNET, 9*time.Minute, func(t *testing.T) {
		_, err := createBridge(t, 3)
		program, wrapErr := wires.Wrap(binary, t.TempDir(), "cairn-in-network")
		if err = errors.Join(err, wrapErr); err != nil {
			t.Fatal(err)
		}
		// The suites run concurrently, and starve the servers for longer than the default lease.
		c := &smbCluster{newClusterWithConfig(t, local.Config{Executable: program, Base: netip.MustParseAddr(wires.Base), Patience: 8, ExtraConfig: "[smb]\n"})}
		c.mustSucceed(c.Start(t.Context(), 3))
		c.mustRun(nil, "address-range", "add", "lan", serviceAddress+"-10.77.0.250"+bridgeBits)
		server := &smbtorture.Server{}
		server.CreateShare = func(name string) string {
			var created cairnv1.Share
			c.mustRun(&created, "share", "create", name, "--size", "300MiB", "--type", cairn.MirroredShareType, "--proto", "smb")
			if strings.Contains(name, smbtorture.AppleSuite) {
				c.mustRun(nil, "share", "set", name, cairn.KeyLargeForks+"=true")
			}
			server.Password = cmp.Or(server.Password, c.grantUserAccess(name, "default", smbtorture.User, "rw").GetPassword())
			share := &replicatedShare{c.cluster, name, ""}
			share.awaitReplicasInSync(3)
			server.StateDir = filepath.Join(share.activeServer().DataDir(), "samba")
			return created.GetLocations()[0].GetUrl()
		}
		smbtorture.Compare(t, server, uint16(freePort(t)))
	})
}

package systemtest

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/internal/testkit/csitest"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// TestLockedSnapshotSurvivesAdministrator overwrites a share, deletes all that an administrator can,
// and gets the file back from a snapshot of a locking schedule.
func TestLockedSnapshotSurvivesAdministrator(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	docs := c.createShare("docs", "1GiB")
	c.putFile(docs, "file", []byte("good"))
	c.mustRun(nil, "schedule", "set", "docs", "1w", "--keep", "1", "--lock", "7d")
	api, err := c.API()
	c.mustSucceed(err)
	var safe *cairnv1.Snapshot
	c.waitUntil(time.Minute, "the scheduled snapshot", func(ctx context.Context) (bool, error) {
		list, err := api.Snapshots().ListSnapshots(ctx, &cairnv1.ListSnapshotsRequest{Share: "docs"})
		if len(list.GetSnapshots()) > 0 {
			safe = list.GetSnapshots()[0]
		}
		return safe.GetStatus() == "available", err
	})
	exported := c.mustRunForOutput("export")
	if !strings.Contains(exported, "lock: 7d") {
		t.Fatalf("the export lacks the lock:\n%s", exported)
	}

	c.putFile(docs, "file", []byte("encrypted by an attacker"))
	c.mustRun(nil, "snapshot", "create", "docs", "bad")
	c.mustRun(nil, "schedule", "delete", "docs")
	c.mustRun(nil, "snapshot", "max-lock", "1s")
	c.mustRun(nil, "snapshot", "prune", "docs", "--keep", "1", "--yes")
	c.runCLI("snapshot", "lock", safe.GetId(), "--for", "1s").expectFailure(t, exitPrecondition, "cannot be shortened")
	c.runCLI("snapshot", "delete", safe.GetId()).expectFailure(t, exitPrecondition, "is locked until")
	c.runCLI("share", "delete", "docs", "--snapshots", "--now", "--yes").expectFailure(t, exitPrecondition, "is locked until")
	c.runCLI("node", "token", "create").expectFailure(t, exitPrecondition, "root on a node")
	c.mustRunForOutput("apply", "-f", c.writeManifest("project: default\nshares: []\n"), "--prune", "--snapshots", "--yes")
	c.runCLI("share", "show", "docs").expectFailure(t, exitNotFound)
	c.runCLI("share", "delete", "docs", "--now", "--yes").expectFailure(t, exitPrecondition, "is locked until")

	c.mustRun(nil, "share", "restore", "docs")
	c.mustRun(nil, "share", "revert", "docs", safe.GetName(), "--yes")
	if got := c.getFile(docs, "file"); string(got) != "good" {
		t.Errorf("the share reads %q, want good", got)
	}
	c.mustRun(nil, "node", "token", "create", "--node-config", c.activeServer(docs).File)
	c.mustRun(nil, "snapshot", "max-lock", "30d")
	c.mustRunForOutput("apply", "-f", c.writeManifest(exported))
	if list := c.mustRunForOutput("schedule", "list", "docs"); !strings.Contains(list, "7d") {
		t.Errorf("the applied schedule lacks the lock:\n%s", list)
	}
}

// TestAdministratorCannotTakeKeysOfLockedSnapshot tries each command that concerns the keys, and then
// reads the locked snapshot of an encrypted volume after a restart.
func TestAdministratorCannotTakeKeysOfLockedSnapshot(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	server := c.Servers()[0]
	c.createEncryptedType("secret", cairn.FormatBlock)
	c.mustRun(nil, "volume", "create", "db", "--size", "8MiB", "--type", "secret")
	image := c.plant("db", "good")
	c.mustRun(nil, "snapshot", "create", "volume/db", "safe", "--lock", "7d")
	c.plant("db", "encrypted by an attacker")

	config, err := os.ReadFile(server.File)
	c.mustSucceed(err)
	c.mustSucceed(os.WriteFile(server.File, fmt.Appendf(nil, "unlock_command = 'echo %s'\n%s", rand.Text(), config), 0o600))
	passphrase := filepath.Join(t.TempDir(), "passphrase")
	c.mustSucceed(os.WriteFile(passphrase, []byte(rand.Text()), 0o600))
	// After the first command, root must unlock the data directory for the node's certificate.
	for _, args := range [][]string{
		{"cluster", "lock", "--passphrase-file", passphrase},
		{"cluster", "recovery-passphrase", "change", "--passphrase-file", passphrase},
		{"node", "token", "create"},
	} {
		c.runCLI(args...).expectFailure(t, exitPrecondition, "root on a node")
		c.mustRun(nil, append(args, "--node-config", server.File)...)
	}

	c.mustRun(nil, "volume", "create", "clone", "--from-snapshot", "db/safe")
	c.mustRun(nil, "volume", "delete", "clone", "--now", "--yes")
	c.mustRun(nil, "volume", "delete", "db", "--snapshots", "--yes")
	c.mustRun(nil, "cluster", "rotate-key")
	c.mustRun(nil, "node", "rebind", server.Name)
	c.mustSucceed(errors.Join(server.Kill(), server.Start(), c.AwaitUp(t.Context(), server)))

	c.mustRun(nil, "volume", "restore", "db")
	c.mustRun(nil, "volume", "revert", "db", "safe", "--yes")
	c.expectImage("db", image)
}

// TestDeletedShareIsPurgedWhenItsLockEnds has a type without a recycle bin, so that only the lock
// retains the share.
func TestDeletedShareIsPurgedWhenItsLockEnds(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	c.mustRun(nil, "type", "create", "brief", "--spec", "recycle_bin=off", "--spec", "snapshot_support=true")
	c.mustRun(nil, "share", "create", "docs", "--size", "1GiB", "--type", "brief")
	c.mustRun(nil, "snapshot", "create", "docs", "s", "--lock", "5s")
	c.mustRun(nil, "share", "delete", "docs", "--snapshots", "--yes")
	c.mustSucceed(c.AwaitEmptyPools(t.Context()))
}

func TestCSIKeepsLockedSnapshot(t *testing.T) {
	t.Parallel()
	s := startCluster(t, 1).startCSI()
	volume, restore := s.Create(newClaim("db", "block", 4)), newClaim("restored", "block", 4)
	restore.Snapshot = s.Snapshot(volume, "safe")
	s.mustRun(nil, "snapshot", "lock", restore.Snapshot, "--for", "7d")
	s.Delete(volume)
	_, err := s.DeleteSnapshot(t.Context(), &csi.DeleteSnapshotRequest{SnapshotId: restore.Snapshot})
	csitest.ExpectError(t, err, codes.FailedPrecondition, "is locked until")
	s.Create(restore)
}

//go:build lab

package lab_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn/chaos/local"
)

// TestLabISCSIFailover mounts a volume through its service address and keeps writing during a
// promotion from a node with tgt to a node with the kernel's target. It then kills the new active
// server, whose kernel keeps serving. The standby has only the data of the last sync point, so the
// host must not reach the volume there until it attaches the volume again.
func TestLabISCSIFailover(t *testing.T) {
	s := newISCSIHost(t)
	device := s.attachVolume()
	runCommand(t, "mkfs.ext4", "-q", device)
	runCommand(t, "mount", device, s.dir)
	first := s.activeServer()
	s.files.writeFilesDuring("a promotion", func() error {
		return local.Await(t.Context(), "a promotion", func(ctx context.Context) (bool, error) {
			_, err := s.cluster.Run(ctx, "share", "promote", "volume/db", "--to", "n2", "--yes", "--timeout", "5m")
			// Retry a cancelled promotion, which a busy machine can cause.
			if err != nil && !strings.Contains(err.Error(), "was cancelled") {
				err = local.Fatal(err)
			}
			return err == nil, err
		})
	})
	active := s.activeServer()
	if active == first {
		t.Fatalf("the volume is still at %s", active.Name)
	}
	s.files.remountAndVerify(device)
	s.waitForStandbySyncAfter(time.Now())

	s.setRecoveryTimeout(5)
	mustSucceed(t, active.Kill())
	s.waitForFailover(active)
	s.logPhase("another node is active")
	if err := <-writeFileAsync(t, s.dir, "lost", "text"); err == nil {
		t.Error("a write was acknowledged after the failover")
	}
	mustSucceed(t, local.Await(t.Context(), "a rejection while the old disk is mounted", func(ctx context.Context) (bool, error) {
		_, err := s.cluster.Run(ctx, "volume", "attach", "db", "--here", "--timeout", "5m")
		switch {
		case err == nil:
			return false, local.Fatal(errors.New("the volume is attached"))
		case strings.Contains(err.Error(), "unmount it first"):
			return true, nil
		}
		// Retry until the volume's attachment to the old node has expired.
		return false, err
	}))
	runCommand(t, "umount", s.dir)
	device = s.attachVolume()
	s.files.remountAndVerify(device)
	s.files.writeFilesDuring("the return of the old node", func() error { return s.cluster.Revive(t.Context(), active) })
	s.files.remountAndVerify(device)
	runCommand(t, "umount", s.dir)
	s.runCLI("volume", "detach", "db", "--here")
	// Delete the volume, or the kernel's iSCSI target would keep the node's network namespace
	// alive. Pass --snapshots, because the old node may have kept snapshots of its diverged data.
	s.runCLI("volume", "delete", "db", "--snapshots", "--yes")
}

// iscsiHost is a test fixture in which the lab VM uses an iSCSI volume with automatic failover. One
// node serves the volume with the tgt daemon, and another with the kernel's target. The third node
// only votes.
type iscsiHost struct {
	*lan
	dir   string // mount point of the volume
	files *fileWriter
}

func newISCSIHost(t *testing.T) *iscsiHost {
	s := &iscsiHost{lan: newLAN(t, "volume/db"), dir: t.TempDir()}
	s.files = &fileWriter{T: t, dir: s.dir}
	startInitiator(t)
	s.createNetwork()
	s.startCluster(func(node string) string {
		return map[string]string{"n1": "[iscsi]\nserver = \"tgt\"\n", "n2": "[iscsi]\nserver = \"lio\"\n"}[node]
	})
	s.runCLI("type", "create", "safe", "--format", "block", "--spec", "replication_type=dr", "--spec", "failover=auto")
	s.runCLI("volume", "create", "db", "--size", "64MiB", "--type", "safe", "--zone", "zone-n1", "--service-address", serviceAddress+"/24")
	s.runCLI("replica", "add", "volume/db", "--zone", "zone-n2", "--timeout", "5m")
	s.logPhase("volume")
	return s
}

// attachVolume attaches the volume to the guest and returns its block device.
func (s *iscsiHost) attachVolume() (device string) {
	s.Helper()
	device = strings.TrimSpace(s.runCLI("volume", "attach", "db", "--here", "--timeout", "5m"))
	s.logPhase("attached as " + device)
	return device
}

// setRecoveryTimeout sets how long iSCSI requests wait for a new session, instead of forever.
func (s *iscsiHost) setRecoveryTimeout(seconds int) {
	s.Helper()
	sessions, err := filepath.Glob("/sys/class/iscsi_session/session*/recovery_tmo")
	mustSucceed(s.T, err)
	for _, file := range sessions {
		mustSucceed(s.T, os.WriteFile(file, []byte(fmt.Sprint(seconds)), 0))
	}
}

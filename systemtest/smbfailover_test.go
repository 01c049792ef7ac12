package systemtest

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/chaos/local"
	wires "github.com/cairn-storage/cairn/chaos/network"
	"github.com/cairn-storage/cairn/drivers/samba/smbtest"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// TestSMBFailover moves an SMB share among three servers while the client knows only the service
// address. The test promotes a standby, then kills the active replica's server, and then suspends
// it for longer than its lease. Once the new node serves the share, no client may reach the old
// node.
func TestSMBFailover(t *testing.T) {
	t.Parallel()
	if os.Geteuid() != 0 {
		t.Skip("creates network namespaces and runs SMB servers: run as root")
	}
	for _, program := range []string{"ip", "nft", "mkfs.btrfs", "btrfs", "smbd", "smbclient"} {
		if _, err := exec.LookPath(program); err != nil {
			t.Skipf("needs %s: apt-get install btrfs-progs iproute2 nftables samba samba-vfs-modules libnss-wrapper smbclient", program)
		}
	}
	withCustomNetwork(t, func(t *testing.T) (*wires.Network, error) { return createBridge(t, 3) }, func(t *testing.T, n *networkCluster) {
		s := startSMBFailoverFixture(t, n)
		s.mustSucceed(s.client.Write(t.Context(), s.exportLocationAt(serviceAddress), "diary", nil))
		s.mustSucceed(s.client.RestrictToOwner(t.Context(), s.exportLocationAt(serviceAddress), "diary"))
		s.testPreviousVersions()
		s.testFailoverDrill()
		s.testPromotion()
		s.testFailover("kill -9", (*local.Server).Kill, (*local.Server).Start)
		s.testFailover("SIGSTOP", newSignalSender(syscall.SIGSTOP), newSignalSender(syscall.SIGCONT))
		_, err := s.client.Read(t.Context(), s.exportLocationAt(serviceAddress), "diary")
		s.mustSucceed(err)
		if _, err := s.other.Read(t.Context(), s.exportLocationAt(serviceAddress), "diary"); !errors.Is(err, cairn.ErrDenied) {
			t.Errorf("another user reads an owner-only file after the failovers: %v", err)
		}
	})
}

func newSignalSender(sig syscall.Signal) func(*local.Server) error {
	return func(s *local.Server) error { return s.Signal(sig) }
}

// smbFailoverFixture is an SMB share with automatic failover.
type smbFailoverFixture struct {
	*replicatedShare
	id      string
	client  *smbtest.Client // client of user alice, which connects through the service address
	other   *smbtest.Client // client of a second user, bob
	written int
}

func startSMBFailoverFixture(t *testing.T, n *networkCluster) *smbFailoverFixture {
	t.Helper()
	n.prepareServersOnBtrfs(3, "[smb]\n\n")
	n.mustSucceed(n.Start(t.Context(), 3))
	n.mustRun(nil, "type", "create", "safe", "--spec", "replication_type=dr", "--spec", "failover=auto", "--spec", "cairn:replication_interval=300ms",
		"--spec", "snapshot_support=true", "--spec", "mount_snapshot_support=true")
	var created cairnv1.Share
	n.mustRun(&created, "share", "create", "docs", "--size", "64MiB", "--proto", "smb", "--type", "safe", "--replicas", "2", "--service-address", serviceAddress+bridgeBits)
	shares := &smbCluster{n.cluster}
	s := &smbFailoverFixture{replicatedShare: &replicatedShare{n.cluster, "docs", ""}, id: created.GetId()}
	s.client, s.other = shares.clientFor(shares.grantUserAccess("docs", "default", "alice", "rw")), shares.clientFor(shares.grantUserAccess("docs", "default", "bob", "rw"))
	s.awaitReplicasInSync(2)
	return s
}

func (s *smbFailoverFixture) exportLocationAt(host string) cairn.ExportLocation {
	return cairn.ExportLocation{URL: "smb://" + host + "/" + s.id}
}

// expectReadableByName checks that a client of the share's name reaches the active replica.
func (s *smbFailoverFixture) expectReadableByName() {
	s.t.Helper()
	s.waitUntil(time.Minute, "a read by name", func(ctx context.Context) (bool, error) {
		ctx, cancel := context.WithTimeout(ctx, attemptTimeout)
		defer cancel()
		_, err := s.client.Read(ctx, cairn.ExportLocation{URL: "smb://" + serviceAddress + "/docs"}, fmt.Sprint("record-", s.written-1))
		return err == nil, err
	})
}

// writeRecords writes n more records through the service address, and retries each until it is
// acknowledged.
func (s *smbFailoverFixture) writeRecords(n int) {
	s.t.Helper()
	for range n {
		s.waitUntil(time.Minute, fmt.Sprint("a write of record ", s.written), func(ctx context.Context) (bool, error) {
			ctx, cancel := context.WithTimeout(ctx, attemptTimeout)
			defer cancel()
			err := s.client.Write(ctx, s.exportLocationAt(serviceAddress), fmt.Sprint("record-", s.written), []byte(recordContent(s.written)))
			return err == nil, err
		})
		s.written++
	}
}

// expectRecordsReadable reads the given number of records through the service address and checks
// their content.
func (s *smbFailoverFixture) expectRecordsReadable(records int) {
	s.t.Helper()
	for i := range records {
		s.waitUntil(time.Minute, fmt.Sprint("a read of record ", i), func(ctx context.Context) (bool, error) {
			ctx, cancel := context.WithTimeout(ctx, attemptTimeout)
			defer cancel()
			got, err := s.client.Read(ctx, s.exportLocationAt(serviceAddress), fmt.Sprint("record-", i))
			if err == nil && string(got) != recordContent(i) {
				err = local.Fatal(fmt.Errorf("unexpected content %q", got))
			}
			return err == nil, err
		})
	}
}

// testPreviousVersions checks that a client sees a snapshot as a previous version of a file until
// the snapshot is deleted.
func (s *smbFailoverFixture) testPreviousVersions() {
	s.t.Helper()
	s.writeRecords(1)
	s.mustRun(nil, "snapshot", "create", "docs", "before")
	seen := func(want bool) func(context.Context) (bool, error) {
		return func(ctx context.Context) (bool, error) {
			out, err := runProgram(ctx, "smbclient", "//"+serviceAddress+"/"+s.id, "-U", s.client.User+"%"+s.client.Password, "-c", "allinfo record-0")
			return strings.Contains(out, "@GMT-") == want, err
		}
	}
	s.waitUntil(time.Minute, "a previous version", seen(true))
	s.mustRun(nil, "snapshot", "delete", "docs", "before")
	s.waitUntil(time.Minute, "no previous version", seen(false))
}

// testFailoverDrill runs a failover drill and checks that the standby has all records.
func (s *smbFailoverFixture) testFailoverDrill() {
	s.t.Helper()
	s.writeRecords(2)
	s.awaitNoReplicationLag()
	var d cairnv1.DrillShareResponse
	s.mustRun(&d, "drill", "docs")
	if !d.GetIdentical() || d.GetFiles() < int64(s.written) {
		s.t.Errorf("a drill over SMB: %v", &d)
	}
}

// testPromotion promotes the standby while the share is in use, and checks that no acknowledged
// write is lost.
func (s *smbFailoverFixture) testPromotion() {
	s.writeRecords(5)
	old := s.activeServer()
	s.mustRun(nil, "share", "promote", "docs")
	if s.activeServer() == old {
		s.t.Errorf("the active replica is still on %s", old.Name)
	}
	s.writeRecords(1)
	s.expectRecordsReadable(s.written)
	s.awaitReplicasInSync(2)
}

// testFailover disables the active replica's server until another server takes over, and then
// restores it. The old server must acknowledge no write after the failover.
func (s *smbFailoverFixture) testFailover(what string, disable, restore func(*local.Server) error) {
	s.t.Helper()
	s.writeRecords(5)
	s.awaitNoReplicationLag()
	s.expectReadableByName()
	synced, old := s.written, s.activeServer()
	stale := s.startStaleSMBClient(old)
	startedAt := time.Now()
	s.mustSucceed(disable(old))
	s.awaitActiveReplicaMoved(old)
	s.writeRecords(1)
	failedOverAt := time.Now()
	s.t.Logf("%s of the active replica's server to the next write by the service address: %s", what, failedOverAt.Sub(startedAt).Round(time.Millisecond))
	s.expectRecordsReadable(synced)
	s.expectReadableByName()
	s.mustSucceed(restore(old))
	s.mustSucceed(s.AwaitUp(s.t.Context(), old))
	s.awaitReplicasInSync(2)
	if lastAcked := stale(); lastAcked.After(failedOverAt) {
		s.t.Errorf("%s acknowledged a write that began %s after another server had acknowledged one", old.Name, lastAcked.Sub(failedOverAt))
	}
	s.expectRecordsReadable(synced)
}

// startStaleSMBClient starts a client that keeps writing to one node and ignores errors. It returns
// after the first acknowledged write. The returned function stops the client and returns the start
// time of the last acknowledged write.
func (s *smbFailoverFixture) startStaleSMBClient(old *local.Server) (end func() time.Time) {
	s.t.Helper()
	ctx, stop := context.WithCancel(s.t.Context())
	client, acknowledged := &smbtest.Client{User: s.client.User, Password: s.client.Password}, make(chan struct{}, 1)
	var group sync.WaitGroup
	var lastAcked time.Time
	group.Go(func() {
		for i := 0; ctx.Err() == nil; i++ {
			startedAt := time.Now()
			attemptCtx, cancel := context.WithTimeout(ctx, time.Second)
			err := client.Write(attemptCtx, s.exportLocationAt(old.Host), fmt.Sprintf("split-%s-%d", old.Name, i), []byte("x"))
			cancel()
			if err == nil {
				lastAcked = startedAt
				select {
				case acknowledged <- struct{}{}:
				default:
				}
			}
			select {
			case <-ctx.Done():
			case <-time.After(20 * time.Millisecond): // Avoid a busy loop while connections are refused.
			}
		}
	})
	select {
	case <-acknowledged:
	case <-time.After(time.Minute):
		s.t.Fatalf("%s acknowledges no writes", old.Name)
	}
	return func() time.Time {
		stop()
		group.Wait()
		return lastAcked
	}
}

package replica

import (
	"context"
	"log/slog"
	"net/netip"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/dir"
	"github.com/cairn-storage/cairn/drivers/iscsi"
	"github.com/cairn-storage/cairn/fsm"
)

// fakeISCSIServer is an iSCSI server without real initiators.
type fakeISCSIServer struct {
	targets          map[string]int // Number of allowed hosts, by target name.
	openErr, shutErr error          // Errors for the next Open and Shut calls.
}

func (s *fakeISCSIServer) Open(_ context.Context, door iscsi.TargetConfig) error {
	if err := s.openErr; err != nil {
		s.openErr = nil
		return err
	}
	s.targets[door.Name] = len(door.Hosts)
	return nil
}

func (s *fakeISCSIServer) Shut(_ context.Context, name string) error {
	delete(s.targets, name) // Hosts are disconnected even if the call fails.
	err := s.shutErr
	s.shutErr = nil
	return err
}

// serveVolumeOverISCSI creates the volume "a" in the pool, and attaches a host.
func (f *fixture) serveVolumeOverISCSI(t *testing.T, pool drivers.Pool) *fakeISCSIServer {
	t.Helper()
	server := &fakeISCSIServer{targets: make(map[string]int)}
	exporter := iscsi.NewExporter(iscsi.Config{
		Server: server, Portals: []netip.AddrPort{netip.MustParseAddrPort("127.0.0.1:3260")}, Logger: slog.New(slog.DiscardHandler),
		Secrets: func(cairn.RuleID) string { return "secret" }, Guard: &Guard{Node: node1, Viewer: f.testState, LeaseValid: func() bool { return true }},
	})
	f.cfg.Exporters = map[cairn.Protocol]drivers.Exporter{cairn.ProtocolISCSI: exporter}
	f.cfg.Pools = map[cairn.PoolID]drivers.Pool{poolOne: pool}
	f.actor = New(f.cfg)
	f.mustApply(t, &fsm.RegisterPools{Node: node1, Pools: []cairn.Pool{{
		ID: poolOne, Node: node1, Name: "data", Driver: "dir", Total: 1 << 40, OverSubscriptionPercent: 100,
		Capabilities: drivers.CapabilitiesOf(f.pool), Protocols: []cairn.Protocol{cairn.ProtocolISCSI},
	}}})
	f.mustApply(t, &fsm.CreateType{Type: cairn.ShareType{Name: "disks", Format: cairn.FormatBlock, Replication: cairn.ReplicationNone, Failover: cairn.FailoverManual, Snapshots: true}})
	f.requestShare("a", func(c *fsm.CreateShare) {
		c.Share.Format, c.Share.Protocol, c.Share.Type = cairn.FormatBlock, cairn.ProtocolISCSI, "disks"
	})
	f.reconcileShareUntilStable("a")
	f.mustApply(t, &fsm.AllowAccess{Rule: cairn.AccessRule{
		ID: "rule-a", Share: "s-a", Kind: cairn.AccessHost, Who: "web1", Initiator: "iqn.2020-01.org.example:web1", Level: cairn.AccessRW,
		Secret: cairn.HashSecret([]byte{1}, "secret"),
	}})
	f.reconcileShareUntilStable("a")
	if len(server.targets) != 1 {
		t.Fatalf("served: %v", server.targets)
	}
	return server
}

// TestVolumeIsReexportedAfterFailedQuiesce covers a pool without atomic snapshots, for which a
// volume's iSCSI sessions are closed during a snapshot. If the server fails to readmit the hosts,
// the actor must notice in the same pass, not at the next reload of all exports.
func TestVolumeIsReexportedAfterFailedQuiesce(t *testing.T) {
	for name, fails := range map[string]func(*fakeISCSIServer){
		"reopening the target fails":     func(s *fakeISCSIServer) { s.openErr = cairn.ErrUnavailable },
		"closing the sessions times out": func(s *fakeISCSIServer) { s.shutErr = cairn.ErrTimeout },
	} {
		t.Run(name, func(t *testing.T) {
			f := newOfflineFixture(t)
			server := f.serveVolumeOverISCSI(t, f.pool)
			f.mustApply(t, newSnapshotCommand("a", "snap1"))
			fails(server)
			// Ignore the error: the snapshot may fail, but the volume must stay exported.
			_ = f.reconcileOnce("a")
			if len(server.targets) != 1 {
				t.Errorf("targets after the snapshot = %v, want one", server.targets)
			}
		})
	}
}

// roundingPool has extents of 4 MiB.
type roundingPool struct{ *dir.Pool }

func (roundingPool) RoundSize(_ context.Context, _ cairn.ReplicaID, size int64) (int64, error) {
	return (size + 4*mib - 1) / (4 * mib) * (4 * mib), nil
}

func TestISCSIVolumeGrowsOnlyByExtents(t *testing.T) {
	for name, c := range map[string]struct {
		growth, wantGrowth int64
		want               cairn.TaskState
	}{
		"an extent":           {4 * mib, 4 * mib, cairn.TaskSucceeded},
		"a part of an extent": {mib, 0, cairn.TaskFailed},
	} {
		t.Run(name, func(t *testing.T) {
			f := newOfflineFixture(t)
			f.serveVolumeOverISCSI(t, roundingPool{f.pool})
			size := f.shareRow("a").Size
			f.mustApply(t, &fsm.SetSize{ID: "s-a", Kind: cairn.TaskExtend, Size: size + c.growth, Task: "extend"})
			_ = f.reconcileOnce("a") // The task has the result.
			f.reconcileShareUntilStable("a")
			have := f.replicaRow("a").Have
			if task := f.View().Task("s-a"); task.State != c.want || have.Size != size+c.wantGrowth || !have.Fault.Healthy() {
				t.Errorf("task %+v, replica %+v; want %s and a growth of %d", task, have, c.want, c.wantGrowth)
			}
		})
	}
}

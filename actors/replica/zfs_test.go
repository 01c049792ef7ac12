package replica

import (
	"context"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/sim"
	"github.com/cairn-storage/cairn/drivers/tool"
	"github.com/cairn-storage/cairn/drivers/zfs"
	"github.com/cairn-storage/cairn/fsm"
)

// TestZFSReplicationKeepsPropertiesAndKeys replicates between encrypted and unencrypted pools.
// Every replica must have the properties of the share type and the encryption key of its own pool.
func TestZFSReplicationKeepsPropertiesAndKeys(t *testing.T) {
	machines := map[cairn.NodeID]*sim.ZFS{}
	run := func(node cairn.NodeID, key string, args ...string) string {
		t.Helper()
		out, err := machines[node].Run(context.Background(), tool.Cmd{Name: "zfs", Args: args, Stdin: []byte(key)})
		mustSucceed(t, err)
		return strings.TrimSpace(string(out.Stdout))
	}
	f := newFleetWithPools(t, 3, cairn.FailoverManual, drivers.CapabilitiesOf(&zfs.Pool{}), func(m *fleetNode) drivers.Pool {
		if machines[m.id] == nil {
			machine, err := sim.NewZFS(t.TempDir(), sim.Pool{Name: "tank", Size: 64 << 30})
			mustSucceed(t, err)
			machines[m.id] = machine
			if m.id != "node-2" {
				run(m.id, strings.Repeat(string(m.id[len(m.id)-1]), 32), "create", "-o", "encryption=on", "-o", "keyformat=raw", "tank/cairn")
			}
		}
		pool, err := zfs.Open(t.Context(), zfs.Config{
			Dataset: "tank/cairn", PoolID: cairn.MakePoolID(m.id, "data"), Runner: machines[m.id], Logger: slog.New(slog.DiscardHandler),
		})
		mustSucceed(t, err)
		t.Cleanup(func() { mustSucceed(t, pool.Close()) })
		return pool
	}, func(kind *cairn.ShareType) {
		kind.Specs = map[string]string{"zfs:compression": "lz4", "zfs:recordsize": "16K", "zfs:acltype": "posix"}
	})
	file := func(id cairn.ReplicaID) string {
		object, err := f.nodes[f.View().Replica(id).Node].pool.Stat(t.Context(), id)
		mustSucceed(t, err)
		return filepath.Join(object.Root, "file")
	}
	check := func(text string) {
		t.Helper()
		for id, root := range map[cairn.ReplicaID]string{"r1": "tank/cairn", "r2": "-", "r3": "tank/cairn"} {
			row := f.View().Replica(id)
			if row.Role == cairn.RoleStandby && row.State != cairn.ReplicaInSync {
				t.Errorf("%s is %s: %+v", id, row.State, row.Have.Fault)
				continue
			}
			got := run(row.Node, "", "get", "-Hp", "-o", "value", "compression,recordsize,acltype,encryptionroot", "tank/cairn/"+string(id))
			if want := "lz4\n16384\nposix\n" + root; got != want {
				t.Errorf("%s has %q; want %q", id, got, want)
			}
			if data, err := os.ReadFile(file(id)); err != nil || string(data) != text {
				t.Errorf("%s holds %q, %v; want %q", id, data, err, text)
			}
		}
	}
	write := func(text string) {
		t.Helper()
		mustSucceed(t, os.WriteFile(file(f.View().Share(fleetShare).Active), []byte(text), 0o600))
		f.advanceOneSyncInterval()
		check(text)
	}
	write("one")
	// A replica received by an older release lacks the properties. Its actor must set them on the
	// next pass.
	for _, property := range []string{"compression", "recordsize", "acltype", "cairn:tuning"} {
		run("node-2", "", "inherit", property, "tank/cairn/r2")
	}
	f.reconcileAllUntilStable()
	check("one")
	for _, next := range []cairn.ReplicaID{"r2", "r3", "r1"} {
		f.promoteReplica(next)
		write("written to " + string(next))
	}
}

func TestZFSCopiesKeepACLsAndAttributes(t *testing.T) {
	machines := map[cairn.NodeID]*sim.ZFS{}
	run := func(node cairn.NodeID, args ...string) string {
		out, err := machines[node].Run(t.Context(), tool.Cmd{Name: "zfs", Args: args})
		mustSucceed(t, err)
		return strings.Join(strings.Fields(string(out.Stdout)), " ")
	}
	inherited := map[cairn.NodeID]string{node1: "acltype=posix", "node-2": "xattr=off", "node-3": "xattr=sa"}
	f := newFleetWithPools(t, 3, cairn.FailoverManual, drivers.CapabilitiesOf(&zfs.Pool{}), func(m *fleetNode) drivers.Pool {
		machine, err := sim.NewZFS(t.TempDir(), sim.Pool{Name: "tank", Size: 64 << 30})
		mustSucceed(t, err)
		machines[m.id] = machine
		run(m.id, "set", inherited[m.id], "tank")
		pool, err := zfs.Open(t.Context(), zfs.Config{Dataset: "tank/cairn", PoolID: cairn.MakePoolID(m.id, "data"), Runner: machine, Logger: slog.New(slog.DiscardHandler)})
		mustSucceed(t, err)
		t.Cleanup(func() { mustSucceed(t, pool.Close()) })
		return pool
	})
	f.mustApply(t, &fsm.CreateSnapshot{Snapshot: cairn.Snapshot{ID: "p1", Share: fleetShare, Name: "p1"}})
	f.advanceOneSyncInterval()
	source := f.View().Share(fleetShare)
	f.mustApply(t, &fsm.CreateShare{
		Share:    cairn.Share{ID: "clone", Project: source.Project, Name: "clone", Format: source.Format, Protocol: source.Protocol, Type: source.Type, Size: source.Size, Source: "p1"},
		Replicas: []fsm.Placement{{ID: "c1", Pool: f.View().Replica("r2").Pool}},
	})
	f.reconcileAllUntilStable()
	for id, want := range map[cairn.ReplicaID]string{"r2": "posix on", "r3": "posix sa", "c1": "posix on"} {
		if got := run(f.View().Replica(id).Node, "get", "-Hp", "-o", "value", "acltype,xattr", "tank/cairn/"+string(id)); got != want {
			t.Errorf("acltype and xattr of %s = %q, want %q", id, got, want)
		}
	}

	// Release 0.3.0 left standbys like this. The share is idle, so no stream is sent.
	run("node-2", "inherit", "acltype", "tank/cairn/r2")
	run("node-2", "inherit", "xattr", "tank/cairn/r2")
	clear(f.nodes[node1].actor.sources["r1"].propertiesSentAt)
	f.advanceOneSyncInterval()
	if got := run("node-2", "get", "-Hp", "-o", "value", "acltype,xattr", "tank/cairn/r2"); got != "posix on" {
		t.Errorf("acltype and xattr of an old standby = %q, want them on", got)
	}
}

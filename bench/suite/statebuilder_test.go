package suite

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"math"
	"testing"
	"time"

	"github.com/google/uuid"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/dir"
	"github.com/cairn-storage/cairn/fsm"
)

// The numbers of nodes and zones in a generated state. The nodes are only records in that state and
// do not run.
const (
	stateNodes = 200
	stateZones = 4
)

// stateBuilder builds a large state by applying the commands that users and nodes would send.
type stateBuilder struct {
	b       *testing.B
	machine *fsm.Machine
	index   uint64
	pools   []cairn.PoolID
	shares  int
}

func newID[ID ~string]() ID { return ID(uuid.Must(uuid.NewV7()).String()) }

func newAdminMeta() fsm.Meta { return fsm.Meta{At: time.Now().UnixNano(), Actor: "user/admin"} }

func (s *stateBuilder) applyCommand(c fsm.Command) {
	s.index++
	if err := s.machine.Apply(s.index, fsm.Encode(newAdminMeta(), c)).Err; err != nil {
		s.b.Fatalf("%T: %v", c, err)
	}
}

func buildState(b *testing.B, shares int) *stateBuilder {
	s, hash := &stateBuilder{b: b, machine: fsm.New()}, make([]byte, sha256.Size)
	s.applyCommand(&fsm.InitCluster{
		Cluster: cairn.Cluster{ID: "bench", Name: "bench", CAFingerprint: hex.EncodeToString(hash)},
		Admin:   cairn.User{Name: "admin", Role: cairn.UserAdmin, Serial: "1", ExpiresAt: math.MaxInt64},
	})
	for i := range stateNodes {
		id, name, token := newID[cairn.NodeID](), fmt.Sprint("n", i), newID[cairn.TokenID]()
		s.applyCommand(&fsm.CreateJoinToken{Token: cairn.JoinToken{ID: token, Node: id, Name: name, SecretHash: hash, ExpiresAt: math.MaxInt64}})
		s.applyCommand(&fsm.ConsumeJoinToken{ID: token, SecretHash: hash, KeyHash: hash})
		s.applyCommand(&fsm.RegisterNode{Node: cairn.Node{
			ID: id, Name: name, Address: name + ".invalid:7450", HTTPAddress: name + ".invalid:7452", Zone: fmt.Sprint("zone-", i%stateZones), CommandVersion: fsm.CurrentVersion,
		}})
		s.pools = append(s.pools, cairn.MakePoolID(id, "data"))
		s.applyCommand(&fsm.RegisterPools{Node: id, Pools: []cairn.Pool{{
			ID: s.pools[i], Node: id, Name: "data", Driver: "zfs", Total: 1 << 50, OverSubscriptionPercent: 100,
			Protocols: []cairn.Protocol{cairn.ProtocolWebDAV}, Capabilities: drivers.CapabilitiesOf((*dir.Pool)(nil)),
		}}})
	}
	s.applyCommand(&fsm.CreateType{Type: cairn.ShareType{Name: "copies", Format: cairn.FormatFiles, Replication: cairn.ReplicationDR, Failover: cairn.FailoverAuto, Snapshots: true}})
	for s.shares < shares {
		s.addThousandShares()
	}
	return s
}

func shareName(n int) string { return fmt.Sprintf("share-%07d", n) }

// rowsPerShare counts the state rows of one share: the share, two replicas, an access rule, a
// snapshot and its two instances.
const rowsPerShare = 7

func (s *stateBuilder) addThousandShares() {
	ids := make([]cairn.ShareID, 1000)
	for i := range ids {
		ids[i] = newID[cairn.ShareID]()
		standby := s.shares + 1 + stateZones*(s.shares/stateNodes) // Place the standby in the next zone.
		s.applyCommand(&fsm.CreateShare{
			Share: cairn.Share{
				ID: ids[i], Project: cairn.DefaultProject, Name: shareName(s.shares), Format: cairn.FormatFiles, Protocol: cairn.ProtocolWebDAV, Type: "copies", Size: 1 << 30,
			},
			Replicas: []fsm.Placement{
				{ID: newID[cairn.ReplicaID](), Pool: s.pools[s.shares%stateNodes]}, {ID: newID[cairn.ReplicaID](), Pool: s.pools[standby%stateNodes]},
			},
		})
		s.shares++
	}
	s.reportUntilReplicasConverge(ids)
	for _, id := range ids {
		s.applyCommand(&fsm.AllowAccess{Rule: cairn.AccessRule{ID: newID[cairn.RuleID](), Share: id, Kind: cairn.AccessIP, Who: "192.0.2.0/24", Level: cairn.AccessRW}})
		s.applyCommand(&fsm.CreateSnapshot{Snapshot: cairn.Snapshot{ID: newID[cairn.SnapshotID](), Share: id, Name: "first"}})
	}
	s.reportUntilReplicasConverge(ids)
}

// reportUntilReplicasConverge applies replica status reports on behalf of the nodes, until every
// replica of the shares is in its desired state.
func (s *stateBuilder) reportUntilReplicasConverge(ids []cairn.ShareID) {
	for before := uint64(0); before != s.index; {
		before = s.index
		v := s.machine.View()
		for _, id := range ids {
			for r := range v.ReplicasOf(id) {
				if !r.Settled() {
					s.applyCommand(newReplicaReport(v, r))
					// Read the state again, because this report may have changed the share's other
					// replica.
					break
				}
			}
		}
	}
}

func newReplicaReport(v *fsm.View, r *cairn.Replica) *fsm.ReportReplica {
	c := &fsm.ReportReplica{Node: r.Node, Replica: r.ID, Generation: r.Generation, Epoch: r.Epoch}
	c.Have = cairn.ReplicaHave{Presence: cairn.Present, Size: r.Want.Size, InSync: r.Role == cairn.RoleStandby}
	if r.Role == cairn.RoleActive {
		c.Have.Locations = []cairn.ExportLocation{{URL: "https://" + v.Node(r.Node).HTTPAddress + "/shares/" + string(r.Share) + "/", Preferred: true}}
	}
	for i := range v.InstancesOn(r.ID) {
		c.Snapshots = append(c.Snapshots, fsm.SnapshotHave{Snapshot: i.Snapshot, Have: cairn.Present})
	}
	return c
}

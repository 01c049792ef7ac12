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

// stateNodes is how many nodes the rows of a large state name. None of them runs.
const (
	stateNodes = 200
	stateZones = 4
)

// state builds a large state with the commands that users and nodes would send.
type state struct {
	b       *testing.B
	machine *fsm.Machine
	index   uint64
	pools   []cairn.PoolID
	shares  int
}

func newID[ID ~string]() ID { return ID(uuid.Must(uuid.NewV7()).String()) }

func stamp() fsm.Meta { return fsm.Meta{At: time.Now().UnixNano(), Actor: "user/admin"} }

func (s *state) apply(c fsm.Command) {
	s.index++
	if err := s.machine.Apply(s.index, fsm.Encode(stamp(), c)).Err; err != nil {
		s.b.Fatalf("%T: %v", c, err)
	}
}

func newState(b *testing.B, shares int) *state {
	s, hash := &state{b: b, machine: fsm.New()}, make([]byte, sha256.Size)
	s.apply(&fsm.InitCluster{
		Cluster: cairn.Cluster{ID: "bench", Name: "bench", CAFingerprint: hex.EncodeToString(hash)},
		Admin:   cairn.User{Name: "admin", Role: cairn.UserAdmin, Serial: "1", ExpiresAt: math.MaxInt64},
	})
	for i := range stateNodes {
		id, name, token := newID[cairn.NodeID](), fmt.Sprint("n", i), newID[cairn.TokenID]()
		s.apply(&fsm.CreateJoinToken{Token: cairn.JoinToken{ID: token, Node: id, Name: name, SecretHash: hash, ExpiresAt: math.MaxInt64}})
		s.apply(&fsm.ConsumeJoinToken{ID: token, SecretHash: hash, KeyHash: hash})
		s.apply(&fsm.RegisterNode{Node: cairn.Node{
			ID: id, Name: name, Address: name + ".invalid:7450", HTTPAddress: name + ".invalid:7452", Zone: fmt.Sprint("zone-", i%stateZones), CommandVersion: fsm.CurrentVersion,
		}})
		s.pools = append(s.pools, cairn.MakePoolID(id, "data"))
		s.apply(&fsm.RegisterPools{Node: id, Pools: []cairn.Pool{{
			ID: s.pools[i], Node: id, Name: "data", Driver: "zfs", Total: 1 << 50, OverSubscriptionPercent: 100,
			Protocols: []cairn.Protocol{cairn.ProtocolWebDAV}, Capabilities: drivers.CapabilitiesOf((*dir.Pool)(nil)),
		}}})
	}
	s.apply(&fsm.CreateType{Type: cairn.ShareType{Name: "copies", Format: cairn.FormatFiles, Replication: cairn.ReplicationDR, Failover: cairn.FailoverAuto, Snapshots: true}})
	for s.shares < shares {
		s.addThousand()
	}
	return s
}

func shareName(n int) string { return fmt.Sprintf("share-%07d", n) }

// rowsPerShare are the share, two replicas, a rule, a snapshot and its two copies.
const rowsPerShare = 7

func (s *state) addThousand() {
	ids := make([]cairn.ShareID, 1000)
	for i := range ids {
		ids[i] = newID[cairn.ShareID]()
		standby := s.shares + 1 + stateZones*(s.shares/stateNodes) // in the next zone
		s.apply(&fsm.CreateShare{
			Share: cairn.Share{
				ID: ids[i], Project: cairn.DefaultProject, Name: shareName(s.shares), Format: cairn.FormatFiles, Protocol: cairn.ProtocolWebDAV, Type: "copies", Size: 1 << 30,
			},
			Replicas: []fsm.Placement{
				{ID: newID[cairn.ReplicaID](), Pool: s.pools[s.shares%stateNodes]}, {ID: newID[cairn.ReplicaID](), Pool: s.pools[standby%stateNodes]},
			},
		})
		s.shares++
	}
	s.report(ids)
	for _, id := range ids {
		s.apply(&fsm.AllowAccess{Rule: cairn.AccessRule{ID: newID[cairn.RuleID](), Share: id, Kind: cairn.AccessIP, Who: "192.0.2.0/24", Level: cairn.AccessRW}})
		s.apply(&fsm.CreateSnapshot{Snapshot: cairn.Snapshot{ID: newID[cairn.SnapshotID](), Share: id, Name: "first"}})
	}
	s.report(ids)
}

// report answers for the nodes until all replicas of the shares are settled.
func (s *state) report(ids []cairn.ShareID) {
	for before := uint64(0); before != s.index; {
		before = s.index
		v := s.machine.View()
		for _, id := range ids {
			for r := range v.ReplicasOf(id) {
				if !r.Settled() {
					s.apply(reportOf(v, r))
					break // which may have changed the other one
				}
			}
		}
	}
}

func reportOf(v *fsm.View, r *cairn.Replica) *fsm.ReportReplica {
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

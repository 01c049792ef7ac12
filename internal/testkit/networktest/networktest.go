// Package networktest has the commands with which tests create a share network.
package networktest

import (
	"slices"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// Network is the ID of the network that Setup creates.
const Network cairn.ShareNetworkID = "net"

// Support returns the declaration of a node that reaches Network.
func Support() cairn.ShareServerSupport {
	return cairn.ShareServerSupport{Networks: []cairn.PhysicalNetwork{{Name: "lan", Kinds: []cairn.SegmentKind{cairn.SegmentVXLAN}}}}
}

// Setup returns the commands that create Network in the default project, and let all nodes and
// pools of the view serve SMB in it.
func Setup(v *fsm.View) (commands []fsm.Command) {
	for node := range v.Nodes() {
		upgraded, pools := *node, &fsm.RegisterPools{Node: node.ID}
		upgraded.CommandVersion = fsm.CurrentVersion
		for pool := range v.PoolsOf(node.ID) {
			row := *pool
			row.Protocols = []cairn.Protocol{cairn.ProtocolSMB}
			row.Capabilities = slices.Compact(slices.Sorted(slices.Values(append([]cairn.Capability{cairn.CapFence, cairn.CapLiveSnapshot}, row.Capabilities...))))
			pools.Pools = append(pools.Pools, row)
		}
		commands = append(commands, &fsm.RegisterNode{Node: upgraded}, pools, &fsm.DeclareServerSupport{Node: node.ID, Support: Support()})
	}
	return append(commands,
		&fsm.CreateSegmentRange{Range: cairn.SegmentRange{
			Name: "all", Physical: "lan", Kind: cairn.SegmentVXLAN, First: 1, Last: 9,
			IPv4: cairn.Addressing{CIDR: "10.0.0.0/24", First: "10.0.0.1", Last: "10.0.0.99"},
		}},
		&fsm.CreateShareNetwork{
			Network: cairn.ShareNetwork{ID: Network, Project: cairn.DefaultProject, Details: cairn.Details{Name: "net"}},
			Subnets: []fsm.NewSubnet{{Subnet: cairn.Subnet{ID: "subnet"}}},
		})
}

// InNetwork changes a command so that it creates an SMB share in Network.
func InNetwork(c *fsm.CreateShare) fsm.Command {
	c.Share.Network, c.Share.Protocol = Network, cairn.ProtocolSMB
	return &fsm.CreateFencedShare{Create: *c}
}

// AddMirroredShare applies the commands that create an available mirrored share in Network, with all
// replicas in sync. The first placement is active.
func AddMirroredShare(view func() *fsm.View, apply func(...fsm.Command), id cairn.ShareID, protocol cairn.Protocol, replicas ...fsm.Placement) {
	for _, r := range replicas {
		pool := *view().Pool(r.Pool)
		pool.Capabilities = slices.Compact(slices.Sorted(slices.Values(append([]cairn.Capability{
			cairn.CapClone, cairn.CapResize, cairn.CapRevert, cairn.CapSnapshot, protocol.VolumeCapability(),
		}, pool.Capabilities...))))
		apply(&fsm.RegisterPools{Node: pool.Node, Pools: []cairn.Pool{pool}})
	}
	apply(&fsm.CreateFencedShare{Create: fsm.CreateShare{Replicas: replicas, Share: cairn.Share{
		ID: id, Project: cairn.DefaultProject, Name: string(id), Format: cairn.FormatFiles, Protocol: protocol,
		Type: cairn.MirroredShareType, Size: cairn.MinVolumeShareSize, Network: Network,
	}}})
	SettleMirrors(view, apply, id)
}

// SettleMirrors reports the desired state of a mirrored share's replicas, and admits all mirrors
// except those on the given nodes.
func SettleMirrors(view func() *fsm.View, apply func(...fsm.Command), id cairn.ShareID, except ...cairn.NodeID) {
	report := func() {
		for old := range view().ReplicasOf(id) {
			r := view().Replica(old.ID)
			have := cairn.ReplicaHave{Presence: cairn.Present, Size: r.Want.Size, InSync: r.State == cairn.ReplicaInSync}
			if r.Role == cairn.RoleActive {
				have.Locations = []cairn.ExportLocation{{URL: "nfs://server/" + string(id)}}
			}
			if r.Want.Sealed {
				have.Sealed = "unexported"
			}
			apply(&fsm.ReportReplica{Node: r.Node, Replica: r.ID, Generation: r.Generation, Epoch: r.Epoch, Have: have})
		}
	}
	report()
	active := view().Replica(view().Share(id).Active)
	c := &fsm.ChangeMirrors{Node: active.Node, Replica: active.ID, Version: view().MirrorSet(id).Version}
	for r := range view().ReplicasOf(id) {
		if r.ID != active.ID && !slices.Contains(except, r.Node) {
			c.Mirrors = append(c.Mirrors, r.ID)
		}
	}
	apply(c)
	report()
}

// HandOver returns the command with which a share's primary hands over to the replica.
func HandOver(v *fsm.View, to cairn.ReplicaID) fsm.Command {
	share := v.Share(v.Replica(to).Share)
	return &fsm.ChangeMirrors{Node: v.Replica(share.Active).Node, Replica: share.Active, Version: v.MirrorSet(share.ID).Version, Successor: to, Reason: "it has failed"}
}

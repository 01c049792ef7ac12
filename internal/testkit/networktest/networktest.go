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

package fsm

import (
	"errors"
	"testing"

	"github.com/cairn-storage/cairn"
)

func TestRequestsThatCannotWorkAreRejected(t *testing.T) {
	create := func(id, kind string, network cairn.ShareNetworkID) *CreateFencedShare {
		c := newCreateShareCommand(id, 1<<30)
		c.Share.Project, c.Share.Network, c.Share.Protocol, c.Share.Type = "red", network, cairn.ProtocolSMB, kind
		c.Replicas = []Placement{{cairn.ReplicaID(id + "1"), "n1/fast"}, {cairn.ReplicaID(id + "2"), "n2/fast"}}
		return &CreateFencedShare{Create: *c}
	}
	server := func(id cairn.ShareServerID, node cairn.NodeID) Command {
		return &ManageShareServer{ID: id, Network: "red", Node: node}
	}
	register := func(address string) Command {
		return &RegisterNode{Node: cairn.Node{ID: "n3", Name: "n3", Address: address, CommandVersion: CurrentVersion}}
	}
	// The network has three addresses, and shares a and b have one server.
	a, b, x, y := create("a", "manual", "red"), create("b", "manual", "red"), server("x", "n1"), server("y", "n1")
	move := &MoveShare{Share: "a", Task: "move", From: "a1", To: Placement{"a3", "n3/fast"}}
	promote := &PromoteShare{Share: "a", Replica: "a2", Task: "promote"}
	mirrored := &CreateType{*cairn.FailoverType(cairn.MirroredType)}
	volume := create("vol", cairn.MirroredType, "")
	volume.Address, volume.Create.Share.Format, volume.Create.Share.Protocol = "10.1.0.9/24", cairn.FormatBlock, cairn.ProtocolNBD
	for name, c := range map[string]struct {
		before  []Command
		request Command
		want    error
	}{
		"move without a free address":             {[]Command{a, b, x, y}, move, cairn.ErrCapacity},
		"promotion without a free address":        {[]Command{a, b, x, y}, promote, cairn.ErrCapacity},
		"cutover after the last address is taken": {[]Command{a, b, x, move, y}, &AdvanceMove{Node: "n1", Share: "a", Move: "move", Promotion: "cutover"}, cairn.ErrCapacity},
		"move with a free address":                {[]Command{a, b, x}, move, nil},
		"move to an existing server":              {[]Command{a, b, x, server("z", "n3")}, move, nil},
		"move that the server follows":            {[]Command{a, x, y}, move, nil},
		"service address of a node":               {[]Command{mirrored, register("10.1.0.9:7450")}, volume, cairn.ErrExists},
		"node with a service address":             {[]Command{mirrored, volume}, register("10.1.0.9:7450"), cairn.ErrExists},
		"node with a similar address":             {[]Command{mirrored, volume}, register("10.1.0.90:7450"), nil},
		"CA rotation with a node down": {
			[]Command{&SetNodeState{Node: "n3", State: cairn.NodeDown}}, &ReplaceAuthority{"new", []cairn.NodeID{"n1", "n2", "n3"}}, cairn.ErrPrecondition,
		},
	} {
		t.Run(name, func(t *testing.T) {
			m := newTenantMachine(t)
			for _, command := range c.before {
				mustApply(t, m, command)
				reportReplicas(t, m, 3)
			}
			if err := tryApply(t, m, Meta{At: 1}, c.request).Err; !errors.Is(err, c.want) {
				t.Errorf("%T: %v, want %v", c.request, err, c.want)
			}
		})
	}
}

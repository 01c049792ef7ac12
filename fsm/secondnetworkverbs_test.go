package fsm

import (
	"strings"

	"github.com/cairn-storage/cairn"
)

// secondNetworkVerbs maps the test script verbs for the second network to their command builders.
var secondNetworkVerbs = map[string]func(*story, *args) Command{
	"second-network": func(_ *story, a *args) Command {
		return &SetSecondNetwork{Subnet: strings.TrimPrefix(a.positionalArg(0), "none")}
	},
	"second-interfaces": func(_ *story, a *args) Command {
		return &ReportSecondInterfaces{
			Node: cairn.NodeID(a.positionalArg(0)), Subnet: a.positionalArg(1),
			Interfaces: cairn.SecondInterfaces{Addresses: strings.Split(a.positionalArg(2), ","), Port: 7450},
		}
	},
	"path-fault": func(_ *story, a *args) Command {
		c := &SetPathFaults{Node: cairn.NodeID(a.positionalArg(0)), IsCutOff: a.hasFlag("cut-off")}
		if peer := a.positionalArg(1); peer != "none" {
			c.Faults = []cairn.PathFault{{Peer: cairn.NodeID(peer), IsSecond: a.hasFlag("second"), IsBroken: a.hasFlag("broken")}}
		}
		return c
	},
	"client-range": func(_ *story, a *args) Command {
		return &AddAddressRange{Range: cairn.AddressRange{Name: a.positionalArg(0), CIDR: a.positionalArg(1), First: a.positionalArg(2), Last: a.positionalArg(2)}}
	},
}

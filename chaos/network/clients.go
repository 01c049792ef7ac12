package network

import (
	"context"
	"errors"
	"fmt"
)

// Addresses in the client network. The n-th server has the address ClientBase+n, and ClientGate is
// this process's address.
const (
	ClientBase = "10.78.0.0"
	ClientGate = "10.78.0.254"
	ClientBits = "/24"
)

// ClientInterface is the name of each server's interface in the client network.
const ClientInterface = "clients"

// CreateClientNetwork connects the servers and this process to a separate client network. Addresses
// in it can move between servers, and faults between servers do not affect it.
func (n *Network) CreateClientNetwork(ctx context.Context, servers int) error {
	const bridge = "clients"
	commands := [][]string{
		{"ip", "link", "add", bridge, "type", "bridge"},
		{"ip", "addr", "add", ClientGate + ClientBits, "dev", bridge},
		{"ip", "link", "set", bridge, "up"},
	}
	for i := 1; i <= servers; i++ {
		name, here := fmt.Sprintf("n%d", i), fmt.Sprintf("clients-n%d", i)
		commands = append(commands,
			[]string{"ip", "link", "add", here, "type", "veth", "peer", "name", ClientInterface, "netns", name},
			[]string{"ip", "link", "set", here, "master", bridge, "up"},
			[]string{"ip", "-n", name, "addr", "add", ClientAddress(i) + ClientBits, "dev", ClientInterface},
			[]string{"ip", "-n", name, "link", "set", ClientInterface, "up"})
	}
	n.hasClientNetwork = true
	return n.RunCommands(ctx, commands)
}

// SetClientLink connects or disconnects the cable between a server and the client network.
func (n *Network) SetClientLink(ctx context.Context, server string, isUp bool) error {
	state := "down"
	if isUp {
		state = "up"
	}
	return n.runCommand(ctx, "ip", "link", "set", "clients-"+server, state)
}

// Silence cuts a server off from the others and from the client network, until heal is called. If the
// server is then killed, its kernel cannot close their connections, as after a power failure.
func (n *Network) Silence(ctx context.Context, server, host string) (heal func(context.Context) error, _ error) {
	var others []string
	for i := 1; i <= n.servers; i++ {
		if Address(i) != host {
			others = append(others, Address(i))
		}
	}
	reconnect, err := n.Cut(ctx, WiresOf(host, others, true, true))
	if err != nil || !n.hasClientNetwork {
		return reconnect, err
	}
	heal = func(ctx context.Context) error {
		return errors.Join(reconnect(ctx), n.SetClientLink(ctx, server, true))
	}
	return heal, n.SetClientLink(ctx, server, false)
}

// ClientAddress returns the address of the i-th server in the client network, counting from 1.
func ClientAddress(i int) string { return fmt.Sprintf("10.78.0.%d", i) }

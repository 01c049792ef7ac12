package network

import "context"

// Deprecated: Use [WiresOf].
func Around(server string, others []string, outgoing, incoming bool) []Wire {
	return WiresOf(server, others, outgoing, incoming)
}

// Deprecated: Use [Network.RunCommands].
func (n *Network) All(ctx context.Context, commands [][]string) error {
	return n.RunCommands(ctx, commands)
}

// Deprecated: Use [Network.CreateClientNetwork].
func (n *Network) Clients(ctx context.Context, servers int) error {
	return n.CreateClientNetwork(ctx, servers)
}

package network

import (
	"context"
	"fmt"
)

// The subnet of a direct cable between two servers, and the name of its interface on both.
const (
	CableSubnet    = "10.79.0.0/24"
	CableInterface = "cable"
)

// CableAddress returns the address of the i-th server on the cable, counting from 1.
func CableAddress(i int) string { return fmt.Sprintf("10.79.0.%d", i) }

// ConnectCable connects the a-th and the b-th server directly.
func (n *Network) ConnectCable(ctx context.Context, a, b int) error {
	commands := [][]string{{"ip", "-n", fmt.Sprint("n", a), "link", "add", CableInterface, "type", "veth", "peer", "name", CableInterface, "netns", fmt.Sprint("n", b)}}
	for _, i := range []int{a, b} {
		commands = append(commands,
			[]string{"ip", "-n", fmt.Sprint("n", i), "addr", "add", CableAddress(i) + "/24", "dev", CableInterface},
			[]string{"ip", "-n", fmt.Sprint("n", i), "link", "set", CableInterface, "up"})
	}
	return n.RunCommands(ctx, commands)
}

package node

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net/netip"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/internal/fileserver/sandbox"
)

// checkFileServers returns an error if the file server of another node does not respond at its
// address, or another machine does. Its own node cannot see that a hypervisor drops its frames.
func (n *Node) checkFileServers(ctx context.Context) error {
	v := n.member.View()
	for row := range v.ShareServers("") {
		if v.FileServerIn(row.Network) == nil || row.Node == n.member.Identity().Node || row.Status() != cairn.ServerActive || v.Node(row.Node).State != cairn.NodeUp {
			continue
		}
		address := netip.MustParsePrefix(row.Addresses[0])
		switch owner, err := sandbox.FindOwner(ctx, address); {
		case errors.Is(err, cairn.ErrNotFound): // This node is in another network.
		case err != nil:
			return err
		case owner == nil:
			return fmt.Errorf("%s: does not respond at %s; the switch or hypervisor of node %s must allow its MAC address %s",
				row.Ref(), address.Addr(), v.Node(row.Node).Name, sandbox.DeriveMAC(row.ID))
		case !bytes.Equal(owner, sandbox.DeriveMAC(row.ID)):
			return fmt.Errorf("%s: the machine with the MAC address %s also has its address %s", row.Ref(), owner, address.Addr())
		}
	}
	return nil
}

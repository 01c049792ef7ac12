package cli

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"strings"
)

// findAddresses returns the addresses that a node could use: those from which this machine reaches
// the peers, or all of its addresses if there are no peers.
func findAddresses(ctx context.Context, peers []string) (found []netip.Addr, _ error) {
	if len(peers) == 0 {
		return listMachineAddresses()
	}
	for _, peer := range peers {
		// Connecting a UDP socket selects a route, and sends nothing.
		conn, err := (&net.Dialer{Timeout: responseTimeout}).DialContext(ctx, "udp", peer)
		if err != nil {
			continue // A route to one of the members is enough.
		}
		if local, ok := conn.LocalAddr().(*net.UDPAddr); ok {
			found = append(found, local.AddrPort().Addr().Unmap())
		}
		if err := conn.Close(); err != nil {
			return nil, fmt.Errorf("route to %s: %w", peer, err)
		}
	}
	if len(found) == 0 {
		return nil, preconditionf("address: this machine has no route to the cluster at %s; correct its network, or pass --address", strings.Join(peers, ", "))
	}
	return found, nil
}

// listMachineAddresses returns the routable addresses of the interfaces that have a link.
func listMachineAddresses() (found []netip.Addr, _ error) {
	interfaces, err := net.Interfaces()
	if err != nil {
		return nil, fmt.Errorf("network interfaces: %w", err)
	}
	for _, one := range interfaces {
		addresses, err := one.Addrs()
		if err != nil {
			return nil, fmt.Errorf("addresses of %s: %w", one.Name, err)
		}
		for _, address := range addresses {
			if prefix, err := netip.ParsePrefix(address.String()); err == nil && one.Flags&net.FlagRunning != 0 && prefix.Addr().IsGlobalUnicast() {
				found = append(found, prefix.Addr())
			}
		}
	}
	return found, nil
}

// chooseAddress returns the only candidate, or asks for one. It prefers IPv4, because a machine's
// IPv6 addresses are often temporary.
func (a *App) chooseAddress(ctx context.Context, candidates []netip.Addr) (netip.Addr, error) {
	if slices.ContainsFunc(candidates, netip.Addr.Is4) {
		candidates = slices.DeleteFunc(candidates, netip.Addr.Is6)
	}
	slices.SortFunc(candidates, netip.Addr.Compare)
	candidates = slices.Compact(candidates)
	switch len(candidates) {
	case 0:
		return netip.Addr{}, usagef("address: this machine has none that other machines can reach; connect it, or pass --address 127.0.0.1 to use it alone")
	case 1:
		return candidates[0], nil
	}
	list := mapToStrings(candidates, netip.Addr.String)
	if !a.Terminal(a.Stdin) {
		return netip.Addr{}, usagef("address: this machine has several: %s; pass --address with the one that other nodes and clients reach", strings.Join(list, ", "))
	}
	for i, address := range list {
		a.notef("%d) %s", i+1, address)
	}
	fmt.Fprintf(a.Stderr, "Which address do other nodes and clients reach? [1-%d] ", len(list))
	answer, err := a.readLine(ctx)
	if err != nil {
		return netip.Addr{}, fmt.Errorf("address: %w", err)
	}
	answer = strings.TrimSpace(answer)
	for i, address := range list {
		if answer == address || answer == strconv.Itoa(i+1) {
			return candidates[i], nil
		}
	}
	return netip.Addr{}, usagef("address %q: is not in the list; repeat the command, or pass --address", answer)
}

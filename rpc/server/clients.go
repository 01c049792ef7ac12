package server

import (
	"context"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/namelist"
	peerv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/peer/v1"
)

// This file tells operators which connected clients a change would cut off.

const listClientsTimeout = 3 * time.Second

// listClients returns no clients for the witness, for a node that has stopped, and for one whose
// release cannot list them.
func (s *Server) listClients(ctx context.Context, n *cairn.Node) ([]*peerv1.Client, error) {
	if s.cfg.ListClients == nil || n.IsWitness || n.State != cairn.NodeUp || n.IsStopping || n.CommandVersion < fsm.ConnectionsVersion {
		return nil, nil
	}
	ctx, cancel := context.WithTimeout(ctx, listClientsTimeout)
	defer cancel()
	clients, err := s.cfg.ListClients(ctx, n.ID)
	if err != nil {
		return nil, fmt.Errorf("node %s: cannot list its clients: %w", n.Name, err)
	}
	return clients, nil
}

// describeBoundClients returns a line for each group of clients that cannot continue without a node.
func (s *Server) describeBoundClients(ctx context.Context, v *fsm.View, n *cairn.Node) (lines []string) {
	clients, err := s.listClients(ctx, n)
	if err != nil {
		return []string{err.Error()}
	}
	// A client may stay connected to a server that has nothing left for it.
	isServed := make(map[string]bool)
	for _, share := range sharesOnNode(v, n.ID) {
		if r := v.Replica(share.Active); r != nil && r.Node == n.ID {
			isServed[string(share.Protocol)] = true
		}
	}
	groups := make(map[string][]string)
	for _, c := range clients {
		local, _ := netip.ParseAddr(c.GetLocal()) // An invalid address belongs to no share.
		subject, owner := c.GetProtocol(), v.ShareAt(local)
		if volume := v.Share(cairn.ShareID(c.GetVolume())); volume != nil && (owner == nil || owner.ID != volume.ID) {
			subject = fmt.Sprintf("volume %s/%s", volume.Project, volume.Name)
		} else if owner != nil || !isServed[c.GetProtocol()] {
			continue
		}
		groups[subject] = append(groups[subject], c.GetRemote())
	}
	for _, subject := range slices.Sorted(maps.Keys(groups)) {
		lines = append(lines, fmt.Sprintf("%s: %s connected to an address of this node, and would lose access when it stops; "+
			"reconnect at a service address or another node first", subject, describeClients(groups[subject])))
	}
	return lines
}

// describeClientsOfAddress warns about the clients that a share loses with its service address.
func (s *Server) describeClientsOfAddress(ctx context.Context, v *fsm.View, share *cairn.Share, next string) []string {
	old, active := v.ServiceAddress(share.ID).Addr(), v.Replica(share.Active)
	if prefix, _ := netip.ParsePrefix(next); !old.IsValid() || prefix.Addr() == old || active == nil || v.Node(active.Node) == nil {
		return nil
	}
	clients, err := s.listClients(ctx, v.Node(active.Node))
	if err != nil {
		return []string{"warning: " + err.Error()}
	}
	var remotes []string
	for _, c := range clients {
		if c.GetLocal() == old.String() {
			remotes = append(remotes, c.GetRemote())
		}
	}
	if len(remotes) == 0 {
		return nil
	}
	return []string{fmt.Sprintf("warning: %s connected to %s, and must mount or attach it again", describeClients(remotes), old)}
}

// describeClients returns the subject and verb of a sentence. A client may have several connections.
func describeClients(addresses []string) string {
	slices.Sort(addresses)
	if addresses = slices.Compact(addresses); len(addresses) == 1 {
		return "client " + addresses[0] + " is"
	}
	return fmt.Sprintf("%d clients (%s) are", len(addresses), namelist.Join(addresses))
}

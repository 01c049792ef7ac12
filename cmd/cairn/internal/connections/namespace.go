package connections

import (
	"cmp"
	"errors"
	"io/fs"
	"net/netip"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/internal/rawnet"
)

// Namespace is a Network of this machine.
type Namespace struct {
	ShareServer cairn.ShareServerID
	// Enter calls a function on a thread in the namespace.
	Enter func(func() error) error
	// PublicPort returns the port that the clients of a local port see, or 0 if it serves none.
	PublicPort func(uint16) uint16
	// HasMoved reports whether another node serves an address. It may be nil.
	HasMoved func(netip.Addr) bool
}

// Observe implements Network. It also aborts the sockets of addresses that have moved. They would pass
// for live connections if the address returned, and a client on this machine would wait on its own.
func (n Namespace) Observe(cache *rawnet.SocketCache) (addresses map[netip.Addr]bool, all []Connection, err error) {
	err = n.Enter(func() error {
		sockets, failure := cache.List()
		if failure != nil {
			return failure
		}
		if addresses, failure = rawnet.ListAddresses(); failure != nil {
			return failure
		}
		for _, s := range sockets {
			local := s.Local.Addr()
			if !local.IsGlobalUnicast() {
				continue
			}
			if port := n.PublicPort(s.Local.Port()); port != 0 && s.IsOpenAtPeer() && s.Remote.Addr().IsGlobalUnicast() {
				all = append(all, Connection{n.ShareServer, netip.AddrPortFrom(local, port), s.Remote})
			}
			if !addresses[local] && n.HasMoved != nil && n.HasMoved(local) {
				if err := s.Abort(); !errors.Is(err, errors.ErrUnsupported) {
					failure = cmp.Or(failure, err)
				}
			}
		}
		return failure
	})
	return addresses, all, err
}

// Tickle implements Network. It does nothing without CAP_NET_RAW: such a node has no address that moves,
// or reports that it cannot announce one.
func (n Namespace) Tickle(c Connection) error {
	err := n.Enter(func() error { return rawnet.Tickle(c.Local, c.Remote) })
	if errors.Is(err, fs.ErrPermission) && !errors.Is(err, rawnet.ErrNotSent) {
		return nil
	}
	return err
}

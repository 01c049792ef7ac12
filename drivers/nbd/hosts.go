package nbd

import (
	"net"

	"github.com/cairn-storage/cairn"
)

// Host is the connection of a client that reconnects only to the address that it was given.
type Host struct {
	Volume        cairn.ShareID
	Local, Remote net.Addr
}

// Hosts returns the connected clients, including those that this node forwards. It omits Cairn's own
// client, which finds a volume through the cluster, and the nodes that forward to this one.
func (e *Exporter) Hosts() (all []Host) {
	for host := range e.hosts.Range {
		all = append(all, *host.(*Host))
	}
	return all
}

func (e *Exporter) registerHost(s session) (unregister func()) {
	host := &Host{cairn.ShareID(s.credential.volume), s.conn.LocalAddr(), s.conn.RemoteAddr()}
	if !s.knowsState {
		e.hosts.Store(host, nil)
	}
	return func() { e.hosts.Delete(host) }
}

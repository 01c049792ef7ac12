package nbd

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"sync"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	nbdclient "github.com/cairn-storage/cairn/drivers/nbd/client"
	"github.com/cairn-storage/cairn/internal/block/export"
)

const (
	// maxForwardWait limits how long a handshake waits for the serving node. It leaves time to
	// reply before the handshake's deadline.
	maxForwardWait = 15 * time.Second
	dialTimeout    = 5 * time.Second
	retryInterval  = 100 * time.Millisecond
	// routeCheckInterval is how often a forwarded connection checks that its route is still valid.
	routeCheckInterval = time.Second
)

// Forwarding configures how an exporter reaches volumes that other nodes serve.
type Forwarding struct {
	// Route looks up a volume in this node's state, which may be stale. It must not block. For an
	// attached snapshot, it gets the snapshot's ID.
	Route func(volume cairn.ShareID) Route
	// TLS verifies that the peer is the given node. It must offer no client certificate.
	TLS func(cairn.NodeID) *tls.Config
	// Wait is how long a client waits in its handshake for a volume that no node serves.
	Wait time.Duration
}

// Route identifies the node that serves a volume. It is zero for an unknown volume.
type Route struct {
	Rules []cairn.AccessRule
	Node  cairn.NodeID // node of the active replica; "" if it is this node
	// Address is the host:port of the active replica's node, or "" while that node does not serve
	// the volume.
	Address string
	// DeadAddress is that node's address on a network that has failed, or "".
	DeadAddress string
}

// allowsClient reports whether a rule matches the client's secret. The serving node makes the
// access decision. This check only keeps unauthorized clients from causing connections or learning
// that the volume exists.
func (r Route) allowsClient(cred credential) bool {
	cred.certificate = "" // Certificates are not forwarded.
	return export.LevelOf(drivers.ExportSpec{Rules: r.Rules}, cred.matches) != export.LevelNone
}

// upstream is the connection to the node that serves a forwarded client.
type upstream struct {
	server  *nbdclient.Client
	node    cairn.NodeID
	address string
}

// follows reports whether the connection still leads to the node that serves the volume.
func (u *upstream) follows(r Route) bool { return r.Node == u.node && r.DeadAddress != u.address }

// close closes the transport without the TLS close_notify alert, which could block.
func (u *upstream) close() { _ = u.server.Conn().(*tls.Conn).NetConn().Close() }

// locateVolume finds a volume on this node or, through Forwarding, on another one. A forwarded
// query is never forwarded again, so nodes with different views of the state create no loop.
func (e *Exporter) locateVolume(ctx context.Context, q query, slot *export.Slot) (volumeAccess, error) {
	f, start := e.config.Forwarding, time.Now()
	for {
		found, err := e.findLocalVolume(ctx, q.credential)
		if err == nil {
			return found, acquireSlot(slot)
		}
		if f == nil || q.isForwarded || !isTransientLookupError(err) {
			return volumeAccess{}, err
		}
		route := f.Route(cairn.ShareID(q.volume))
		if !route.allowsClient(q.credential) {
			return volumeAccess{}, err
		}
		if err := acquireSlot(slot); err != nil || q.isProbe {
			return volumeAccess{}, err
		}
		if route.Address != "" {
			if found, err = f.connectUpstream(ctx, route, q); !isTransientLookupError(err) {
				return found, err
			}
			e.config.Logger.Debug("nbd: cannot forward a client", "volume", q.volume, "to", route.Address, "err", err)
		}
		if time.Since(start) >= min(f.Wait, maxForwardWait) {
			return volumeAccess{}, errNotServed
		}
		select {
		case <-time.After(retryInterval):
		case <-ctx.Done():
			return volumeAccess{}, errNotServed
		}
	}
}

// isTransientLookupError reports whether a failed volume lookup may succeed on another node or
// later.
func isTransientLookupError(err error) bool {
	var rejected *optionError
	if errors.As(err, &rejected) {
		return rejected.reply == repErrUnknown || rejected.reply == repErrShut
	}
	return err != nil
}

// connectUpstream opens the volume on the node that serves it, using the client's own secret.
func (f *Forwarding) connectUpstream(ctx context.Context, route Route, q query) (volumeAccess, error) {
	server, err := nbdclient.DialOnBehalfOf(ctx, q.Forwarded, route.Address, q.volume+"/"+q.secret, f.TLS(route.Node), dialTimeout)
	var rejected *nbdclient.RejectedError
	switch {
	case errors.As(err, &rejected) && optionReply(rejected.Reply) == repErrUnsup:
		// The serving node runs an older release, which cannot accept a forwarded plaintext client.
		return volumeAccess{}, errNeedsTLS
	case errors.As(err, &rejected):
		return volumeAccess{}, &optionError{optionReply(rejected.Reply), rejected.Text}
	case err != nil:
		return volumeAccess{}, err
	}
	state := server.State
	state.IsForwarded = true
	return volumeAccess{upstream: &upstream{server, route.Node, route.Address}, size: server.Size, sectorSize: int64(server.MinBlock), state: state}, nil
}

// proxyTraffic copies the transmission phase in both directions, until either side closes or the
// volume moves to another node. It never acknowledges, buffers or retries a request. raw is the
// client's transport beneath TLS.
func (f *Forwarding) proxyTraffic(ctx context.Context, negotiated session, raw net.Conn) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	server := negotiated.upstream.server.Conn().(*tls.Conn)
	var copies sync.WaitGroup
	defer copies.Wait()
	defer negotiated.closeUpstream()
	defer raw.Close()
	copies.Go(func() {
		defer cancel()
		if _, err := io.Copy(negotiated.conn, server); err == nil {
			_ = negotiated.conn.Close() // TLS clients expect close_notify.
		}
	})
	copies.Go(func() {
		defer cancel()
		if _, err := io.Copy(server, negotiated.conn); err != nil || server.CloseWrite() != nil {
			return
		}
		// The client has stopped sending. Give it time to read the remaining replies.
		select {
		case <-ctx.Done():
		case <-time.After(export.DrainTimeout):
		}
	})
	ticker := time.NewTicker(routeCheckInterval)
	defer ticker.Stop()
	for negotiated.upstream.follows(f.Route(cairn.ShareID(negotiated.credential.volume))) {
		select {
		case <-ticker.C:
		case <-ctx.Done():
			return
		}
	}
}

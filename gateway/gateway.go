// Package gateway lets every node serve every HTTP file share. It proxies a request to the node of
// the share's active replica, streaming in both directions, so the URL of any node stays valid when
// the share moves. While a share is unavailable during a promotion or failover, requests wait for a
// limited time.
//
// A request that may have taken effect is never sent twice. It is retried only if no connection was
// established, if the other node reports that it changed nothing, or if it is a PUT whose body was
// never read.
//
// Index serves the folders above the shares.
//
// The node that serves the share handles WebDAV, access rules and leases. The gateway only routes,
// using this node's possibly stale state. That is safe because a node rejects requests for shares
// that it does not serve.
package gateway

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// DefaultWait is how long a request waits for an unavailable share. A failover with the default
// lease takes about 5 seconds.
const DefaultWait = 15 * time.Second

// retryInterval is how often a waiting request is retried when the state has not changed.
const retryInterval = 100 * time.Millisecond

// State is this node's copy of the replicated state.
type State interface {
	View() *fsm.View
	// Subscribe calls notify on every change, with nil if anything may have changed. notify must
	// not block.
	Subscribe(notify func([]fsm.Change)) (cancel func())
}

// Config configures a Gateway. All fields except Wait are required.
type Config struct {
	Self  cairn.NodeID
	State State
	// Local handles requests for the shares that this node exports.
	Local http.Handler
	// Unchanged is the name of an HTTP header. A node's file server sets it on a 503 response if
	// the request had no effect.
	Unchanged string
	// Dial opens a mutually authenticated connection to the HTTP port of a node.
	Dial func(ctx context.Context, node cairn.NodeID, address string) (net.Conn, error)
	// Node returns the ID of the node that the peer's verified certificate names.
	Node func(tls.ConnectionState) (cairn.NodeID, error)
	// Roots returns the CAs for verifying forwarded user certificates.
	Roots func() *x509.CertPool
	// Wait is how long a request waits for an unavailable share. 0 disables waiting.
	Wait   time.Duration
	Logger *slog.Logger
}

// Gateway is an http.Handler that routes each request to the node that serves the share. Its Run
// method must be running while it handles requests.
type Gateway struct {
	config    Config
	transport *http.Transport
	buffers   bufferPool
	counters  counters

	mu       sync.Mutex
	changed  chan struct{} // closed on the next state change
	inFlight map[*attempt]bool
}

// Counters holds request totals since the gateway was created.
type Counters struct {
	Forwarded int64 // requests that another node responded to
	Waited    int64 // requests that had to wait, whatever their outcome
	Refused   int64 // 503 responses: the share did not become available in time
	Lost      int64 // 502 responses: the connection broke after the request was sent
}

type counters struct{ forwarded, waited, refused, lost atomic.Int64 }

// New returns a gateway. It connects to other nodes on demand.
func New(config Config) *Gateway {
	g := &Gateway{config: config, changed: make(chan struct{}), inFlight: make(map[*attempt]bool)}
	g.transport = g.newTransport()
	return g
}

// Counters returns the current totals.
func (g *Gateway) Counters() Counters {
	c := &g.counters
	return Counters{c.forwarded.Load(), c.waited.Load(), c.refused.Load(), c.lost.Load()}
}

// Run watches the state until ctx ends. On each change it wakes waiting requests, and cancels
// requests forwarded to a node that no longer has the active replica.
func (g *Gateway) Run(ctx context.Context) {
	signal := make(chan struct{}, 1)
	defer g.config.State.Subscribe(func([]fsm.Change) {
		select {
		case signal <- struct{}{}:
		default:
		}
	})()
	defer g.transport.CloseIdleConnections()
	for {
		select {
		case <-ctx.Done():
			return
		case <-signal:
			g.wakeWaitersAndCancelMisrouted()
		}
	}
}

func (g *Gateway) wakeWaitersAndCancelMisrouted() {
	g.mu.Lock()
	defer g.mu.Unlock()
	close(g.changed)
	g.changed = make(chan struct{})
	for a := range g.inFlight {
		if p := g.findRoute(a.path); p.node == nil || p.node.ID != a.to {
			a.cancel()
		}
	}
}

func (g *Gateway) nextStateChange() <-chan struct{} {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.changed
}

// ServeHTTP serves a request locally or forwards it to the share's node. A forwarded request is
// never forwarded again, which prevents loops.
func (g *Gateway) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	sent := &upload{ReadCloser: r.Body}
	r = r.WithContext(r.Context())
	r.Body = sent
	g.serveForwardedOrRoute(w, r)
	sent.discardRemainingBody(http.NewResponseController(w))
}

func (g *Gateway) serveForwardedOrRoute(w http.ResponseWriter, r *http.Request) {
	forwarded, err := g.unwrapForwarded(r)
	switch {
	case err != nil:
		http.Error(w, err.Error(), http.StatusBadRequest)
	case forwarded != nil:
		g.config.Local.ServeHTTP(w, forwarded)
	default:
		g.routeWithRetries(w, r)
	}
}

func (g *Gateway) routeWithRetries(w http.ResponseWriter, r *http.Request) {
	deadline := time.Now().Add(g.config.Wait)
	original, waited := r.Body, false
	for {
		changed := g.nextStateChange() // Subscribe before the lookup, so that no change is missed.
		p := g.findRoute(r.URL.Path)
		body := newAttemptBody(original, http.NewResponseController(w))
		r.Body = body
		end := outcomeUnchanged
		switch {
		case p.isRestoring: // A client that synchronizes would take 404 for a deletion.
			g.writeUnavailable(w, p)
			return
		case p.node == nil:
			// No node serves the path. Let the local file server respond, because it gives the most
			// precise error.
			g.config.Local.ServeHTTP(w, r)
			return
		case p.node.ID == g.config.Self:
			end = g.serveLocally(w, r)
		case p.isExported:
			end = g.proxyToNode(w, r, p)
		}
		untouched := body.rejectFurtherReads()
		switch {
		case end == outcomeResponded:
			return
		case end == outcomeUnknown && !(untouched && needsBodyToTakeEffect(r)):
			g.writeUnknownOutcome(w, p)
			return
		}
		left := time.Until(deadline)
		if !untouched || p.cannotFailOver() || left <= 0 || !waitForStateChange(r.Context(), changed, min(left, retryInterval)) {
			g.writeUnavailable(w, p)
			return
		}
		if !waited {
			waited = true
			g.counters.waited.Add(1)
		}
	}
}

// outcome is the result of one attempt to serve a request.
type outcome int

const (
	outcomeResponded outcome = iota // the client received a response, possibly cut short by a closed connection
	outcomeUnchanged                // the request certainly had no effect
	outcomeUnknown                  // the request may have taken effect
)

// needsBodyToTakeEffect reports whether the request cannot take effect until its body has arrived.
func needsBodyToTakeEffect(r *http.Request) bool {
	return r.Method == http.MethodPut && r.ContentLength != 0
}

// waitForStateChange waits until the channel is closed or d has passed. It returns false if ctx has
// ended.
func waitForStateChange(ctx context.Context, changed <-chan struct{}, d time.Duration) bool {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-changed:
	case <-timer.C:
	case <-ctx.Done():
	}
	return ctx.Err() == nil
}

// serveLocally passes the request to this node's file server.
func (g *Gateway) serveLocally(w http.ResponseWriter, r *http.Request) outcome {
	filter := &unchangedFilter{ResponseWriter: w, unchanged: g.config.Unchanged, savedHeader: w.Header().Clone()}
	g.config.Local.ServeHTTP(filter, r)
	if filter.suppressed {
		return outcomeUnchanged
	}
	return outcomeResponded
}

// route is the destination of a request.
type route struct {
	node       *cairn.Node // node that has the data; nil if the path names no available share or snapshot
	isExported bool        // whether the node has reported an export
	replicas   int         // number of replicas that could serve the path
	kind       string
	// isRestoring is set while the share of a rebuilt cluster lacks its data.
	isRestoring bool
}

// cannotFailOver reports whether waiting is pointless, because the node with the only replica is
// not up.
func (p route) cannotFailOver() bool { return p.node.State != cairn.NodeUp && p.replicas < 2 }

func (p route) unavailableReason() string {
	switch {
	case p.isRestoring:
		return "this share has yet to be restored from its backup"
	case p.cannotFailOver():
		return fmt.Sprintf("node %s with the only replica of this %s is %s", p.node.Name, p.kind, p.node.State)
	case p.node.State != cairn.NodeUp:
		return fmt.Sprintf("node %s with the active replica of this %s is %s, and no other replica has taken over; ask an operator", p.node.Name, p.kind, p.node.State)
	}
	return fmt.Sprintf("node %s with the active replica of this %s does not serve it now", p.node.Name, p.kind)
}

// findRoute finds the node that serves a path /shares/<share id>/…, /files/<project>/<name>/… or
// /snapshots/<snapshot id>/….
func (g *Gateway) findRoute(path string) route {
	parts := strings.SplitN(path, "/", 5)
	if len(parts) < 3 || parts[0] != "" {
		return route{}
	}
	v := g.config.State.View()
	switch parts[1] {
	case "files":
		if len(parts) < 4 {
			return route{}
		}
		share := v.ShareByName(cairn.ProjectID(parts[2]), cairn.FormatFiles, parts[3])
		if share == nil {
			return route{}
		}
		p := routeToShare(v, share.ID)
		p.isExported = p.isExported && p.node.CommandVersion >= fsm.FilesPathVersion
		return p
	case "shares":
		return routeToShare(v, cairn.ShareID(parts[2]))
	case "snapshots":
		return routeToSnapshot(v, cairn.SnapshotID(parts[2]))
	}
	return route{}
}

func routeToShare(v *fsm.View, id cairn.ShareID) route {
	share := v.Share(id)
	if share != nil && share.Status == cairn.StatusCreating && share.Protocol.Traits().Relayed && fsm.IsRefill(v.Task(id)) {
		return route{isRestoring: true}
	}
	if share == nil || share.Deleted() || share.Status != cairn.StatusAvailable || !share.Protocol.Traits().Relayed {
		return route{}
	}
	active := v.Replica(share.Active)
	if active == nil {
		return route{}
	}
	return route{node: v.Node(active.Node), isExported: hasWritableExport(active), replicas: countReplicas(v, id), kind: "share"}
}

// hasWritableExport reports whether the replica's node has reported a writable export. Read-only
// locations date from when the replica was a standby.
func hasWritableExport(r *cairn.Replica) bool {
	return slices.ContainsFunc(r.Have.Locations, func(l cairn.ExportLocation) bool { return !l.ReadOnly })
}

// routeToSnapshot returns the route to a snapshot, normally on the share's active replica. The
// exception is a snapshot that preserves writes discarded by a failover. It has only one copy,
// which may be on any replica.
func routeToSnapshot(v *fsm.View, id cairn.SnapshotID) route {
	snapshot := v.Snapshot(id)
	if snapshot == nil || snapshot.Status != cairn.StatusAvailable {
		return route{}
	}
	share := v.Share(snapshot.Share)
	if share == nil || share.Deleted() || !share.Protocol.Traits().Relayed {
		return route{}
	}
	for instance := range v.InstancesOf(id) {
		replica := v.Replica(instance.Replica)
		if replica == nil || !snapshot.Diverged && share.Active != replica.ID {
			continue
		}
		replicas := 1
		if !snapshot.Diverged {
			replicas = countReplicas(v, share.ID)
		}
		return route{node: v.Node(replica.Node), isExported: len(instance.Locations) > 0, replicas: replicas, kind: "snapshot"}
	}
	return route{}
}

func countReplicas(v *fsm.View, id cairn.ShareID) (n int) {
	for range v.ReplicasOf(id) {
		n++
	}
	return n
}

// writeUnavailable responds with 503 when the share did not become available in time.
func (g *Gateway) writeUnavailable(w http.ResponseWriter, p route) {
	g.counters.refused.Add(1)
	w.Header().Set("Retry-After", "2")
	writeTextResponse(w, http.StatusServiceUnavailable, p.unavailableReason()+"; nothing was changed, try again")
}

// writeUnknownOutcome responds with 502 when the request may or may not have taken effect.
func (g *Gateway) writeUnknownOutcome(w http.ResponseWriter, p route) {
	g.counters.lost.Add(1)
	writeTextResponse(w, http.StatusBadGateway, fmt.Sprintf("the connection to node %s was lost, so it is not known whether the request was carried out; check before you repeat it", p.node.Name))
}

// writeTextResponse writes a one-line plain-text response.
func writeTextResponse(w http.ResponseWriter, status int, line string) {
	header := w.Header()
	header.Set("Content-Type", "text/plain; charset=utf-8")
	header.Set("Content-Length", strconv.Itoa(len(line)+1))
	w.WriteHeader(status)
	_, _ = fmt.Fprintln(w, line) // A failed write means that the client has disconnected.
}

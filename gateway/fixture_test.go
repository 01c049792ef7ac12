package gateway

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster/identity"
	"github.com/cairn-storage/cairn/cluster/identity/identitytest"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/webdav"
	"github.com/cairn-storage/cairn/fsm"
)

// testTimeout bounds every wait in these tests. It is long enough for a heavily loaded machine.
const testTimeout = 30 * time.Second

// testCluster has three nodes n1, n2 and n3 with real certificates, HTTPS servers and exporters,
// and one shared state machine. Share s1 has its active replica on n1 and a standby on n2. Share s2
// has its only replica on n1.
type testCluster struct {
	*testing.T
	machine *fsm.Machine
	founder *identity.Identity
	nodes   map[cairn.NodeID]*testNode

	mu    sync.Mutex
	index uint64
}

// testNode is one node of a testCluster.
type testNode struct {
	cluster *testCluster
	self    cairn.NodeID
	id      *identity.Identity
	files   *webdav.Exporter
	gateway *Gateway
	server  *http.Server
	address string

	mu sync.Mutex
	// middleware wraps the exporter. If it is nil, requests go directly to the exporter.
	middleware func(w http.ResponseWriter, r *http.Request, files http.Handler)
}

// allowAllGuard is a stub of the lease check that lets every replica serve at every epoch.
type allowAllGuard struct{}

func (allowAllGuard) Check(cairn.ReplicaID, uint64) error { return nil }

func newTestCluster(t *testing.T, wait time.Duration) *testCluster {
	t.Helper()
	r := &testCluster{T: t, machine: fsm.New(), founder: identitytest.Bootstrap(t), nodes: make(map[cairn.NodeID]*testNode)}
	r.applyCommand(&fsm.InitCluster{Cluster: r.founder.Cluster, Admin: cairn.User{Name: "admin", Role: cairn.UserAdmin}})
	r.applyCommand(&fsm.CreateType{Type: cairn.ShareType{
		Name: "twin", Format: cairn.FormatFiles, Replication: cairn.ReplicationDR, Failover: cairn.FailoverAuto,
	}})
	for _, node := range []cairn.NodeID{"n1", "n2", "n3"} {
		r.nodes[node] = r.startNode(node, wait)
	}
	r.createShare("s1", "n1", "n2")
	r.createShare("s2", "n1")
	return r
}

// startNode starts a node and registers it and its pool in the state.
func (r *testCluster) startNode(node cairn.NodeID, wait time.Duration) *testNode {
	r.Helper()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	r.must(err)
	d := &testNode{cluster: r, self: node, id: identitytest.Member(r, r.founder, node), address: listener.Addr().String()}
	logger := slog.New(slog.DiscardHandler)
	d.files = webdav.New(webdav.Config{BaseURL: "https://" + d.address, Guard: allowAllGuard{}, Logger: logger})
	d.gateway = New(Config{
		Self: node, State: r.machine, Local: d, Unchanged: webdav.Unchanged, Dial: d.dial, Roots: d.id.Roots, Wait: wait, Logger: logger,
		Node: func(state tls.ConnectionState) (cairn.NodeID, error) {
			subject, err := identity.PeerOf(state)
			if err != nil {
				return "", err
			}
			return subject.Node()
		},
	})
	d.server = &http.Server{Handler: d.gateway, ErrorLog: slog.NewLogLogger(logger.Handler(), slog.LevelDebug), TLSConfig: &tls.Config{
		ClientAuth: tls.VerifyClientCertIfGiven, ClientCAs: d.id.Roots(), Certificates: []tls.Certificate{*d.id.Credential()}, NextProtos: []string{"http/1.1"},
	}}
	ctx, cancel := context.WithCancel(r.Context())
	var running sync.WaitGroup
	running.Go(func() { d.gateway.Run(ctx) })
	running.Go(func() {
		if err := d.server.ServeTLS(listener, "", ""); !errors.Is(err, http.ErrServerClosed) {
			r.Error(err)
		}
	})
	r.Cleanup(func() { cancel(); d.server.Close(); running.Wait() })
	token := cairn.TokenID(node)
	r.applyCommand(&fsm.CreateJoinToken{Token: cairn.JoinToken{ID: token, Node: node, Name: string(node), SecretHash: make([]byte, 32), ExpiresAt: 2}})
	r.applyCommand(&fsm.ConsumeJoinToken{ID: token, SecretHash: make([]byte, 32), KeyHash: make([]byte, 32)})
	r.applyCommand(&fsm.RegisterNode{Node: cairn.Node{ID: node, Name: string(node), Address: "h:1", HTTPAddress: d.address, CommandVersion: fsm.CurrentVersion}})
	r.applyCommand(&fsm.RegisterPools{Node: node, Pools: []cairn.Pool{{
		ID: cairn.MakePoolID(node, "p"), Node: node, Name: "p", Driver: "dir", Total: 1 << 50, OverSubscriptionPercent: 100,
		Capabilities: []cairn.Capability{cairn.CapReplicate}, Protocols: []cairn.Protocol{cairn.ProtocolWebDAV},
	}}})
	return d
}

// dial connects to another node with mutual TLS, like the production dialer.
func (d *testNode) dial(ctx context.Context, node cairn.NodeID, address string) (net.Conn, error) {
	dialer := tls.Dialer{Config: d.id.ClientConfig("http/1.1", node)}
	return dialer.DialContext(ctx, "tcp", address)
}

// ServeHTTP is the gateway's local handler: the exporter behind the optional middleware.
func (d *testNode) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	d.mu.Lock()
	middleware := d.middleware
	d.mu.Unlock()
	if middleware == nil {
		d.files.ServeHTTP(w, r)
		return
	}
	middleware(w, r, d.files)
}

// setMiddleware installs a handler in front of this node's exporter.
func (d *testNode) setMiddleware(middleware func(w http.ResponseWriter, r *http.Request, files http.Handler)) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.middleware = middleware
}

func (r *testCluster) must(err error) {
	r.Helper()
	if err != nil {
		r.Fatal(err)
	}
}

func (r *testCluster) applyCommand(command fsm.Command) {
	r.Helper()
	data := fsm.Encode(fsm.Meta{At: 1}, command)
	r.mu.Lock()
	defer r.mu.Unlock()
	r.index++
	result := r.machine.Apply(r.index, data)
	r.must(errors.Join(append(result.Each, result.Err)...))
}

func replicaID(share cairn.ShareID, node cairn.NodeID) cairn.ReplicaID {
	return cairn.ReplicaID(fmt.Sprintf("%s-%s", share, node))
}

// createShare creates a share with a replica on each node. The first replica is active and exported
// to 127.0.0.1.
func (r *testCluster) createShare(id cairn.ShareID, nodes ...cairn.NodeID) {
	r.Helper()
	command := &fsm.CreateShare{Share: cairn.Share{
		ID: id, Project: "p", Name: string(id), Format: cairn.FormatFiles, Protocol: cairn.ProtocolWebDAV, Type: "twin", Size: 1 << 30,
	}}
	for _, node := range nodes {
		command.Replicas = append(command.Replicas, fsm.Placement{ID: replicaID(id, node), Pool: cairn.MakePoolID(node, "p")})
	}
	r.applyCommand(command)
	r.exportReplica(id, nodes[0], newAccessRule(cairn.AccessIP, "127.0.0.1"))
	for _, node := range nodes[1:] {
		r.reportReplica(id, node, func(h *cairn.ReplicaHave) { h.InSync = true })
	}
}

func newAccessRule(kind cairn.AccessKind, who string) cairn.AccessRule {
	return cairn.AccessRule{ID: "r", Kind: kind, Who: who, Level: cairn.AccessRW, State: cairn.RuleActive}
}

// exportReplica exports the share's replica on node, and reports the export to the state machine.
func (r *testCluster) exportReplica(id cairn.ShareID, node cairn.NodeID, rules ...cairn.AccessRule) {
	r.Helper()
	row := r.machine.View().Replica(replicaID(id, node))
	base := r.TempDir()
	spec := drivers.ExportSpec{
		ID: drivers.ExportID{Replica: row.ID}, Share: id, Epoch: row.Epoch, Size: 1 << 30, Rules: rules,
		Root: filepath.Join(base, "data"), Staging: filepath.Join(base, "staging"),
	}
	r.must(errors.Join(os.Mkdir(spec.Root, 0o700), os.Mkdir(spec.Staging, 0o700)))
	locations, err := r.nodes[node].files.Export(r.Context(), spec)
	r.must(err)
	r.reportReplica(id, node, func(h *cairn.ReplicaHave) { h.Locations = locations })
}

func (r *testCluster) reportReplica(id cairn.ShareID, node cairn.NodeID, edit func(*cairn.ReplicaHave)) {
	r.Helper()
	row := r.machine.View().Replica(replicaID(id, node))
	have := cairn.ReplicaHave{Presence: cairn.Present, Size: row.Want.Size}
	edit(&have)
	r.applyCommand(&fsm.ReportReplica{Node: node, Replica: row.ID, Generation: row.Generation, Epoch: row.Epoch, Have: have})
}

// markDown marks a node as down in the state.
func (r *testCluster) markDown(node cairn.NodeID) {
	r.applyCommand(&fsm.SetNodeState{Node: node, State: cairn.NodeDown})
}

// failOver makes the replica of s1 on n2 active. The share stays unavailable until exportReplica is
// called.
func (r *testCluster) failOver() {
	r.Helper()
	row := r.machine.View().Replica(replicaID("s1", "n1"))
	r.applyCommand(&fsm.FailoverShares{Failovers: []fsm.Failover{{Share: "s1", Replica: replicaID("s1", "n2"), Epoch: row.Epoch, Snapshot: "point", Keep: "kept"}}})
}

// newClient returns an HTTPS client that connects from the given loopback address, with optional
// client certificates.
func (r *testCluster) newClient(from string, certificates ...tls.Certificate) *http.Client {
	dialer := &net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(from)}}
	transport := &http.Transport{
		// Disable keep-alives, because the transport would otherwise retry requests itself.
		DialContext: dialer.DialContext, DisableKeepAlives: true,
		TLSClientConfig: &tls.Config{RootCAs: r.founder.Roots(), Certificates: certificates}, ExpectContinueTimeout: time.Second,
	}
	r.Cleanup(transport.CloseIdleConnections)
	return &http.Client{Transport: transport, Timeout: testTimeout}
}

// reply is an HTTP response with its complete body.
type reply struct {
	status int
	header http.Header
	text   string
	err    error
}

// sendRequest sends a request to this node. A relative path is resolved within share s1.
func (d *testNode) sendRequest(client *http.Client, method, path, body string, header ...string) reply {
	if !strings.HasPrefix(path, "/") {
		path = "/shares/s1/" + path
	}
	request, err := http.NewRequest(method, "https://"+d.address+path, io.NopCloser(strings.NewReader(body)))
	if err != nil {
		return reply{err: err}
	}
	request.ContentLength = int64(len(body))
	if body == "" {
		request.Body = http.NoBody
	}
	for i := 0; i < len(header); i += 2 {
		request.Header.Set(header[i], header[i+1])
	}
	response, err := client.Do(request)
	if err != nil {
		return reply{err: err}
	}
	defer response.Body.Close()
	var text bytes.Buffer
	_, err = text.ReadFrom(response.Body)
	return reply{response.StatusCode, response.Header, text.String(), err}
}

// expectReply fails the test unless the response has the given status and contains text.
func (r *testCluster) expectReply(what string, got reply, status int, text string) {
	r.Helper()
	if got.err != nil || got.status != status || !strings.Contains(got.text, text) {
		r.Errorf("%s: %d %q (%v), want %d %q", what, got.status, got.text, got.err, status, text)
	}
}

// waitUntil polls condition and fails the test after testTimeout.
func (r *testCluster) waitUntil(what string, condition func() bool) {
	r.Helper()
	for deadline := time.Now().Add(testTimeout); !condition(); {
		if time.Now().After(deadline) {
			r.Fatalf("timed out waiting for: %s", what)
		}
		select {
		case <-time.After(time.Millisecond):
		case <-r.Context().Done():
			r.Fatal(r.Context().Err())
		}
	}
}

package replication

import (
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/peer"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors/replica"
	"github.com/cairn-storage/cairn/cluster/identity"
	"github.com/cairn-storage/cairn/cluster/identity/identitytest"
	"github.com/cairn-storage/cairn/fsm"
	peerv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/peer/v1"
)

// testTimeout bounds every wait in these tests. It is long enough for a heavily loaded machine.
const testTimeout = 20 * time.Second

// testCluster has three nodes with real certificates, and one shared state machine. Share s1 is
// active on n1, with standbys on n2 and n3. Share s2 is active on n3, with a standby on n2. Node n4
// has a certificate but is not a member.
type testCluster struct {
	t       testing.TB
	machine *fsm.Machine
	nodes   map[cairn.NodeID]*identity.Identity
}

func newTestCluster(t testing.TB) *testCluster {
	t.Helper()
	founder := identitytest.Bootstrap(t)
	l := &testCluster{t: t, machine: fsm.New(), nodes: make(map[cairn.NodeID]*identity.Identity)}
	l.applyCommand(&fsm.InitCluster{Cluster: founder.Cluster, Admin: cairn.User{Name: "admin", Role: cairn.UserAdmin}})
	l.applyCommand(&fsm.CreateType{Type: cairn.ShareType{Name: "twin", Format: cairn.FormatFiles, Replication: cairn.ReplicationReadable, Snapshots: true, Clone: true}})
	for _, node := range []cairn.NodeID{"n1", "n2", "n3"} {
		l.nodes[node] = identitytest.Member(t, founder, node)
		l.registerNode(node)
	}
	l.nodes["n4"] = identitytest.Member(t, founder, "n4")
	l.createShare("s1", "n1", "n2", "n3")
	l.createShare("s2", "n3", "n2")
	return l
}

// registerNode adds a node and its pool to the state.
func (l *testCluster) registerNode(node cairn.NodeID) {
	l.t.Helper()
	l.applyCommand(&fsm.CreateJoinToken{Token: cairn.JoinToken{ID: cairn.TokenID(node), Node: node, Name: string(node), SecretHash: make([]byte, 32), ExpiresAt: 2}})
	l.applyCommand(&fsm.ConsumeJoinToken{ID: cairn.TokenID(node), SecretHash: make([]byte, 32), KeyHash: make([]byte, 32)})
	l.applyCommand(&fsm.RegisterNode{Node: cairn.Node{ID: node, Name: string(node), Address: string(node) + ":1", CommandVersion: fsm.CurrentVersion}})
	l.applyCommand(&fsm.RegisterPools{Node: node, Pools: []cairn.Pool{{
		ID: cairn.MakePoolID(node, "p"), Node: node, Name: "p", Driver: "dir", Total: 1 << 50, OverSubscriptionPercent: 100,
		Capabilities: []cairn.Capability{cairn.CapClone, cairn.CapReplicate, cairn.CapResize, cairn.CapRevert, cairn.CapSnapshot},
		Protocols:    []cairn.Protocol{cairn.ProtocolWebDAV},
	}}})
}

func (l *testCluster) applyCommand(command fsm.Command) {
	l.t.Helper()
	data := fsm.Encode(fsm.Meta{At: 1}, command)
	must(l.t, l.machine.Apply(l.machine.View().Index()+1, data).Err)
}

// createShare creates a share with replicas named "<share>-<node>". The first one is active.
func (l *testCluster) createShare(id cairn.ShareID, nodes ...cairn.NodeID) {
	l.t.Helper()
	command := &fsm.CreateShare{Share: cairn.Share{
		ID: id, Project: "p", Name: string(id), Format: cairn.FormatFiles, Protocol: cairn.ProtocolWebDAV, Type: "twin", Size: 1 << 30,
	}}
	for _, node := range nodes {
		command.Replicas = append(command.Replicas, fsm.Placement{ID: replicaID(id, node), Pool: cairn.MakePoolID(node, "p")})
	}
	l.applyCommand(command)
}

// createSharesFromSnapshot creates share s3 with snapshot p1 on n1. It then creates each given
// share from p1, with one replica "<share>-n2".
func (l *testCluster) createSharesFromSnapshot(ids ...cairn.ShareID) {
	l.t.Helper()
	l.createShare("s3", "n1")
	l.reportReplicaPresent("s3-n1")
	l.applyCommand(&fsm.CreateSnapshot{Snapshot: cairn.Snapshot{ID: "p1", Share: "s3", Name: "p1"}})
	l.reportReplicaPresent("s3-n1", fsm.SnapshotHave{Snapshot: "p1", Have: cairn.Present})
	for _, id := range ids {
		l.applyCommand(&fsm.CreateFromSnapshot{From: "s3-n1", Create: fsm.CreateFencedShare{Create: fsm.CreateShare{
			Share: cairn.Share{
				ID: id, Project: "p", Name: string(id), Format: cairn.FormatFiles, Protocol: cairn.ProtocolWebDAV, Type: "twin", Size: 1 << 30, Source: "p1",
			},
			Replicas: []fsm.Placement{{ID: replicaID(id, "n2"), Pool: cairn.MakePoolID("n2", "p")}},
		}}})
	}
}

// reportReplicaPresent reports that a replica has reached its desired state.
func (l *testCluster) reportReplicaPresent(id cairn.ReplicaID, snapshots ...fsm.SnapshotHave) {
	l.t.Helper()
	r := l.machine.View().Replica(id)
	l.applyCommand(&fsm.ReportReplica{
		Node: r.Node, Replica: id, Generation: r.Generation, Epoch: r.Epoch, Snapshots: snapshots,
		Have: cairn.ReplicaHave{Presence: cairn.Present, Size: r.Want.Size},
	})
}

func replicaID(share cairn.ShareID, node cairn.NodeID) cairn.ReplicaID {
	return cairn.ReplicaID(fmt.Sprintf("%s-%s", share, node))
}

// testServer is the replication server of one node.
type testServer struct {
	*Server
	hints   Hints
	address string
	grpc    *grpc.Server
	dial    func(context.Context) (net.Conn, error)
}

// startServer starts a node's replication server on loopback.
func (l *testCluster) startServer(node cairn.NodeID, source Source) *testServer {
	l.t.Helper()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	must(l.t, err)
	return l.startServerOn(listener, node, source, ServerConfig{})
}

// startServerOn starts a node's replication server on listener. config supplies the optional
// settings.
func (l *testCluster) startServerOn(listener net.Listener, node cairn.NodeID, source Source, config ServerConfig) *testServer {
	h := &testServer{address: listener.Addr().String(), grpc: grpc.NewServer(ServerOption(), l.serverCredentials(node))}
	h.dial = func(ctx context.Context) (net.Conn, error) {
		return (&net.Dialer{}).DialContext(ctx, "tcp", h.address)
	}
	config.Self, config.Viewer, config.Source, config.Hints, config.Caller = node, l.machine, source, &h.hints, callerNodeID
	h.Server = NewServer(config)
	peerv1.RegisterReplicationServiceServer(h.grpc, h.Server)
	l.runInBackground(func() { _ = h.grpc.Serve(listener) }, func() {
		h.Close()
		h.grpc.Stop()
	})
	return h
}

func (l *testCluster) serverCredentials(node cairn.NodeID) grpc.ServerOption {
	return grpc.Creds(credentials.NewTLS(l.nodes[node].ServerConfig(tls.RequireAndVerifyClientCert, identity.ProtocolGRPC)))
}

// runInBackground runs serve in a goroutine. When the test ends, it calls stop and waits for serve
// to return.
func (l *testCluster) runInBackground(serve, stop func()) {
	ended := make(chan struct{})
	go func() { defer close(ended); serve() }()
	l.t.Cleanup(func() { stop(); <-ended })
}

// callerNodeID returns the node that the call's client certificate identifies.
func callerNodeID(ctx context.Context) (cairn.NodeID, error) {
	p, _ := peer.FromContext(ctx)
	subject, err := identity.PeerOf(p.AuthInfo.(credentials.TLSInfo).State)
	if err != nil {
		return "", err
	}
	return subject.Node()
}

// newDialer returns a Dial that connects node from to the given servers.
func (l *testCluster) newDialer(from cairn.NodeID, to map[cairn.NodeID]*testServer) Dial {
	connections := &Connections{Dial: func(node cairn.NodeID, options ...grpc.DialOption) (*grpc.ClientConn, error) {
		return grpc.NewClient("passthrough:///"+string(node), append(options,
			grpc.WithTransportCredentials(credentials.NewTLS(l.nodes[from].ClientConfig(identity.ProtocolGRPC, node))),
			grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) { return to[node].dial(ctx) }))...)
	}}
	l.t.Cleanup(func() { _ = connections.Close() })
	return connections.Conn
}

func (l *testCluster) newClient(from, to cairn.NodeID, h *testServer) *Client {
	return NewClient(l.newDialer(from, map[cairn.NodeID]*testServer{to: h}), 0)
}

// fakeSource is a Source whose methods the test supplies.
type fakeSource struct {
	offer  func(context.Context, replica.PullRequest) (replica.Offer, replica.SendFunc, error)
	states func([]cairn.ReplicaID) []replica.SyncState
	read   func(context.Context, cairn.ReplicaID, cairn.SnapshotID) (replica.Content, error)
}

func (s fakeSource) Offer(ctx context.Context, request replica.PullRequest) (replica.Offer, replica.SendFunc, error) {
	return s.offer(ctx, request)
}

func (s fakeSource) SyncStates(_ context.Context, ids []cairn.ReplicaID) []replica.SyncState {
	return s.states(ids)
}

func (s fakeSource) Content(ctx context.Context, id cairn.ReplicaID, snap cairn.SnapshotID) (replica.Content, error) {
	return s.read(ctx, id, snap)
}

// newSourceFromSendFunc returns a fake Source that has one snapshot, "snap". The given function
// writes the snapshot's data.
func newSourceFromSendFunc(send replica.SendFunc) fakeSource {
	return fakeSource{offer: func(context.Context, replica.PullRequest) (replica.Offer, replica.SendFunc, error) {
		return replica.Offer{Snapshot: "snap"}, send, nil
	}}
}

// newBytesSource returns a source that sends data in writes that do not align with chunks.
func newBytesSource(data []byte) fakeSource {
	return newSourceFromSendFunc(func(_ context.Context, w io.Writer) error {
		for rest := data; len(rest) > 0; {
			n := min(len(rest), 100_003)
			if _, err := w.Write(rest[:n]); err != nil {
				return err
			}
			rest = rest[n:]
		}
		return nil
	})
}

// defaultPullRequest returns the request of the standby of s1 on n2.
func defaultPullRequest() replica.PullRequest {
	return replica.PullRequest{Share: "s1", Standby: "s1-n2", Epoch: 1}
}

func randomBytes(n int) []byte {
	data := make([]byte, n)
	random := rand.New(rand.NewPCG(uint64(n), 7))
	for i := range data {
		data[i] = byte(random.Uint32())
	}
	return data
}

// streamRecorder records the data received from a stream.
type streamRecorder struct {
	called   bool
	data     []byte
	complete bool // the reader returned io.EOF
}

func (t *streamRecorder) readAll(_ replica.Offer, r io.Reader) (err error) {
	t.called = true
	t.data, err = io.ReadAll(r)
	t.complete = err == nil
	return err
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// receiveOrFail returns the next value from the channel, and fails the test after testTimeout.
func receiveOrFail[T any](t testing.TB, what string, from <-chan T) (value T) {
	t.Helper()
	select {
	case value = <-from:
	case <-time.After(testTimeout):
		t.Fatalf("timed out after %s waiting for: %s", testTimeout, what)
	}
	return value
}

package server

import (
	"cmp"
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/audit"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/rpc/client"
	peerv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/peer/v1"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

const gib = int64(1) << 30

// testCluster is a cluster without Raft. Commands are applied directly to one shared, real state
// machine. Each node runs a real gRPC server with TLS.
type testCluster struct {
	version uint32 // version of the Raft command set that the nodes support
	t       *testing.T
	ca      *testCA
	machine *fsm.Machine

	mu             sync.Mutex
	index          uint64
	leader         cairn.NodeID
	injectedErrors []error // errors that Apply and ReadView return in turn; the last one repeats
	logged         chan string
	at             time.Time // timestamp of commands; the current time if zero
	nodes          map[cairn.NodeID]*testNode
	removed        []cairn.NodeID
	unresponsive   []cairn.NodeID // nodes that Status reports as unresponsive
	nextLeader     cairn.NodeID   // node that AwaitLeader elects if the cluster has no leader
	audited        []audit.Entry  // audit entries of all nodes
	connsToClose   int            // number of upcoming peer connections to close before use
}

// testNode is one node of a testCluster. It implements the interfaces that Config requires.
type testNode struct {
	*testCluster
	id               cairn.NodeID
	isLeaderOverride func() bool // if set, overrides the result of IsLeader
	server           *Server
	address          string
	cert             tls.Certificate
	actors           map[cairn.ReplicaID]actorReport
	staleView        *fsm.View // if set, the stale local state that View returns
	orphans          []*peerv1.ForeignObject
}

func testID(n int) string { return fmt.Sprintf("01990000-0000-7000-8000-%012d", n) }

// newTestCluster starts a cluster with an administrator and the given number of nodes, named n1, n2
// and so on. Node n1 is the leader, and each node has a pool "data".
func newTestCluster(t *testing.T, nodes int) *testCluster {
	t.Helper()
	return newTestClusterAtVersion(t, nodes, fsm.CurrentVersion)
}

// newTestClusterAtVersion is like newTestCluster, but the nodes support only the given version of
// the Raft command set.
func newTestClusterAtVersion(t *testing.T, nodes int, version uint32) *testCluster {
	t.Helper()
	c := &testCluster{t: t, version: version, ca: newTestCA(t), machine: fsm.New(), nodes: map[cairn.NodeID]*testNode{}, injectedErrors: []error{nil}, logged: make(chan string, 1024)}
	c.mustApply(&fsm.InitCluster{
		Cluster: cairn.Cluster{ID: cairn.ClusterID(testID(1)), Name: "test", CAFingerprint: "00"},
		Admin:   cairn.User{Name: "admin", Role: cairn.UserAdmin, Serial: serialOf("admin"), ExpiresAt: time.Now().Add(day).UnixNano()},
	})
	for i := 1; i <= nodes; i++ {
		c.addNode(i)
	}
	c.leader = cairn.NodeID(testID(101))
	return c
}

func (c *testCluster) addNode(i int) {
	c.t.Helper()
	id, name := cairn.NodeID(testID(100+i)), fmt.Sprintf("n%d", i)
	if i > 1 {
		hash := make([]byte, sha256.Size)
		token := cairn.JoinToken{ID: cairn.TokenID(testID(200 + i)), Node: id, Name: name, SecretHash: hash, ExpiresAt: time.Now().Add(day).UnixNano()}
		c.mustApply(&fsm.CreateJoinToken{Token: token})
		c.mustApply(&fsm.ConsumeJoinToken{ID: token.ID, SecretHash: hash, KeyHash: hash})
	}
	n := &testNode{testCluster: c, id: id, actors: map[cairn.ReplicaID]actorReport{}}
	n.cert = c.ca.issueCertificate(c.t, "node", string(id), "ff")
	c.nodes[id] = n
	n.startServer()
	c.mustApply(&fsm.RegisterNode{Node: cairn.Node{ID: id, Name: name, Address: n.address, Zone: "z" + name[1:], CommandVersion: c.version}})
	c.mustApply(&fsm.RegisterPools{Node: id, Pools: []cairn.Pool{{
		ID: cairn.MakePoolID(id, "data"), Node: id, Name: "data", Driver: "dir", Total: 100 * gib, OverSubscriptionPercent: 100,
		Capabilities: []cairn.Capability{cairn.CapAdopt, cairn.CapClone, cairn.CapReplicate, cairn.CapResize, cairn.CapRevert, cairn.CapSnapshot, cairn.CapUsage},
		Protocols:    []cairn.Protocol{cairn.ProtocolWebDAV},
	}}})
}

// startServer serves the node's API on a loopback port.
func (n *testNode) startServer() {
	n.t.Helper()
	n.server = New(Config{
		Self: n.id, State: n, Leadership: n, Membership: n, Authority: n,
		Proof: Proof{
			PasswordKey: func() []byte { return []byte("key of the cluster") }, AttachmentKey: []byte("key of attachments"),
			Login: func(user, serial string) (string, time.Time, error) {
				return "https://" + string(n.id) + "/console/#login=" + user + "." + serial, time.Now().Add(time.Minute), nil
			},
		},
		Explain: func(_ context.Context, _ cairn.NodeID, r cairn.ReplicaID) (ActorStatus, error) {
			n.mu.Lock()
			defer n.mu.Unlock()
			return n.actors[r].status, n.actors[r].err
		},
		Replication: noSyncStates{},
		Storage:     Storage{PoolFree: func(cairn.PoolID) int64 { return 90 * gib }, SurveyPool: n.surveyPool, ReadActivity: readNoActivity},
		Audit: func(e audit.Entry) {
			n.mu.Lock()
			defer n.mu.Unlock()
			n.audited = append(n.audited, e)
		},
		Logger: slog.New(slog.NewTextHandler(n.testCluster, &slog.HandlerOptions{Level: slog.LevelDebug})),
	})
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		n.t.Fatal(err)
	}
	n.address = listener.Addr().String()
	g := grpc.NewServer(n.server.Options(credentials.NewTLS(n.ca.serverTLS(n.cert)))...)
	n.server.Register(g)
	go func() {
		if err := g.Serve(listener); err != nil && !errors.Is(err, grpc.ErrServerStopped) {
			panic(err)
		}
	}()
	n.t.Cleanup(g.Stop)
}

func (c *testCluster) nodeByName(name string) *testNode {
	return c.nodes[c.machine.View().NodeByName(name).ID]
}

// applyEntry applies the commands as the next log entry. It returns the result of the first
// rejected command, or else of the last command.
func (c *testCluster) applyEntry(meta fsm.Meta, commands ...fsm.Command) fsm.Result {
	var encoded [][]byte
	for _, cmd := range commands {
		data := fsm.Encode(meta, cmd)
		encoded = append(encoded, data)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.index++
	if len(encoded) == 1 {
		return c.machine.Apply(c.index, encoded[0])
	}
	result := c.machine.Apply(c.index, fsm.Bundle(encoded))
	for _, result = range result.Bundle {
		if result.Err != nil {
			break
		}
	}
	return result
}

// mustApply applies the commands as one log entry, and fails the test if any is rejected.
func (c *testCluster) mustApply(commands ...fsm.Command) fsm.Result {
	c.t.Helper()
	at := c.at
	if at.IsZero() {
		at = time.Now()
	}
	result := c.applyEntry(fsm.Meta{At: at.UnixNano(), Actor: "cluster"}, commands...)
	if result.Err != nil {
		c.t.Fatalf("%T: %v", commands[0], result.Err)
	}
	return result
}

// injectErrors makes Apply and ReadView return these errors in turn. The last one repeats.
func (c *testCluster) injectErrors(errs ...error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.injectedErrors = errs
}

func (c *testCluster) nextInjectedError() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	err := c.injectedErrors[0]
	if len(c.injectedErrors) > 1 {
		c.injectedErrors = c.injectedErrors[1:]
	}
	return err
}

// Write receives the log output of all nodes. It drops lines when the buffer is full.
func (c *testCluster) Write(line []byte) (int, error) {
	select {
	case c.logged <- string(line):
	default:
	}
	return len(line), nil
}

// awaitLog waits for a log line that contains text, and returns it.
func (c *testCluster) awaitLog(text string) string {
	c.t.Helper()
	for {
		select {
		case line := <-c.logged:
			if strings.Contains(line, text) {
				return line
			}
		case <-time.After(10 * time.Second):
			c.t.Fatalf("nothing was logged with %q", text)
		}
	}
}

// Apply implements State.
func (n *testNode) Apply(_ context.Context, meta fsm.Meta, cmd fsm.Command) (fsm.Result, error) {
	if err := n.nextInjectedError(); err != nil {
		return fsm.Result{}, err
	}
	return n.applyEntry(meta.KnownTo(n.machine.View().CommandVersion()), cmd), nil
}

// ReadView implements State.
func (n *testNode) ReadView(context.Context) (*fsm.View, error) {
	return n.machine.View(), n.nextInjectedError()
}

// View implements State.
func (n *testNode) View() *fsm.View {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.staleView != nil {
		return n.staleView
	}
	return n.machine.View()
}

// Machine implements State.
func (n *testNode) Machine() *fsm.Machine { return n.machine }

// Leader implements Leadership.
func (n *testNode) Leader() (cairn.NodeID, string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if leader := n.nodes[n.leader]; leader != nil {
		return n.leader, leader.address
	}
	return "", ""
}

// AwaitLeader implements Leadership.
func (n *testNode) AwaitLeader(context.Context) (cairn.NodeID, string, error) {
	n.mu.Lock()
	n.leader, n.nextLeader = cmp.Or(n.leader, n.nextLeader), ""
	n.mu.Unlock()
	leader, address := n.Leader()
	if leader == "" {
		return "", "", fmt.Errorf("cluster: has no leader: %w", cairn.ErrUnavailable)
	}
	return leader, address, nil
}

// IsLeader implements Leadership.
func (n *testNode) IsLeader() bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.isLeaderOverride != nil {
		return n.isLeaderOverride()
	}
	return n.leader == n.id
}

// Conn implements Leadership.
func (n *testNode) Conn(_ context.Context, id cairn.NodeID) (*grpc.ClientConn, error) {
	n.mu.Lock()
	address := n.nodes[id].address
	n.mu.Unlock()
	conn, err := grpc.NewClient(address, grpc.WithTransportCredentials(credentials.NewTLS(n.ca.clientTLS(n.cert))))
	if err == nil {
		n.t.Cleanup(func() { conn.Close() })
		n.mu.Lock()
		defer n.mu.Unlock()
		if n.connsToClose > 0 {
			n.connsToClose--
			conn.Close()
		}
	}
	return conn, err
}

// TransferLeadership implements Leadership.
func (n *testNode) TransferLeadership(_ context.Context, to cairn.NodeID) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.leader = to
	for id := range n.nodes {
		if to == "" && id != n.id {
			n.nextLeader = id
		}
	}
	return nil
}

// Status implements Membership.
func (n *testNode) Status() Status {
	leader, _ := n.Leader()
	n.mu.Lock()
	defer n.mu.Unlock()
	status := Status{Leader: leader, Term: 7}
	for id, other := range n.nodes {
		if !slices.Contains(n.removed, id) {
			status.Members = append(status.Members, Member{Node: id, Address: other.address, Voter: true, Answers: !slices.Contains(n.unresponsive, id), LastIndex: n.index})
			if leader == n.id {
				status.Members[len(status.Members)-1].Version = "v1.2.0"
			}
		}
	}
	return status
}

// RemoveMember implements Membership.
func (n *testNode) RemoveMember(ctx context.Context, meta fsm.Meta, id cairn.NodeID, force bool) error {
	result, err := n.Apply(ctx, meta, &fsm.RemoveNode{Node: id, Force: force})
	if err != nil {
		return err
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	n.removed = append(n.removed, id)
	return result.Err
}

// IssueUser implements Authority.
func (n *testNode) IssueUser(ctx context.Context, meta fsm.Meta, name string, role cairn.UserRole, project cairn.ProjectID, csrDER []byte, ttl time.Duration) ([]byte, error) {
	user := cairn.User{Name: name, Role: role, Project: project, Serial: serialOf(name + meta.Token), ExpiresAt: time.Now().Add(ttl).UnixNano()}
	result, err := n.Apply(ctx, meta, &fsm.CreateUser{User: user})
	if err != nil {
		return nil, err
	}
	csr, err := x509.ParseCertificateRequest(csrDER)
	if err != nil {
		return nil, err
	}
	return n.ca.signCertificate(n.t, csr.PublicKey, "user", name, user.Serial), result.Err
}

// CreateToken implements Authority.
func (n *testNode) CreateToken(ctx context.Context, meta fsm.Meta, name string, ttl time.Duration) (string, cairn.NodeID, error) {
	secret := hmac.New(sha256.New, []byte(meta.Token)).Sum(nil)
	token := cairn.JoinToken{ID: cairn.TokenID(newID()), Node: cairn.NodeID(newID()), Name: name, SecretHash: secret, ExpiresAt: time.Now().Add(ttl).UnixNano()}
	result, err := n.Apply(ctx, meta, &fsm.CreateJoinToken{Token: token})
	if err != nil {
		return "", "", err
	}
	if result.Err != nil {
		return "", "", result.Err
	}
	row := n.machine.View().Token(cairn.TokenID(result.ID))
	return "token of " + name, row.Node, nil
}

// RejoinToken implements Authority as a stub. Package cluster tests rejoining.
func (n *testNode) RejoinToken(context.Context, fsm.Meta, string, time.Duration) (string, cairn.NodeID, error) {
	return "", "", cairn.ErrNotSupported
}

// Authorities implements Authority.
func (n *testNode) Authorities() []*x509.Certificate { return []*x509.Certificate{n.ca.cert} }

// ReplaceAuthority implements Authority as a stub. Package cluster tests CA rotation.
func (n *testNode) ReplaceAuthority(context.Context, fsm.Meta) error { return cairn.ErrNotSupported }

// FinishAuthority implements Authority as a stub.
func (n *testNode) FinishAuthority(context.Context, fsm.Meta, bool) error {
	return cairn.ErrNotSupported
}

// SignAgain implements Authority as a stub.
func (n *testNode) SignAgain(context.Context, fsm.Meta, string, *x509.Certificate) ([]byte, error) {
	return nil, cairn.ErrNotSupported
}

// reconcileReplicas simulates reconciliation on all nodes: it reports every replica as being in its
// desired state.
func (c *testCluster) reconcileReplicas() {
	c.t.Helper()
	for range 8 {
		v, idle := c.machine.View(), true
		for r := range v.Replicas() {
			if r.Settled() {
				continue
			}
			idle = false
			report := &fsm.ReportReplica{Node: r.Node, Replica: r.ID, Generation: r.Generation, Epoch: r.Epoch,
				Have: cairn.ReplicaHave{Presence: r.Want.Presence, Size: r.Want.Size, Locations: []cairn.ExportLocation{{URL: "https://n/" + string(r.Share), Preferred: true}}}}
			for i := range v.InstancesOn(r.ID) {
				report.Snapshots = append(report.Snapshots, fsm.SnapshotHave{Snapshot: i.Snapshot, Have: i.Want})
			}
			c.mustApply(report)
		}
		if idle {
			return
		}
	}
	c.t.Fatal("the replicas do not converge")
}

// newUserClient creates a user and returns its client, connected to the given nodes or by default
// to n1.
func (c *testCluster) newUserClient(name string, role cairn.UserRole, project cairn.ProjectID, nodes ...string) *client.Client {
	c.t.Helper()
	if name != "admin" {
		c.mustApply(&fsm.CreateUser{User: cairn.User{Name: name, Role: role, Project: project, Serial: serialOf(name), ExpiresAt: time.Now().Add(day).UnixNano()}})
	}
	return c.dial(c.ca.issueCertificate(c.t, "user", name, serialOf(name)), nodes...)
}

// adminClient returns a client for the administrator.
func (c *testCluster) adminClient(nodes ...string) *client.Client {
	return c.newUserClient("admin", cairn.UserAdmin, "", nodes...)
}

func (c *testCluster) dial(cert tls.Certificate, nodes ...string) *client.Client {
	c.t.Helper()
	if len(nodes) == 0 {
		nodes = []string{"n1"}
	}
	cfg := client.Config{CA: c.ca.pem, Certificate: certPEM(cert), Key: keyPEM(c.t, cert), FixedAddresses: true}
	for _, name := range nodes {
		cfg.Addresses = append(cfg.Addresses, c.nodeByName(name).address)
	}
	api, err := client.Dial(cfg)
	if err != nil {
		c.t.Fatal(err)
	}
	c.t.Cleanup(func() { api.Close() })
	return api
}

// createShare creates a share and makes it available.
func (c *testCluster) createShare(api *client.Client, name string, size int64) *pb.Share {
	c.t.Helper()
	response, err := api.Shares().CreateShare(c.t.Context(), &pb.CreateShareRequest{Name: name, Size: size})
	if err != nil {
		c.t.Fatal(err)
	}
	c.reconcileReplicas()
	return response.GetShare()
}

func (c *testCluster) createSnapshot(api *client.Client, share, name string) *pb.Snapshot {
	c.t.Helper()
	response, err := api.Snapshots().CreateSnapshot(c.t.Context(), &pb.CreateSnapshotRequest{Share: share, Name: name})
	if err != nil {
		c.t.Fatal(err)
	}
	c.reconcileReplicas()
	return response.GetSnapshot()
}

// noSyncStates is a Replication stub whose nodes report no standby progress.
type noSyncStates struct{ Replication }

func (noSyncStates) Waits(cairn.ShareID) string { return "" }

func (noSyncStates) SyncStates(context.Context, cairn.NodeID, []cairn.ReplicaID) ([]SyncState, error) {
	return nil, nil
}

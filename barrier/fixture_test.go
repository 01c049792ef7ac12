package barrier_test

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors"
	"github.com/cairn-storage/cairn/actors/group"
	"github.com/cairn-storage/cairn/actors/replica"
	"github.com/cairn-storage/cairn/barrier"
	"github.com/cairn-storage/cairn/cluster/identity"
	"github.com/cairn-storage/cairn/cluster/identity/identitytest"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/nbd"
	"github.com/cairn-storage/cairn/drivers/webdav"
	"github.com/cairn-storage/cairn/fsm"
	peerv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/peer/v1"
)

// testTimeout is the timeout of every wait. It is long enough for a heavily loaded machine.
const testTimeout = 60 * time.Second

// cluster is a set of test nodes that share one state machine. Everything else is real: pools on
// disk, replica and group actors, exporters, and the peer service over mutual TLS.
type cluster struct {
	*testing.T
	nodes map[cairn.NodeID]*node
	// fakeBarrier, if set, replaces the real barrier.
	fakeBarrier barrierFunc

	mu      sync.Mutex
	machine *fsm.Machine
	index   uint64
}

// node is a test server that can be killed and restarted.
type node struct {
	*cluster
	id       cairn.NodeID
	identity *identity.Identity
	// Address of the node's peer service. It stays the same across restarts, as do the files and
	// volumes addresses.
	peers   string
	files   string
	volumes string
	open    func() drivers.Pool
	process atomic.Pointer[process]
}

// process is the part of a node's state that is lost when the node is killed.
type process struct {
	pool    drivers.Pool
	visitor *replica.Locker
	wake    func()
	stop    func()
}

func poolID(id cairn.NodeID) cairn.PoolID { return cairn.MakePoolID(id, "data") }

// newCluster starts the nodes. Each node gets its own directory, in which open creates the node's
// pool.
func newCluster(t *testing.T, nodes []cairn.NodeID, open func(path string, id cairn.PoolID) drivers.Pool, cut barrierFunc) *cluster {
	c := &cluster{T: t, machine: fsm.New(), nodes: make(map[cairn.NodeID]*node), fakeBarrier: cut}
	founder := identitytest.Bootstrap(t)
	c.mustApply(&fsm.InitCluster{Cluster: founder.Cluster, Admin: cairn.User{Name: "admin", Role: cairn.UserAdmin, Serial: "01"}})
	scratch, err := os.MkdirTemp("/dev/shm", "cairn-barrier-")
	if err != nil {
		scratch = t.TempDir()
	}
	t.Cleanup(func() { _ = os.RemoveAll(scratch) })
	port := 20_000 + rand.IntN(11_000)
	for _, id := range nodes {
		path := filepath.Join(scratch, string(id))
		mustSucceed(t, os.Mkdir(path, 0o755))
		n := &node{cluster: c, id: id, identity: identitytest.Member(t, founder, id), open: func() drivers.Pool { return open(path, poolID(id)) }}
		c.nodes[id] = n
		n.peers, n.files, n.volumes = freeAddress(t, &port), freeAddress(t, &port), freeAddress(t, &port)
	}
	for _, id := range nodes {
		n := c.nodes[id]
		n.start()
		t.Cleanup(n.kill)
		c.mustApply(&fsm.CreateJoinToken{Token: cairn.JoinToken{ID: cairn.TokenID(id), Node: id, Name: string(id), SecretHash: make([]byte, 32), ExpiresAt: 1 << 60}})
		c.mustApply(&fsm.ConsumeJoinToken{ID: cairn.TokenID(id), SecretHash: make([]byte, 32), KeyHash: make([]byte, 32)})
		c.mustApply(&fsm.RegisterNode{Node: cairn.Node{ID: id, Name: string(id), Address: n.peers, HTTPAddress: n.files, CommandVersion: fsm.CurrentVersion}})
		c.mustApply(&fsm.RegisterPools{Node: id, Pools: []cairn.Pool{{
			ID: poolID(id), Node: id, Name: "data", Driver: "dir", Total: 1 << 40, OverSubscriptionPercent: 100,
			Capabilities: drivers.CapabilitiesOf(n.process.Load().pool), Protocols: []cairn.Protocol{cairn.ProtocolNBD, cairn.ProtocolWebDAV},
		}}})
	}
	return c
}

// freeAddress advances *port to an unused one, so that no address is returned twice. The port is below
// the ephemeral range, so that no client socket takes it while a node restarts.
func freeAddress(t *testing.T, port *int) string {
	for range 100 {
		*port++
		if listener, err := net.Listen("tcp", fmt.Sprintf("127.0.0.1:%d", *port)); err == nil {
			defer listener.Close()
			return listener.Addr().String()
		}
	}
	t.Fatal("there is no free port")
	return ""
}

// start starts the node's process on the data that the previous process left.
func (n *node) start() {
	p := &process{pool: n.open()}
	log := slog.New(slog.DiscardHandler)
	guard := &replica.Guard{Node: n.id, Viewer: n.cluster, LeaseValid: func() bool { return true }}
	files := webdav.New(webdav.Config{BaseURL: "https://" + n.files, Guard: guard, Logger: log})
	host, port, _ := net.SplitHostPort(n.volumes)
	number, err := net.LookupPort("tcp", port)
	mustSucceed(n, err)
	secure := n.identity.ServerConfig(tls.NoClientCert)
	volumes, err := nbd.New(nbd.Config{Host: host, Port: number, TLS: secure.Clone(), Guard: guard, Logger: log})
	mustSucceed(n, err)
	actor := replica.New(replica.Config{
		Node: n.id, Viewer: n.cluster, Applier: n.cluster, Logger: log, Pools: map[cairn.PoolID]drivers.Pool{poolID(n.id): p.pool},
		Exporters: map[cairn.Protocol]drivers.Exporter{cairn.ProtocolWebDAV: files, cairn.ProtocolNBD: volumes},
	})
	runtime := actors.New(actors.Config{Logger: log, Backoff: actors.Backoff{Min: 10 * time.Millisecond, Max: 100 * time.Millisecond}})
	runtime.Handle(cairn.KindReplica, actor)
	p.visitor = &replica.Locker{Actor: actor, Wake: runtime.Wake}
	runtime.Handle(cairn.KindGroup, &group.Actor{Node: n.id, Viewer: n.cluster, Applier: n.cluster, Barrier: n.newBarrier(p.visitor), Now: time.Now})

	peers := grpc.NewServer(grpc.Creds(credentials.NewTLS(n.identity.ServerConfig(tls.RequireAndVerifyClientCert, identity.ProtocolGRPC))))
	peerv1.RegisterBarrierServiceServer(peers, &barrier.Server{Storage: replicaStorage{p.visitor}, Admit: func(context.Context) error { return nil }})
	web := &http.Server{Handler: files, TLSConfig: secure, ErrorLog: slog.NewLogLogger(slog.DiscardHandler, slog.LevelDebug)}
	serving, stop := context.WithCancel(context.Background())
	var servers sync.WaitGroup
	for address, serve := range map[string]func(net.Listener){
		n.peers:   func(l net.Listener) { _ = peers.Serve(l) },
		n.files:   func(l net.Listener) { _ = web.ServeTLS(l, "", "") },
		n.volumes: func(l net.Listener) { _ = volumes.Serve(serving, l) },
	} {
		listener, err := net.Listen("tcp", address)
		mustSucceed(n, err)
		servers.Go(func() { serve(listener) })
	}
	p.wake = func() {
		runtime.WakeAll(replica.StartupKeys(n.View(), n.id))
		runtime.WakeAll(group.KeysToWake(n.View(), n.id, nil))
	}
	p.wake()
	p.stop = sync.OnceFunc(func() {
		_ = web.Close()
		peers.Stop()
		stop()
		grace, cancel := context.WithTimeout(context.Background(), testTimeout)
		defer cancel()
		mustSucceed(n, runtime.Close(grace))
		servers.Wait()
		if closer, ok := p.pool.(interface{ Close() error }); ok {
			_ = closer.Close()
		}
	})
	n.process.Store(p)
}

// kill stops the node's process. Its connections break, and pending requests get no response.
func (n *node) kill() {
	n.process.Load().stop()
}

// replicaStorage adapts the replica actor's locking to barrier.Storage.
type replicaStorage struct{ *replica.Locker }

func (v replicaStorage) Enter(ctx context.Context, cuts []drivers.SnapshotRequest) (barrier.Session, error) {
	visit, err := v.Locker.Lock(ctx, cuts)
	if err != nil {
		return nil, err
	}
	return visit, nil
}

// newBarrier returns the barrier for the node's group actor.
func (n *node) newBarrier(visitor *replica.Locker) group.Barrier {
	if n.fakeBarrier != nil {
		return n.fakeBarrier
	}
	return &barrier.Coordinator{Self: n.id, Storage: replicaStorage{visitor}, Conn: func(_ context.Context, id cairn.NodeID) (*grpc.ClientConn, error) {
		return n.dial(id), nil
	}}
}

// barrierFunc adapts a function to group.Barrier.
type barrierFunc func(ctx context.Context, members []group.Member) (time.Duration, error)

func (p barrierFunc) Cut(ctx context.Context, members []group.Member) (time.Duration, error) {
	return p(ctx, members)
}

// dial opens a new connection to another node.
func (n *node) dial(id cairn.NodeID) *grpc.ClientConn {
	secure := credentials.NewTLS(n.identity.ClientConfig(identity.ProtocolGRPC, id))
	conn, err := grpc.NewClient("passthrough:///"+n.nodes[id].peers, grpc.WithTransportCredentials(secure))
	mustSucceed(n, err)
	n.Cleanup(func() { _ = conn.Close() })
	return conn
}

// createShare creates a share on a node, grants the test client write access, and returns the
// share's URL.
func (c *cluster) createShare(on cairn.NodeID, name string, protocol cairn.Protocol) string {
	c.Helper()
	format, kind, id := protocol.Traits().Format, cairn.DefaultType, cairn.ShareID("s-"+name)
	rule := cairn.AccessRule{ID: cairn.RuleID("rule-" + name), Share: id, Kind: cairn.AccessIP, Who: "127.0.0.1", Level: cairn.AccessRW}
	secret := ""
	if format == cairn.FormatBlock {
		kind = cairn.VolumeType
		secret, rule.Secret = cairn.AttachmentSecret([]byte("key"), rule.ID)
		rule.Kind, rule.Who = cairn.AccessHost, "host"
	}
	c.mustApply(&fsm.CreateShare{
		Share:    cairn.Share{ID: id, Project: cairn.DefaultProject, Name: name, Format: format, Protocol: protocol, Type: kind, Size: 16 << 20},
		Replicas: []fsm.Placement{{ID: cairn.ReplicaID("r-" + name), Pool: poolID(on)}},
	})
	c.waitFor("share "+name, func() bool { return c.View().Replica(cairn.ReplicaID("r-"+name)).Have.Presence == cairn.Present })
	c.mustApply(&fsm.AllowAccess{Rule: rule})
	var url string
	c.waitFor("location of "+name, func() bool {
		if at := c.View().Replica(cairn.ReplicaID("r-" + name)).Have.Locations; len(at) > 0 {
			url = at[0].URL
		}
		return url != "" && c.View().Rule(rule.ID).State == cairn.RuleActive
	})
	if secret != "" {
		url += "/" + secret
	}
	return url
}

func (c *cluster) waitFor(what string, cond func() bool) {
	c.Helper()
	ticker := time.NewTicker(5 * time.Millisecond)
	defer ticker.Stop()
	for timeout := time.After(testTimeout); !cond(); {
		select {
		case <-ticker.C:
		case <-timeout:
			c.Fatalf("%s: not within %s", what, testTimeout)
		}
	}
}

// View implements replica.Viewer.
func (c *cluster) View() *fsm.View { return c.machine.View() }

// ReadView implements replica.Viewer.
func (c *cluster) ReadView(context.Context) (*fsm.View, error) { return c.machine.View(), nil }

// Apply implements replica.Applier.
func (c *cluster) Apply(_ context.Context, meta fsm.Meta, command fsm.Command) (fsm.Result, error) {
	data := fsm.Encode(meta, command)
	c.mu.Lock()
	c.index++
	result := c.machine.Apply(c.index, data)
	c.mu.Unlock()
	for _, n := range c.nodes {
		if p := n.process.Load(); p != nil {
			p.wake()
		}
	}
	return result, nil
}

// mustApply applies a command as an admin user.
func (c *cluster) mustApply(command fsm.Command) {
	c.Helper()
	result, err := c.Apply(context.Background(), fsm.Meta{At: 1, Actor: "user/admin"}, command)
	if err := errors.Join(err, result.Err); err != nil {
		c.Fatalf("%T: %v", command, err)
	}
}

func mustSucceed(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

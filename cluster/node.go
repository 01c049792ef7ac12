package cluster

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster/consensus"
	"github.com/cairn-storage/cairn/cluster/gossip"
	"github.com/cairn-storage/cairn/cluster/identity"
	"github.com/cairn-storage/cairn/cluster/internal/downtime"
	"github.com/cairn-storage/cairn/cluster/internal/reach"
	"github.com/cairn-storage/cairn/cluster/lease"
	"github.com/cairn-storage/cairn/cluster/mux"
	"github.com/cairn-storage/cairn/fsm"
)

// Node is a running cluster member. Besides the goroutines of its components, it runs one each for
// leadership, heartbeats, probes, membership changes, peer discovery, certificate renewal, CA
// changes and wrapping keys. Close stops and waits for all of them.
type Node struct {
	config   Config
	identity *Identity
	machine  *fsm.Machine
	engine   *consensus.Engine
	port     *mux.Mux
	raftPort *raftPort
	joins    *grpc.Server
	gossip   *gossip.Gossip
	peers    *peers
	router   *router
	lease    lease.Holder
	margin   leaseMargin
	term     atomic.Pointer[term] // leader state for the current term; nil unless this node is the leader
	reads    *consensus.Rounds    // batches this node's ReadIndex requests while it is a follower
	claim    claim
	life     lifecycle

	prober    *reach.Prober
	stepdowns stepdownBackoff
	downtime  *downtime.Recorder
}

// lifecycle holds the state of one run of a node, from Open to Close.
type lifecycle struct {
	ctx          context.Context
	cancel       context.CancelFunc
	running      sync.WaitGroup
	stopped      chan error
	registered   atomic.Bool              // this process has seen this node listed in the replicated state
	announced    atomic.Bool              // this process has registered the node's pools and addresses
	transfer     sync.Mutex               // serializes leadership transfers; a second one can wedge the first
	authority    sync.Mutex               // serializes the steps of a CA rotation
	wrapping     sync.Mutex               // serializes changes of the wrapping key
	hosts        atomic.Pointer[[]string] // hosts for the node's certificate; nil keeps the current ones
	hostsChanged chan struct{}
}

// reportFatalError sends a fatal error to the Stopped channel. Only the first error is kept.
func (l *lifecycle) reportFatalError(err error) {
	select {
	case l.stopped <- err:
	default:
	}
}

// Open starts a node from a data directory prepared by Init or Join.
func Open(_ context.Context, config Config) (_ *Node, err error) {
	defer func() {
		if err != nil {
			_ = config.Listener.Close() // The listener may already be closed.
		}
	}()
	if _, _, err := net.SplitHostPort(config.Advertise); err != nil {
		return nil, fmt.Errorf("address to advertise: %w: %w", err, cairn.ErrInvalid)
	}
	id, err := OpenIdentity(config.DataDir, config.Key)
	if err != nil {
		return nil, err
	}
	config.setDefaults(id.Patience)
	if id.IsWitness {
		shortenLog(&config.Timing.Raft)
	}
	n := &Node{config: config, identity: id, machine: fsm.New(), claim: newClaim(), downtime: newDowntimeRecorder(config)}
	hasDowntimeFile, err := n.downtime.Load(time.Now())
	if err != nil {
		config.Logger.Warn("node: cannot read its record of downtime, and starts a new one", "error", err)
	}
	n.life.stopped, n.life.hostsChanged = make(chan error, 1), make(chan struct{}, 1)
	n.life.hosts.Store(&config.Hosts)
	n.life.ctx, n.life.cancel = context.WithCancel(context.Background())
	n.peers = newPeers(id, n.rejectLostNodeCert, n.nodeAddresses, config.Network.Dial, config.Timing)
	n.router, n.prober = newRouter(n), n.newProber()
	n.peers.router = n.router
	interfaces := n.openSecondNetwork()
	n.reads = consensus.NewRounds(n.life.ctx, n.fetchReadIndexFromLeader)
	defer func() {
		if err != nil {
			err = errors.Join(err, n.Close())
		}
	}()
	n.port = mux.New(config.Listener, mux.Protocols{
		identity.ProtocolGRPC:   id.ServerConfig(tls.RequireAndVerifyClientCert, identity.ProtocolGRPC),
		identity.ProtocolRaft:   id.ServerConfig(tls.RequireAndVerifyClientCert, identity.ProtocolRaft),
		identity.ProtocolMirror: id.ServerConfig(tls.RequireAndVerifyClientCert, identity.ProtocolMirror),
		identity.ProtocolProbe:  id.ServerConfig(tls.RequireAndVerifyClientCert, identity.ProtocolProbe),
		identity.ProtocolPath:   id.ServerConfig(tls.RequireAndVerifyClientCert, identity.ProtocolPath),
		identity.ProtocolStream: id.ServerConfig(tls.RequireAndVerifyClientCert, identity.ProtocolStream),
		identity.ProtocolJoin:   id.ServerConfig(tls.NoClientCert, identity.ProtocolJoin),
	}, config.Timing.Handshake, config.Logger, config.Refused)
	n.raftPort = newRaftPort(n, n.port.Listener(identity.ProtocolRaft))
	if n.gossip, err = gossip.Open(gossip.Config{
		Bind: config.Gossip.Bind, Advertise: config.Gossip.Advertise, Key: id.GossipKey, Label: string(id.Cluster.ID),
		Self: gossip.Member{ID: id.Node, Address: config.Advertise}, Transport: config.Network.Gossip, Probe: config.Timing.Probe, Logger: config.Logger,
	}); err != nil {
		return nil, err
	}
	if n.engine, err = consensus.Open(n.consensusConfig(), n.bootstrapConfiguration()); err != nil {
		return nil, addRecoveryAdvice(err, config.DataDir, id.Name)
	}
	n.life.running.Go(func() { n.recordDowntime(hasDowntimeFile) })
	if err := n.detectMove(); err != nil {
		return nil, addRecoveryAdvice(err, config.DataDir, id.Name)
	}
	n.life.running.Go(interfaces.run)
	n.startBackgroundLoops()
	return n, nil
}

func (n *Node) consensusConfig() consensus.Config {
	return consensus.Config{
		Dir: filepath.Join(n.config.DataDir, "raft"), ID: raft.ServerID(n.identity.Node),
		Streams: n.raftPort.newStreamLayer, Machine: n.machine, IsUnfit: n.isBlamed, IsWitness: n.identity.IsWitness,
		Timing: n.config.Timing.Raft, Clock: n.config.Clock, Middleware: n.config.Middleware, Logger: n.config.Logger,
	}
}

// bootstrapConfiguration returns the initial Raft configuration on the node that created the
// cluster, and nil on other nodes.
func (n *Node) bootstrapConfiguration() *raft.Configuration {
	if n.identity.Founder == nil {
		return nil
	}
	return &raft.Configuration{Servers: []raft.Server{{
		Suffrage: raft.Voter, ID: raft.ServerID(n.identity.Node), Address: raftAddress(n.identity.Node, n.config.Advertise),
	}}}
}

func (n *Node) startBackgroundLoops() {
	n.joins = newJoinServer(n)
	// Serve returns when the listener closes.
	n.life.running.Go(func() { _ = n.joins.Serve(n.port.Listener(identity.ProtocolJoin)) })
	n.life.running.Go(n.verifyClaim)
	n.life.running.Go(n.watchLeadership)
	n.life.running.Go(n.runHeartbeats)
	n.life.running.Go(n.runProbes)
	n.life.running.Go(n.runSecondNetwork)
	n.life.running.Go(n.watchMembers)
	n.life.running.Go(n.discoverPeers)
	n.life.running.Go(n.runCertRenewal)
	n.life.running.Go(n.watchCA)
	n.life.running.Go(n.runKeyring)
}

// Close stops the node and leaves gossip. For a graceful stop, transfer leadership first.
func (n *Node) Close() error {
	n.life.cancel()
	if n.joins != nil {
		n.joins.Stop()
	}
	n.life.running.Wait()
	var failed []error
	if n.engine != nil {
		failed = append(failed, n.engine.Close())
	}
	if n.gossip != nil {
		failed = append(failed, n.gossip.Close())
	}
	failed = append(failed, n.peers.close())
	if n.port != nil {
		n.raftPort.close()
		failed = append(failed, n.port.Close())
	}
	return errors.Join(failed...)
}

// Stopped returns a channel that receives an error when the node must stop, because it was removed,
// is a copy or has failed. The caller must then call Close.
func (n *Node) Stopped() <-chan error { return n.life.stopped }

// Identity returns this node's identity.
func (n *Node) Identity() *Identity { return n.identity }

// Machine returns this node's replicated state machine.
func (n *Node) Machine() *fsm.Machine { return n.machine }

// HasEmptyLog reports whether this node has joined but has not yet received any state from the
// leader.
func (n *Node) HasEmptyLog() bool {
	last, _ := n.engine.LastLog()
	return last == 0
}

// View returns the local state, which may be stale. The call is cheap.
func (n *Node) View() *fsm.View { return n.machine.View() }

// IsLeader reports whether this node believes that it is the leader.
func (n *Node) IsLeader() bool { return !n.identity.IsWitness && n.engine.Leading() }

// Leader returns the ID and address of the known leader, or empty strings if there is none. A
// witness does not count: it serves no request, and is about to hand the leadership over.
func (n *Node) Leader() (cairn.NodeID, string) {
	id, address := n.engine.Leader()
	if n.View().IsWitness(cairn.NodeID(id)) {
		return "", ""
	}
	_, hostPort := splitRaftAddress(address)
	return cairn.NodeID(id), hostPort
}

// LeaseValid reports whether this node holds a valid lease, and so may write.
func (n *Node) LeaseValid() bool { return n.LeaseLeft() > 0 }

// LeaseLeft returns the remaining lease time. The node must not write if it is zero or negative.
func (n *Node) LeaseLeft() time.Duration { return n.lease.Left(n.config.Clock()) }

// APIListener returns a listener for the connections that negotiated "h2". Their TLS handshake is
// complete, so serve them with ServerCredentials.
func (n *Node) APIListener() net.Listener { return n.port.Listener(identity.ProtocolGRPC) }

// ServerCredentials returns gRPC credentials that expose the peer certificates of connections from
// APIListener.
func (n *Node) ServerCredentials() credentials.TransportCredentials { return establishedTLS{} }

// Conn returns the shared connection to a peer, which connects on first use. The node owns the
// connection.
func (n *Node) Conn(_ context.Context, id cairn.NodeID) (*grpc.ClientConn, error) {
	return n.peers.sharedConn(id)
}

// ReadyConn is like Conn but waits until the connection is established. An error guarantees that
// nothing was sent.
func (n *Node) ReadyConn(ctx context.Context, id cairn.NodeID) (*grpc.ClientConn, error) {
	return n.peers.readyConn(ctx, id)
}

// Dial opens a dedicated connection to a peer, for traffic that would delay heartbeats on the
// shared one. It prefers the second network. The caller owns the connection.
func (n *Node) Dial(id cairn.NodeID, options ...grpc.DialOption) (*grpc.ClientConn, error) {
	return n.peers.newConn(id, reach.Second, options...)
}

// PoolFree returns a pool's free bytes from the latest heartbeat. It returns -1 if the value is
// unknown or this node is not the leader.
func (n *Node) PoolFree(pool cairn.PoolID) int64 {
	if t := n.term.Load(); t != nil {
		return t.reports.freeBytes(pool)
	}
	return -1
}

// Package clustertest runs real nodes in one process, with TLS on loopback and stores in a
// temporary directory. It serves the tests of package cluster and of packages built on it.
//
// It waits for conditions, never for fixed durations. Kill disconnects a node before stopping it,
// to simulate a crash.
package clustertest

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"google.golang.org/grpc"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster"
	"github.com/cairn-storage/cairn/cluster/lease"
	"github.com/cairn-storage/cairn/fsm"
)

// waitTimeout is how long WaitFor waits. It allows for a heavily loaded machine.
const waitTimeout = time.Minute

// Cluster is a set of nodes, some of which may be down.
type Cluster struct {
	Nodes []*Server
	// Timing is used for every node that starts. Configure, if set, may adjust each node's
	// configuration.
	Timing    cluster.Timing
	Configure func(index int, config *cluster.Config)
	// ServerOptions are added to the gRPC server of every node that starts.
	ServerOptions []grpc.ServerOption

	t   *testing.T
	dir string
}

// Server is one node with the gRPC server that serves its peers. Node is nil while it is down.
type Server struct {
	*cluster.Node
	Name    string
	DataDir string
	Address string

	grpc   *grpc.Server
	served chan struct{}
}

// Patience is the timeout scale that test clusters are created with. It has no effect, because they
// set Timing explicitly.
const Patience = 7

// Timing returns timeouts for nodes that share one process on a busy machine. No node sends more
// often than by default, because idle traffic and reconnections would starve the elections.
func Timing() cluster.Timing {
	timing := cluster.DefaultTiming()
	// Raft's heartbeat timeout also sets how soon a leader steps down when it cannot reach its
	// followers.
	timing.Raft.Heartbeat, timing.Raft.DiskLimit = time.Second, 5*time.Second
	timing.Lease = lease.Terms{TTL: 3 * time.Second, Margin: 250 * time.Millisecond}
	timing.Probe, timing.Election = 500*time.Millisecond, 5*time.Second
	timing.Stable, timing.Pilot = 100*time.Millisecond, 100*time.Millisecond
	return timing
}

// New prepares a cluster without nodes.
func New(t *testing.T) *Cluster { return &Cluster{Timing: Timing(), t: t, dir: t.TempDir()} }

// Start runs a cluster of n nodes and waits until all are members and the voters are chosen.
func Start(t *testing.T, n int) *Cluster {
	t.Helper()
	c := New(t)
	c.Grow(n)
	return c
}

// Grow creates the cluster if it is empty, joins nodes until there are n, and waits until the
// voters are chosen.
func (c *Cluster) Grow(n int) {
	c.t.Helper()
	for len(c.Nodes) < n {
		c.addNode(fmt.Sprintf("n%d", len(c.Nodes)+1), false)
	}
	c.Settle()
}

// Settle waits until every running node sees all nodes as members and the expected number of
// voters.
func (c *Cluster) Settle() {
	c.t.Helper()
	want := len(c.Nodes)
	c.WaitFor("all are members and the voters are chosen", func() bool {
		if c.FindLeader() == nil {
			return false
		}
		for _, s := range c.Nodes {
			if s.Node != nil && !s.seesFullMembership(want) {
				return false
			}
		}
		return true
	})
}

// seesFullMembership reports whether this node sees want members and the matching number of voters.
// Every node is checked, because a configuration that only the leader has may be uncommitted.
func (s *Server) seesFullMembership(want int) bool {
	members, voters := 0, 0
	status := s.Status()
	for _, m := range status.Members {
		if m.InRaft && (m.Heard || status.Leader != status.Node) {
			members++
		}
		if m.Votes {
			voters++
		}
	}
	return members == want && voters == Voters(want)
}

// Voters returns the number of voters in a cluster of n healthy nodes.
func Voters(n int) int {
	switch {
	case n >= 5:
		return 5
	case n > 2 && n%2 == 0:
		return n - 1
	}
	return n
}

// AddWitness joins a witness and starts it. It does not wait until the witness votes.
func (c *Cluster) AddWitness(name string) *Server {
	c.t.Helper()
	c.addNode(name, true)
	return c.Nodes[len(c.Nodes)-1]
}

func (c *Cluster) addNode(name string, isWitness bool) {
	c.t.Helper()
	index := len(c.Nodes)
	s := &Server{Name: name, DataDir: filepath.Join(c.dir, fmt.Sprintf("n%d", index+1))}
	if index == 0 {
		if _, err := cluster.Init(cluster.InitConfig{
			DataDir: s.DataDir, NodeName: s.Name, ClusterName: "test", Hosts: []string{"127.0.0.1"}, Patience: Patience,
		}); err != nil {
			c.t.Fatal(err)
		}
	} else {
		config := cluster.JoinConfig{DataDir: s.DataDir, Token: c.Token(s.Name), Hosts: []string{"127.0.0.1"}, IsWitness: isWitness}
		c.WaitFor(s.Name+" joins", func() bool {
			_, err := cluster.Join(c.t.Context(), config)
			return c.hasSucceeded(err)
		})
	}
	c.Nodes = append(c.Nodes, s)
	c.t.Cleanup(func() { c.Kill(index) })
	c.Open(index)
	c.Announce(index)
}

// Token creates a join token on the leader.
func (c *Cluster) Token(name string) string {
	c.t.Helper()
	var token string
	c.WaitFor("a join token", func() bool {
		text, _, err := c.Leader().CreateToken(c.t.Context(), Meta(), name, 0)
		token = text
		return c.hasSucceeded(err)
	})
	return token
}

// hasSucceeded reports whether err is nil. It fails the test unless an election explains the error.
func (c *Cluster) hasSucceeded(err error) bool {
	c.t.Helper()
	if err != nil && !errors.Is(err, cairn.ErrUnavailable) && !errors.Is(err, cairn.ErrUnknownOutcome) {
		c.t.Fatal(err)
	}
	return err == nil
}

// Open starts a stopped node at its previous address, without announcing it.
func (c *Cluster) Open(index int) {
	c.t.Helper()
	s := c.Nodes[index]
	address := s.Address
	if address == "" {
		address = c.reserveAddress()
	}
	listener, err := net.Listen("tcp", address)
	if err != nil {
		c.t.Fatal(err)
	}
	s.Address = listener.Addr().String()
	config := cluster.Config{
		DataDir: s.DataDir, Listener: listener, Advertise: s.Address, Timing: c.Timing, Logger: c.newLogger(s.Name),
	}
	if c.Configure != nil {
		c.Configure(index, &config)
	}
	if s.Node, err = cluster.Open(c.t.Context(), config); err != nil {
		c.t.Fatal(err)
	}
	s.grpc, s.served = grpc.NewServer(append([]grpc.ServerOption{grpc.Creds(s.ServerCredentials())}, c.ServerOptions...)...), make(chan struct{})
	s.RegisterPeer(s.grpc)
	go func() {
		defer close(s.served)
		_ = s.grpc.Serve(s.APIListener()) // Serve returns when Kill stops the server.
	}()
}

// reserveAddress binds a port until the test ends, without listening. The kernel then assigns it to no
// other test while its node is stopped, but the node can still listen on it.
func (c *Cluster) reserveAddress() string {
	c.t.Helper()
	socket, err := syscall.Socket(syscall.AF_INET, syscall.SOCK_STREAM|syscall.SOCK_CLOEXEC, 0)
	if err != nil {
		c.t.Fatal(err)
	}
	c.t.Cleanup(func() { _ = syscall.Close(socket) })
	bindErr := errors.Join(
		syscall.Bind(socket, &syscall.SockaddrInet4{Addr: [4]byte{127, 0, 0, 1}}),
		syscall.SetsockoptInt(socket, syscall.SOL_SOCKET, syscall.SO_REUSEADDR, 1),
	)
	bound, err := syscall.Getsockname(socket)
	if err := errors.Join(bindErr, err); err != nil {
		c.t.Fatal(err)
	}
	return fmt.Sprint("127.0.0.1:", bound.(*syscall.SockaddrInet4).Port)
}

// newLogger returns a logger that writes a node's messages of level Info and above to the test
// output.
func (c *Cluster) newLogger(name string) *slog.Logger {
	handler := slog.NewTextHandler(c.t.Output(), &slog.HandlerOptions{Level: slog.LevelInfo})
	return slog.New(handler).With("on", name)
}

// Announce registers a node, with one pool unless it is a witness.
func (c *Cluster) Announce(index int) {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(c.t.Context(), waitTimeout)
	defer cancel()
	s := c.Nodes[index]
	pool := cairn.Pool{
		ID: cairn.MakePoolID(s.Identity().Node, "p"), Node: s.Identity().Node, Name: "p", Driver: "dir", Total: 1 << 40,
		Protocols: []cairn.Protocol{cairn.ProtocolWebDAV}, OverSubscriptionPercent: 100,
	}
	row, pools := cairn.Node{HTTPAddress: "127.0.0.1:1"}, []cairn.Pool{pool}
	if s.Identity().IsWitness {
		row, pools = cairn.Node{}, nil
	}
	if err := s.Node.Announce(ctx, row, pools); err != nil {
		c.t.Fatalf("announce %s: %v", s.Name, err)
	}
}

// Kill stops a node as if it had crashed, closing its gRPC connections first. It does nothing if
// the node is already down.
func (c *Cluster) Kill(index int) {
	c.t.Helper()
	s := c.Nodes[index]
	if s.Node == nil {
		return
	}
	s.grpc.Stop()
	<-s.served
	if err := s.Close(); err != nil {
		c.t.Logf("close %s: %v", s.Name, err)
	}
	s.Node = nil
}

// Restart kills a node if it is running, then starts and announces it.
func (c *Cluster) Restart(index int) {
	c.t.Helper()
	c.Kill(index)
	c.Open(index)
	c.Announce(index)
}

// FindLeader returns the leader that is currently ready to serve, or nil.
func (c *Cluster) FindLeader() *Server {
	for _, s := range c.Nodes {
		if s.Node != nil && s.IsLeader() {
			return s
		}
	}
	return nil
}

// Leader waits for a leader.
func (c *Cluster) Leader() *Server {
	c.t.Helper()
	var leader *Server
	c.WaitFor("a leader", func() bool { leader = c.FindLeader(); return leader != nil })
	return leader
}

// Index returns the position of s in c.Nodes, or -1.
func (c *Cluster) Index(s *Server) int {
	for i := range c.Nodes {
		if c.Nodes[i] == s {
			return i
		}
	}
	return -1
}

// WaitFor waits until the condition holds, and fails the test if that takes too long.
func (c *Cluster) WaitFor(what string, condition func() bool) {
	c.t.Helper()
	ticker := time.NewTicker(5 * time.Millisecond)
	defer ticker.Stop()
	for deadline := time.Now().Add(waitTimeout); !condition(); <-ticker.C {
		if time.Now().After(deadline) {
			c.t.Fatalf("not within %s: %s\n%s", waitTimeout, what, c.describeNodes())
		}
	}
}

func (c *Cluster) describeNodes() string {
	text := ""
	for _, s := range c.Nodes {
		if s.Node == nil {
			text += s.Name + ": down\n"
			continue
		}
		status := s.Status()
		text += fmt.Sprintf("%s: leads %v, leader %s, term %d, applied %d\n", s.Name, s.IsLeader(), status.Leader, status.Term, status.Applied)
		for _, m := range status.Members {
			text += fmt.Sprintf("  %s %s: votes %v, in raft %v, answers %v, heard %v, silent %s\n", m.Node.Name, m.Node.State, m.Votes, m.InRaft, m.Answers, m.Heard, m.Silent)
		}
	}
	return text
}

// Meta returns command metadata for a test user.
func Meta() fsm.Meta { return fsm.Meta{At: time.Now().UnixNano(), Actor: "user/test"} }

// Write creates a share type with the given name through s. It is the smallest command that leaves
// a record in the replicated state.
func Write(ctx context.Context, s *Server, name string) error {
	result, err := s.Apply(ctx, Meta(), &fsm.CreateType{Type: cairn.ShareType{Name: name, Format: cairn.FormatFiles}})
	if err == nil {
		err = result.Err
	}
	return err
}

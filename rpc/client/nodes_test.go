package client

import (
	"context"
	"encoding/pem"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/test/bufconn"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/errs"
	"github.com/cairn-storage/cairn/rpc/internal/nodelist"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

type nodeFault int

const (
	works   nodeFault = iota
	crashed           // rejects connections
	silent            // responds to nothing
	cutOff            // has no leader
)

// fakeCluster runs nodes in memory, for tests in virtual time.
type fakeCluster struct {
	t *testing.T

	mu      sync.Mutex
	members []string
	faults  map[string]nodeFault
	conns   map[string][]net.Conn
	tokens  []string // of all CreateShare calls that have arrived
	ports   map[string]*bufconn.Listener
}

const n1, n2, n3, balancer = "n1:7450", "n2:7450", "n3:7450", "balancer:443"

func newFakeCluster(t *testing.T) *fakeCluster {
	c := &fakeCluster{t: t, members: []string{n1, n2, n3}, faults: map[string]nodeFault{}, conns: map[string][]net.Conn{}, ports: map[string]*bufconn.Listener{}}
	for _, address := range []string{n1, n2, n3, balancer} {
		port, server := bufconn.Listen(1<<16), grpc.NewServer()
		node := &fakeNode{cluster: c, address: address}
		healthpb.RegisterHealthServer(server, node)
		pb.RegisterShareServiceServer(server, node)
		c.ports[address] = port
		go func() { _ = server.Serve(port) }()
		t.Cleanup(server.Stop)
	}
	return c
}

func (c *fakeCluster) setFault(fault nodeFault, addresses ...string) {
	c.mu.Lock()
	for _, address := range addresses {
		if c.faults[address] = fault; fault == crashed {
			for _, conn := range c.conns[address] {
				conn.Close()
			}
		}
	}
	c.mu.Unlock()
	synctest.Wait()
}

func (c *fakeCluster) faultOf(address string) nodeFault {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.faults[address]
}

func (c *fakeCluster) dial(cfg Config) *Client {
	api, err := dial(cfg, grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithContextDialer(func(ctx context.Context, address string) (net.Conn, error) {
		switch c.faultOf(address) {
		case crashed:
			return nil, errors.New("connection refused")
		case silent:
			<-ctx.Done()
			return nil, ctx.Err()
		}
		conn, err := c.ports[address].DialContext(ctx)
		if err == nil {
			c.mu.Lock()
			defer c.mu.Unlock()
			c.conns[address] = append(c.conns[address], conn)
		}
		return conn, err
	}))
	if err != nil {
		c.t.Fatal(err)
	}
	c.t.Cleanup(func() { api.Close() })
	return api
}

// expectNode makes a read, and checks which node responds to it.
func (c *fakeCluster) expectNode(api *Client, limit time.Duration, want ...string) {
	c.t.Helper()
	start := time.Now()
	response, err := api.Shares().GetShare(c.t.Context(), &pb.GetShareRequest{})
	if got, took := response.GetShare().GetName(), time.Since(start); err != nil || !slices.Contains(want, got) || took > limit {
		c.t.Fatalf("got a response from %q after %s, error %v; want one of %v within %s", got, took, err, want, limit)
	}
}

type fakeNode struct {
	healthpb.UnimplementedHealthServer
	pb.UnimplementedShareServiceServer
	cluster *fakeCluster
	address string
}

func (n *fakeNode) Check(ctx context.Context, _ *healthpb.HealthCheckRequest) (*healthpb.HealthCheckResponse, error) {
	switch n.cluster.faultOf(n.address) {
	case silent:
		<-ctx.Done()
		return nil, ctx.Err()
	case cutOff:
		return &healthpb.HealthCheckResponse{Status: healthpb.HealthCheckResponse_NOT_SERVING}, nil
	}
	return &healthpb.HealthCheckResponse{Status: healthpb.HealthCheckResponse_SERVING}, nil
}

// GetShare behaves like GetHealth: without a leader, it responds late but succeeds.
func (n *fakeNode) GetShare(ctx context.Context, _ *pb.GetShareRequest) (*pb.GetShareResponse, error) {
	response := &pb.GetShareResponse{Share: &pb.Share{Name: n.address}}
	switch n.cluster.faultOf(n.address) {
	case silent:
		<-ctx.Done()
		return nil, ctx.Err()
	case cutOff:
		select {
		case <-time.After(5 * time.Second):
		case <-ctx.Done():
		}
		return response, nil
	}
	n.cluster.mu.Lock()
	defer n.cluster.mu.Unlock()
	if len(metadata.ValueFromIncomingContext(ctx, nodelist.RequestKey)) == 0 {
		return response, nil
	}
	return response, grpc.SetTrailer(ctx, metadata.MD{nodelist.ResponseKey: n.cluster.members})
}

// CreateShare takes ten seconds.
func (n *fakeNode) CreateShare(ctx context.Context, req *pb.CreateShareRequest) (*pb.CreateShareResponse, error) {
	n.cluster.mu.Lock()
	n.cluster.tokens = append(n.cluster.tokens, req.GetMutation().GetToken())
	n.cluster.mu.Unlock()
	if n.cluster.faultOf(n.address) == cutOff {
		return nil, errs.ToStatus(fmt.Errorf("no leader: %w", cairn.ErrUnavailable))
	}
	select {
	case <-time.After(10 * time.Second):
		return &pb.CreateShareResponse{}, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

func cachedConfig(dir string, authorities ...string) Config {
	cfg := Config{Addresses: []string{n1}, CacheDir: dir}
	for _, name := range authorities {
		cfg.CA = append(cfg.CA, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: []byte(name)})...)
	}
	return cfg
}

func TestClientFallsBackOnLearnedNodes(t *testing.T) {
	for name, test := range map[string]struct {
		fault          nodeFault
		running, fresh time.Duration
	}{
		"crashed": {crashed, 0, 0},
		"silent":  {silent, slowCall + probeTimeout + minRetryDelay, fallbackDelay},
		"cut off": {cutOff, slowCall + minRetryDelay, 0},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c, cfg := newFakeCluster(t), cachedConfig(t.TempDir(), "ca")
				running := c.dial(cfg)
				c.expectNode(running, 0, n1)
				c.setFault(test.fault, n1)
				c.expectNode(running, test.running, n2, n3)
				c.expectNode(running, 0, n2, n3)
				c.expectNode(c.dial(cfg), test.fresh, n2, n3)

				c.setFault(test.fault, n2)
				for range 2 {
					c.expectNode(running, test.running, n3)
				}

				c.setFault(works, n1)
				time.Sleep(time.Minute)
				c.expectNode(running, 0, n1, n3) // This call starts the health check.
				synctest.Wait()
				c.expectNode(running, 0, n1)
			})
		})
	}
}

func TestClientUsesNodeWithoutLeaderIfNoneHasOne(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, cfg := newFakeCluster(t), cachedConfig(t.TempDir(), "ca")
		c.expectNode(c.dial(cfg), 0, n1)
		c.setFault(crashed, n1)
		c.setFault(silent, n2)
		c.setFault(cutOff, n3)
		api := c.dial(cfg)
		c.expectNode(api, searchTimeout+5*time.Second, n3)
		if _, err := api.Shares().CreateShare(t.Context(), &pb.CreateShareRequest{}); !errors.Is(err, cairn.ErrUnavailable) || errors.Is(err, errs.ErrNoServer) {
			t.Errorf("change without a leader: %v, want the node's error", err)
		}
		c.setFault(crashed, n3)
		if _, err := c.dial(cfg).Shares().CreateShare(t.Context(), &pb.CreateShareRequest{}); !errors.Is(err, errs.ErrNoServer) {
			t.Errorf("change without a node: %v, want ErrNoServer", err)
		}
	})
}

func TestSlowCallMovesOnlyIfItsNodeFails(t *testing.T) {
	for fault, attempts := range map[nodeFault]int{works: 1, silent: 2} {
		synctest.Test(t, func(t *testing.T) {
			c := newFakeCluster(t)
			api := c.dial(Config{Addresses: []string{n1}})
			c.expectNode(api, 0, n1) // The client learns the nodes.
			c.expectNode(api, 0, n1) // It checks n1, because it now has a choice.
			c.setFault(fault, n1)
			_, err := api.Shares().CreateShare(t.Context(), &pb.CreateShareRequest{})
			c.mu.Lock()
			defer c.mu.Unlock()
			if err != nil || len(c.tokens) != attempts || c.tokens[0] != c.tokens[attempts-1] {
				t.Errorf("got tokens %q and error %v, want %d attempts with one token", c.tokens, err, attempts)
			}
		})
	}
}

func TestClientStaysWithItsLoadBalancer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, cfg := newFakeCluster(t), cachedConfig(t.TempDir(), "ca")
		cfg.Addresses = []string{balancer}
		for range 2 {
			api := c.dial(cfg)
			for range 3 {
				c.expectNode(api, 0, balancer)
			}
			if got := api.CompleteAddresses(cfg.Addresses); !slices.Equal(got, cfg.Addresses) {
				t.Errorf("got the addresses %v for a new file, want only the balancer", got)
			}
			if got := api.CompleteAddresses([]string{n2}); !slices.Equal(got, []string{n2, n1, n3}) {
				t.Errorf("got the addresses %v for a new file, want all nodes", got)
			}
			synctest.Wait()
		}
		if len(c.conns) != 1 {
			t.Errorf("the client connected to %d addresses, want only the balancer", len(c.conns))
		}
	})
}

func TestClientFollowsMembership(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, cfg := newFakeCluster(t), cachedConfig(t.TempDir(), "ca")
		api := c.dial(cfg)
		for _, members := range [][]string{{n1}, {n1, n2}, {n1, n3}} {
			c.mu.Lock()
			c.members = members
			c.mu.Unlock()
			c.expectNode(api, 0, n1)
			time.Sleep(learnInterval)
		}
		c.setFault(crashed, n1)
		for _, api := range []*Client{api, api, c.dial(cfg)} {
			c.expectNode(api, 0, n3)
		}
		if len(c.conns[n2]) > 0 {
			t.Error("the client connected to a removed node")
		}
	})
}

func TestCacheOfNodes(t *testing.T) {
	for name, test := range map[string]struct {
		change    func(t *testing.T, cfg *Config)
		isReached bool
	}{
		"CA rotation has finished": {func(_ *testing.T, cfg *Config) { cfg.CA = cachedConfig("", "new").CA }, true},
		"another cluster":          {func(_ *testing.T, cfg *Config) { cfg.CA = cachedConfig("", "other").CA }, false},
		"fixed addresses":          {func(_ *testing.T, cfg *Config) { cfg.FixedAddresses = true }, false},
		"partly damaged": {func(t *testing.T, cfg *Config) {
			if err := os.WriteFile(cacheFiles(*cfg)[0], []byte("\x00\xff junk\n"+n2), 0o600); err != nil {
				t.Fatal(err)
			}
		}, true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c, cfg := newFakeCluster(t), cachedConfig(t.TempDir(), "old", "new")
				first := c.dial(cfg)
				c.expectNode(first, 0, n1)
				first.Close()
				c.setFault(crashed, n1)
				test.change(t, &cfg)
				if _, err := c.dial(cfg).Shares().GetShare(t.Context(), &pb.GetShareRequest{}); (err == nil) != test.isReached {
					t.Errorf("got error %v, want to reach the cluster: %t", err, test.isReached)
				}
			})
		})
	}
}

func TestClientLearnsWithoutWritableCache(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newFakeCluster(t)
		api := c.dial(cachedConfig(filepath.Join(os.DevNull, "cache"), "ca"))
		c.expectNode(api, 0, n1)
		c.setFault(crashed, n1)
		c.expectNode(api, 0, n2, n3)
	})
}

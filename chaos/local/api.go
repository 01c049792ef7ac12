package local

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/cairn-storage/cairn/rpc/client"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// AdminFile returns the path of the client configuration that `cairn cluster init` created.
func (c *Cluster) AdminFile() string { return filepath.Join(c.config.Dir, "admin.toml") }

// ClientConfig returns the administrator's configuration for the given servers, or for all running
// servers if none is given.
func (c *Cluster) ClientConfig(servers ...*Server) (client.Config, error) {
	cfg, err := client.LoadConfig(c.AdminFile())
	if err != nil {
		return cfg, err
	}
	if len(servers) == 0 {
		servers = c.runningServers()
	}
	cfg.Addresses, cfg.FixedAddresses = nil, true
	for _, s := range servers {
		cfg.Addresses = append(cfg.Addresses, s.Address())
	}
	return cfg, nil
}

// runningServers omits the witness, which serves no client.
func (c *Cluster) runningServers() []*Server {
	var running []*Server
	for _, s := range c.Servers() {
		if s.Running() && !s.isWitness {
			running = append(running, s)
		}
	}
	return running
}

// writeClientConfig writes a client configuration and returns its path. The file
// name is a hash of the content, so concurrent commands do not interfere.
func (c *Cluster) writeClientConfig(cfg client.Config) (string, error) {
	text := cfg.TOML()
	sum := sha256.Sum256(text)
	path := filepath.Join(c.config.Dir, "client-"+hex.EncodeToString(sum[:6])+".toml")
	temporary, err := os.CreateTemp(c.config.Dir, "client-*.tmp")
	if err != nil {
		return "", fmt.Errorf("client configuration: %w", err)
	}
	_, err = temporary.Write(text)
	if err := errors.Join(err, temporary.Close(), os.Rename(temporary.Name(), path)); err != nil {
		return "", fmt.Errorf("client configuration: %w", err)
	}
	return path, nil
}

// CA returns the PEM certificate that verifies the cluster's servers.
func (c *Cluster) CA() ([]byte, error) {
	cfg, err := client.LoadConfig(c.AdminFile())
	return cfg.CA, err
}

// API returns an administrator client for the given servers, or for all running servers if none is
// given. Clients are cached by configuration and reconnect when servers restart.
func (c *Cluster) API(servers ...*Server) (*client.Client, error) {
	cfg, err := c.ClientConfig(servers...)
	if err != nil {
		return nil, err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	key := string(cfg.TOML())
	if api := c.clients[key]; api != nil {
		return api, nil
	}
	api, err := client.Dial(cfg)
	if err == nil {
		c.clients[key] = api
	}
	return api, err
}

// queryTimeout returns the timeout for one request to one server.
func (c *Cluster) queryTimeout() time.Duration {
	return 2 * time.Second * time.Duration(max(1, c.config.Patience))
}

// Status returns one server's view of the cluster. It does not need a quorum.
func (c *Cluster) Status(ctx context.Context, s *Server) (*cairnv1.GetClusterStatusResponse, error) {
	if !s.Running() {
		return nil, s.exitedError()
	}
	api, err := c.API(s)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, c.queryTimeout())
	defer cancel()
	return api.Cluster().GetClusterStatus(ctx, &cairnv1.GetClusterStatusRequest{})
}

// Leader waits until all running servers agree on a running leader, and returns it.
func (c *Cluster) Leader(ctx context.Context) (*Server, error) {
	var leader *Server
	err := Await(ctx, "one leader", func(ctx context.Context) (bool, error) {
		seen := ""
		for _, s := range c.runningServers() {
			status, err := c.Status(ctx, s)
			if err != nil {
				return false, err
			}
			if status.GetLeader() == "" || seen != "" && status.GetLeader() != seen {
				return false, fmt.Errorf("%s sees leader %q, others see %q", s.Name, status.GetLeader(), seen)
			}
			seen = status.GetLeader()
		}
		leader = c.Server(seen)
		return leader != nil && leader.Running(), nil
	})
	return leader, err
}

// AwaitUp waits until the cluster reports the server as a member that is up. If the process exits
// first, the error includes the last line of its log.
func (c *Cluster) AwaitUp(ctx context.Context, s *Server) error {
	return Await(ctx, "server "+s.Name+" to be up", func(ctx context.Context) (bool, error) {
		if !s.Running() {
			return false, Fatal(s.exitedError())
		}
		via := s
		if running := c.runningServers(); s.isWitness && len(running) > 0 {
			via = running[0]
		}
		node, err := c.Node(ctx, via, s.Name)
		return node.GetState() == "up" && node.GetRaftRole() != "", err
	})
}

// AwaitVoters waits until all running servers see exactly n voters, including the leader.
func (c *Cluster) AwaitVoters(ctx context.Context, n int) error {
	return Await(ctx, fmt.Sprintf("%d voters", n), func(ctx context.Context) (bool, error) {
		for _, s := range c.runningServers() {
			status, err := c.Status(ctx, s)
			if err != nil {
				return false, err
			}
			if voters := Voters(status); len(voters) != n || status.GetLeader() == "" {
				return false, fmt.Errorf("%s sees leader %q and voters %v", s.Name, status.GetLeader(), voters)
			}
		}
		return true, nil
	})
}

// Voters returns the names of the voting members.
func Voters(status *cairnv1.GetClusterStatusResponse) []string {
	var voters []string
	for _, m := range status.GetMembers() {
		if m.GetRole() == "voter" || m.GetRole() == "leader" {
			voters = append(voters, m.GetNode())
		}
	}
	return voters
}

// Node fetches the named node from server s.
func (c *Cluster) Node(ctx context.Context, s *Server, name string) (*cairnv1.Node, error) {
	api, err := c.API(s)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, c.queryTimeout())
	defer cancel()
	resp, err := api.Nodes().GetNode(ctx, &cairnv1.GetNodeRequest{Node: name})
	return resp.GetNode(), err
}

// AwaitServed waits until a share is available and healthy, and all its replicas have converged.
func (c *Cluster) AwaitServed(ctx context.Context, share string) error {
	return Await(ctx, "share "+share+" to be served", func(ctx context.Context) (bool, error) {
		running := c.runningServers()
		if len(running) == 0 {
			return false, Fatal(errors.New("no server is running"))
		}
		api, err := c.API(running[0])
		if err != nil {
			return false, err
		}
		ctx, cancel := context.WithTimeout(ctx, c.queryTimeout())
		defer cancel()
		resp, err := api.Shares().GetShare(ctx, &cairnv1.GetShareRequest{Share: share})
		if err != nil {
			return false, err
		}
		for _, replica := range resp.GetShare().GetReplicas() {
			if !replica.GetSettled() || replica.GetFault() != nil {
				return false, fmt.Errorf("the replica on %s has not converged yet (fault: %v)", replica.GetNode(), replica.GetFault())
			}
		}
		return resp.GetShare().GetManilaStatus() == "available" && resp.GetShare().GetFault() == nil, nil
	})
}

// State is the replicated state that servers agreed on.
type State struct {
	Index  uint64
	Digest string
	Term   uint64
	Leader string
}

// Agree waits until all running servers have applied the same log entry, and returns their state at
// that entry. It fails immediately if two digests differ at the same entry, because waiting cannot
// fix that.
func (c *Cluster) Agree(ctx context.Context) (State, error) {
	return c.awaitAppliedIndexes(ctx, "all servers at the same entry", func(oldest, newest uint64) bool { return oldest == newest })
}

// awaitCatchUp waits until all running servers have applied the newest entry that any of them has
// at the time of the call. Unlike Agree, it works while clients keep writing.
func (c *Cluster) awaitCatchUp(ctx context.Context) error {
	var target uint64
	_, err := c.awaitAppliedIndexes(ctx, "all servers to catch up", func(oldest, newest uint64) bool {
		target = cmp.Or(target, newest)
		return oldest >= target
	})
	return err
}

func (c *Cluster) awaitAppliedIndexes(ctx context.Context, what string, enough func(oldest, newest uint64) bool) (State, error) {
	var state State
	err := Await(ctx, what, func(ctx context.Context) (bool, error) {
		seen := map[uint64]State{}
		for _, s := range c.runningServers() {
			status, err := c.Status(ctx, s)
			if err != nil {
				return false, err
			}
			state = State{status.GetAppliedIndex(), status.GetDigest(), status.GetTerm(), status.GetLeader()}
			if other, ok := seen[state.Index]; ok && other.Digest != state.Digest || status.GetDiverged() {
				return false, Fatal(fmt.Errorf("%s has digest %s at entry %d, another server %s", s.Name, state.Digest, state.Index, other.Digest))
			}
			seen[state.Index] = state
		}
		entries := slices.Sorted(maps.Keys(seen))
		return len(entries) > 0 && enough(entries[0], entries[len(entries)-1]), nil
	})
	return state, err
}

// EmptyBin immediately purges all shares in the recycle bin.
func (c *Cluster) EmptyBin(ctx context.Context) error {
	api, err := c.API(c.Servers()...)
	if err != nil {
		return err
	}
	deleted, err := api.Shares().ListShares(ctx, &cairnv1.ListSharesRequest{Project: "*", Deleted: true})
	for _, s := range deleted.GetShares() {
		_, deleteErr := api.Shares().DeleteShare(ctx, &cairnv1.DeleteShareRequest{Share: s.GetId(), Now: true})
		err = errors.Join(err, deleteErr)
	}
	return err
}

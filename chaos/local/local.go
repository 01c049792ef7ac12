// Package local runs a cluster of real server processes on this machine as an operator would, with
// a configuration file per server, `cairn cluster init`, join tokens, `cairn node join` and `cairn
// server`. Servers can be stopped, killed, paused and restarted. The demo, the cluster tests and
// the failover benchmark use it.
//
// The package depends only on the command line, the API, and the names that a "dir" pool reserves.
package local

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/cairn-storage/cairn/drivers/tool"
	"github.com/cairn-storage/cairn/rpc/client"
)

// Config describes the cluster to run.
type Config struct {
	Dir        string // existing directory for all files of the cluster
	Executable string // the cairn binary
	PoolSize   string // size of each server's pool, such as "10GiB"; "" for the whole file system
	// OverSubscriptionPercent is how much of a pool may be allocated. Zero means 100.
	OverSubscriptionPercent int
	// PoolDriver is the driver of each server's pool. The default is "dir". For "btrfs", the caller
	// mounts a file system on Server.PoolDir before the server starts.
	PoolDriver string
	// Base determines the servers' addresses: the n-th server gets Base+n, in a network that the
	// caller has created. If it is unset, servers use free loopback addresses.
	Base netip.Addr
	// Clients is the base address of the network for NFS clients: the n-th server gets Clients+n.
	// If it is set, every server runs NFS-Ganesha on that network, and PoolDriver defaults to
	// "btrfs". A "dir" pool can snapshot only the NFS shares that are on volumes.
	Clients netip.Addr
	// NBDHost is where each server listens for NBD, if not at its own address. Service addresses need
	// "0.0.0.0", and so a network namespace for each server.
	NBDHost string
	// ServesNVMe gives each server an NVMe target at its own address.
	ServesNVMe bool
	// ExtraConfig has further sections for each server's configuration file, such as "[smb]\n".
	ExtraConfig string
	// Zones is the number of zones that the servers are spread over. Zero gives each its own.
	Zones int
	// FirstRelease restricts configuration files to the keys that the first release supports.
	FirstRelease bool
	// Patience is the factor that scales the cluster's timeouts. Zero means 1.
	Patience int
	// Launcher is an optional shell script that starts servers and commands. It changes the
	// environment and then executes its arguments.
	Launcher string
}

// Cluster is a set of server processes. Its methods are safe for concurrent use, except Start, Join
// and Close.
type Cluster struct {
	config Config
	base   uint32 // IPv4 address as a number; the n-th server gets base+n
	tools  tool.Runner
	// repository is the backup section of the server configuration. AddRepository sets it.
	repository string

	mu      sync.Mutex
	servers []*Server
	clients map[string]*client.Client // cached clients, keyed by configuration
}

// New returns a cluster that has no servers yet.
func New(cfg Config) (*Cluster, error) {
	base, err := uint32(0), error(nil)
	if cfg.Base.Is4() {
		base = binary.BigEndian.Uint32(cfg.Base.AsSlice())
	} else if base, err = findFreeLoopbackBase(); err != nil {
		return nil, err
	}
	return &Cluster{config: cfg, base: base, tools: tool.NewMachine(), clients: map[string]*client.Client{}}, nil
}

// findFreeLoopbackBase finds a block of 254 unused loopback addresses and returns its start. Each
// server gets its own address, so that it can use fixed ports. No outgoing connection can take
// those ports while the server is down.
func findFreeLoopbackBase() (uint32, error) {
	for range 100 {
		base := 127<<24 | (64+rand.Uint32N(64))<<16 | rand.Uint32N(256)<<8
		listener, err := net.Listen("tcp", net.JoinHostPort(formatIPv4(base+1), apiPort))
		if err != nil {
			continue
		}
		return base, listener.Close()
	}
	return 0, errors.New("loopback network: no free addresses in 127.64.0.0/10")
}

func formatIPv4(address uint32) string {
	return net.IP(binary.BigEndian.AppendUint32(nil, address)).String()
}

// Servers returns all servers in creation order, including stopped ones.
func (c *Cluster) Servers() []*Server {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Clone(c.servers)
}

// Server returns the server of that name, or nil.
func (c *Cluster) Server(name string) *Server {
	for _, s := range c.Servers() {
		if s.Name == name {
			return s
		}
	}
	return nil
}

// expectedVoters returns how many of n members vote: at most five, and an odd number if n exceeds
// two. The other members only replicate the state.
func expectedVoters(n int) int {
	switch n = min(n, 5); n {
	case 4:
		return 3
	default:
		return n
	}
}

// Start creates a cluster of n servers, using already prepared ones first. It waits until all are
// up and the cluster has the expected number of voters.
func (c *Cluster) Start(ctx context.Context, n int) error {
	for len(c.Servers()) < n {
		if _, err := c.Prepare(); err != nil {
			return err
		}
	}
	for i, s := range c.Servers() {
		if err := c.addMember(ctx, s, i == 0); err != nil {
			return err
		}
	}
	return c.AwaitVoters(ctx, expectedVoters(n))
}

// Exit codes of a command that failed temporarily or has an unknown outcome, for example after a
// leader change. A join can be retried after either.
const (
	exitTimeout     = 6
	exitUnavailable = 7
)

// addMember adds a prepared server to the cluster and starts it. If first is set, it initializes
// the cluster instead of joining.
func (c *Cluster) addMember(ctx context.Context, s *Server, first bool) error {
	if first {
		if err := c.RunWithoutClientConfig(ctx, nil, "cluster", "init", "--config", s.File, "--out", c.AdminFile(), "--patience", strconv.Itoa(max(1, c.config.Patience))); err != nil {
			return err
		}
	} else {
		token, err := c.Token(ctx, s.Name)
		if err != nil {
			return err
		}
		if err := Await(ctx, s.Name+" to join", func(ctx context.Context) (bool, error) {
			err := c.Enrol(ctx, s, token)
			var exitErr *tool.ExitError
			if err != nil && !(errors.As(err, &exitErr) && (exitErr.Code == exitTimeout || exitErr.Code == exitUnavailable)) {
				err = Fatal(err)
			}
			return err == nil, err
		}); err != nil {
			return err
		}
	}
	if err := s.Start(); err != nil {
		return err
	}
	return c.AwaitUp(ctx, s)
}

// Join adds a new server to the cluster and starts it. The server may or may not become a voter.
func (c *Cluster) Join(ctx context.Context) (*Server, error) {
	s, err := c.Prepare()
	if err != nil {
		return nil, err
	}
	return s, c.addMember(ctx, s, false)
}

// JoinAsWitness makes a prepared server the cluster's witness, and starts it. Clients do not use it.
func (c *Cluster) JoinAsWitness(ctx context.Context, s *Server) error {
	s.isWitness = true
	if err := s.writeConfig(c.config); err != nil {
		return err
	}
	return c.addMember(ctx, s, false)
}

// Revive restarts a stopped server. It waits until the server is up and has caught up, and the
// cluster has the expected number of voters.
func (c *Cluster) Revive(ctx context.Context, s *Server) error {
	if err := s.Start(); err != nil {
		return err
	}
	if err := c.AwaitUp(ctx, s); err != nil {
		return err
	}
	if err := c.AwaitVoters(ctx, expectedVoters(len(c.runningServers()))); err != nil {
		return err
	}
	return c.awaitCatchUp(ctx)
}

// UseExecutable selects the executable for later commands and new servers, and returns the previous
// one.
func (c *Cluster) UseExecutable(executable string) (previous string) {
	previous, c.config.Executable = c.config.Executable, executable
	return previous
}

// Prepare writes the configuration of a new server without joining or starting it.
func (c *Cluster) Prepare() (*Server, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	number := len(c.servers) + 1
	name := fmt.Sprintf("n%d", number)
	dir := filepath.Join(c.config.Dir, name)
	s := &Server{
		Name: name, Host: formatIPv4(c.base + uint32(number)), Dir: dir,
		File: filepath.Join(dir, "cairn.toml"), Log: filepath.Join(dir, "server.log"), executable: c.config.Executable, repository: c.repository,
		launcher: c.config.Launcher,
	}
	if c.config.Zones > 0 {
		s.zone = fmt.Sprint("zone-", (number-1)%c.config.Zones+1)
	}
	if clients := c.config.Clients; clients.Is4() {
		s.NFSHost = formatIPv4(binary.BigEndian.Uint32(clients.AsSlice()) + uint32(number))
		s.hasDirPool = c.config.PoolDriver == "dir"
	}
	if err := s.writeConfig(c.config); err != nil {
		return nil, err
	}
	c.servers = append(c.servers, s)
	return s, nil
}

// Token creates a join token with the command line.
func (c *Cluster) Token(ctx context.Context, name string) (string, error) {
	out, err := c.Run(ctx, "node", "token", "create", "--name", name)
	if err != nil {
		return "", err
	}
	return string(firstLine(out)), nil
}

// Enrol joins a prepared server to the cluster with a token. It does not start the server.
func (c *Cluster) Enrol(ctx context.Context, s *Server, token string) error {
	args := []string{"node", "join", "-", "--config", s.File}
	if s.isWitness {
		args = append(args, "--witness")
	}
	return c.RunWithoutClientConfig(ctx, []byte(token), args...)
}

// RunWithoutClientConfig runs a CLI command without a client configuration. It is for commands that
// take a server's configuration instead.
func (c *Cluster) RunWithoutClientConfig(ctx context.Context, stdin []byte, args ...string) error {
	name, args := withLauncher(c.config.Launcher, c.config.Executable, args)
	_, err := c.tools.Run(ctx, tool.Cmd{Name: name, Args: args, Stdin: stdin})
	return err
}

// Run runs the command line as the administrator against all running servers and returns its
// stdout. If the command fails, the error is a *tool.ExitError.
func (c *Cluster) Run(ctx context.Context, args ...string) ([]byte, error) {
	return c.RunAt(ctx, nil, args...)
}

// RunAt is like Run but uses only the given servers, even if they are stopped.
func (c *Cluster) RunAt(ctx context.Context, servers []*Server, args ...string) ([]byte, error) {
	cfg, err := c.ClientConfig(servers...)
	if err != nil {
		return nil, err
	}
	file, err := c.writeClientConfig(cfg)
	if err != nil {
		return nil, err
	}
	name, args := withLauncher(c.config.Launcher, c.config.Executable, append(args, "--config", file))
	// CAIRN_ADDR keeps the command from falling back on other nodes.
	result, err := c.tools.Run(ctx, tool.Cmd{Name: name, Args: args, Env: []string{"CAIRN_ADDR=" + strings.Join(cfg.Addresses, ",")}})
	return result.Stdout, err
}

// Close kills all servers and closes all clients. It leaves the servers' files in place.
func (c *Cluster) Close() error {
	var errs []error
	for _, s := range c.Servers() {
		errs = append(errs, s.Kill())
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	for address, api := range c.clients {
		errs = append(errs, api.Close())
		delete(c.clients, address)
	}
	return errors.Join(errs...)
}

// AwaitEmptyPools waits until no pool contains an object. It empties the recycle bin, so deleted
// shares cannot be restored afterwards.
func (c *Cluster) AwaitEmptyPools(ctx context.Context) error {
	return Await(ctx, "empty pools", func(ctx context.Context) (bool, error) {
		if err := c.EmptyBin(ctx); err != nil {
			return false, err
		}
		for _, s := range c.Servers() {
			objects, err := s.Objects()
			if err != nil {
				return false, err
			}
			if len(objects) > 0 {
				return false, fmt.Errorf("the pool of %s still holds %v", s.Name, objects)
			}
		}
		return true, nil
	})
}

const (
	// Await polls every pollInterval. After a slow check it waits pollBackoffFactor times the
	// check's duration, so that polling does not starve the cluster. maxPollInterval caps that
	// wait, because a check that blocked on a server may succeed immediately next time.
	pollInterval, pollBackoffFactor, maxPollInterval = 50 * time.Millisecond, 4, 500 * time.Millisecond
	// maxWait is the timeout of Await. It is long enough for any operation that is not stuck, even
	// on a shared, emulated processor.
	maxWait = 6 * time.Minute
)

// Await polls until condition returns true. If ctx is done or six minutes pass first, the error
// names what was awaited and includes the condition's last error. Errors from condition, such as a
// server that does not respond yet, cause a retry unless they are wrapped with Fatal.
func Await(ctx context.Context, what string, condition func(ctx context.Context) (bool, error)) error {
	ctx, cancel := context.WithTimeout(ctx, maxWait)
	defer cancel()
	var last error
	for {
		began := time.Now()
		holds, err := condition(ctx)
		if err == nil && holds {
			return nil
		}
		if ctx.Err() == nil {
			last = err // Keep the real cause instead of the context's error.
		}
		var fatal *fatalError
		if errors.As(err, &fatal) {
			return fmt.Errorf("%s: %w", what, fatal.error)
		}
		if Pause(ctx, min(max(pollInterval, pollBackoffFactor*time.Since(began)), maxPollInterval)); ctx.Err() != nil {
			return fmt.Errorf("waiting for %s: %w", what, errors.Join(ctx.Err(), last))
		}
	}
}

// Fatal wraps an error so that Await returns it instead of retrying.
func Fatal(err error) error { return &fatalError{err} }

type fatalError struct{ error }

func (e *fatalError) Unwrap() error { return e.error }

// Package dev runs a real cluster on one machine. Each server is a process with its own directory
// and loopback ports. The package uses only steps that an operator could also perform by hand.
package dev

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cmd/cairn/node"
	"github.com/cairn-storage/cairn/drivers/tool"
	"github.com/cairn-storage/cairn/rpc/client"
)

// Config describes a development cluster.
type Config struct {
	Nodes      int       // number of nodes, 1 to MaxNodes
	DataDir    string    // directory of the cluster, created if missing; an existing cluster in it is restarted
	Executable string    // path of the cairn binary
	Out        io.Writer // receives shell export lines when the cluster is ready
	Progress   io.Writer // receives a line for every step
	PoolSize   string    // capacity of each node's pool; empty means the whole file system
	OpenStack  bool      // serve OpenStack's APIs, and write clouds.yaml
	SMB, NFS   bool      // also serve these protocols, on a free port of each node
}

// MaxNodes is the largest supported number of nodes on one machine.
const MaxNodes = 9

// startTimeout limits each startup step. If a server does not respond in time, its log has the
// reason.
const startTimeout = 60 * time.Second

// Run starts the cluster and serves until ctx is cancelled or all servers have exited. Every step
// is idempotent, so the next run resumes an interrupted start.
func Run(ctx context.Context, cfg Config) error {
	if cfg.Nodes < 1 || cfg.Nodes > MaxNodes {
		return fmt.Errorf("nodes %d: must be 1 to %d: %w", cfg.Nodes, MaxNodes, cairn.ErrInvalid)
	}
	if err := cfg.checkProtocols(); err != nil {
		return err
	}
	dir, err := filepath.Abs(cfg.DataDir)
	if err != nil {
		return fmt.Errorf("data directory: %w", err)
	}
	cfg.DataDir = dir
	cluster := &cluster{config: cfg, admin: filepath.Join(dir, "admin.toml")}
	defer cluster.stop()
	if err := cluster.start(ctx); err != nil {
		return err
	}
	if cfg.OpenStack {
		if err := cluster.announceOpenStack(ctx); err != nil {
			return err
		}
	}
	fmt.Fprintf(cfg.Out, "export CAIRN_CONFIG=%s\nexport CAIRN_ADDR=%s\n", shellQuote(cluster.admin), strings.Join(cluster.addresses(), ","))
	return cluster.waitForCancelOrExit(ctx)
}

// cluster holds the members and their processes.
type cluster struct {
	config    Config
	admin     string // path of the administrator's client configuration
	members   []member
	processes []*tool.Process // server processes, in the order of members; nil if the member was not started
}

// start starts the cluster's servers. It launches all existing members before it waits for any of
// them, because one alone may have no quorum. It then joins the remaining members.
func (c *cluster) start(ctx context.Context) error {
	var err error
	if c.members, err = prepareMembers(c.config); err != nil {
		return err
	}
	c.processes = make([]*tool.Process, len(c.members))
	if err := c.initClusterIfNew(c.members[0]); err != nil {
		return fmt.Errorf("node %s: %w", c.members[0].name, err)
	}
	for i := range c.members {
		joined, err := node.Joined(c.members[i].config)
		if err == nil && joined {
			err = c.startServer(i)
		}
		if err != nil {
			return fmt.Errorf("node %s: %w", c.members[i].name, err)
		}
	}
	for i, m := range c.members {
		if c.processes[i] == nil {
			if err := c.joinMember(ctx, m); err != nil {
				return fmt.Errorf("node %s: %w", m.name, err)
			}
			if err := c.startServer(i); err != nil {
				return fmt.Errorf("node %s: %w", m.name, err)
			}
		}
		if err := c.waitUntil(ctx, m, c.processes[i], "is not up", nodeUpCondition(m.name)); err != nil {
			return fmt.Errorf("node %s: %w", m.name, err)
		}
		if err := c.waitUntil(ctx, m, c.processes[i], "is not healthy", c.healthyCondition(m)); err != nil {
			return fmt.Errorf("node %s: %w", m.name, err)
		}
	}
	last := len(c.members) - 1
	return c.waitUntil(ctx, c.members[last], c.processes[last], "cluster has too few voters to survive the loss of a node", minVotersCondition(min(len(c.members), 3)))
}

// initClusterIfNew initializes the cluster, unless an earlier run did.
func (c *cluster) initClusterIfNew(first member) error {
	joined, err := node.Joined(first.config)
	if err != nil {
		return err
	}
	if !joined {
		c.printProgress("creating a new cluster in %s", c.config.DataDir)
		if _, err := node.InitCluster(first.config, "dev", 1); err != nil {
			return err
		}
	}
	return c.writeClientFiles(first)
}

// joinMember creates a join token and adds the member to the cluster.
func (c *cluster) joinMember(ctx context.Context, m member) error {
	ctx, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	api, err := c.dial()
	if err != nil {
		return err
	}
	defer api.Close()
	c.printProgress("joining %s with a token", m.name)
	token, err := createJoinToken(ctx, api, m.name)
	if err != nil {
		return err
	}
	return node.Join(ctx, m.config, token)
}

func (c *cluster) startServer(i int) error {
	m := c.members[i]
	c.printProgress("starting %s on %s, log in %s", m.name, m.config.Listen, m.log)
	process, err := m.startProcess(c.config.Executable)
	c.processes[i] = process
	return err
}

// writeClientFiles writes the administrator's client configuration and a separate CA file for tools
// such as curl. It regenerates both from the first member's data directory at every start.
func (c *cluster) writeClientFiles(first member) error {
	bundle, err := node.AdminConfig(first.config)
	if err != nil {
		return err
	}
	if err := replaceFile(c.admin, bundle, 0o600); err != nil {
		return err
	}
	cfg, err := client.LoadConfig(c.admin)
	if err != nil {
		return err
	}
	return replaceFile(filepath.Join(c.config.DataDir, "ca.pem"), cfg.CA, 0o644)
}

// waitUntil polls condition until it is true. On a timeout, the error contains timeoutMessage and
// the last error. If the process exits first, the error contains the last line of its log.
func (c *cluster) waitUntil(ctx context.Context, m member, process *tool.Process, timeoutMessage string, condition func(context.Context, *client.Client) (bool, error)) error {
	ctx, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	api, err := c.dial()
	if err != nil {
		return err
	}
	defer api.Close()
	ticker := time.NewTicker(100 * time.Millisecond)
	defer ticker.Stop()
	for {
		attempt, cancel := context.WithTimeout(ctx, 2*time.Second)
		done, err := condition(attempt, api)
		cancel()
		if done {
			return nil
		}
		select {
		case <-process.Done():
			return fmt.Errorf("the server exited: %s: %w", describeExit(process, m.log), cairn.ErrUnavailable)
		case <-ctx.Done():
			return fmt.Errorf("%s after %s: %w", timeoutMessage, startTimeout, errors.Join(err, ctx.Err()))
		case <-ticker.C:
		}
	}
}

func (c *cluster) dial() (*client.Client, error) {
	cfg, err := client.LoadConfig(c.admin)
	if err != nil {
		return nil, err
	}
	cfg.Addresses = c.addresses()
	return client.Dial(cfg)
}

// addresses returns the API addresses of the members that have been started.
func (c *cluster) addresses() []string {
	var all []string
	for i, process := range c.processes {
		if process != nil {
			all = append(all, c.members[i].config.Listen)
		}
	}
	return all
}

// waitForCancelOrExit returns when ctx is cancelled, which is the normal way to stop the cluster,
// or when all servers have exited.
func (c *cluster) waitForCancelOrExit(ctx context.Context) error {
	ended := make(chan int, len(c.processes))
	for i, process := range c.processes {
		go func() {
			<-process.Done()
			ended <- i
		}()
	}
	for running := len(c.processes); running > 0; running-- {
		select {
		case <-ctx.Done():
			return nil
		case i := <-ended:
			c.printProgress("%s exited: %s", c.members[i].name, describeExit(c.processes[i], c.members[i].log))
		}
	}
	return fmt.Errorf("every server has exited: %w", cairn.ErrUnavailable)
}

// stop stops all servers concurrently. If they stopped in sequence, the last ones would wait for a
// quorum that no longer exists.
func (c *cluster) stop() {
	var stopping sync.WaitGroup
	for i, process := range c.processes {
		if process == nil {
			continue
		}
		stopping.Go(func() {
			if err := stopProcess(process); err != nil {
				c.printProgress("%s: %v", c.members[i].name, err)
			}
		})
	}
	stopping.Wait()
}

func (c *cluster) printProgress(format string, args ...any) {
	fmt.Fprintf(c.config.Progress, format+"\n", args...)
}

// shellQuote quotes a path as one word for a POSIX shell.
func shellQuote(path string) string {
	return "'" + strings.ReplaceAll(path, "'", `'\''`) + "'"
}

// describeExit returns why a server has exited. The last line of its log has the reason only if the
// server failed by itself.
func describeExit(process *tool.Process, log string) string {
	var exit interface{ ExitCode() int }
	switch err := process.Wait(); {
	case err == nil:
		return "it was stopped"
	case errors.As(err, &exit) && exit.ExitCode() > 0:
		return lastLogLine(log)
	default:
		return err.Error()
	}
}

func lastLogLine(log string) string {
	data, err := os.ReadFile(log)
	if err != nil {
		return err.Error()
	}
	lines := strings.Split(strings.TrimSpace(string(data)), "\n")
	return lines[len(lines)-1]
}

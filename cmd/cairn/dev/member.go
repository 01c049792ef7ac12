package dev

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"math/rand/v2"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cmd/cairn/node"
	"github.com/cairn-storage/cairn/drivers/tool"
	"github.com/cairn-storage/cairn/rpc/client"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// member is one server with its files.
type member struct {
	name       string
	configFile string // path of the configuration file
	log        string
	config     node.Config
}

// prepareMembers creates missing directories and configuration files, and loads each member's
// configuration.
func prepareMembers(cfg Config) ([]member, error) {
	var members []member
	for i := range cfg.Nodes {
		name := fmt.Sprintf("n%d", i+1)
		dir := filepath.Join(cfg.DataDir, name)
		m := member{name: name, configFile: filepath.Join(dir, "cairn.toml"), log: filepath.Join(dir, "server.log")}
		if err := os.MkdirAll(filepath.Join(dir, "pool"), 0o700); err != nil {
			return nil, fmt.Errorf("data directory: %w", err)
		}
		if _, err := os.Stat(m.configFile); os.IsNotExist(err) {
			if err := writeServerConfig(m.configFile, dir, name, cfg, i); err != nil {
				return nil, err
			}
		} else if err != nil {
			return nil, fmt.Errorf("data directory: %w", err)
		}
		var err error
		if m.config, err = node.LoadConfig(m.configFile); err != nil {
			return nil, err
		}
		if err := m.addMissingSections(cfg, i); err != nil {
			return nil, err
		}
		members = append(members, m)
	}
	return members, nil
}

// Server ports are below Linux's default ephemeral range (ip_local_port_range). Otherwise an
// outgoing connection could take the port of a stopped server.
const firstPort, lastPort = 20000, 32767

// findFreePorts finds unused loopback ports for one server. Each server picks from its own range,
// because ports chosen for the others are not bound yet and would look free. For the same
// reason it avoids the addresses that the server's configuration already has.
func findFreePorts(member int, taken ...string) (ports [4]int, err error) {
	const each = (lastPort - firstPort + 1) / MaxNodes
	for i := range ports {
		var listener net.Listener
		for range 100 {
			ports[i] = firstPort + member*each + rand.IntN(each)
			address := fmt.Sprintf("127.0.0.1:%d", ports[i])
			if slices.Contains(taken, address) {
				err = syscall.EADDRINUSE
			} else if listener, err = net.Listen("tcp", address); err == nil {
				break
			}
		}
		if err != nil {
			return ports, fmt.Errorf("free port: %w", err)
		}
		defer listener.Close()
	}
	return ports, nil
}

// writeServerConfig writes a configuration with free ports. Later runs reuse these ports.
func writeServerConfig(file, dir, name string, cfg Config, number int) error {
	ports, err := findFreePorts(number)
	if err != nil {
		return err
	}
	zone := "zone-" + name
	if cfg.OpenStack {
		zone = "nova" // OpenStack's tools expect this zone, and replicas that fit into one zone.
	}
	text := fmt.Sprintf("name = %q\ndata_dir = %q\nlisten = \"127.0.0.1:%d\"\ngossip = \"127.0.0.1:%d\"\nhttp = \"127.0.0.1:%d\"\nzone = %q\n\n[nbd]\nlisten = \"127.0.0.1:%d\"\n\n[[pool]]\nname = \"data\"\ndriver = \"dir\"\npath = %q\n",
		name, filepath.Join(dir, "data"), ports[0], ports[1], ports[2], zone, ports[3], filepath.Join(dir, "pool"))
	if cfg.PoolSize != "" {
		text += fmt.Sprintf("max_size = %q\n", cfg.PoolSize)
	}
	return replaceFile(file, []byte(text), 0o600)
}

func (m member) startProcess(executable string) (*tool.Process, error) {
	log, err := os.OpenFile(m.log, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return nil, fmt.Errorf("log: %w", err)
	}
	defer log.Close() // The child has its own descriptor.
	return tool.Start(tool.Spec{
		Name: executable, Args: []string{"server", "--config", m.configFile}, Stdout: log, Stderr: log,
		OwnGroup: true, // Ctrl-C must reach only this process, which stops the servers cleanly.
	})
}

// stopTimeout is how long a server may take to transfer leadership and exit.
const stopTimeout = 10 * time.Second

// stopProcess sends SIGTERM, and kills the process if it has not exited after stopTimeout.
func stopProcess(process *tool.Process) error {
	if err := process.Signal(syscall.SIGTERM); err != nil {
		return err
	}
	timer := time.NewTimer(stopTimeout)
	defer timer.Stop()
	select {
	case <-process.Done():
		return nil
	case <-timer.C:
		return process.Kill()
	}
}

func createJoinToken(ctx context.Context, api *client.Client, name string) (string, error) {
	response, err := api.Nodes().CreateNodeToken(ctx, &cairnv1.CreateNodeTokenRequest{Name: name})
	if err != nil {
		return "", err
	}
	return response.GetToken(), nil
}

// nodeUpCondition returns a condition that is true once the node is up and has a Raft role.
func nodeUpCondition(name string) func(context.Context, *client.Client) (bool, error) {
	return func(ctx context.Context, api *client.Client) (bool, error) {
		response, err := api.Nodes().GetNode(ctx, &cairnv1.GetNodeRequest{Node: name})
		return response.GetNode().GetState() == "up" && response.GetNode().GetRaftRole() != "", err
	}
}

// healthyCondition returns a check for waitUntil that queries the node's own /healthz. The node's
// record in the replicated state is not enough: it may still list the pools and protocols of an
// earlier run.
func (c *cluster) healthyCondition(m member) func(context.Context, *client.Client) (bool, error) {
	return func(ctx context.Context, _ *client.Client) (bool, error) {
		cfg, err := client.LoadConfig(c.admin)
		if err != nil {
			return false, err
		}
		roots := x509.NewCertPool()
		roots.AppendCertsFromPEM(cfg.CA)
		transport := &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots, MinVersion: tls.VersionTLS13}}
		defer transport.CloseIdleConnections()
		request, err := http.NewRequestWithContext(ctx, http.MethodGet, "https://"+m.config.HTTP+"/healthz", nil)
		if err != nil {
			return false, err
		}
		response, err := (&http.Client{Transport: transport}).Do(request)
		if err != nil {
			return false, err
		}
		defer response.Body.Close()
		if response.StatusCode != http.StatusOK {
			return false, fmt.Errorf("healthz: %s: %w", response.Status, cairn.ErrUnavailable)
		}
		return true, nil
	}
}

// minVotersCondition returns a condition that is true once the cluster has the given number of
// voters. A node that has just joined does not vote yet.
func minVotersCondition(voters int) func(context.Context, *client.Client) (bool, error) {
	return func(ctx context.Context, api *client.Client) (bool, error) {
		response, err := api.Nodes().ListNodes(ctx, &cairnv1.ListNodesRequest{})
		vote := 0
		for _, n := range response.GetNodes() {
			if n.GetRaftRole() == "leader" || n.GetRaftRole() == "voter" {
				vote++
			}
		}
		return vote >= voters, err
	}
}

// replaceFile writes a file atomically.
func replaceFile(path string, data []byte, mode os.FileMode) error {
	temporary := path + ".tmp"
	if err := os.WriteFile(temporary, data, mode); err != nil {
		return fmt.Errorf("write %s: %w", path, err)
	}
	if err := os.Rename(temporary, path); err != nil {
		return fmt.Errorf("write %s: %w", path, err)
	}
	return nil
}

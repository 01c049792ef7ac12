package sandbox

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"os"
	"path/filepath"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn/internal/fileserver/directory"
)

// NodeMember runs a directory.Member for the node's own Samba. It is a sandbox without exporters
// that stays in the node's network.
type NodeMember struct{ box *Sandbox }

// memberSettings is the request of a NodeMember's first call.
type memberSettings struct {
	Hostname  string
	Addresses []netip.Addr
	Dir       string // the node's path of the child's stateDir
	Debug     bool
}

// WinbindSocketDir returns where the winbindd of the NodeMember with the given directory listens.
func WinbindSocketDir(dir string) string { return filepath.Join(dir, "socket") }

// StartNodeMember starts a member that shares dir with smbd. The directory receives secrets, so it
// should be in memory. The caller must stop the member.
func StartNodeMember(ctx context.Context, hostname string, addresses []netip.Addr, dir string, logger *slog.Logger) (*NodeMember, error) {
	ctx, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	m := &NodeMember{&Sandbox{spec: Spec{Hostname: hostname}, logger: logger}}
	err := m.box.spawn(dir, 0)
	if err == nil {
		err = m.box.call(ctx, "member", memberSettings{hostname, addresses, dir, logger.Enabled(ctx, slog.LevelDebug)}, nil)
	}
	if err != nil {
		m.Stop()
		return nil, fmt.Errorf("start the domain's daemons: %w", err)
	}
	return m, nil
}

// Configure is like Sandbox.Configure.
func (m *NodeMember) Configure(ctx context.Context, config directory.Config) ([]byte, error) {
	return m.box.Configure(ctx, config)
}

// Leave is like Sandbox.Leave.
func (m *NodeMember) Leave(ctx context.Context, config directory.Config) error {
	return m.box.Leave(ctx, config)
}

// HasExited reports whether the member's processes are gone.
func (m *NodeMember) HasExited() bool {
	select {
	case <-m.box.process.Done():
		return true
	default:
		return false
	}
}

// Stop kills the member's processes, and waits for them to exit.
func (m *NodeMember) Stop() {
	if m.box.client != nil {
		_ = m.box.client.control.Close() // This alone makes a healthy child exit.
	}
	if m.box.process != nil && m.box.process.Signal(syscall.SIGKILL) == nil {
		<-m.box.process.Done()
	}
}

// startMember makes the shared directory appear at the node's path, because winbindd tells smbd
// the path of its privileged socket.
func (c *child) startMember(ctx context.Context, s memberSettings) (any, error) {
	if _, err := c.start(ctx, settings{Hostname: s.Hostname, Debug: s.Debug}); err != nil {
		return nil, err
	}
	c.exportersMu.Lock()
	defer c.exportersMu.Unlock()
	c.member = directory.New(directory.Host{Name: s.Hostname, Addresses: s.Addresses, WinbindDir: filepath.Join(s.Dir, "winbind"), Logger: c.logger})
	sockets := WinbindSocketDir(stateDir)
	// smbd also connects while it runs as a user.
	return nil, errors.Join(writeHosts(s.Hostname, s.Addresses), os.Chmod(stateDir, 0o711),
		os.MkdirAll(filepath.Dir(s.Dir), 0o755), os.Symlink(stateDir, s.Dir),
		os.MkdirAll(sockets, 0o755), os.MkdirAll(directory.WinbindSocketDir, 0o755), mount(sockets, directory.WinbindSocketDir, "", unix.MS_BIND, ""))
}

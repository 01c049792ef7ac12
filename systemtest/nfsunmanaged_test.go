package systemtest

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/cairn-storage/cairn/chaos/local"
	"github.com/cairn-storage/cairn/drivers/tool"
)

// testForeignGaneshaIsBlocked replaces the active node's Ganesha with one that Cairn did not start,
// with the same exports. The packet filter must block clients from that server even though the node
// holds its lease. The share must move to the standby. When the unmanaged server exits, the node's
// own Ganesha must return.
func (s *nfsFailoverFixture) testForeignGaneshaIsBlocked() {
	s.t.Helper()
	s.writeRecords(1)
	// A node removes its filter when the share leaves, so the standby is down during the check.
	active, standby := s.activeAndStandby()
	s.mustSucceed(standby.Stop(s.t.Context()))
	s.awaitReadable(clientName, active.Host)
	server := s.replaceGanesha(active)
	s.waitUntil(time.Minute, "the packet filter to block the unmanaged server", func(ctx context.Context) (bool, error) {
		open, err := isNFSAllowedByPacketFilter(ctx, active)
		return err == nil && !open, err
	})
	s.awaitReadable(active.Name, "127.0.0.1") // The server works, so only the filter can stop a client.
	if out, err := runClientInNamespace(s.t.Context(), clientName, "nfs-cat", s.fileURL(active.Host, s.records[0])); err == nil {
		s.t.Errorf("a client reached the unmanaged server: %q", out)
	}
	// nft cannot list a table while the server replaces it.
	s.waitUntil(time.Minute, "the state of the packet filter", func(ctx context.Context) (bool, error) {
		open, err := isNFSAllowedByPacketFilter(ctx, active)
		if err == nil && open {
			s.t.Error("the packet filter has opened again")
		}
		return err == nil, err
	})

	s.mustSucceed(s.Revive(s.t.Context(), standby))
	s.awaitActiveReplicaMoved(active)
	s.awaitReadable(clientName, serviceAddress)
	s.awaitStatusOutput("default", "could not be served", "port 2049")
	s.mustSucceed(server.Kill())
	s.waitUntil(3*time.Minute, "the node's own Ganesha", func(context.Context) (bool, error) {
		o := s.runCLI("status", "--project", "default")
		return o.code == 0, nil
	})
}

// awaitReadable waits until a client in the given namespace can read the first record at an
// address. The timeout is long because NFS servers restart with backoff and have a grace period.
func (s *nfsFailoverFixture) awaitReadable(namespace, address string) {
	s.t.Helper()
	s.waitUntil(3*time.Minute, "a read in "+namespace+" at "+address, func(ctx context.Context) (bool, error) {
		out, err := runClientInNamespace(ctx, namespace, "nfs-cat", s.fileURL(address, s.records[0]))
		return out == recordContent(0), err
	})
}

// replaceGanesha kills a node's Ganesha and starts another one with the same exports before Cairn
// restarts its own.
func (s *nfsFailoverFixture) replaceGanesha(active *local.Server) *tool.Process {
	s.t.Helper()
	own, dir := filepath.Join(active.DataDir(), "ganesha"), s.t.TempDir()
	text, err := os.ReadFile(filepath.Join(own, "ganesha.conf"))
	s.mustSucceed(err)
	config := filepath.Join(dir, "ganesha.conf")
	s.mustSucceed(os.WriteFile(config, []byte(strings.ReplaceAll(string(text), filepath.Join(own, "recovery"), dir)), 0o600))
	var server *tool.Process
	s.waitUntil(time.Minute, "another server on the port", func(ctx context.Context) (bool, error) {
		if err := killGanesha(filepath.Join(own, "ganesha.pid")); err != nil {
			return false, err
		}
		log, err := os.Create(filepath.Join(dir, "log"))
		if err != nil {
			return false, err
		}
		defer log.Close()
		server, err = tool.Start(tool.Spec{
			Name: "ip", Args: []string{"netns", "exec", active.Name, "ganesha.nfsd", "-F", "-f", config, "-p", filepath.Join(dir, "pid"), "-L", "STDERR"},
			Stdout: log, Stderr: log, OwnGroup: true,
		})
		if err != nil {
			return false, err
		}
		for ctx.Err() == nil {
			output, err := os.ReadFile(log.Name())
			if err != nil || strings.Contains(string(output), "NFS SERVER INITIALIZED") {
				return err == nil, err
			}
			select {
			case <-server.Done():
				return false, fmt.Errorf("Cairn's Ganesha restarted first: %w", server.Wait())
			case <-time.After(10 * time.Millisecond):
			}
		}
		return false, errors.Join(ctx.Err(), server.Kill())
	})
	s.t.Cleanup(func() {
		if err := server.Kill(); err != nil {
			s.t.Error(err)
		}
	})
	return server
}

// killGanesha kills the Ganesha named by a PID file, unless it has already exited.
func killGanesha(file string) error {
	text, err := os.ReadFile(file)
	if err != nil {
		return err
	}
	pid, err := strconv.Atoi(strings.TrimSpace(string(text)))
	if err != nil {
		return err
	}
	if name, err := os.ReadFile(fmt.Sprintf("/proc/%d/comm", pid)); err != nil || string(name) != "ganesha.nfsd\n" {
		return nil // Another process may have reused the PID.
	}
	if err := syscall.Kill(pid, syscall.SIGKILL); err != nil && !errors.Is(err, syscall.ESRCH) {
		return err
	}
	return nil
}

// isNFSAllowedByPacketFilter reports whether the node's packet filter admits NFS clients.
func isNFSAllowedByPacketFilter(ctx context.Context, active *local.Server) (bool, error) {
	out, err := runProgram(ctx, "ip", "netns", "exec", active.Name, "nft", "list", "set", "inet", "cairn_nfs", "open")
	return strings.Contains(out, "elements"), err
}

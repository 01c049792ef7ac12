package node

import (
	"context"
	"errors"
	"fmt"
	"os"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cmd/cairn/internal/cleanstop"
	"github.com/cairn-storage/cairn/cmd/cairn/internal/restart"
	"github.com/cairn-storage/cairn/fsm"
	peerv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/peer/v1"
)

// ErrRestart is the result of Run if the supervisor must start the server again.
var ErrRestart = errors.New("the server has stopped for a restart")

// WithRestart lets the server restart itself on request. The arguments are the first word of its
// command line, and the absolute path of its configuration.
func (s Supervisor) WithRestart(name, configPath string) (_ Supervisor, err error) {
	s.program, err = restart.FindProgram(name, configPath)
	return s, err
}

// CheckCommandVersion returns an error if this program cannot run in a cluster with that version.
func CheckCommandVersion(version uint32) error {
	if version > fsm.CurrentVersion {
		return fmt.Errorf("it supports command version %d, but the cluster uses %d; install a later release: %w", fsm.CurrentVersion, version, cairn.ErrPrecondition)
	}
	return nil
}

// allowRestart returns the context for Serve, which a request to restart ends too.
func (n *Node) allowRestart(ctx context.Context, supervisor Supervisor, read func() (Config, error)) (context.Context, context.CancelFunc) {
	ctx, stop := context.WithCancel(ctx)
	n.restarts.Program = supervisor.program
	n.restarts.Stop = func() {
		n.logger.Info("restart: requested; the server hands its roles over, and starts the installed program")
		go func() {
			defer stop()
			cleanstop.HandOverBeforeRestart(ctx, n.member, n.logger)
		}()
	}
	if !supervisor.restartsServer && os.Geteuid() == 0 && !runsResize2fs(n.config) {
		n.restarts.CheckProcess = func() error {
			// An error in the file is no obstacle here, because the installed program has accepted it.
			if next, err := read(); err == nil && runsResize2fs(next) {
				return fmt.Errorf("has dropped CAP_SYS_RESOURCE, which its new LVM pool needs; stop and start this server by hand: %w", cairn.ErrPrecondition)
			}
			return nil
		}
	}
	return ctx, stop
}

// startAgain follows the stop for a restart.
func (s Supervisor) startAgain() error {
	if s.restartsServer {
		return ErrRestart
	}
	return s.program.Exec()
}

func (n *Node) controlRestart(ctx context.Context, node cairn.NodeID, request *peerv1.ControlRestartRequest) (*peerv1.ControlRestartResponse, error) {
	if node == n.member.Identity().Node {
		return n.restarts.ControlRestart(ctx, request)
	}
	conn, err := n.member.Conn(ctx, node)
	if err != nil {
		return nil, err
	}
	return peerv1.NewRestartServiceClient(conn).ControlRestart(ctx, request)
}

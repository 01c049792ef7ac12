package plugin

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net"
	"os"
	"strings"
	"time"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc"

	"github.com/cairn-storage/cairn"
)

// Server describes the gRPC server of a plugin.
type Server struct {
	Endpoint string // path of a Unix socket, with or without unix://
	Version  string
	// CallTimeout bounds the work for one call, which continues after its caller has given up.
	CallTimeout time.Duration
	Log         *slog.Logger
	// Register adds the services other than the identity service.
	Register func(*grpc.Server)
}

// Serve serves calls until ctx is done. It abandons calls in progress, which are all idempotent.
func (s Server) Serve(ctx context.Context) error {
	listener, err := listen(strings.TrimPrefix(s.Endpoint, "unix://"))
	if err != nil {
		return fmt.Errorf("endpoint %s: %w", s.Endpoint, err)
	}
	calls := &calls{timeout: s.CallTimeout, log: s.Log, running: make(map[string]*call)}
	server := grpc.NewServer(grpc.UnaryInterceptor(calls.intercept))
	csi.RegisterIdentityServer(server, identity{version: s.Version})
	s.Register(server)
	defer context.AfterFunc(ctx, server.Stop)()
	s.Log.Info("serving", "endpoint", s.Endpoint, "version", s.Version)
	if err := server.Serve(listener); ctx.Err() == nil {
		return fmt.Errorf("endpoint %s: %w", s.Endpoint, err)
	}
	return nil
}

// listen replaces the socket that a killed plugin has left behind.
func listen(path string) (net.Listener, error) {
	if strings.Contains(path, "://") {
		return nil, fmt.Errorf("want the path of a Unix socket: %w", cairn.ErrInvalid)
	}
	switch info, err := os.Lstat(path); {
	case errors.Is(err, fs.ErrNotExist):
	case err != nil:
		return nil, err
	case info.Mode().Type() != fs.ModeSocket:
		return nil, fmt.Errorf("is not a socket, and %w", cairn.ErrExists)
	default:
		if conn, err := net.DialTimeout("unix", path, time.Second); err == nil {
			conn.Close()
			return nil, fmt.Errorf("another plugin listens there: %w", cairn.ErrInUse)
		}
		if err := os.Remove(path); err != nil {
			return nil, err
		}
	}
	return net.Listen("unix", path)
}

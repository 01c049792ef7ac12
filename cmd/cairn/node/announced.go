package node

import (
	"context"
	"errors"
	"strings"
	"time"

	"google.golang.org/grpc"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/errs"
)

// announceTimeout bounds the wait for a server's first announcement. The first of several servers
// that are started one after another has no majority yet.
const announceTimeout = 10 * time.Second

type announcer interface{ Announced() bool }

// awaitAnnounced waits until the cluster knows the pools and protocols of this server, and reports
// whether it does.
func awaitAnnounced(ctx context.Context, member announcer) bool {
	ctx, cancel := context.WithTimeout(ctx, announceTimeout)
	defer cancel()
	ticker := time.NewTicker(50 * time.Millisecond)
	defer ticker.Stop()
	for !member.Announced() {
		select {
		case <-ticker.C:
		case <-ctx.Done():
			return false
		}
	}
	return true
}

// retryWhenAnnounced repeats a user's request that placement rejected before this server's first
// announcement, when the cluster still knew the pools of the previous configuration. A rejected
// request has changed nothing.
func retryWhenAnnounced(member announcer) grpc.UnaryServerInterceptor {
	return func(ctx context.Context, request any, info *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
		if member.Announced() || !strings.HasPrefix(info.FullMethod, "/cairn.v1.") {
			return handler(ctx, request)
		}
		response, err := handler(ctx, request)
		cause := errs.FromStatus(err)
		if (errors.Is(cause, cairn.ErrNotSupported) || errors.Is(cause, cairn.ErrCapacity)) && awaitAnnounced(ctx, member) {
			return handler(ctx, request)
		}
		return response, err
	}
}

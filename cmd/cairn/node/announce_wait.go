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

// announceTimeout limits the wait for a server's first announcement. When servers are started one
// after another, the first has no quorum and cannot announce itself yet.
const announceTimeout = 10 * time.Second

type announcer interface{ Announced() bool }

// awaitAnnounced waits up to announceTimeout for this server to announce its pools and protocols,
// and reports whether it has.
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

// retryWhenAnnounced returns an interceptor that retries requests for which no pool was found
// before this server had announced its pools. Until then, the cluster still has the pools of the
// previous configuration. The retry is safe because a rejected request changed nothing.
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

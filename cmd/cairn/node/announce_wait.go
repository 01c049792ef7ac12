package node

import (
	"context"
	"errors"
	"strings"
	"time"

	"google.golang.org/grpc"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/errs"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// announceTimeout limits the wait for a starting server to publish its pools to the cluster. When
// servers start one after another, the first cannot publish until there is a quorum.
const announceTimeout = 10 * time.Second

type announcer interface{ Announced() bool }

// waitUntilPoolsPublished waits up to announceTimeout for this server to publish its pools and
// protocols to the cluster, and reports whether it has.
func waitUntilPoolsPublished(ctx context.Context, member announcer) bool {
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

// retryAfterPoolsPublished returns an interceptor that retries requests that arrive too soon after
// startup. Until the server publishes its pools to the cluster, a request may fail for lack of a
// suitable pool. The interceptor then waits for the publication and retries once. The retry is safe
// because the rejected request changed nothing. The verdict "healthy" is repeated too, because until
// then the state describes the shares as they were before the restart.
func retryAfterPoolsPublished(member announcer) grpc.UnaryServerInterceptor {
	return func(ctx context.Context, request any, info *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
		if member.Announced() || !strings.HasPrefix(info.FullMethod, "/cairn.v1.") {
			return handler(ctx, request)
		}
		response, err := handler(ctx, request)
		cause := errs.FromStatus(err)
		verdict, _ := response.(*pb.GetHealthResponse)
		isPremature := errors.Is(cause, cairn.ErrNotSupported) || errors.Is(cause, cairn.ErrCapacity) || verdict.GetHealth() == string(cairn.HealthHealthy)
		if isPremature && waitUntilPoolsPublished(ctx, member) {
			return handler(ctx, request)
		}
		return response, err
	}
}

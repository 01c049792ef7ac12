package client

import (
	"context"
	"fmt"
	"net"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/status"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/errs"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// If the deadline passes before a retry is sent, the call must return the server's last error, not
// ErrNoServer.
func TestDeadlineBeforeRetryReturnsServerError(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		answered := false
		invoke := func(ctx context.Context, _ string, _, _ any, opts ...grpc.CallOption) error {
			if answered {
				<-ctx.Done()
				return status.FromContextError(ctx.Err()).Err()
			}
			answered = true
			for _, opt := range opts {
				if reached, ok := opt.(grpc.PeerCallOption); ok {
					reached.PeerAddr.Addr = &net.TCPAddr{}
				}
			}
			return errs.ToStatus(fmt.Errorf("cluster: no leader: %w", cairn.ErrUnavailable))
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		err := interceptor{}.interceptUnary(ctx, pb.ShareService_CreateShare_FullMethodName, &pb.CreateShareRequest{}, &pb.CreateShareResponse{}, invoke)
		if err == nil || !strings.Contains(err.Error(), "no leader") {
			t.Errorf("got error %v, want the server's last error", err)
		}
	})
}

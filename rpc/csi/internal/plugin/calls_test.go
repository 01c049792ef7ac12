package plugin

import (
	"context"
	"fmt"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cairn-storage/cairn"
)

func TestSlowCallReportsItsStep(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := &calls{timeout: time.Minute, log: slog.New(slog.DiscardHandler), running: make(map[string]*call)}
		hang := func(ctx context.Context, _ any) (any, error) {
			Step(ctx, "running %s", "e2fsck")
			<-ctx.Done()
			return nil, ctx.Err()
		}
		succeed := func(context.Context, any) (any, error) { return nil, nil }
		stage := &csi.NodeStageVolumeRequest{VolumeId: "a"}
		for _, step := range []struct {
			name    string
			request any
			handle  grpc.UnaryHandler
			want    string
		}{
			{"the call outlasts its caller", stage, hang, "DeadlineExceeded: Stage has been running for 27s: running e2fsck"},
			{"another volume", &csi.NodeStageVolumeRequest{VolumeId: "b"}, succeed, "OK: "},
			{"a read", &csi.NodeGetVolumeStatsRequest{VolumeId: "a"}, succeed, "OK: "},
			{"the same volume", &csi.NodeUnstageVolumeRequest{VolumeId: "a"}, succeed, "Aborted: an earlier Stage has been running for 54s: running e2fsck"},
			{"the same volume, after the call's own timeout", stage, succeed, "OK: "},
		} {
			ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
			_, err := c.intercept(ctx, step.request, &grpc.UnaryServerInfo{FullMethod: "/csi.v1.Node/Stage"}, step.handle)
			cancel()
			if got := fmt.Sprintf("%s: %s", status.Code(err), status.Convert(err).Message()); got != step.want {
				t.Errorf("%s: got %q, want %q", step.name, got, step.want)
			}
		}
	})
}

// TestErrorsGetCSICodes matters most for errors after which a volume may exist: the provisioner
// repeats a call only after Unavailable, DeadlineExceeded, Aborted and Canceled.
func TestErrorsGetCSICodes(t *testing.T) {
	for err, want := range map[error]codes.Code{
		cairn.ErrUnknownOutcome: codes.Unavailable,
		cairn.ErrTimeout:        codes.DeadlineExceeded,
		cairn.ErrStale:          codes.Aborted,
		cairn.ErrNotSupported:   codes.InvalidArgument,
		cairn.ErrCapacity:       codes.ResourceExhausted,
	} {
		if got := status.Code(toStatus(fmt.Errorf("volume: %w", err))); got != want {
			t.Errorf("%v: got %s, want %s", err, got, want)
		}
	}
}

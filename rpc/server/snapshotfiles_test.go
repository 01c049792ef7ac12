package server

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	peerv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/peer/v1"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// endlessFile serves a file that never ends, and closes the channel when its reader has stopped.
type endlessFile struct {
	SnapshotFiles
	closed chan struct{}
}

func (f endlessFile) Read(_ context.Context, _ cairn.NodeID, _ *peerv1.FileLocation, send func(*pb.ReadSnapshotFileResponse) error) (err error) {
	defer close(f.closed)
	for err == nil {
		err = send(&pb.ReadSnapshotFileResponse{Data: make([]byte, 64<<10)})
	}
	return err
}

func TestDownloadEnds(t *testing.T) {
	for _, test := range []struct {
		name      string
		stall     time.Duration
		interrupt func(*testCluster, endlessFile)
		want      error
		text      string
	}{
		{"client stops reading", 50 * time.Millisecond, func(_ *testCluster, f endlessFile) { <-f.closed }, cairn.ErrTimeout, "no progress"},
		{"user is deleted", time.Minute, func(c *testCluster, _ endlessFile) { c.mustApply(&fsm.DeleteUser{Name: "ann"}) }, cairn.ErrUnauthenticated, "ann"},
	} {
		t.Run(test.name, func(t *testing.T) {
			c, file := newTestCluster(t, 1), endlessFile{closed: make(chan struct{})}
			server := c.nodeByName("n1").server
			server.cfg.Files, server.timeouts.stall = file, test.stall
			api := c.newUserClient("ann", cairn.UserMember, cairn.DefaultProject)
			c.createShare(api, "docs", gib)
			c.createSnapshot(api, "docs", "s")
			stream, err := api.Snapshots().ReadSnapshotFile(t.Context(), &pb.ReadSnapshotFileRequest{Share: "docs", Snapshot: "s", Path: []byte("file")})
			if err == nil {
				_, err = stream.Recv()
			}
			if err == nil {
				test.interrupt(c, file)
			}
			for err == nil {
				_, err = stream.Recv()
			}
			if !errors.Is(err, test.want) || !strings.Contains(err.Error(), test.text) {
				t.Errorf("got %v, want %v with %q", err, test.want, test.text)
			}
		})
	}
}

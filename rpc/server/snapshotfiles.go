package server

import (
	"context"
	"encoding/base64"
	"fmt"
	"sync"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	peerv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/peer/v1"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

const (
	// maxFilePathBytes limits the length of a path in a snapshot.
	maxFilePathBytes = 4096
	// maxDownloadsPerUser limits the buffers and open files that one user's downloads occupy.
	maxDownloadsPerUser = 16
)

// SnapshotFiles reads the files of snapshots on any node.
type SnapshotFiles interface {
	// List returns a page of a directory.
	List(ctx context.Context, node cairn.NodeID, request *peerv1.ListFilesRequest) (*peerv1.ListFilesResponse, error)
	// Read passes a regular file to send, in parts. It returns nil only if the file is complete.
	Read(ctx context.Context, node cairn.NodeID, at *peerv1.FileLocation, send func(*pb.ReadSnapshotFileResponse) error) error
}

// fileRequest is a request that names a path in a snapshot.
type fileRequest interface {
	GetSnapshot() string
	GetShare() string
	GetProject() string
	GetPath() []byte
}

// fileSource is where a path in a snapshot can be read.
type fileSource struct {
	snapshot *cairn.Snapshot
	node     cairn.NodeID
	location *peerv1.FileLocation
}

// ListSnapshotFiles returns a page of a directory in a snapshot.
func (s *snapshotService) ListSnapshotFiles(ctx context.Context, req *pb.ListSnapshotFilesRequest) (*pb.ListSnapshotFilesResponse, error) {
	size, after, err := parsePage(req.GetPageSize(), req.GetPageToken())
	if err != nil {
		return nil, err
	}
	source, err := s.findFileSource(ctx, req)
	if err != nil {
		return nil, err
	}
	page, err := s.cfg.Files.List(ctx, source.node, &peerv1.ListFilesRequest{Location: source.location, After: after, Limit: size})
	if err != nil {
		return nil, fmt.Errorf("%s: %w", source.snapshot.Ref(), wrapDeadlineAsTimeout(err))
	}
	response := &pb.ListSnapshotFilesResponse{Files: page.GetFiles()}
	if files := page.GetFiles(); page.GetHasMore() && len(files) > 0 {
		response.NextPageToken = base64.RawURLEncoding.EncodeToString(files[len(files)-1].GetName())
	}
	return response, nil
}

// ReadSnapshotFile streams a file from a snapshot.
func (s *snapshotService) ReadSnapshotFile(req *pb.ReadSnapshotFileRequest, stream pb.SnapshotService_ReadSnapshotFileServer) error {
	ctx := stream.Context()
	caller := callerOf(ctx)
	source, err := s.findFileSource(ctx, req)
	if err != nil {
		return err
	}
	release, err := s.downloads.acquire("user "+caller.claim.person(), maxDownloadsPerUser)
	if err != nil {
		return err
	}
	err = runDownload(ctx, s.timeouts.stall, func(ctx context.Context, noteProgress func()) error {
		defer release()
		return s.cfg.Files.Read(ctx, source.node, source.location, func(part *pb.ReadSnapshotFileResponse) error {
			v := s.cfg.State.View()
			if err := caller.recheckRights(v, s.nowNanos()); err != nil {
				return err
			}
			if now := v.Snapshot(source.snapshot.ID); now != nil && !caller.canSee(now.Project) {
				return fmt.Errorf("was transferred to another project: %w", cairn.ErrDenied)
			}
			defer noteProgress()
			return stream.Send(part)
		})
	})
	if err != nil {
		return fmt.Errorf("%s: %w", source.snapshot.Ref(), err)
	}
	return nil
}

// runDownload returns when download does, or when that has noted no progress for the timeout.
func runDownload(ctx context.Context, timeout time.Duration, download func(ctx context.Context, noteProgress func()) error) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stalled := time.NewTimer(timeout)
	defer stalled.Stop()
	// Only returning from the handler interrupts a blocked Send, so another goroutine sends.
	done := make(chan error, 1)
	go func() { done <- download(ctx, func() { stalled.Reset(timeout) }) }()
	select {
	case err := <-done:
		return err
	case <-stalled.C:
		return fmt.Errorf("the transfer made no progress for %s: %w", timeout, cairn.ErrTimeout)
	}
}

func checkFilePathLength(path []byte) error {
	if len(path) > maxFilePathBytes {
		return fmt.Errorf("path: has %d bytes, at most %d are allowed: %w", len(path), maxFilePathBytes, cairn.ErrInvalid)
	}
	return nil
}

// findFileSource checks that the caller may read the snapshot's files, and selects the replica.
func (s *snapshotService) findFileSource(ctx context.Context, req fileRequest) (fileSource, error) {
	if err := checkFilePathLength(req.GetPath()); err != nil {
		return fileSource{}, err
	}
	ctx, cancel := context.WithTimeout(ctx, s.timeouts.request)
	defer cancel()
	v, err := s.viewForRead(ctx, nil)
	if err != nil {
		return fileSource{}, err
	}
	caller := callerOf(ctx)
	snap, err := caller.findSnapshot(v, req.GetSnapshot(), req.GetShare(), req.GetProject())
	if err != nil {
		return fileSource{}, err
	}
	share := v.Share(snap.Share)
	switch {
	case share.IsVolume() || share.Protocol == "":
		return fileSource{}, fmt.Errorf("%s: belongs to a volume, which has no files; attach the snapshot, or create a volume from it: %w", snap.Ref(), cairn.ErrNotSupported)
	case share.Deleted():
		return fileSource{}, fmt.Errorf("%s: its share is deleted: %w", snap.Ref(), cairn.ErrPrecondition)
	case snap.Status != cairn.StatusAvailable:
		return fileSource{}, fmt.Errorf("%s: is %s, and only an available snapshot can be read: %w", snap.Ref(), snap.Status, cairn.ErrPrecondition)
	}
	replica := replicaWithSnapshot(v, share, snap.ID)
	if replica == nil {
		return fileSource{}, fmt.Errorf("%s: no running node has a replica with it; try again when its node is back: %w", snap.Ref(), cairn.ErrUnavailable)
	}
	return fileSource{snap, replica.Node, &peerv1.FileLocation{Replica: string(replica.ID), Snapshot: string(snap.ID), Path: req.GetPath()}}, nil
}

// replicaWithSnapshot returns a replica that has the snapshot on a node that is not down, or nil. It
// prefers the active replica.
func replicaWithSnapshot(v *fsm.View, share *cairn.Share, id cairn.SnapshotID) (found *cairn.Replica) {
	for instance := range v.InstancesOf(id) {
		replica := v.Replica(instance.Replica)
		if replica == nil || instance.Want != cairn.Present || instance.Have != cairn.Present || share.IsOnVolume && replica.ID != share.Active {
			continue
		}
		if node := v.Node(replica.Node); node != nil && node.State != cairn.NodeDown && (found == nil || replica.ID == share.Active) {
			found = replica
		}
	}
	return found
}

// downloadSlots counts the downloads in progress by user or role.
type downloadSlots struct {
	mu     sync.Mutex
	byUser map[string]int
}

func (d *downloadSlots) acquire(user string, limit int) (release func(), err error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.byUser[user] == limit {
		return nil, fmt.Errorf("%s: already has %d downloads on this node; wait for one to finish: %w", user, limit, cairn.ErrUnavailable)
	}
	if d.byUser == nil {
		d.byUser = make(map[string]int)
	}
	d.byUser[user]++
	return func() {
		d.mu.Lock()
		defer d.mu.Unlock()
		if d.byUser[user]--; d.byUser[user] == 0 {
			delete(d.byUser, user)
		}
	}, nil
}

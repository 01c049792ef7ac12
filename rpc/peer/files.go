package peer

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors/replica"
	"github.com/cairn-storage/cairn/cluster/pools"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/rpc/errs"
	peerv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/peer/v1"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// Files reads the files of snapshots on any node, and serves this node's to the others.
type Files struct {
	peerv1.UnimplementedFileServiceServer
	// FindPool returns a local pool, or nil. A node whose pools change replaces it.
	FindPool func(cairn.PoolID) *pools.Pool
	viewer   replica.Viewer
	peers    Dialer
	self     cairn.NodeID
	// mounting is a semaphore of size one. It keeps one reader from unmounting a snapshot that
	// another has mounted but not yet opened.
	mounting chan struct{}
	// volumeMounts is a semaphore for the calls of UseFiles.
	volumeMounts chan struct{}
	// UseFiles mounts the snapshot of a share on a volume. It must be set if the node has such shares.
	UseFiles func(ctx context.Context, id drivers.ExportID, use func(root string) error) error
	// Shares must be set for imports and restores.
	Shares ServedShares
}

// NewFiles returns the Files of the node self.
func NewFiles(local pools.Set, viewer replica.Viewer, peers Dialer, self cairn.NodeID) *Files {
	return &Files{FindPool: local.Find, viewer: viewer, peers: peers, self: self, mounting: make(chan struct{}, 1), volumeMounts: make(chan struct{}, maxVolumeMounts)}
}

// List implements server.SnapshotFiles.
func (f *Files) List(ctx context.Context, node cairn.NodeID, request *peerv1.ListFilesRequest) (*peerv1.ListFilesResponse, error) {
	if node == f.self {
		return f.listLocal(ctx, request)
	}
	conn, err := f.peers.Conn(ctx, node)
	if err != nil {
		return nil, err
	}
	response, err := peerv1.NewFileServiceClient(conn).ListFiles(ctx, request)
	return response, fromFileCall(err)
}

// Read implements server.SnapshotFiles.
func (f *Files) Read(ctx context.Context, node cairn.NodeID, at *peerv1.FileLocation, send func(*pb.ReadSnapshotFileResponse) error) error {
	if node == f.self {
		return f.readLocal(ctx, at, send)
	}
	conn, err := f.peers.Conn(ctx, node)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stream, err := peerv1.NewFileServiceClient(conn).ReadFile(ctx, &peerv1.ReadFileRequest{Location: at})
	if err != nil {
		return fromFileCall(err)
	}
	for {
		response, err := stream.Recv()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return fromFileCall(err)
		}
		if err := send(response.GetPart()); err != nil {
			return err
		}
	}
}

// fromFileCall converts the error of a call to another node. Only Cairn's own errors have details.
func fromFileCall(err error) error {
	if st := status.Convert(err); len(st.Details()) == 0 {
		if st.Code() == codes.Unimplemented {
			return fmt.Errorf("its node runs a version that cannot read files of snapshots; upgrade that node: %w", cairn.ErrUpgrade)
		}
		if st.Code() == codes.Unavailable {
			return fmt.Errorf("its node does not respond: %w", errs.FromStatus(err))
		}
	}
	return errs.FromStatus(err)
}

// ListFiles implements peerv1.FileServiceServer.
func (f *Files) ListFiles(ctx context.Context, request *peerv1.ListFilesRequest) (*peerv1.ListFilesResponse, error) {
	response, err := f.listLocal(ctx, request)
	return response, errs.ToStatus(err)
}

// ReadFile implements peerv1.FileServiceServer.
func (f *Files) ReadFile(request *peerv1.ReadFileRequest, stream peerv1.FileService_ReadFileServer) error {
	return errs.ToStatus(f.readLocal(stream.Context(), request.GetLocation(), func(part *pb.ReadSnapshotFileResponse) error {
		return stream.Send(&peerv1.ReadFileResponse{Part: part})
	}))
}

func (f *Files) listLocal(ctx context.Context, request *peerv1.ListFilesRequest) (response *peerv1.ListFilesResponse, err error) {
	err = f.withSnapshot(ctx, request.GetLocation(), func(s *openSnapshot) error {
		response, err = listDirectory(ctx, s.root, string(request.GetLocation().GetPath()), string(request.GetAfter()), int(request.GetLimit()))
		if err != nil {
			return s.explain(ctx, err)
		}
		return s.checkIntact(ctx)
	})
	return response, err
}

// readLocal sends a file in parts. It withholds the last part until it has checked that the
// snapshot still exists, because a pool may reuse the files of a deleted snapshot.
func (f *Files) readLocal(ctx context.Context, at *peerv1.FileLocation, send func(*pb.ReadSnapshotFileResponse) error) error {
	return f.withSnapshot(ctx, at, func(s *openSnapshot) error {
		file, entry, err := openRegularFile(s.root, string(at.GetPath()))
		if err != nil {
			return s.explain(ctx, err)
		}
		defer file.Close()
		part := &pb.ReadSnapshotFileResponse{File: entry}
		for left := entry.GetSize(); ; part = (&pb.ReadSnapshotFileResponse{}) {
			part.Data = make([]byte, min(left, partSize))
			if _, err := io.ReadFull(file, part.Data); err != nil {
				return s.explain(ctx, pathError(string(at.GetPath()), err))
			}
			if left -= int64(len(part.Data)); left == 0 {
				if err := s.checkIntact(ctx); err != nil {
					return err
				}
			}
			if err := s.sendWhileWanted(ctx, part, send); err != nil || left == 0 {
				return err
			}
		}
	})
}

const (
	// partSize is the maximum number of file bytes in one message.
	partSize = 256 << 10
	// recheckInterval is how long a blocked send can delay the deletion of its snapshot.
	recheckInterval = 50 * time.Millisecond
)

// sendWhileWanted sends one part, but gives up as soon as the cluster needs the snapshot closed.
// The send may then still be running; it ends with the call.
func (s *openSnapshot) sendWhileWanted(ctx context.Context, part *pb.ReadSnapshotFileResponse, send func(*pb.ReadSnapshotFileResponse) error) error {
	if err := s.checkState(s.viewer.View()); err != nil {
		return err
	}
	sent := make(chan error, 1)
	go func() { sent <- send(part) }()
	recheck := time.NewTicker(recheckInterval)
	defer recheck.Stop()
	for {
		select {
		case err := <-sent:
			return err
		case <-ctx.Done():
			return ctx.Err()
		case <-recheck.C:
			if err := s.checkState(s.viewer.View()); err != nil {
				return err
			}
		}
	}
}

package peer

import (
	"context"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/rpc/errs"
	peerv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/peer/v1"
)

// maxOpenFilesBytes keeps a response below the size limit of a message.
const maxOpenFilesBytes = 1 << 20

// QueryOpenFiles implements peerv1.StorageServiceServer.
func (s *Storage) QueryOpenFiles(ctx context.Context, request *peerv1.QueryOpenFilesRequest) (*peerv1.QueryOpenFilesResponse, error) {
	response, err := s.queryOpenFiles(ctx, request)
	if err != nil {
		return nil, errs.ToStatus(err)
	}
	return response, nil
}

func (s *Storage) queryOpenFiles(ctx context.Context, request *peerv1.QueryOpenFilesRequest) (*peerv1.QueryOpenFilesResponse, error) {
	files, err := s.OpenFiles(ctx, cairn.ShareServerID(request.GetServer()), drivers.OpenFilesQuery{
		Share: cairn.ShareID(request.GetShare()), Path: request.GetPath(), User: request.GetUser(), ShouldClose: request.GetClose(),
	})
	if err != nil {
		return nil, err
	}
	const fixedBytes = 100 // for the fields other than the path
	response, size := &peerv1.QueryOpenFilesResponse{Total: int32(len(files))}, 0
	for _, f := range files {
		if size += len(f.Path) + fixedBytes; size > maxOpenFilesBytes {
			break
		}
		one := &peerv1.OpenFile{Path: f.Path, User: f.User, Client: f.Client, Writable: f.CanWrite}
		if !f.OpenedAt.IsZero() {
			one.OpenedAt = f.OpenedAt.UnixNano()
		}
		response.Files = append(response.Files, one)
	}
	return response, nil
}

package server

import (
	"context"
	"fmt"
	"path"
	"strings"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	peerv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/peer/v1"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

const openFilesTimeout = 15 * time.Second

// ListOpenFiles implements pb.ShareServiceServer.
func (s *shareService) ListOpenFiles(ctx context.Context, req *pb.ListOpenFilesRequest) (*pb.ListOpenFilesResponse, error) {
	// Without a quorum, the node that served the share last may still do so.
	files, total, err := s.queryOpenFiles(ctx, req, &pb.Read{Stale: true}, false)
	if err != nil {
		return nil, err
	}
	return &pb.ListOpenFilesResponse{Files: files, Total: total}, nil
}

// CloseOpenFiles implements pb.ShareServiceServer.
func (s *shareService) CloseOpenFiles(ctx context.Context, req *pb.CloseOpenFilesRequest) (*pb.CloseOpenFilesResponse, error) {
	if req.GetPath() == "" && req.GetUser() == "" {
		return nil, fmt.Errorf("open files: give a path or a user; the path / selects all files: %w", cairn.ErrInvalid)
	}
	files, total, err := s.queryOpenFiles(ctx, req, nil, !req.GetMutation().GetDryRun())
	if err != nil {
		return nil, err
	}
	return &pb.CloseOpenFilesResponse{Files: files, Total: total}, nil
}

type openFilesRequest interface {
	GetShare() string
	GetProject() string
	GetPath() string
	GetUser() string
}

func (s *shareService) queryOpenFiles(ctx context.Context, req openFilesRequest, read *pb.Read, shouldClose bool) (files []*pb.OpenFile, total int32, err error) {
	v, err := s.viewForRead(ctx, read)
	if err != nil {
		return nil, 0, err
	}
	share, err := callerOf(ctx).findShare(v, req.GetShare(), req.GetProject())
	if err != nil {
		return nil, 0, err
	}
	active := v.Replica(share.Active)
	switch {
	case share.Protocol != cairn.ProtocolSMB:
		return nil, 0, fmt.Errorf("%s: open files are known only for shares over smb: %w", share.Ref(), cairn.ErrPrecondition)
	case v.CommandVersion() < fsm.OpenFilesVersion:
		return nil, 0, fmt.Errorf("%s: open files can be listed and closed when every node is upgraded: %w", share.Ref(), cairn.ErrNotSupported)
	case active == nil:
		return nil, 0, fmt.Errorf("%s: is not being served: %w", share.Ref(), cairn.ErrPrecondition)
	}
	ctx, cancel := context.WithTimeout(ctx, openFilesTimeout)
	defer cancel()
	response, err := s.cfg.QueryOpenFiles(ctx, active.Node, &peerv1.QueryOpenFilesRequest{
		Share: string(share.ID), Server: string(share.Server), User: req.GetUser(), Close: shouldClose,
		Path: path.Clean("/" + strings.ReplaceAll(req.GetPath(), `\`, "/"))[1:],
	})
	if err != nil {
		return nil, 0, fmt.Errorf("%s: open files on node %s: %w", share.Ref(), active.Node, err)
	}
	for _, f := range response.GetFiles() {
		files = append(files, &pb.OpenFile{
			Path: path.Clean("/" + f.GetPath()), User: f.GetUser(), Client: f.GetClient(), Writable: f.GetWritable(), OpenedAt: formatTimestamp(f.GetOpenedAt()),
		})
	}
	return files, response.GetTotal(), nil
}

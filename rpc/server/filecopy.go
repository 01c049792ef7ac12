package server

import (
	"cmp"
	"context"
	"fmt"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// maxCopiesPerUser limits the buffers and open files that one user's imports and restores occupy.
const maxCopiesPerUser = 4

// FileCopier writes files into a share on the node that serves it. Its requests name shares and
// snapshots by ID. Its methods return nil only if all copied files are durable.
type FileCopier interface {
	ImportFiles(ctx context.Context, node cairn.NodeID, target *pb.ImportTarget, receive func() (*pb.ImportFilesRequest, error), send func(*pb.ImportFilesResponse) error) error
	RestoreFiles(ctx context.Context, node cairn.NodeID, request *pb.RestoreFilesRequest, send func(*pb.CopyReport) error) error
}

// ImportFiles implements pb.ShareServiceServer.
func (s *shareService) ImportFiles(stream pb.ShareService_ImportFilesServer) error {
	first, err := stream.Recv()
	if err != nil {
		return err
	}
	target := first.GetTarget()
	if err := checkFilePathLength(target.GetPath()); err != nil {
		return err
	}
	_, share, node, err := s.findCopyTarget(stream.Context(), target.GetShare(), target.GetProject())
	if err != nil {
		return err
	}
	target.Share = string(share.ID)
	return s.runCopy(stream.Context(), share, func(ctx context.Context, recheck func() error) error {
		return s.cfg.Copier.ImportFiles(ctx, node, target, func() (*pb.ImportFilesRequest, error) {
			request, err := stream.Recv()
			if err != nil || len(request.GetEntries())+len(request.GetParts()) == 0 {
				return request, err
			}
			return request, recheck()
		}, stream.Send)
	})
}

// RestoreFiles implements pb.ShareServiceServer.
func (s *shareService) RestoreFiles(req *pb.RestoreFilesRequest, stream pb.ShareService_RestoreFilesServer) error {
	ctx := stream.Context()
	if err := cmp.Or(checkFilePathLength(req.GetPath()), checkFilePathLength(req.GetTo())); err != nil {
		return err
	}
	v, share, node, err := s.findCopyTarget(ctx, req.GetShare(), req.GetProject())
	if err != nil {
		return err
	}
	resolved := &pb.RestoreFilesRequest{Share: string(share.ID), Path: req.GetPath(), To: req.GetTo(), Replace: req.GetReplace()}
	restore := func() error {
		return s.runCopy(ctx, share, func(ctx context.Context, recheck func() error) error {
			return s.cfg.Copier.RestoreFiles(ctx, node, resolved, func(report *pb.CopyReport) error {
				if err := recheck(); err != nil {
					return err
				}
				return stream.Send(&pb.RestoreFilesResponse{Report: report})
			})
		})
	}
	if (req.GetSnapshot() == "") == (req.GetRepository() == "") {
		return fmt.Errorf("restore: give either a snapshot or a backup: %w", cairn.ErrInvalid)
	}
	if req.GetSnapshot() == "" {
		return s.backups.withBackupFiles(ctx, req, func(_ BackupFiles, backup *pb.Backup) error {
			if backup.GetProtocol() != string(share.Protocol) {
				return fmt.Errorf("is of a share over %s, whose rights %s would not enforce: %w", backup.GetProtocol(), share.Ref(), cairn.ErrPrecondition)
			}
			resolved.Repository, resolved.Id = req.GetRepository(), backup.GetId()
			return restore()
		})
	}
	snap, err := callerOf(ctx).findSnapshot(v, req.GetSnapshot(), string(share.ID), string(share.Project))
	if err != nil {
		return err
	}
	if instance := v.Instance(snap.ID, share.Active); snap.Status != cairn.StatusAvailable || instance == nil || instance.Have != cairn.Present {
		return fmt.Errorf("%s: is not available on the active replica of %s: %w", snap.Ref(), share.Ref(), cairn.ErrPrecondition)
	}
	resolved.Snapshot = string(snap.ID)
	return restore()
}

// findCopyTarget returns a share into which the caller may copy files, and the node that serves it.
func (s *shareService) findCopyTarget(ctx context.Context, name, project string) (*fsm.View, *cairn.Share, cairn.NodeID, error) {
	ctx, cancel := context.WithTimeout(ctx, s.timeouts.request)
	defer cancel()
	v, err := s.viewForRead(ctx, nil)
	if err != nil {
		return nil, nil, "", err
	}
	share, err := callerOf(ctx).findShare(v, name, project)
	if err != nil {
		return nil, nil, "", err
	}
	active := v.Replica(share.Active)
	switch {
	case share.Protocol != cairn.ProtocolSMB && share.Protocol != cairn.ProtocolNFS:
		return nil, nil, "", fmt.Errorf("%s: files can be imported and restored only into shares over smb or nfs; use a client of its protocol: %w", share.Ref(), cairn.ErrPrecondition)
	case active == nil || share.Deleted():
		return nil, nil, "", fmt.Errorf("%s: is not being served: %w", share.Ref(), cairn.ErrPrecondition)
	}
	return v, share, active.Node, nil
}

// runCopy applies the limits. The copy must call recheck whenever it makes progress.
func (s *shareService) runCopy(ctx context.Context, share *cairn.Share, run func(ctx context.Context, recheck func() error) error) error {
	caller := callerOf(ctx)
	release, err := s.copies.acquire("user "+caller.claim.person(), maxCopiesPerUser)
	if err != nil {
		return fmt.Errorf("user %s: already has %d imports or restores on this node; wait for one to finish: %w", caller.claim.person(), maxCopiesPerUser, cairn.ErrUnavailable)
	}
	err = runDownload(ctx, backupStallFactor*s.timeouts.stall, func(ctx context.Context, noteProgress func()) error {
		defer release()
		return run(ctx, func() error {
			noteProgress()
			v := s.cfg.State.View()
			if now := v.Share(share.ID); now != nil && now.Project != share.Project {
				return fmt.Errorf("was transferred to another project: %w", cairn.ErrDenied)
			}
			return caller.recheckRights(v, s.nowNanos())
		})
	})
	if err != nil {
		return fmt.Errorf("%s: %w", share.Ref(), err)
	}
	return nil
}

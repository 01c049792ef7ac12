package server

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// Backups manages copies of shares in repositories outside the cluster. The node that serves a
// share creates and restores its backups, using that node's configuration.
type Backups interface {
	// Save asks a node to back up a share that the node serves.
	Save(ctx context.Context, node cairn.NodeID, share cairn.ShareID, repository string) (*pb.Backup, error)
	// Load asks a node to restore a backup into an empty share that the node serves.
	Load(ctx context.Context, node cairn.NodeID, share cairn.ShareID, repository, backup string) error
	// List and Delete use the repository configuration of the local node.
	List(ctx context.Context, repository string) ([]*pb.Backup, error)
	Delete(ctx context.Context, repository, backup string) error
}

// BackupChecker is an optional interface of Backups that validates repositories and reports
// warnings.
type BackupChecker interface {
	// CheckRepository returns cairn.ErrPrecondition if a node's configuration lacks the repository.
	CheckRepository(ctx context.Context, node cairn.NodeID, repository string) error
	// ListChecked and LoadChecked are like List and Load, but also return warnings for the user.
	ListChecked(ctx context.Context, repository string) ([]*pb.Backup, []string, error)
	LoadChecked(ctx context.Context, node cairn.NodeID, share cairn.ShareID, repository, backup string) ([]string, error)
}

// backupService implements pb.BackupServiceServer.
type backupService struct {
	pb.UnimplementedBackupServiceServer
	*Server
	memberListings chan struct{} // semaphore
}

// maxMemberListings limits the concurrent listings of callers who are not operators. Each runs
// restic, whose key derivation takes about half a second and tens of MiB.
const maxMemberListings = 4

func checkRepositoryName(name string) error { return cairn.CheckName("repository", name) }

// canUseAllBackups reports whether the caller has an operator's rights to backups.
func (c *caller) canUseAllBackups() bool {
	return checkUserMayCall(c.user, pb.BackupService_PlanBackups_FullMethodName) == nil
}

// checkRepositoryAccess returns an error unless the name is valid and the caller may use the
// repository.
func (s *Server) checkRepositoryAccess(c *caller, name string) error {
	if !c.canUseAllBackups() && (name == "" || name != s.memberRepository()) {
		return fmt.Errorf("user %s: repository %s is not open to members and needs operator or higher: %w", c.user.Name, quoteTruncated(name), cairn.ErrDenied)
	}
	return checkRepositoryName(name)
}

// GetMemberRepository returns the repository that is open to members.
func (s *backupService) GetMemberRepository(ctx context.Context, _ *pb.GetMemberRepositoryRequest) (*pb.GetMemberRepositoryResponse, error) {
	usable, err := s.usableRepositories(ctx)
	return &pb.GetMemberRepositoryResponse{Repository: s.memberRepository(), Usable: usable}, err
}

// visibleBackups returns the backups of the caller's projects, using the local node's repository
// configuration. The project is a tag in the repository, which only nodes write.
func (s *backupService) visibleBackups(ctx context.Context, repository string) (all []*pb.Backup, warnings []string, err error) {
	caller := callerOf(ctx)
	if !caller.canUseAllBackups() {
		select {
		case s.memberListings <- struct{}{}:
			defer func() { <-s.memberListings }()
		case <-ctx.Done():
			return nil, nil, wrapDeadlineAsTimeout(fmt.Errorf("repository %s: %w", repository, ctx.Err()))
		}
	}
	if checker, ok := s.cfg.Backups.(BackupChecker); ok {
		all, warnings, err = checker.ListChecked(ctx, repository)
	} else {
		all, err = s.cfg.Backups.List(ctx, repository)
	}
	return slices.DeleteFunc(slices.Clone(all), func(b *pb.Backup) bool { return !caller.canSee(cairn.ProjectID(b.GetProject())) }), warnings, err
}

// activeReplicaNode returns the node of the share's active replica. It fails if the share is not
// available or the node is down.
func activeReplicaNode(v *fsm.View, share *cairn.Share) (cairn.NodeID, error) {
	if share.Status != cairn.StatusAvailable {
		return "", fmt.Errorf("%s: is %s: %w", share.Ref(), cairn.DisplayStatus(share, v.Task(share.ID)), cairn.ErrPrecondition)
	}
	active := v.Replica(share.Active)
	if node := v.Node(active.Node); node == nil || node.State == cairn.NodeDown {
		return "", fmt.Errorf("%s: its node %s is down: %w", share.Ref(), nodeName(v, active.Node), cairn.ErrUnavailable)
	}
	return active.Node, nil
}

// DeleteBackup deletes a backup from a repository.
func (s *backupService) DeleteBackup(ctx context.Context, req *pb.DeleteBackupRequest) (*pb.DeleteBackupResponse, error) {
	if err := s.checkRepositoryAccess(callerOf(ctx), req.GetRepository()); err != nil {
		return nil, err
	}
	if isDryRun := req.GetMutation().GetDryRun(); isDryRun || !callerOf(ctx).canUseAllBackups() {
		if _, err := s.findBackup(ctx, req.GetRepository(), req.GetId()); err != nil || isDryRun {
			return &pb.DeleteBackupResponse{}, err
		}
	}
	if err := s.cfg.Backups.Delete(ctx, req.GetRepository(), req.GetId()); err != nil {
		return nil, err
	}
	return &pb.DeleteBackupResponse{}, nil
}

// restoreIntoShare restores a backup into an existing share. Clients of earlier releases need it,
// because they create the target share themselves. The share's name must end with
// cairn.RestoreSuffix, so that a restore never overwrites a share that is in use.
func (s *backupService) restoreIntoShare(ctx context.Context, req *pb.RestoreBackupRequest) (*pb.RestoreBackupResponse, error) {
	if !callerOf(ctx).canUseAllBackups() {
		return nil, fmt.Errorf("restore: the field share needs the role operator; name a new share: %w", cairn.ErrDenied)
	}
	v, err := s.viewForRead(ctx, nil)
	if err != nil {
		return nil, err
	}
	share, err := callerOf(ctx).findShare(v, req.GetShare(), "")
	if err != nil {
		return nil, err
	}
	if !strings.HasSuffix(share.Name, cairn.RestoreSuffix) {
		return nil, fmt.Errorf("%s: was not created by a restore, because its name does not end with %s: %w", share.Ref(), cairn.RestoreSuffix, cairn.ErrPrecondition)
	}
	if share.IsVolume() {
		from, err := s.findBackup(ctx, req.GetRepository(), req.GetId())
		if err == nil {
			err = cmp.Or(checkSectorSizeOfBackup(v, from, share), checkKeepsEncryption(req, from, v.Type(share.Type)))
		}
		if err != nil {
			return nil, err
		}
	}
	node, err := activeReplicaNode(v, share)
	if err != nil {
		return nil, err
	}
	response := &pb.RestoreBackupResponse{}
	if req.GetMutation().GetDryRun() {
		return response, nil
	}
	if checker, ok := s.cfg.Backups.(BackupChecker); ok {
		response.Warnings, err = checker.LoadChecked(ctx, node, share.ID, req.GetRepository(), req.GetId())
	} else {
		err = s.cfg.Backups.Load(ctx, node, share.ID, req.GetRepository(), req.GetId())
	}
	if err != nil {
		return nil, err
	}
	return response, nil
}

// checkCanBackUp rejects a backup of the share's current data that could only fail.
func (s *backupService) checkCanBackUp(ctx context.Context, v *fsm.View, share *cairn.Share, repository string) error {
	// Nodes of earlier releases do not report whether their pools need writes to pause.
	if repository != "" && v.Replica(share.Active) != nil && v.CommandVersion() >= fsm.Version(&fsm.StartBackup{}) {
		if err := v.CheckCanQuiesce(share); err != nil {
			return fmt.Errorf("a backup needs a snapshot: %w", err)
		}
	}
	return s.checkRepositoryConfigured(ctx, v, share, repository)
}

// checkRepositoryConfigured rejects a repository that is not configured on the node of the share's
// active replica.
func (s *backupService) checkRepositoryConfigured(ctx context.Context, v *fsm.View, share *cairn.Share, repository string) error {
	checker, ok := s.cfg.Backups.(BackupChecker)
	active := v.Replica(share.Active)
	if !ok || repository == "" || active == nil {
		return nil
	}
	if err := checker.CheckRepository(ctx, active.Node, repository); err != nil {
		return fmt.Errorf("%s: %w", share.Ref(), err)
	}
	return nil
}

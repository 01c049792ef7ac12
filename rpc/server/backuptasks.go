package server

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// BackupProgress is an optional interface of Backups that reports the progress of backups and
// restores.
type BackupProgress interface {
	// CopyProgress returns the backup and restore tasks that run on a node. Only Id, Received,
	// Total and WaitsFor are set.
	CopyProgress(ctx context.Context, node cairn.NodeID) ([]*pb.Task, error)
}

// errNoBackupTasks means that some node is too old to support backup tasks.
var errNoBackupTasks = errors.New("the cluster does not support backup tasks yet")

// CreateBackup starts a backup of a share and, unless NoWait is set, waits for the result.
func (s *backupService) CreateBackup(ctx context.Context, req *pb.CreateBackupRequest) (*pb.CreateBackupResponse, error) {
	if err := s.checkRepositoryAccess(callerOf(ctx), req.GetRepository()); err != nil {
		return nil, err
	}
	start := &fsm.StartBackup{Task: cairn.TaskID(newID()), Repository: req.GetRepository()}
	var share *cairn.Share
	var node cairn.NodeID
	out, err := s.commitMutation(ctx, change{
		mutation: req.GetMutation(),
		build: func(v *fsm.View) (_ fsm.Command, err error) {
			if share, err = callerOf(ctx).findShare(v, req.GetShare(), req.GetProject()); err != nil {
				return nil, err
			}
			if node, err = activeReplicaNode(v, share); err != nil {
				return nil, err
			}
			if req.GetSnapshot() != "" {
				snap, err := callerOf(ctx).findSnapshot(v, req.GetSnapshot(), string(share.ID), "")
				if err != nil {
					return nil, err
				}
				start.Snapshot = snap.ID
			}
			if start.Share = share.ID; v.CommandVersion() < fsm.Version(start) && !req.GetNoWait() && start.Snapshot == "" {
				return nil, errNoBackupTasks
			}
			if start.Snapshot != "" {
				return start, s.checkRepositoryConfigured(ctx, v, share, start.Repository)
			}
			return start, s.checkCanBackUp(ctx, v, share, start.Repository)
		},
		replay: func(id string) fsm.Command { start.Share = cairn.ShareID(id); return start },
	})
	switch {
	case errors.Is(err, errNoBackupTasks) && req.GetMutation().GetDryRun(), err == nil && out.isDryRun:
		return &pb.CreateBackupResponse{}, nil
	case errors.Is(err, errNoBackupTasks):
		backup, err := s.cfg.Backups.Save(ctx, node, share.ID, start.Repository)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", share.Ref(), err)
		}
		return &pb.CreateBackupResponse{Backup: backup}, nil
	case err != nil:
		return nil, err
	}
	share = cmp.Or(out.view.Share(start.Share), share, &cairn.Share{ID: start.Share, Name: req.GetShare()})
	_, task, err := s.waitForBackupOrRestore(ctx, out, req.GetNoWait())
	if err != nil {
		return nil, fmt.Errorf("%s: %w", share.Ref(), err)
	}
	response := &pb.CreateBackupResponse{Task: taskPB(task)}
	if b := task.Saved; b.ID != "" {
		response.Backup = &pb.Backup{
			Id: b.ID, Repository: task.Repository, Share: qualifiedShareName(share), Project: string(task.Project), ShareId: string(share.ID), Protocol: string(share.Protocol),
			Type: share.Type, Size: b.Size, CreatedAt: time.Unix(0, b.At).UTC().Format(time.RFC3339), Host: b.Host, Bytes: b.Bytes, Stored: b.Stored, Task: string(task.ID),
			Encrypted: share.IsEncrypted(), Omitted: b.Omitted,
		}
	}
	return response, nil
}

// maxNodeDown is how long a call keeps waiting for a task while the task's node is down. It leaves
// time for a failover or a restart.
const maxNodeDown = time.Minute

// waitForBackupOrRestore waits until a backup or restore task succeeds and returns the task. With
// noWait, it returns the task immediately.
func (s *Server) waitForBackupOrRestore(ctx context.Context, out outcome, noWait bool) (*fsm.View, *cairn.Task, error) {
	if task := out.view.TaskByID(out.task); noWait && task != nil {
		return out.view, out.view.DescribeTask(task), nil
	}
	for {
		// Call waitTask repeatedly, because each call starts with a linearizable read. A
		// partitioned node then fails instead of waiting forever.
		v, task, err := s.waitTask(ctx, string(out.task), s.timeouts.keepalive, func(*cairn.Task) bool { return false })
		switch {
		case err != nil && ctx.Err() != nil:
			return nil, nil, fmt.Errorf("task %s: %w", out.task, err)
		case errors.Is(err, cairn.ErrUnavailable), errors.Is(err, cairn.ErrTimeout):
			return nil, nil, fmt.Errorf("task %s: has started, but its state cannot be read (%s): %w", out.task, err.Error(), cairn.ErrUnknownOutcome)
		case err != nil:
			return nil, nil, err
		case task.State == cairn.TaskSucceeded:
			return v, task, nil
		case task.State == cairn.TaskCancelled:
			return nil, nil, fmt.Errorf("task %s (%s) was cancelled: %w", task.ID, task.Kind, cairn.ErrPrecondition)
		case !task.Running():
			return nil, nil, task.Fault.Err()
		case task.Fault.Code == cairn.FaultNodeDown && s.nowNanos()-task.Fault.At > int64(maxNodeDown):
			return nil, nil, fmt.Errorf("%s; task %s (%s) continues when the node is back: %w", task.Fault.Message, task.ID, task.Kind, cairn.ErrTimeout)
		}
	}
}

// RestoreBackup restores a backup into a new share, or overwrites a volume with it.
func (s *backupService) RestoreBackup(ctx context.Context, req *pb.RestoreBackupRequest) (*pb.RestoreBackupResponse, error) {
	start := s.startRestore
	switch err := s.checkRepositoryAccess(callerOf(ctx), req.GetRepository()); {
	case err != nil:
		return nil, err
	case req.GetInPlace() != "":
		return s.restoreInPlace(ctx, req)
	case req.GetOverwrite() != "" && req.GetName() == "" && req.GetShare() == "":
		start = s.startOverwrite
	case req.GetOverwrite() != "" || (req.GetName() == "") == (req.GetShare() == ""):
		return nil, fmt.Errorf("restore: want either the name of a new share, or an existing share: %w", cairn.ErrInvalid)
	case req.GetName() == "":
		return s.restoreIntoShare(ctx, req)
	}
	from, err := s.describeBackupToRestore(ctx, req)
	if err != nil {
		return nil, err
	}
	out, err := start(ctx, req, from)
	if err != nil {
		return nil, err
	}
	if out.isDryRun && req.GetOverwrite() != "" {
		share, err := lookUpSharePB(out.view, out.id)
		return &pb.RestoreBackupResponse{Share: share}, err
	}
	if planned, ok := out.cmd.(*fsm.StartRestore); ok && out.isDryRun {
		out.cmd = &planned.Create
		share, err := s.createdSharePB(out)
		return &pb.RestoreBackupResponse{Share: share, Notes: slices.Concat(restoreSizeNotes(req, from, planned.Size), restoreTypeNotes(out.view, req, from), missingReplicaNotes(out, share), growthNotes(out, share, false),
			notRestoredNotes(out.view, callerOf(ctx), req, from, share))}, err
	}
	v, task, err := s.waitForBackupOrRestore(ctx, out, req.GetNoWait())
	if err != nil {
		return nil, err
	}
	response := &pb.RestoreBackupResponse{Task: taskPB(task)}
	response.Warnings = response.GetTask().GetWarnings()
	// Omit the share from the response if it has been deleted. The task records the reason.
	if v.Share(task.Share) != nil {
		response.Share, err = lookUpSharePB(v, string(task.Share))
		response.Notes = append(missingReplicaNotes(outcome{view: v}, response.GetShare()), growthNotes(outcome{view: v}, response.GetShare(), false)...)
		response.Notes = slices.Concat(restoreSizeNotes(req, from, task.Size), restoreTypeNotes(v, req, from), response.Notes, notRestoredNotes(v, callerOf(ctx), req, from, response.GetShare()))
	}
	return response, err
}

// describeBackupToRestore does not trust the description of a member, because only the repository can
// tell whose backup it is.
func (s *backupService) describeBackupToRestore(ctx context.Context, req *pb.RestoreBackupRequest) (*pb.Backup, error) {
	from := req.GetBackup()
	if from == nil || req.GetOverwrite() != "" || !callerOf(ctx).canUseAllBackups() {
		return s.findBackup(ctx, req.GetRepository(), req.GetId())
	}
	if from.GetId() != req.GetId() {
		return nil, fmt.Errorf("backup %s: the request describes backup %s: %w", quoteTruncated(req.GetId()), quoteTruncated(from.GetId()), cairn.ErrInvalid)
	}
	return from, nil
}

// startOverwrite commits the task that restores a backup into an existing volume.
func (s *backupService) startOverwrite(ctx context.Context, req *pb.RestoreBackupRequest, from *pb.Backup) (outcome, error) {
	if !strings.HasPrefix(from.GetShare(), string(cairn.KindVolume)+"/") {
		return outcome{}, fmt.Errorf("backup %s: is of a file share, and can only be restored as a new one: %w", from.GetId(), cairn.ErrInvalid)
	}
	task := cairn.TaskID(newID())
	command := func(id cairn.ShareID) *fsm.OverwriteVolume {
		return &fsm.OverwriteVolume{Share: id, Task: task, Repository: req.GetRepository(), Backup: from.GetId(), Size: from.GetSize()}
	}
	out, _, err := s.commitShareCommand(ctx, req.GetMutation(), cmp.Or(req.GetOverwrite(), req.GetInPlace()), req.GetProject(), func(v *fsm.View, share *cairn.Share) (fsm.Command, error) {
		if err := cmp.Or(checkSectorSizeOfBackup(v, from, share), checkKeepsEncryption(req, from, v.Type(share.Type))); err != nil {
			return nil, err
		}
		c := command(share.ID)
		if req.GetInPlace() != "" {
			c.Snapshot, c.SnapshotName = cairn.SnapshotID(newID()), safetySnapshotName(v, share.ID, time.Unix(0, s.nowNanos()))
		}
		return c, s.checkRepositoryConfigured(ctx, v, share, req.GetRepository())
	}, func(id cairn.ShareID) fsm.Command { return command(id) })
	return out, err
}

// startRestore commits a restore task and the new share to restore into. It tries the candidate
// share sizes in order, until one fits the quota and pool capacity.
func (s *backupService) startRestore(ctx context.Context, req *pb.RestoreBackupRequest, from *pb.Backup) (out outcome, err error) {
	size := cmp.Or(req.GetSize(), from.GetSize())
	create := proto.CloneOf(cmp.Or(req.GetAttributes(), &pb.CreateShareRequest{}))
	if create.GetServiceAddress() != "" {
		return out, fmt.Errorf("restore: cannot set a service address; set it afterwards: %w", cairn.ErrInvalid)
	}
	create.Name, create.Size, create.Format, create.Reimage = req.GetName(), size, "", false
	create.Type, create.Protocol = cmp.Or(req.GetType(), from.GetType()), cmp.Or(req.GetProtocol(), from.GetProtocol())
	sizes := []int64{size}
	switch isVolume := strings.HasPrefix(from.GetShare(), string(cairn.KindVolume)+"/"); {
	case isVolume && size < from.GetSize():
		return out, fmt.Errorf("backup %s: has %s, which does not fit into %s: %w", from.GetId(), cairn.FormatSize(from.GetSize()), cairn.FormatSize(size), cairn.ErrDataLoss)
	case isVolume:
		create.Format = string(cairn.FormatBlock)
	case req.GetSize() == 0:
		sizes = restoreSizeCandidates(size, from.GetBytes())
	case size < min(from.GetBytes(), from.GetSize()):
		// Reject a share that is too small for the backup now, because not every pool enforces a
		// share's size.
		return out, cairn.CauseRestoreTooSmall.Wrap(fmt.Errorf("backup %s: needs about %s, which does not fit into %s; choose a larger size: %w",
			from.GetId(), cairn.FormatSize(from.GetBytes()), cairn.FormatSize(size), cairn.ErrNoSpace), from.GetId())
	}
	c, err := parseCreateShareRequest(callerOf(ctx), req.GetProject(), create)
	if err != nil {
		return out, err
	}
	c.IsFilled, c.BackupOptions = true, from.GetSmbOptions()
	c.Share.Bootable = req.GetBootable() && c.Share.Format == cairn.FormatBlock
	start := &fsm.StartRestore{Task: cairn.TaskID(newID()), Repository: req.GetRepository(), Backup: req.GetId(), Size: size}
	wrap := func(cmd fsm.Command) fsm.Command {
		inner, _ := unwrapCreateCommand(cmd)
		start.Create.Create = *inner
		return start
	}
	for i := range sizes {
		if c.Share.Size, start.Fallback = sizes[i], 0; sizes[len(sizes)-1] > sizes[i] {
			start.Fallback = sizes[len(sizes)-1]
		}
		out, err = s.commitMutation(ctx, change{
			mutation: req.GetMutation(),
			build: func(v *fsm.View) (fsm.Command, error) {
				if old := v.OutdatedNodeNames(fsm.Version(start)); len(old) > 0 {
					return nil, fmt.Errorf("restore: %s must be upgraded first; until then, restore with the client of release 0.2.0: %w", strings.Join(old, ", "), cairn.ErrUpgrade)
				}
				if req.GetType() == "" && yieldingTypeOfBackup(from) != nil {
					c.Share.Type = typeOfBackup(v, from)
				}
				cmd, err := s.planCreateShare(ctx, v, c)
				if err != nil {
					return nil, err
				}
				inner, _ := unwrapCreateCommand(cmd)
				t := v.FindTypeForCreation(inner.Share.Type)
				if err := checkKeepsEncryption(req, from, t); err != nil {
					return nil, err
				}
				if inner.Share.IsOnVolume || t.PutsFilesOnVolume() {
					start.Fallback = 0 // Its size cannot change during the restore.
					if i == 0 && len(sizes) > 1 {
						c.Share.Size, sizes[1] = restoreSizeOnVolume(v, from, create.GetType()), size
						if cmd, err = s.planCreateShare(ctx, v, c); err != nil {
							return nil, err
						}
					}
					start.Size = c.Share.Size
				}
				if err := requestSectorSize(v, cmd, sectorSizeOfBackup(v, from)); err != nil {
					return nil, err
				}
				return wrap(cmd), nil
			},
			replay: func(string) fsm.Command { return wrap(c.ReplayCommand()) },
		})
		if start.Fallback > 0 || !errors.Is(err, cairn.ErrQuota) && !errors.Is(err, cairn.ErrCapacity) && !errors.Is(err, cairn.ErrNoSpace) {
			break
		}
	}
	return out, err
}

// restoreSizeCandidates returns two share sizes to try, in order, when restoring files: the
// original size and a padded size. The padded size comes first if the files almost fill the share.
// The second size is the fallback if the first proves too small, or exceeds the quota or pool
// capacity. Padding is needed because file systems reserve space for writes in progress, and restic
// 0.14 fills holes.
func restoreSizeCandidates(size, needed int64) []int64 {
	larger := fsm.PaddedRestoreSize(max(size, needed))
	if needed > size-size/16 {
		return []int64{larger, size}
	}
	return []int64{size, larger}
}

// StartBackupDeletion starts a task that deletes a backup, and then the documents that describe it.
func (s *backupService) StartBackupDeletion(ctx context.Context, req *pb.StartBackupDeletionRequest) (*pb.StartBackupDeletionResponse, error) {
	who := callerOf(ctx)
	if err := s.checkRepositoryAccess(who, req.GetRepository()); err != nil {
		return nil, err
	}
	if len(req.GetDocuments()) > fsm.MaxBackupDocuments {
		return nil, fmt.Errorf("documents: want at most %d: %w", fsm.MaxBackupDocuments, cairn.ErrInvalid)
	}
	start := &fsm.StartBackupDeletion{Task: cairn.TaskID(newID()), Repository: req.GetRepository(), Backup: req.GetId()}
	out, err := s.commitMutation(ctx, change{
		mutation: req.GetMutation(),
		build: func(v *fsm.View) (fsm.Command, error) {
			for _, name := range req.GetDocuments() {
				kind, id, _ := strings.Cut(name, "/")
				d, err := who.findDocument(v, kind, id)
				if err == nil {
					err = who.checkMayChangeDocuments(d.Project)
				}
				if err != nil {
					return nil, err
				}
				start.Documents = append(start.Documents, fsm.DeleteDocument{Kind: d.Kind, ID: d.ID, Project: d.Project})
			}
			backup, err := s.findBackup(ctx, start.Repository, start.Backup)
			start.Project, start.Origin = cairn.ProjectID(backup.GetProject()), cairn.TaskID(backup.GetTask())
			return start, err
		},
		replay: func(string) fsm.Command { return start },
	})
	if err != nil {
		return nil, err
	}
	return &pb.StartBackupDeletionResponse{Task: out.taskPB()}, nil
}

// findBackup looks up a backup. It reports one that the caller may not see as not found.
func (s *backupService) findBackup(ctx context.Context, repository, id string) (*pb.Backup, error) {
	all, _, err := s.visibleBackups(ctx, repository)
	if err != nil {
		return nil, err
	}
	if i := slices.IndexFunc(all, func(b *pb.Backup) bool { return b.GetId() == id }); i >= 0 {
		return all[i], nil
	}
	return nil, fmt.Errorf("repository %s: backup %s: %w", repository, quoteTruncated(id), cairn.ErrNotFound)
}

// copyProgressTimeout limits the total time that addCopyProgress waits for nodes.
const copyProgressTimeout = time.Second

// addCopyProgress sets the copied and total bytes of running backup and restore tasks.
func (s *Server) addCopyProgress(ctx context.Context, v *fsm.View, tasks []*pb.Task) {
	source, ok := s.cfg.Backups.(BackupProgress)
	if !ok {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, copyProgressTimeout)
	defer cancel()
	byNode := make(map[cairn.NodeID][]*pb.Task)
	for _, task := range tasks {
		row := v.TaskByID(cairn.TaskID(task.GetId()))
		if !row.Running() || row.Attempts == 0 {
			continue
		}
		if _, isKnown := byNode[row.Node]; !isKnown {
			// Progress is only telemetry, so ignore a node that does not respond.
			byNode[row.Node], _ = source.CopyProgress(ctx, row.Node)
		}
		for _, found := range byNode[row.Node] {
			if found.GetId() == task.GetId() {
				task.Received, task.Total = found.GetReceived(), found.GetTotal()
				task.WaitsFor = cmp.Or(found.GetWaitsFor(), task.GetWaitsFor())
			}
		}
	}
}

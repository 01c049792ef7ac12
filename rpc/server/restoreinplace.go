package server

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// restoreInPlace returns a volume to a backup, after a safety snapshot.
func (s *backupService) restoreInPlace(ctx context.Context, req *pb.RestoreBackupRequest) (*pb.RestoreBackupResponse, error) {
	if cmp.Or(req.GetName(), req.GetShare(), req.GetOverwrite(), req.GetType(), req.GetProtocol()) != "" || req.GetSize() != 0 || req.GetAttributes() != nil || req.GetBootable() {
		return nil, fmt.Errorf("restore in place: changes only the data of a volume; omit the name, size, type and other attributes: %w", cairn.ErrInvalid)
	}
	from, err := s.findBackup(ctx, req.GetRepository(), req.GetId())
	if err != nil {
		return nil, err
	}
	out, err := s.startOverwrite(ctx, req, from)
	if err != nil {
		return nil, err
	}
	v, err := s.viewWithChange(ctx, out)
	if err != nil {
		return nil, err
	}
	response, task := &pb.RestoreBackupResponse{}, v.TaskByID(out.task)
	if !out.isDryRun {
		if v, task, err = s.waitForBackupOrRestore(ctx, out, req.GetNoWait()); err != nil {
			return nil, err
		}
		response.Task = taskPB(task)
		response.Warnings = response.GetTask().GetWarnings()
		out.view = v
	}
	volume := v.Share(cairn.ShareID(out.id))
	if volume == nil || task == nil {
		return nil, objectDeletedError(cairn.KindVolume, out.id)
	}
	if snap := v.Snapshot(task.Snapshot); snap != nil {
		response.SafetySnapshot = snap.Name
	}
	response.Notes = inPlaceNotes(v, volume, from)
	response.Share, err = lookUpSharePB(out.view, out.id)
	return response, err
}

// safetySnapshotName returns a name that none of the volume's snapshots has.
func safetySnapshotName(v *fsm.View, volume cairn.ShareID, now time.Time) string {
	base := "before-restore-" + now.UTC().Format("20060102-1504")
	name := base
	for n := 2; v.SnapshotByName(volume, name) != nil; n++ {
		name = fmt.Sprintf("%s-%d", base, n)
	}
	return name
}

func inPlaceNotes(v *fsm.View, volume *cairn.Share, from *pb.Backup) (notes []string) {
	if from.GetShareId() != string(volume.ID) {
		notes = append(notes, fmt.Sprintf("warning: backup %s is of another volume, which had the name %s", from.GetId(), from.GetShare()))
	}
	if from.GetSize() < volume.Size {
		notes = append(notes, fmt.Sprintf("it keeps its size of %s, and has zeros after the backup's %s", cairn.FormatSize(volume.Size), cairn.FormatSize(from.GetSize())))
	}
	if volume.IsIncomplete() {
		notes = append(notes, "it gets no new safety snapshot, because that of the unfinished restore still has its earlier data")
	}
	if slices.ContainsFunc(slices.Collect(v.ReplicasOf(volume.ID)), func(r *cairn.Replica) bool { return v.Pool(r.Pool).HasLinearHistory() }) {
		notes = append(notes, "it is on ZFS, so undoing the restore deletes the snapshots that are taken after it")
	}
	return notes
}

// notRestoredNotes lists what a new share lacks because a backup has only data. It warns if the share
// is not backed up although the original is, or was.
func notRestoredNotes(v *fsm.View, who *caller, req *pb.RestoreBackupRequest, from *pb.Backup, share *pb.Share) []string {
	if req.GetOverwrite() != "" {
		return nil
	}
	lacks := "it gets only the data, not the original's own schedules of snapshots and backups, nor its snapshots, %s, service address, group, protection, description or metadata"
	notes := []string{fmt.Sprintf(lacks, "access rules")}
	if strings.HasPrefix(from.GetShare(), string(cairn.KindVolume)+"/") {
		notes[0] = fmt.Sprintf(lacks, "attachments") + "; it has a new ID and URL; a restore in place keeps all of these"
	}
	notes = append(notes, inheritedOptionNotes(from.GetSmbOptions(), share)...)
	wasScheduled := from.GetScheduled()
	if origin := v.Share(cairn.ShareID(from.GetShareId())); origin != nil && who.canSee(origin.Project) {
		wasScheduled = v.BackupPlanOf(origin).Repository != ""
	}
	if wasScheduled && v.BackupPlanOf(&cairn.Share{Project: cairn.ProjectID(share.GetProject()), Type: share.GetType()}).Repository == "" {
		notes = append(notes, "warning: unlike the original, it is not backed up until an operator gives it a backup schedule")
	}
	return notes
}

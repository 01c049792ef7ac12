package cinder

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/resource"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/rest"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// BackupDeletionKind is the kind of the documents that stand for accepted deletions of backups.
// Deleting needs the repository's exclusive lock, so it waits for the backups of all projects.
// ResumeBackupDeletion must run with the rights of the document's creator in the document's
// project, so a forged document achieves nothing that its writer could not do.
const BackupDeletionKind = "cinder.backup-deletion"

// backupDeletions have the key backupDeletionKey.
const backupDeletions = resource.Documents[struct{}](BackupDeletionKind)

// backupDeletionKey has the task, because an import can give the ID to another backup.
func backupDeletionKey(d resource.Document[backupRecord]) string {
	return d.GetId() + " " + d.Value.Task
}

// markDeletions sets the status of the backups whose deletion was accepted.
func markDeletions(r *rest.Request, all []backup) error {
	deletions, err := backupDeletions.List(r, resource.VisibleProjects(r))
	byKey := map[string][]*pb.Document{}
	for _, d := range deletions {
		byKey[d.GetKey()] = append(byKey[d.GetKey()], d.Document)
	}
	for i := range all {
		b := &all[i]
		for _, d := range byKey[backupDeletionKey(b.Document)] {
			if d.GetProject() == "" || d.GetProject() == b.GetProject() {
				b.deletions = append(b.deletions, d.GetId())
			}
		}
	}
	return err
}

// deleteBackup deletes a backup, or stores the deletion if the repository is locked. With
// os-force_delete it also cancels a running backup.
func deleteBackup(r *rest.Request, b backup) (rest.Response, error) {
	hasDependents, err := backupHasDependents(r, b)
	switch status := b.displayedStatus(); {
	case err != nil:
		return rest.Response{}, err
	case b.status == "restoring" || r.Action == "" && !slices.Contains([]string{"available", "error", "deleting"}, status):
		return rest.Response{}, rest.BadRequest("backup %s: is %s; try again when that has ended", b.GetId(), b.status)
	case hasDependents:
		return rest.Response{}, rest.BadRequest("backup %s: has incremental backups; delete them first", b.GetId())
	case b.running != nil:
		if _, err = r.Tasks.CancelTask(r.Context(), &pb.CancelTaskRequest{Id: b.running.GetId()}); err == nil {
			b, err = findBackup(r, b.GetId()) // The backup may have been complete.
		}
		if err != nil {
			return rest.Response{}, err
		}
	}
	const timeout = 30 * time.Second // leaves time to store the deletion
	ctx, cancel := context.WithTimeout(r.Context(), timeout)
	defer cancel()
	switch err = b.deleteData(ctx, r); {
	case err == nil:
		err = b.deleteDocuments(r)
	case errors.Is(err, cairn.ErrBusy) || ctx.Err() != nil:
		err = b.storeDeletion(r)
	}
	return rest.Empty(http.StatusAccepted, err)
}

func (b backup) storeDeletion(r *rest.Request) error {
	d := &pb.Document{Key: backupDeletionKey(b.Document)}
	// Data of another project needs an administrator's rights, and so a document of the cluster.
	if b.data.GetProject() == b.GetProject() {
		d.Project = b.GetProject()
	}
	if _, err := backupDeletions.Put(r, d, struct{}{}); !errors.Is(err, cairn.ErrExists) {
		return err
	}
	return nil
}

// ResumeBackupDeletion carries out a stored deletion. It can be repeated after any error.
func ResumeBackupDeletion(r *rest.Request, id string) error {
	deletion, err := backupDeletions.Get(r, id)
	if err != nil {
		return ignoreNotFound(err) // Another node has completed it.
	}
	recordID, _, _ := strings.Cut(deletion.GetKey(), " ")
	record, err := backupRecords.Get(r, recordID)
	if errors.Is(err, cairn.ErrNotFound) || err == nil && backupDeletionKey(record) != deletion.GetKey() {
		return ignoreNotFound(backupDeletions.Delete(r, id))
	}
	if err != nil {
		return err
	}
	all, err := deriveBackups(r, record)
	if err != nil {
		return err
	}
	switch b := all[0]; {
	case b.status == "restoring" || b.status == "creating":
		return fmt.Errorf("backup %s: is %s: %w", b.GetId(), b.status, cairn.ErrBusy)
	case b.data == nil:
		err = checkBackupIsGone(r, b.Value.Repository, b.Value.Task)
	default:
		err = b.deleteData(r.Context(), r)
	}
	if err != nil {
		return fmt.Errorf("backup %s: %w", record.GetId(), err)
	}
	return all[0].deleteDocuments(r)
}

// deleteData also succeeds if the backup is gone although freeing its space failed.
func (b backup) deleteData(ctx context.Context, r *rest.Request) error {
	if b.data == nil {
		return nil
	}
	_, err := r.Backups.DeleteBackup(ctx, &pb.DeleteBackupRequest{Repository: b.data.GetRepository(), Id: b.data.GetId()})
	if err != nil && checkBackupIsGone(r, b.data.GetRepository(), b.data.GetTask()) == nil {
		return nil
	}
	return err
}

func checkBackupIsGone(r *rest.Request, repository, task string) error {
	response, err := r.Backups.ListBackups(r.Context(), &pb.ListBackupsRequest{Repository: repository, Project: resource.VisibleProjects(r)})
	switch {
	case err != nil:
		return err
	case len(response.GetWarnings()) > 0:
		return fmt.Errorf("may still exist: %s", response.GetWarnings()[0])
	case slices.ContainsFunc(response.GetBackups(), func(data *pb.Backup) bool { return data.GetTask() == task }):
		return fmt.Errorf("is still in repository %s", repository)
	}
	return nil
}

// deleteDocuments deletes the deletions last, so that a failure never makes the backup reappear.
func (b backup) deleteDocuments(r *rest.Request) error {
	err := ignoreNotFound(backupRecords.Delete(r, b.GetId()))
	if err == nil && r.Caller.Admin {
		err = ignoreNotFound(backupGrants.Delete(r, backupGrantID(b.Document)))
	}
	for _, id := range b.deletions {
		if err == nil {
			err = ignoreNotFound(backupDeletions.Delete(r, id))
		}
	}
	return err
}

func ignoreNotFound(err error) error {
	if errors.Is(err, cairn.ErrNotFound) {
		return nil
	}
	return err
}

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
	"github.com/cairn-storage/cairn/rpc/client"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/resource"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/rest"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// BackupDeletionKind is the kind of the documents in which an earlier release stored accepted
// deletions of backups. ConvertBackupDeletion must run with the rights of the document's creator in
// the document's project, so a forged document achieves nothing that its writer could not do.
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
	if err != nil {
		return err
	}
	tasks, err := rest.AllPages(func(token string) (*pb.ListTasksResponse, error) {
		return r.Tasks.ListTasks(r.Context(), &pb.ListTasksRequest{Project: resource.VisibleProjects(r), Running: true, PageToken: token})
	}, (*pb.ListTasksResponse).GetTasks)
	byOrigin := map[[2]string]*pb.Task{}
	for _, task := range tasks {
		if task.GetKind() == string(cairn.TaskDeleteBackup) {
			byOrigin[[2]string{task.GetRepository(), task.GetSubject()}] = task
		}
	}
	byKey := map[string][]*pb.Document{}
	for _, d := range deletions {
		byKey[d.GetKey()] = append(byKey[d.GetKey()], d.Document)
	}
	for i := range all {
		b := &all[i]
		b.deleting = byOrigin[[2]string{b.Value.Repository, b.Value.Task}]
		for _, d := range byKey[backupDeletionKey(b.Document)] {
			if d.GetProject() == "" || d.GetProject() == b.GetProject() {
				b.deletions = append(b.deletions, d.GetId())
			}
		}
	}
	return err
}

// deleteBackup deletes a backup. With os-force_delete it also cancels a running backup.
func (c *Cloud) deleteBackup(r *rest.Request, b backup) (rest.Response, error) {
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
	if b.data != nil && !c.IsUpgrading() {
		task, err := b.startDeletion(r)
		if err == nil {
			awaitFirstAttempt(r, task)
		}
		return rest.Empty(http.StatusAccepted, blameRepository(err))
	}
	if b.data != nil {
		_, err = r.Backups.DeleteBackup(r.Context(), &pb.DeleteBackupRequest{Repository: b.data.GetRepository(), Id: b.data.GetId()})
	}
	if err == nil {
		err = b.deleteDocuments(r)
	}
	return rest.Empty(http.StatusAccepted, blameRepository(err))
}

// startDeletion starts the task that deletes the data, and then the record.
func (b backup) startDeletion(r *rest.Request) (*pb.Task, error) {
	documents := []string{string(backupRecords) + "/" + b.GetId()}
	if b.data.GetProject() != b.GetProject() {
		documents = append(documents, string(backupGrants)+"/"+backupGrantID(b.Document))
	}
	response, err := r.Backups.StartBackupDeletion(r.Context(), &pb.StartBackupDeletionRequest{Repository: b.data.GetRepository(), Id: b.data.GetId(), Documents: documents})
	return response.GetTask(), err
}

// awaitFirstAttempt lets a client delete the parent of an incremental backup with its next request.
// The deletion is accepted, so a failed wait is not an error.
func awaitFirstAttempt(r *rest.Request, task *pb.Task) {
	const timeout = 20 * time.Second
	ctx, cancel := context.WithTimeout(r.Context(), timeout)
	defer cancel()
	_, _ = client.New(r.Conn).WaitTask(ctx, task, func(now *pb.Task) {
		if now.GetFault() != nil {
			cancel()
		}
	})
}

// ConvertBackupDeletion replaces a stored deletion with a task. It can be repeated after any error.
func ConvertBackupDeletion(r *rest.Request, id string) error {
	deletion, err := backupDeletions.Get(r, id)
	if err != nil {
		return ignoreNotFound(err) // Another node has converted it.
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
		if err = checkBackupIsGone(r, b.Value.Repository, b.Value.Task); err == nil {
			err = b.deleteDocuments(r)
		}
	default:
		_, err = b.startDeletion(r)
	}
	if err != nil {
		return fmt.Errorf("backup %s: %w", record.GetId(), err)
	}
	return ignoreNotFound(backupDeletions.Delete(r, id))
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

package cinder

import (
	"cmp"
	"errors"
	"net/http"
	"slices"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/resource"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/rest"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

const (
	backupRecords = resource.Documents[backupRecord](resource.BackupKind)
	// backupGrants link a record to the data of another project. Members can forge a record, and an
	// administrator who then deleted or restored it would act on another project's data. A grant
	// belongs to the cluster, so only an administrator can write it.
	backupGrants = resource.Documents[struct{}]("cinder.backup-grant")
)

// backupRecord is what only Cinder knows about a backup. It has no status: the task and the
// repository determine that. The repository stores the ID of the task with the backup.
type backupRecord struct {
	Name        string            `json:"name"`
	Description string            `json:"description"`
	Container   string            `json:"container"`
	Zone        string            `json:"zone"`
	Metadata    map[string]string `json:"metadata"`
	Parent      string            `json:"parent"`
	Snapshot    string            `json:"snapshot"`
	Size        int64             `json:"size"`
	Volume      backupVolume      `json:"volume"`
	Repository  string            `json:"repository"`
	Task        string            `json:"task"`    // empty until the task has started
	Restore     string            `json:"restore"` // task of the newest restore
	Reset       *backupReset      `json:"reset"`
}

// backupVolume has the attributes that a restored volume gets.
type backupVolume struct {
	ID          string            `json:"id"`
	Name        string            `json:"name"`
	Description string            `json:"description"`
	Type        string            `json:"type"`
	Bootable    bool              `json:"bootable"`
	Metadata    map[string]string `json:"metadata"`
	Annotations map[string]string `json:"annotations"`
}

// backupReset is the status that a backup displays while it has the real one.
type backupReset struct {
	Real   string `json:"real"`
	Status string `json:"status"`
}

// backup is a record with its derived state.
type backup struct {
	resource.Document[backupRecord]
	status, reason string
	running        *pb.Task   // the backup task, while it runs
	data           *pb.Backup // nil unless the backup is in the repository
	deleting       *pb.Task   // the task that deletes the backup, while it runs
	deletions      []string   // IDs in backupDeletions
}

func (b backup) displayedStatus() string {
	if b.deleting != nil || len(b.deletions) > 0 {
		return "deleting"
	}
	if reset := b.Value.Reset; reset != nil && reset.Real == b.status {
		return reset.Status
	}
	return b.status
}

func (b backup) failReason() string {
	if b.deleting != nil {
		return b.deleting.GetFault().GetMessage()
	}
	return b.reason
}

// blameRepository reports an unusable repository as an outage, because the request is valid.
func blameRepository(err error) error {
	if errors.Is(err, cairn.ErrPrecondition) || errors.Is(err, cairn.ErrBusy) {
		return rest.Remap(err, rest.StatusOf(err), http.StatusServiceUnavailable)
	}
	return err
}

func backupGrantID(d resource.Document[backupRecord]) string {
	return resource.DerivedID("backup-grant", d.GetId(), d.GetProject(), d.Value.Repository, d.Value.Task)
}

// backupMayUse reports whether the record may refer to a task or data of the project.
func backupMayUse(r *rest.Request, d resource.Document[backupRecord], project string) (bool, error) {
	if project == d.GetProject() {
		return true, nil
	}
	_, err := backupGrants.Get(r, backupGrantID(d))
	if errors.Is(err, cairn.ErrNotFound) {
		return false, nil
	}
	return err == nil, err
}

// grantBackup lets the record refer to the data of the project.
func grantBackup(r *rest.Request, d resource.Document[backupRecord], project string) error {
	ok, err := backupMayUse(r, d, project)
	if err == nil && !ok {
		_, err = backupGrants.Put(r, &pb.Document{Id: backupGrantID(d)}, struct{}{})
	}
	return err
}

// backupRepository returns the repository of new backups.
func backupRepository(r *rest.Request) (string, error) {
	response, err := r.Backups.GetMemberRepository(r.Context(), &pb.GetMemberRepositoryRequest{})
	if err == nil && response.GetRepository() == "" {
		err = rest.Errorf(http.StatusServiceUnavailable, "backup service: is not available, because no repository is open to members")
	}
	return response.GetRepository(), err
}

// listBackupData returns the backups that the caller can see in the repository, by the ID of their
// task.
func listBackupData(r *rest.Request, repository string) (map[string]*pb.Backup, error) {
	response, err := r.Backups.ListBackups(r.Context(), &pb.ListBackupsRequest{Repository: repository, Project: resource.VisibleProjects(r)})
	byTask := map[string]*pb.Backup{}
	for _, data := range slices.Backward(response.GetBackups()) {
		byTask[data.GetTask()] = data
	}
	delete(byTask, "")
	return byTask, blameRepository(err)
}

// findBackupTask returns nil if the task's record has expired.
func findBackupTask(r *rest.Request, id string) (*pb.Task, error) {
	if !resource.IsID(id) {
		return nil, nil
	}
	response, err := r.Tasks.GetTask(r.Context(), &pb.GetTaskRequest{Id: id})
	if errors.Is(err, cairn.ErrNotFound) {
		return nil, nil
	}
	return response.GetTask(), err
}

// deriveBackups returns the records with their state. It reads the tasks before the repository, so
// a backup that completes in between is never seen as lost.
func deriveBackups(r *rest.Request, docs ...resource.Document[backupRecord]) ([]backup, error) {
	all := make([]backup, len(docs))
	for i, d := range docs {
		all[i].Document = d
		if err := all[i].deriveFromTask(r); err != nil {
			return nil, err
		}
	}
	if err := markDeletions(r, all); err != nil {
		return nil, err
	}
	if !slices.ContainsFunc(all, func(b backup) bool { return b.status == "error" && b.Value.Task != "" }) {
		return all, nil
	}
	repository, err := backupRepository(r)
	if err != nil {
		return nil, err
	}
	byTask, err := listBackupData(r, repository)
	for i := 0; i < len(all) && err == nil; i++ {
		switch b := &all[i]; {
		case b.status != "error" || b.Value.Task == "":
		case b.Value.Repository != repository:
			b.reason = "its repository is no longer open to members"
		case byTask[b.Value.Task] != nil:
			err = b.deriveFromData(r, byTask[b.Value.Task])
		}
	}
	return all, err
}

// deriveFromTask sets the status "creating", or else "error", which holds unless the repository has
// the backup.
func (b *backup) deriveFromTask(r *rest.Request) error {
	task, err := findBackupTask(r, b.Value.Task)
	if err != nil {
		return err
	}
	b.status, b.reason = "error", cmp.Or(task.GetFault().GetMessage(), "the repository does not have it: it failed, or was deleted there")
	// The request that creates the record stores the task, unless its node fails in between.
	if created, err := time.Parse(time.RFC3339Nano, b.GetCreatedAt()); b.Value.Task == "" && err == nil && time.Since(created) < time.Minute {
		b.status, b.reason = "creating", ""
	}
	if task.GetState() != string(cairn.TaskRunning) || task.GetKind() != string(cairn.TaskBackup) {
		return nil
	}
	ok, err := backupMayUse(r, b.Document, task.GetProject())
	if ok {
		b.status, b.reason, b.running = "creating", "", task
	}
	return err
}

func (b *backup) deriveFromData(r *rest.Request, data *pb.Backup) error {
	if ok, err := backupMayUse(r, b.Document, data.GetProject()); !ok {
		return err
	}
	b.status, b.reason, b.data = "available", "", data
	restore, err := findBackupTask(r, b.Value.Restore)
	if restore.GetState() == string(cairn.TaskRunning) && restore.GetBackup() == data.GetId() {
		b.status = "restoring"
	}
	return err
}

func findBackup(r *rest.Request, id string) (backup, error) {
	d, err := backupRecords.Get(r, id)
	if err != nil {
		return backup{}, err
	}
	all, err := deriveBackups(r, d)
	if err != nil {
		return backup{}, err
	}
	return all[0], nil
}

// checkUsable returns an error unless the backup has its data and displays the status "available".
func (b backup) checkUsable() error {
	if status := b.displayedStatus(); status != "available" {
		return rest.BadRequest("backup %s: has the status %.40q; want available", b.GetId(), status)
	}
	if b.data == nil {
		return rest.BadRequest("backup %s: has no data: %s", b.GetId(), cmp.Or(b.reason, "it is being created"))
	}
	return nil
}

package cinder

import (
	"cmp"
	"encoding/base64"
	"encoding/json"
	"errors"
	"maps"
	"net/http"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/resource"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/rest"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// backupDriver names the format of exported records, in the style of Cinder's drivers.
const backupDriver = "cinder.backup.drivers.cairn.ResticBackupDriver"

func newBackupVolume(s *pb.Share) backupVolume {
	return backupVolume{
		ID: s.GetId(), Name: resource.DisplayName(s.GetName(), s.DisplayName), Description: s.GetDescription(), Type: s.GetTypeId(),
		Bootable: s.GetBootable(), Metadata: s.GetMetadata(), Annotations: backupImageAnnotations(s.GetAnnotations()),
	}
}

func restoreBackup(r *rest.Request, b backup) (rest.Response, error) {
	var body struct {
		Volume string `json:"volume_id"`
		Name   string `json:"name"`
	}
	if err := r.DecodeKey("restore", &body); err != nil {
		return rest.Response{}, err
	}
	if err := b.checkUsable(); err != nil {
		return rest.Response{}, err
	}
	var volume *pb.Share
	var err error
	if body.Volume != "" {
		volume, err = b.overwrite(r, body.Volume)
	} else {
		volume, err = b.restoreAsOriginal(r, cmp.Or(body.Name, b.Value.Volume.Name, "restore_backup_"+b.GetId()))
	}
	if err != nil {
		return rest.Response{}, err
	}
	return rest.Reply(http.StatusAccepted, "restore", rest.Object{"backup_id": b.GetId(), "volume_id": volume.GetId(), "volume_name": resource.DisplayName(volume.GetName(), volume.DisplayName)})
}

// restoreAsOriginal creates a volume like the one that was backed up. It has the default type if
// the caller cannot find the original one.
func (b backup) restoreAsOriginal(r *rest.Request, name string) (*pb.Share, error) {
	t, err := resource.FindType(r, cairn.FormatBlock, b.Value.Volume.Type)
	if errors.Is(err, cairn.ErrNotFound) {
		t, err = resource.FindType(r, cairn.FormatBlock, "")
	}
	if err = firstError(err, checkEncryptionRecord(t)); err != nil {
		return nil, err
	}
	return b.createVolume(r, &pb.CreateShareRequest{
		RandomId: true,
		Project:  r.Caller.Project, Name: resource.NewName(cairn.KindVolume, name), DisplayName: &name, Description: b.Value.Volume.Description, Type: t.GetId(),
	})
}

// createVolumeFromBackup serves the field backup_id of a request for a volume of the type t.
func createVolumeFromBackup(r *rest.Request, id string, t *pb.ShareType, request *pb.CreateShareRequest) (*pb.Share, error) {
	if r.Version < 47 {
		return nil, rest.BadRequest("backup_id: needs microversion 3.47")
	}
	b, err := findBackup(r, id)
	if err == nil {
		err = b.checkUsable()
	}
	if err != nil {
		return nil, err
	}
	request.Type = t.GetId()
	return b.createVolume(r, request)
}

// createVolume starts to restore the backup into a new volume. The request's metadata takes
// precedence over that of the original volume. If the request has no size, the volume gets the
// backup's.
func (b backup) createVolume(r *rest.Request, request *pb.CreateShareRequest) (*pb.Share, error) {
	original := b.Value.Volume
	request.Metadata = backupMerged(original.Metadata, request.GetMetadata())
	request.Annotations = backupMerged(backupImageAnnotations(original.Annotations), request.GetAnnotations())
	return b.startRestore(r, &pb.RestoreBackupRequest{
		Name: request.GetName(), Project: request.GetProject(), Size: request.GetSize(), Type: request.GetType(), Bootable: original.Bootable, Attributes: request,
	})
}

func (b backup) overwrite(r *rest.Request, id string) (*pb.Share, error) {
	volume, err := findVolumeState(r, id)
	if err == nil {
		err = firstError(volume.checkStatus("restoring a backup into it", "available", "error_restoring"), checkNotFrozen(r, volume.Share))
	}
	if err != nil {
		return nil, err
	}
	// Cairn rejects changes of a volume during a restore, so its attributes are restored first. The
	// dry run keeps them from changing if the restore is rejected.
	request := &pb.RestoreBackupRequest{Repository: b.data.GetRepository(), Id: b.data.GetId(), Overwrite: id, Mutation: &pb.Mutation{DryRun: true}}
	if _, err := r.Backups.RestoreBackup(r.Context(), request); err != nil {
		return nil, rest.Remap(err, http.StatusConflict, http.StatusBadRequest)
	}
	original := b.Value.Volume
	if _, err := resource.UpdateShare(r, volume.Share, &pb.UpdateShareRequest{
		Bootable: &original.Bootable, SetMetadata: original.Metadata, SetAnnotations: backupImageAnnotations(original.Annotations),
	}); err != nil {
		return nil, err
	}
	return b.startRestore(r, &pb.RestoreBackupRequest{Overwrite: id})
}

func (b backup) startRestore(r *rest.Request, request *pb.RestoreBackupRequest) (*pb.Share, error) {
	request.Repository, request.Id, request.NoWait = b.data.GetRepository(), b.data.GetId(), true
	response, err := r.Backups.RestoreBackup(r.Context(), request)
	if err != nil {
		return nil, err
	}
	// The restore has started, so report success. Without the task, the backup stays "available".
	_, _ = backupRecords.Update(r, b.GetId(), func(d *resource.Document[backupRecord]) error {
		d.Value.Restore = response.GetTask().GetId()
		return nil
	})
	return response.GetShare(), nil
}

func backupMerged(base, overrides map[string]string) map[string]string {
	merged := map[string]string{}
	maps.Copy(merged, base)
	maps.Copy(merged, overrides)
	return merged
}

// backupImageAnnotations returns the annotations of a volume that describe its data.
func backupImageAnnotations(annotations map[string]string) map[string]string {
	return imageAnnotations(imageMetadataOf(annotations))
}

// exportedBackup is the content of a backup_url.
type exportedBackup struct {
	ID string `json:"id"`
	backupRecord
}

func exportBackup(_ *rest.Request, b backup) (rest.Response, error) {
	if err := b.checkUsable(); err != nil {
		return rest.Response{}, err
	}
	data, _ := json.Marshal(exportedBackup{b.GetId(), b.Value}) // Strings and numbers always encode.
	return rest.OK("backup-record", rest.Object{"backup_service": backupDriver, "backup_url": base64.StdEncoding.EncodeToString(data)})
}

// importBackup creates a record in the caller's project for a backup that the repository has. The
// record may come from another cluster, where the repository has another name.
func importBackup(r *rest.Request) (rest.Response, error) {
	var body struct {
		Driver string `json:"backup_service"`
		URL    string `json:"backup_url"`
	}
	if err := r.DecodeKey("backup-record", &body); err != nil {
		return rest.Response{}, err
	}
	var imported exportedBackup
	text, err := base64.StdEncoding.DecodeString(body.URL)
	if body.Driver != backupDriver || err != nil || json.Unmarshal(text, &imported) != nil || !resource.IsID(imported.ID) {
		return rest.Response{}, rest.BadRequest("backup-record: want one that the backup service %s has exported", backupDriver)
	}
	record := imported.backupRecord
	record.Parent, record.Restore, record.Reset = "", "", nil
	if record.Repository, err = backupRepository(r); err != nil {
		return rest.Response{}, err
	}
	byTask, err := listBackupData(r, record.Repository)
	if err = cmp.Or(err, record.checkTexts()); err != nil {
		return rest.Response{}, err
	}
	data := byTask[record.Task]
	if data == nil || data.GetShareId() != record.Volume.ID {
		return rest.Response{}, rest.BadRequest("backup-record: repository %s does not have this backup", record.Repository)
	}
	record.Size = data.GetSize()
	d, err := backupRecords.Put(r, &pb.Document{Id: imported.ID, Project: r.Caller.Project, Size: record.Size}, record)
	if err == nil {
		err = grantBackup(r, d, data.GetProject())
	}
	return backupSummary(r, http.StatusCreated, d, rest.Remap(err, http.StatusConflict, http.StatusBadRequest))
}

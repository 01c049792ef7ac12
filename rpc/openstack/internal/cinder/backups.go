package cinder

import (
	"cmp"
	"net/http"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/resource"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/rest"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func backupRoutes(c *Cloud) []rest.Route {
	return []rest.Route{
		{Pattern: "GET /backups", Handle: listBackups("id", "name", "links")},
		{Pattern: "GET /backups/detail", Handle: listBackups()},
		{Pattern: "POST /backups", Handle: createBackup},
		{Pattern: "POST /backups/import_record", Admin: true, Handle: importBackup},
		{Pattern: "GET /backups/{backup}", Handle: withBackup(showBackup)},
		{Pattern: "PUT /backups/{backup}", Since: 9, Handle: updateBackup},
		{Pattern: "DELETE /backups/{backup}", Handle: withBackup(c.deleteBackup)},
		{Pattern: "POST /backups/{backup}/restore", Handle: withBackup(restoreBackup)},
		{Pattern: "GET /backups/{backup}/export_record", Admin: true, Handle: withBackup(exportBackup)},
		{Pattern: "POST /backups/{backup}/action", Action: "os-force_delete", Admin: true, Handle: withBackup(c.deleteBackup)},
		{Pattern: "POST /backups/{backup}/action", Action: "os-reset_status", Admin: true, Handle: withBackup(resetBackupStatus)},
	}
}

func withBackup(handle func(*rest.Request, backup) (rest.Response, error)) rest.Handler {
	return rest.With("backup", findBackup, handle)
}

type backupView struct {
	ID            string            `json:"id"`
	Name          rest.Nullable     `json:"name" key:"display_name"`
	Description   rest.Nullable     `json:"description" key:"display_description"`
	Status        string            `json:"status"`
	FailReason    rest.Nullable     `json:"fail_reason"`
	Size          int64             `json:"size"`
	ObjectCount   int               `json:"object_count"`
	Zone          rest.Nullable     `json:"availability_zone"`
	Container     rest.Nullable     `json:"container"`
	CreatedAt     rest.Time         `json:"created_at"`
	UpdatedAt     rest.Time         `json:"updated_at"`
	DataTimestamp rest.Time         `json:"data_timestamp"`
	Volume        string            `json:"volume_id"`
	Snapshot      rest.Nullable     `json:"snapshot_id"`
	Parent        string            `key:"parent_id"`
	Incremental   bool              `json:"is_incremental"`
	HasDependents bool              `json:"has_dependent_backups"`
	Metadata      map[string]string `json:"metadata" since:"43"`
	Project       string            `json:"os-backup-project-attr:project_id" since:"18" admin:"true"`
	User          string            `json:"user_id" since:"56" admin:"true"`
	Links         []rest.Link       `json:"links"`
}

func newBackupView(r *rest.Request, b backup, hasDependents bool) backupView {
	v := b.Value
	return backupView{
		ID: b.GetId(), Name: rest.Nullable(v.Name), Description: rest.Nullable(v.Description), Status: b.displayedStatus(), FailReason: rest.Nullable(b.failReason()),
		Size: resource.GiB(cmp.Or(b.data.GetSize(), v.Size)), Zone: rest.Nullable(v.Zone), Container: rest.Nullable(cmp.Or(v.Container, v.Repository)),
		CreatedAt: rest.TimeOf(b.GetCreatedAt()), UpdatedAt: rest.TimeOf(b.GetUpdatedAt()), DataTimestamp: rest.TimeOf(cmp.Or(b.data.GetCreatedAt(), b.GetCreatedAt())),
		Volume: v.Volume.ID, Snapshot: rest.Nullable(v.Snapshot), Parent: v.Parent, Incremental: v.Parent != "", HasDependents: hasDependents,
		Metadata: v.Metadata, Project: b.GetProject(), User: b.GetCreator(), Links: r.Links("backups", b.GetId()),
	}
}

func backupSummary(r *rest.Request, status int, d resource.Document[backupRecord], err error) (rest.Response, error) {
	if err != nil {
		return rest.Response{}, err
	}
	return rest.Reply(status, "backup", rest.Object{"id": d.GetId(), "name": rest.Nullable(d.Value.Name), "links": r.Links("backups", d.GetId())})
}

func backupHasDependents(r *rest.Request, b backup) (bool, error) {
	docs, err := backupRecords.List(r, b.GetProject())
	return slices.ContainsFunc(docs, func(d resource.Document[backupRecord]) bool { return d.Value.Parent == b.GetId() }), err
}

func showBackup(r *rest.Request, b backup) (rest.Response, error) {
	hasDependents, err := backupHasDependents(r, b)
	if err != nil {
		return rest.Response{}, err
	}
	return rest.OK("backup", newBackupView(r, b, hasDependents))
}

func listBackups(summary ...string) rest.Handler {
	return func(r *rest.Request) (rest.Response, error) {
		project, err := r.ListProject()
		if err != nil {
			return rest.Response{}, err
		}
		docs, err := backupRecords.List(r, project)
		if err != nil {
			return rest.Response{}, err
		}
		all, err := deriveBackups(r, docs...)
		if err != nil {
			return rest.Response{}, err
		}
		parents := map[[2]string]bool{}
		for _, b := range all {
			parents[[2]string{b.GetProject(), b.Value.Parent}] = true
		}
		var views []backupView
		for _, b := range all {
			views = append(views, newBackupView(r, b, parents[[2]string{b.GetProject(), b.GetId()}]))
		}
		keys := []string{"id", "name", "display_name", "status", "size", "volume_id", "snapshot_id", "parent_id", "availability_zone", "container", "created_at", "updated_at", "data_timestamp"}
		list := rest.List{Name: "backups", Filters: slices.Clone(keys), Sorts: keys, CountSince: 45, Summary: summary}
		if r.Version >= 34 {
			list.Filters = append(list.Filters, "name~", "status~", "volume_id~")
		}
		return rest.Respond(r, list, views)
	}
}

// checkTexts applies Cinder's limits to the texts that users choose.
func (v *backupRecord) checkTexts() error {
	const maxText = 255
	for _, text := range []string{v.Name, v.Description, v.Container} {
		if utf8.RuneCountInString(text) > maxText {
			return rest.BadRequest("backup: %.40q has more than %d characters", text, maxText)
		}
	}
	return resource.CheckMetadata(v.Metadata, 0, maxText)
}

type backupCreation struct {
	Volume      string            `json:"volume_id"`
	Snapshot    string            `json:"snapshot_id"`
	Name        string            `json:"name"`
	Description string            `json:"description"`
	Container   string            `json:"container"`
	Incremental rest.Bool         `json:"incremental"`
	Force       rest.Bool         `json:"force"`
	Metadata    map[string]string `json:"metadata"`
	Zone        string            `json:"availability_zone"`
}

// newRecord validates the request, and returns its record and its volume.
func (body *backupCreation) newRecord(r *rest.Request) (v backupRecord, _ *pb.Share, _ error) {
	switch {
	case !resource.IsID(body.Volume):
		return v, nil, rest.BadRequest("volume_id %.60q: want the ID of a volume", body.Volume)
	case body.Metadata != nil && r.Version < 43, body.Zone != "" && r.Version < 51:
		return v, nil, rest.BadRequest("backup: metadata needs microversion 3.43, and availability_zone 3.51")
	}
	volume, err := findVolume(r, body.Volume)
	if err != nil {
		return v, nil, err
	}
	v = backupRecord{
		Name: strings.TrimSpace(body.Name), Description: body.Description, Container: body.Container, Zone: body.Zone, Metadata: body.Metadata,
		Snapshot: body.Snapshot, Size: volume.GetSize(), Volume: newBackupVolume(volume),
	}
	switch status, err := volumeStatus(r, volume); {
	case err != nil:
		return v, nil, err
	case body.Snapshot != "":
		snapshot, err := resource.GetSnapshot(r, cairn.FormatBlock, body.Snapshot)
		if err != nil {
			return v, nil, err
		}
		if v.Size = snapshot.GetSize(); snapshot.GetShare() != volume.GetId() {
			return v, nil, rest.BadRequest("snapshot %s: is not of volume %s", snapshot.GetId(), volume.GetId())
		}
	case status != "available" && (status != "in-use" || !bool(body.Force)):
		return v, nil, rest.BadRequest("volume %s: has the status %.40q; want available, or in-use with force", volume.GetId(), status)
	}
	if _, err := resource.FindZone(r, body.Zone); err != nil {
		return v, nil, rest.Remap(err, http.StatusNotFound, http.StatusBadRequest)
	}
	if v.Repository, err = backupRepository(r); err == nil && body.Incremental {
		v.Parent, err = findParentBackup(r, volume.GetId())
	}
	return v, volume, cmp.Or(err, v.checkTexts())
}

// findParentBackup returns the ID of the project's newest backup of a volume. Only clients rely on
// the parent: in the repository every backup is complete, and stores only new data.
func findParentBackup(r *rest.Request, volume string) (string, error) {
	docs, err := backupRecords.List(r, r.Caller.Project)
	if err != nil {
		return "", err
	}
	if docs = slices.DeleteFunc(docs, func(d resource.Document[backupRecord]) bool { return d.Value.Volume.ID != volume }); len(docs) == 0 {
		return "", rest.BadRequest("volume %s: has no backup yet; create a full one first", volume)
	}
	parent, err := deriveBackups(r, slices.MaxFunc(docs, func(a, b resource.Document[backupRecord]) int {
		return cmp.Or(cmp.Compare(rest.TimeOf(a.GetCreatedAt()), rest.TimeOf(b.GetCreatedAt())), cmp.Compare(a.GetId(), b.GetId()))
	}))
	if err != nil {
		return "", err
	}
	return parent[0].GetId(), parent[0].checkUsable()
}

// createBackup stores the record first, because quotas count it. If this node fails before the
// record has the task, its status becomes "error", and only Cairn's API shows the backup.
func createBackup(r *rest.Request) (rest.Response, error) {
	var body backupCreation
	if err := r.DecodeKey("backup", &body); err != nil {
		return rest.Response{}, err
	}
	record, volume, err := body.newRecord(r)
	if err != nil {
		return rest.Response{}, err
	}
	d, err := backupRecords.Put(r, &pb.Document{Project: r.Caller.Project, Size: record.Size}, record)
	if err != nil {
		return rest.Response{}, err
	}
	response, err := r.Backups.CreateBackup(r.Context(), &pb.CreateBackupRequest{Share: volume.GetId(), Snapshot: body.Snapshot, Repository: record.Repository, NoWait: true})
	if err != nil {
		return rest.Response{}, cmp.Or(backupRecords.Delete(r, d.GetId()), rest.Remap(err, http.StatusConflict, http.StatusBadRequest))
	}
	// Derive the grant from this request's values, because a member may have changed the record.
	d.Value.Task = response.GetTask().GetId()
	if err = grantBackup(r, d, volume.GetProject()); err == nil {
		d, err = backupRecords.Update(r, d.GetId(), func(d *resource.Document[backupRecord]) error {
			d.Value.Task = response.GetTask().GetId()
			return nil
		})
	}
	return backupSummary(r, http.StatusAccepted, d, err)
}

func updateBackup(r *rest.Request) (rest.Response, error) {
	var body struct {
		Name        rest.Optional[string]            `json:"name"`
		Description rest.Optional[string]            `json:"description"`
		Metadata    rest.Optional[map[string]string] `json:"metadata"`
	}
	if err := r.DecodeKey("backup", &body); err != nil {
		return rest.Response{}, err
	}
	if body.Metadata.Set && r.Version < 43 {
		return rest.Response{}, rest.BadRequest("metadata: needs microversion 3.43")
	}
	d, err := backupRecords.Update(r, r.Param("backup"), func(d *resource.Document[backupRecord]) error {
		if body.Name.Set {
			d.Value.Name = strings.TrimSpace(body.Name.Value)
		}
		if body.Description.Set {
			d.Value.Description = body.Description.Value
		}
		if body.Metadata.Set {
			d.Value.Metadata = body.Metadata.Value
		}
		return d.Value.checkTexts()
	})
	return backupSummary(r, http.StatusOK, d, err)
}

func resetBackupStatus(r *rest.Request, b backup) (rest.Response, error) {
	var body struct {
		Status string `json:"status"`
	}
	if err := r.DecodeKey(r.Action, &body); err != nil {
		return rest.Response{}, err
	}
	status := strings.ToLower(body.Status)
	if status != "available" && status != "error" {
		return rest.Response{}, rest.BadRequest("status %.40q: want available or error", body.Status)
	}
	_, err := backupRecords.Update(r, b.GetId(), func(d *resource.Document[backupRecord]) error {
		d.Value.Reset = &backupReset{b.status, status}
		return nil
	})
	return rest.Empty(http.StatusAccepted, err)
}

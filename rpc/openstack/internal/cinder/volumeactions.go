package cinder

import (
	"net/http"
	"slices"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/resource"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/rest"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

const volumeAction = "POST /volumes/{volume}/action"

func volumeActionRoutes(cloud *Cloud) []rest.Route {
	return []rest.Route{
		{Pattern: volumeAction, Action: "os-extend", Handle: changeVolume(cloud.extendVolume)},
		{Pattern: volumeAction, Action: "os-volume_upload_image", Handle: onVolume(cloud.uploadVolume)},
		{Pattern: volumeAction, Action: "os-reimage", Since: 68, Handle: changeVolume(cloud.reimageVolume)},
		{Pattern: volumeAction, Action: "os-retype", Handle: changeVolume(retypeVolume)},
		{Pattern: volumeAction, Action: "revert", Since: 40, Handle: onVolume(revertVolume)},
		{Pattern: volumeAction, Action: "os-set_bootable", Handle: onVolume(setVolumeBootable)},
		{Pattern: volumeAction, Action: "os-update_readonly_flag", Handle: actOnVolume(setVolumeReadOnly)},
		{Pattern: volumeAction, Action: "os-show_image_metadata", Handle: onVolume(showImageMetadata)},
		{Pattern: volumeAction, Action: "os-set_image_metadata", Handle: onVolume(setImageMetadata)},
		{Pattern: volumeAction, Action: "os-unset_image_metadata", Handle: onVolume(unsetImageMetadata)},
		{Pattern: volumeAction, Action: "os-migrate_volume", Admin: true, Handle: actOnVolume(migrateVolume)},
		{Pattern: volumeAction, Action: "os-reset_status", Admin: true, Handle: actOnVolume(resetVolumeStatus)},
		{Pattern: volumeAction, Action: "os-force_delete", Admin: true, Handle: changeVolume(forceDeleteVolume)},
	}
}

// actOnVolume returns a handler for an action that responds with 202 and no body.
func actOnVolume(act func(*rest.Request, volumeState) error) rest.Handler {
	return onVolume(func(r *rest.Request, v volumeState) (rest.Response, error) { return acceptedUnless(act(r, v)) })
}

func (c *Cloud) extendVolume(r *rest.Request, v volumeState) error {
	var body struct {
		Size rest.Int `json:"new_size"`
	}
	if err := r.DecodeKey(r.Action, &body); err != nil {
		return err
	}
	allowed := []string{"available"}
	if r.Version >= 42 {
		allowed = append(allowed, "in-use")
	}
	size, err := resource.Bytes(body.Size)
	if err = firstError(err, v.checkStatus("extending it", allowed...)); err != nil {
		return err
	}
	if current := resource.GiB(v.GetSize()); int64(body.Size) <= current {
		return rest.BadRequest("new_size %d: want more than the current %d GiB", body.Size, current)
	}
	t, err := typeOfVolume(r, v.Share)
	if err = firstError(err, resource.CheckTypeSize(t, size)); err != nil {
		return err
	}
	instances := c.instancesToNotify(r, v)
	if len(instances) > 0 && c.IsUpgrading() {
		return c.extendAndNotify(r, v, size, instances)
	}
	_, err = r.Shares.ResizeShare(r.Context(), &pb.ResizeShareRequest{Share: v.GetId(), Size: size, Notify: instances})
	return err
}

func retypeVolume(r *rest.Request, v volumeState) error {
	var body struct {
		Type   string `json:"new_type"`
		Policy string `json:"migration_policy"`
	}
	if err := r.DecodeKey(r.Action, &body); err != nil {
		return err
	}
	if body.Type == "" || !slices.Contains([]string{"", "never", "on-demand"}, body.Policy) {
		return rest.BadRequest("os-retype: want a new_type, and a migration_policy of never or on-demand")
	}
	t, err := resource.FindTypeForCreation(r, cairn.FormatBlock, body.Type)
	if err = firstError(err, checkEncryptionRecord(t), v.checkStatus("changing its type", "available", "in-use")); err != nil {
		return err
	}
	if t.GetName() == v.GetType() {
		return rest.BadRequest("volume %s: already has the type %.60q", v.GetId(), body.Type)
	}
	stay := body.Policy != "on-demand" || checkNotPinned(v.Share) != nil
	response, err := r.Shares.RetypeShare(r.Context(), &pb.RetypeShareRequest{Share: v.GetId(), Type: t.GetName(), Stay: stay})
	if err != nil || response.GetPool() == "" {
		return err
	}
	return v.displayDuringMove(r, response.GetShare(), "retyping")
}

// displayDuringMove displays a status until the move that has just started ends.
func (v volumeState) displayDuringMove(r *rest.Request, moving *pb.Share, status string) error {
	// Nova reads "retyping" on an attached volume as a request to copy the data itself.
	if v.Share = moving; moving.GetMove().GetState() != string(cairn.TaskRunning) || len(v.attachments) > 0 {
		return nil
	}
	return v.display().ResetShare(r, moving, status)
}

func migrateVolume(r *rest.Request, v volumeState) error {
	var body struct {
		Host string    `json:"host"`
		Lock rest.Bool `json:"lock_volume"`
	}
	if err := r.DecodeKey(r.Action, &body); err != nil {
		return err
	}
	node, pool, err := parseVolumeHost(body.Host)
	if err = firstError(err, v.checkStatus("migrating it", "available", "in-use")); err != nil {
		return err
	}
	if err := checkNotPinned(v.Share); err != nil && node != v.GetReplicas()[0].GetNode() {
		return err
	}
	response, err := r.Shares.MoveShare(r.Context(), &pb.MoveShareRequest{Share: v.GetId(), Pool: node + "/" + pool})
	if err != nil || !body.Lock {
		return rest.Remap(err, http.StatusNotFound, http.StatusBadRequest)
	}
	return v.displayDuringMove(r, response.GetShare(), "maintenance")
}

func parseVolumeHost(host string) (node, pool string, _ error) {
	node, pool, ok := resource.ParseHost(host)
	if !ok {
		return "", "", rest.BadRequest("host %.80q: want NODE@POOL#POOL; back ends form no clusters", host)
	}
	return node, pool, nil
}

func revertVolume(r *rest.Request, v volumeState) (rest.Response, error) {
	var body struct {
		SnapshotID string `json:"snapshot_id"`
	}
	if err := r.DecodeKey(r.Action, &body); err != nil {
		return rest.Response{}, err
	}
	if err := checkNotFrozen(r, v.Share); err != nil {
		return rest.Response{}, err
	}
	snapshot, err := resource.GetSnapshot(r, cairn.FormatBlock, body.SnapshotID)
	switch {
	case err != nil:
		return rest.Response{}, rest.Remap(err, http.StatusNotFound, http.StatusBadRequest)
	case snapshot.GetShare() != v.GetId():
		return rest.Response{}, rest.BadRequest("snapshot %s: belongs to another volume", snapshot.GetId())
	case snapshot.GetSize() != v.GetSize():
		return rest.Response{}, rest.BadRequest("volume %s: was extended after the snapshot; create a volume from the snapshot instead", v.GetId())
	}
	if err := firstError(v.checkStatus("reverting it", "available"), checkSnapshotStatus(snapshot, "reverting to it", "available")); err != nil {
		return rest.Response{}, rest.Remap(err, http.StatusBadRequest, http.StatusConflict)
	}
	_, err = r.Shares.RevertShare(r.Context(), &pb.RevertShareRequest{Share: v.GetId(), Snapshot: snapshot.GetId(), NewestOnly: true})
	return rest.Empty(http.StatusAccepted, err)
}

func setVolumeBootable(r *rest.Request, v volumeState) (rest.Response, error) {
	var body struct {
		Bootable *rest.Bool `json:"bootable"`
	}
	if err := firstError(r.DecodeKey(r.Action, &body), v.checkNotInMaintenance()); err != nil {
		return rest.Response{}, err
	}
	if body.Bootable == nil {
		return rest.Response{}, rest.BadRequest("bootable: want true or false")
	}
	_, err := resource.UpdateShare(r, v.Share, &pb.UpdateShareRequest{Bootable: (*bool)(body.Bootable)})
	return rest.Empty(http.StatusOK, err)
}

func setVolumeReadOnly(r *rest.Request, v volumeState) error {
	var body struct {
		ReadOnly *rest.Bool `json:"readonly"`
	}
	if err := firstError(r.DecodeKey(r.Action, &body), v.checkStatus("changing its readonly flag", "available")); err != nil {
		return err
	}
	if body.ReadOnly == nil {
		return rest.BadRequest("readonly: want true or false")
	}
	isReadOnly := bool(*body.ReadOnly)
	// The annotation comes first, because it is the flag until an upgrade ends.
	if err := resource.AnnotateShare(r, v.Share, map[string]string{volumeReadOnlyKey: formatFlag(isReadOnly)}); err != nil {
		return err
	}
	_, err := resource.UpdateShare(r, v.Share, &pb.UpdateShareRequest{ReadOnly: &isReadOnly})
	return ignoreUpgrade(err)
}

func formatFlag(isSet bool) string {
	if isSet {
		return "True"
	}
	return "False"
}

func showImageMetadata(_ *rest.Request, v volumeState) (rest.Response, error) {
	return rest.OK("metadata", imageMetadataOf(v.GetAnnotations()))
}

func setImageMetadata(r *rest.Request, v volumeState) (rest.Response, error) {
	var body struct {
		Metadata map[string]string `json:"metadata"`
	}
	if err := r.DecodeKey(r.Action, &body); err != nil {
		return rest.Response{}, err
	}
	if body.Metadata == nil {
		return rest.Response{}, rest.BadRequest("metadata: want an object")
	}
	if err := firstError(checkVolumeMetadata(body.Metadata), v.checkNotInMaintenance()); err != nil {
		return rest.Response{}, err
	}
	volume, err := resource.UpdateShare(r, v.Share, &pb.UpdateShareRequest{SetAnnotations: imageAnnotations(body.Metadata)})
	if err != nil {
		return rest.Response{}, err
	}
	return rest.OK("metadata", imageMetadataOf(volume.GetAnnotations()))
}

func unsetImageMetadata(r *rest.Request, v volumeState) (rest.Response, error) {
	var body struct {
		Key string `json:"key"`
	}
	if err := firstError(r.DecodeKey(r.Action, &body), v.checkNotInMaintenance()); err != nil {
		return rest.Response{}, err
	}
	if _, ok := v.GetAnnotations()[imageMetadataPrefix+body.Key]; !ok {
		return rest.Response{}, rest.NotFound("image metadata key %.60q: %w", body.Key, cairn.ErrNotFound)
	}
	return rest.Empty(http.StatusOK, resource.AnnotateShare(r, v.Share, nil, imageMetadataPrefix+body.Key))
}

func forceDeleteVolume(r *rest.Request, v volumeState) error {
	return v.overrideReservations(r, func() error { return resource.DeleteShare(r, v.Share, &pb.DeleteShareRequest{}) })
}

// overrideReservations releases the volume's known reservations if they prevent its removal. An
// administrator has then forced the removal, or reset the status.
func (v volumeState) overrideReservations(r *rest.Request, remove func() error) error {
	err := remove()
	if cause, _ := cairn.CauseOf(err); cause != cairn.CauseReserved {
		return err
	}
	if _, err := dropReservations(r, v); err != nil {
		return err
	}
	return remove()
}

func resetVolumeStatus(r *rest.Request, v volumeState) (err error) {
	var body struct {
		Status    string `json:"status"`
		Attach    string `json:"attach_status"`
		Migration string `json:"migration_status"`
	}
	if err := r.DecodeKey(r.Action, &body); err != nil {
		return err
	}
	status, attach, migration := strings.ToLower(body.Status), strings.ToLower(body.Attach), strings.ToLower(body.Migration)
	statuses := []string{
		"", "creating", "available", "error", "error_deleting", "error_managing", "managing", "attaching", "in-use", "detaching", "maintenance",
		"restoring-backup", "error_restoring", "reserved", "awaiting-transfer", "backing-up", "error_backing-up", "error_extending", "downloading",
		"uploading", "retyping", "extending",
	}
	switch {
	case status+attach+migration == "":
		return rest.BadRequest("os-reset_status: want a status, attach_status or migration_status")
	case !slices.Contains(statuses, status):
		return rest.BadRequest("status %.40q: want one of %s", status, strings.Join(statuses[1:], ", "))
	case !slices.Contains([]string{"", "attached", "detached"}, attach):
		return rest.BadRequest("attach_status %.40q: want attached or detached", attach)
	case !slices.Contains([]string{"", "none", "starting", "migrating", "completing", "success", "error"}, migration):
		return rest.BadRequest("migration_status %.40q: want none, starting, migrating, completing, success or error", migration)
	case (status == "in-use" || attach == "attached") && len(v.attachments) == 0:
		return rest.BadRequest("volume %s: has no attachment, so it cannot be in use", v.GetId())
	case attach == "detached":
		if v, err = dropReservations(r, v); err != nil {
			return err
		}
	}
	if v.GetIncomplete() != "" && slices.Contains([]string{"available", "reserved", "in-use"}, status) {
		if _, err := r.Shares.UpdateShare(r.Context(), &pb.UpdateShareRequest{Share: v.GetId(), AcceptData: true}); ignoreUpgrade(err) != nil {
			return err
		}
		if v, err = findVolumeState(r, v.GetId()); err != nil {
			return err
		}
	}
	if migration != "" {
		err = v.migrationDisplay().ResetShare(r, v.Share, strings.TrimSuffix(migration, "none"))
	}
	if err == nil && status != "" {
		err = v.display().ResetShare(r, v.Share, status)
	}
	return err
}

// dropReservations deletes the attachments of a volume that no host has access to. A reset must
// neither cut off a host nor hide it.
func dropReservations(r *rest.Request, v volumeState) (volumeState, error) {
	if rules := v.GetAttachments(); len(rules) > 0 {
		return v, rest.BadRequest("volume %s: host %s has access to it; delete the attachment, or use os-force_detach", v.GetId(), rules[0].GetWho())
	}
	return volumeState{Share: v.Share}, removeAttachments(r, v.attachments)
}

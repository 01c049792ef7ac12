package cinder

import (
	"cmp"
	"encoding/json"
	"net/http"
	"strings"
	"unicode/utf8"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/resource"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/rest"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// maxLabelLength limits names, descriptions and metadata values, in characters.
const maxLabelLength = 255

// volumeLabels are the attributes that users choose for a volume or snapshot.
type volumeLabels struct {
	Name               rest.Optional[string] `json:"name"`
	DisplayName        rest.Optional[string] `json:"display_name"`
	Description        rest.Optional[string] `json:"description"`
	DisplayDescription rest.Optional[string] `json:"display_description"`
	Metadata           map[string]string     `json:"metadata"`
}

// name returns nil if the request has no name.
func (l volumeLabels) name() *string {
	if name := cmp.Or(l.Name.Pointer(), l.DisplayName.Pointer()); name != nil {
		return new(strings.TrimSpace(*name))
	}
	return nil
}

// initialName is never nil, because clients would otherwise see the generated Cairn name.
func (l volumeLabels) initialName() *string { return cmp.Or(l.name(), new("")) }

// description returns nil if the request has no description.
func (l volumeLabels) description() *string {
	return cmp.Or(l.Description.Pointer(), l.DisplayDescription.Pointer())
}

func (l volumeLabels) initialDescription() string { return *cmp.Or(l.description(), new("")) }

func (l volumeLabels) check() error {
	if max(utf8.RuneCountInString(*l.initialName()), utf8.RuneCountInString(l.initialDescription())) > maxLabelLength {
		return rest.BadRequest("name and description: want at most %d characters each", maxLabelLength)
	}
	return checkVolumeMetadata(l.Metadata)
}

// volumeRequest is the body that creates a volume.
type volumeRequest struct {
	volumeLabels
	Size               *rest.Int `json:"size"`
	Type               string    `json:"volume_type"`
	Zone               string    `json:"availability_zone"`
	GroupID            string    `json:"group_id"`
	ConsistencyGroupID string    `json:"consistencygroup_id"`
	Multiattach        rest.Bool `json:"multiattach"`

	SnapshotID string `json:"snapshot_id"`
	VolumeID   string `json:"source_volid"`
	ImageRef   string `json:"imageRef"`
	ImageID    string `json:"image_id"`
	BackupID   string `json:"backup_id"`
}

func (c *Cloud) createVolume(r *rest.Request) (rest.Response, error) {
	var body volumeRequest
	if err := r.DecodeKey("volume", &body); err != nil {
		return rest.Response{}, err
	}
	image, err := c.applyImage(r, &body)
	if err != nil {
		return rest.Response{}, err
	}
	t, request, err := body.toCreateRequest(r)
	if err != nil {
		return rest.Response{}, err
	}
	var volume *pb.Share
	switch {
	case body.BackupID != "":
		volume, err = createVolumeFromBackup(r, body.BackupID, t, request)
	case request.GetSize() == 0 && body.SnapshotID == "" && body.VolumeID == "":
		err = rest.BadRequest("size: is required for a volume without a source")
	case image != nil:
		volume, err = c.createVolumeFromImage(r, *image, t, request)
	default:
		volume, err = resource.CreateShare(r, t, request)
	}
	if err != nil {
		return rest.Response{}, err
	}
	return rest.Reply(http.StatusAccepted, "volume", newVolumeView(r, volumeState{Share: volume}, t).volumeView)
}

// applyImage returns the image that the body names, or nil. The image may choose the type.
func (c *Cloud) applyImage(r *rest.Request, body *volumeRequest) (*sourceImage, error) {
	ref := cmp.Or(body.ImageRef, body.ImageID)
	if ref == "" {
		return nil, nil
	}
	image, err := c.findImage(r, ref)
	if err == nil && body.Type == "" {
		body.Type, err = image.volumeType(r)
	}
	return &image, err
}

// toCreateRequest translates everything but an image or backup as the source. The size is 0 if the
// body has none.
func (body volumeRequest) toCreateRequest(r *rest.Request) (t *pb.ShareType, request *pb.CreateShareRequest, err error) {
	if err := body.check(); err != nil {
		return nil, nil, err
	}
	request = &pb.CreateShareRequest{
		RandomId: true, // gophercloud, and so Terraform, rejects a UUIDv7 in a scheduler hint.
		Project:  r.Caller.Project, Name: resource.NewName(cairn.KindVolume, *body.initialName()), DisplayName: body.initialName(),
		Description: body.initialDescription(), Metadata: body.Metadata, Format: string(cairn.FormatBlock), Group: cmp.Or(body.GroupID, body.ConsistencyGroupID),
	}
	if request.GetGroup() != "" {
		if _, err := groups.Get(r, request.GetGroup()); err != nil {
			return nil, nil, err
		}
	}
	if body.Size != nil {
		if request.Size, err = resource.Bytes(*body.Size); err != nil {
			return nil, nil, err
		}
	}
	if request.Zone, err = resource.FindZone(r, body.Zone); err != nil {
		return nil, nil, rest.Remap(err, http.StatusNotFound, http.StatusBadRequest)
	}
	if err := applySchedulerHints(r, request); err != nil {
		return nil, nil, err
	}
	source, err := body.applySource(r, request)
	switch {
	case err != nil:
	case source != nil && body.Type == "":
		t, err = typeOfVolume(r, source)
	default:
		t, err = resource.FindTypeForCreation(r, cairn.FormatBlock, body.Type)
	}
	if err == nil && bool(body.Multiattach) && !isMultiattach(t) {
		err = rest.BadRequest("multiattach: needs a volume type with the extra spec multiattach")
	}
	if err == nil {
		err = applyVolumeType(t, body.Zone, request)
	}
	return t, request, err
}

func (body volumeRequest) check() error {
	sources := 0
	for _, id := range []string{body.SnapshotID, body.VolumeID, cmp.Or(body.ImageRef, body.ImageID), body.BackupID} {
		if id != "" {
			sources++
		}
	}
	if sources > 1 {
		return rest.BadRequest("volume: want at most one of snapshot_id, source_volid, imageRef and backup_id")
	}
	return body.volumeLabels.check()
}

// applySource makes the request clone a snapshot or volume. It returns the volume that the data
// comes from, or nil.
func (body volumeRequest) applySource(r *rest.Request, request *pb.CreateShareRequest) (*pb.Share, error) {
	switch {
	case body.SnapshotID != "":
		snapshot, err := resource.GetSnapshot(r, cairn.FormatBlock, body.SnapshotID)
		if err = firstError(err, checkSnapshotStatus(snapshot, "creating a volume from it", "available")); err != nil {
			return nil, err
		}
		request.SourceSnapshot, request.Annotations = snapshot.GetId(), imageAnnotations(imageMetadataOf(snapshot.GetAnnotations()))
		return findVolume(r, snapshot.GetShare())
	case body.VolumeID != "":
		v, err := findVolumeState(r, body.VolumeID)
		request.SourceShare, request.Annotations = v.GetId(), imageAnnotations(imageMetadataOf(v.GetAnnotations()))
		return v.Share, firstError(err, v.checkStatus("cloning it", "available", "in-use"))
	}
	return nil, nil
}

// volumeIDs is a list that clients may also send as a single string.
type volumeIDs []string

// UnmarshalJSON implements json.Unmarshaler.
func (ids *volumeIDs) UnmarshalJSON(data []byte) error {
	if data[0] == '"' {
		*ids = make(volumeIDs, 1)
		return json.Unmarshal(data, &(*ids)[0])
	}
	return json.Unmarshal(data, (*[]string)(ids))
}

// applySchedulerHints ignores the hints that Cinder's default filters ignore too.
func applySchedulerHints(r *rest.Request, request *pb.CreateShareRequest) error {
	var body struct {
		Hints struct {
			SameHost      volumeIDs `json:"same_host"`
			DifferentHost volumeIDs `json:"different_host"`
		} `json:"OS-SCH-HNT:scheduler_hints"`
	}
	if err := r.Decode(&body); err != nil {
		return err
	}
	request.Near, request.ApartFrom = body.Hints.SameHost, body.Hints.DifferentHost
	for _, id := range append(body.Hints.SameHost, body.Hints.DifferentHost...) {
		if !resource.IsID(id) {
			return rest.BadRequest("scheduler hint %.60q: want the ID of a volume", id)
		}
	}
	return nil
}

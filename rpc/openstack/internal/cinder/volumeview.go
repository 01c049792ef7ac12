package cinder

import (
	"cmp"
	"maps"
	"strconv"
	"strings"

	"github.com/cairn-storage/cairn/rpc/openstack/internal/resource"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/rest"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// Annotations of volumes.
const (
	// volumeReadOnlyKey makes the metadata show the flag even if it is clear. Its value counts only
	// before command version 9.
	volumeReadOnlyKey = "openstack/readonly"
	// imageMetadataPrefix precedes each key of the image metadata. Snapshots and clones inherit it.
	imageMetadataPrefix = "openstack/image/"
)

// volumeView is the response to a request that creates or changes a volume.
type volumeView struct {
	ID                 string                 `json:"id"`
	Name               rest.Nullable          `json:"name" key:"display_name"`
	Description        rest.Nullable          `json:"description" key:"display_description"`
	Status             string                 `json:"status"`
	Size               int64                  `json:"size"`
	AvailabilityZone   string                 `json:"availability_zone"`
	CreatedAt          rest.Time              `json:"created_at"`
	UpdatedAt          rest.Time              `json:"updated_at"`
	VolumeType         string                 `json:"volume_type"`
	VolumeTypeID       rest.Nullable          `json:"volume_type_id" since:"63"`
	SnapshotID         rest.Nullable          `json:"snapshot_id"`
	SourceVolumeID     rest.Nullable          `json:"source_volid"`
	Metadata           map[string]string      `json:"metadata"`
	Links              []rest.Link            `json:"links"`
	UserID             string                 `json:"user_id"`
	Bootable           string                 `json:"bootable"`
	Encrypted          bool                   `json:"encrypted"`
	Multiattach        bool                   `json:"multiattach"`
	ReplicationStatus  rest.Nullable          `json:"replication_status"`
	ConsistencyGroupID rest.Nullable          `json:"consistencygroup_id"`
	GroupID            rest.Nullable          `json:"group_id" since:"13"`
	Attachments        []volumeAttachmentView `json:"attachments"`
	MigrationStatus    rest.Nullable          `json:"migration_status" admin:"true"`
	ProviderID         rest.Nullable          `json:"provider_id" since:"21" admin:"true"`
	// SharedTargets is false because each volume has its own iSCSI target.
	SharedTargets bool          `json:"shared_targets" since:"48"`
	ServiceUUID   rest.Nullable `json:"service_uuid" since:"48"`
	ClusterName   rest.Nullable `json:"cluster_name" since:"61" admin:"true"`
	ConsumesQuota bool          `json:"consumes_quota" since:"65"`
}

// volumeDetailView adds the attributes that only reads return.
type volumeDetailView struct {
	volumeView
	Project       string            `json:"os-vol-tenant-attr:tenant_id" key:"project_id"`
	Host          rest.Nullable     `json:"os-vol-host-attr:host" key:"host" admin:"true"`
	Migration     rest.Nullable     `json:"os-vol-mig-status-attr:migstat" admin:"true"`
	NameID        rest.Nullable     `json:"os-vol-mig-status-attr:name_id" admin:"true"`
	ImageMetadata map[string]string `json:"volume_image_metadata,omitempty"`
}

type volumeAttachmentView struct {
	ID           string        `json:"id"` // the volume's ID
	AttachmentID string        `json:"attachment_id"`
	VolumeID     string        `json:"volume_id"`
	ServerID     rest.Nullable `json:"server_id"`
	HostName     rest.Nullable `json:"host_name"`
	Device       rest.Nullable `json:"device"`
	AttachedAt   rest.Time     `json:"attached_at"`
}

func newVolumeView(r *rest.Request, v volumeState, t *pb.ShareType) volumeDetailView {
	migration := rest.Nullable(v.migrationDisplay().Value(v.GetAnnotations()))
	view := volumeDetailView{Project: v.GetProject(), Migration: migration, ImageMetadata: imageMetadataOf(v.GetAnnotations())}
	view.volumeView = volumeView{
		ID: v.GetId(), Name: rest.Nullable(resource.DisplayName(v.GetName(), v.DisplayName)), Description: rest.Nullable(v.GetDescription()),
		Status: v.status(), Size: resource.GiB(v.GetSize()), AvailabilityZone: resource.AvailabilityZone(v.GetZone()),
		CreatedAt: rest.TimeOf(v.GetCreatedAt()), UpdatedAt: rest.TimeOf(cmp.Or(v.GetTask().GetEndedAt(), v.GetTask().GetStartedAt(), v.GetCreatedAt())),
		VolumeType: resource.TypeName(t), VolumeTypeID: rest.Nullable(t.GetId()), Multiattach: isMultiattach(t),
		SnapshotID: rest.Nullable(v.GetSourceSnapshot()), SourceVolumeID: rest.Nullable(v.GetSourceShare()), GroupID: rest.Nullable(v.GetGroupId()),
		Metadata: v.GetMetadata(), Links: r.Links("volumes", v.GetId()), UserID: v.GetCreator(), Bootable: strconv.FormatBool(v.GetBootable()),
		MigrationStatus: migration, ReplicationStatus: replicationStatus(v.Share, t), ConsumesQuota: !resource.IsUnplaced(v.Share),
		Encrypted: v.GetEncryptionKeyId() != "",
	}
	if _, ok := v.GetAnnotations()[volumeReadOnlyKey]; ok || v.GetReadOnly() {
		view.Metadata = map[string]string{}
		maps.Copy(view.Metadata, v.GetMetadata())
		view.Metadata["readonly"] = formatFlag(v.GetReadOnly())
	}
	if replicas := v.GetReplicas(); len(replicas) > 0 {
		view.Host = rest.Nullable(resource.Host(replicas[0].GetNode(), replicas[0].GetPool()))
		view.ServiceUUID = rest.Nullable(resource.DerivedID("service", resource.Backend(replicas[0].GetNode(), replicas[0].GetPool())))
	}
	for _, a := range v.attachments {
		if a.AttachedAt == "" {
			continue
		}
		item := volumeAttachmentView{
			ID: v.GetId(), AttachmentID: a.id, VolumeID: v.GetId(), ServerID: rest.Nullable(a.Instance), Device: rest.Nullable(a.Device), AttachedAt: a.AttachedAt,
		}
		if r.Caller.Admin {
			item.HostName = rest.Nullable(cmp.Or(a.Host, a.HostName))
		}
		view.Attachments = append(view.Attachments, item)
	}
	return view
}

// imageMetadataOf returns nil if the annotations have no image metadata.
func imageMetadataOf(annotations map[string]string) (metadata map[string]string) {
	for key, value := range annotations {
		if key, ok := strings.CutPrefix(key, imageMetadataPrefix); ok {
			if metadata == nil {
				metadata = map[string]string{}
			}
			metadata[key] = value
		}
	}
	return metadata
}

// imageAnnotations is the inverse of imageMetadataOf.
func imageAnnotations(metadata map[string]string) map[string]string {
	annotations := make(map[string]string, len(metadata))
	for key, value := range metadata {
		annotations[imageMetadataPrefix+key] = value
	}
	return annotations
}

package takeover

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"net/url"
	"slices"

	"github.com/cairn-storage/cairn"
)

// cinderProtocol is the protocol over which Cinder has served the volumes, and Nova attaches them.
const cinderProtocol = cairn.ProtocolISCSI

type cinderVolume struct {
	Labels
	Project       string            `json:"os-vol-tenant-attr:tenant_id"`
	Host          string            `json:"os-vol-host-attr:host"`
	Type          string            `json:"volume_type"`
	Group         string            `json:"group_id"`
	OldGroup      string            `json:"consistencygroup_id"`
	Size          int64             `json:"size"`
	Bootable      string            `json:"bootable"`
	Migration     string            `json:"migration_status"`
	IsEncrypted   bool              `json:"encrypted"`
	IsMultiattach bool              `json:"multiattach"`
	Attachments   []json.RawMessage `json:"attachments"`
	ImageMetadata map[string]string `json:"volume_image_metadata"`
	// NameID replaces the ID in the name of a logical volume that was migrated while attached.
	NameID string `json:"os-vol-mig-status-attr:name_id"`
}

type cinderSnapshot struct {
	Snapshot
	Volume string `json:"volume_id"`
}

// ReadCinder lists the volumes of all projects.
func ReadCinder(ctx context.Context, cloud Cloud) (*Source, error) {
	spec := serviceSpec{
		catalogType: "block-storage", major: 3, minMinor: 13, maxMinor: 13, // 3.13 adds group_id.
		pageQuery: func(_ int, last string) (string, string) { return "marker", last },
	}
	return cloud.read(ctx, spec, func(s *service, source *Source) (err error) {
		source.Format = cairn.FormatBlock
		source.reread = func(ctx context.Context, r *Resource) (*Resource, error) {
			v, err := get[cinderVolume](ctx, s, "volumes/"+url.PathEscape(r.ID), nil, "volume")
			return v.resource(nil), err
		}
		if source.IsRunning, err = s.listBackends(ctx, "os-services", "cinder-volume"); err != nil {
			return err
		}
		volumes, err := listDetails[cinderVolume](ctx, s, spec, "volumes", nil)
		if err != nil {
			return err
		}
		all, err := listDetails[cinderSnapshot](ctx, s, spec, "snapshots", nil)
		snapshots := map[string][]Snapshot{}
		for _, one := range all {
			one.ObjectIDs = []string{one.ID}
			snapshots[one.Volume] = append(snapshots[one.Volume], one.Snapshot)
		}
		for _, v := range volumes {
			source.Resources = append(source.Resources, v.resource(oldestFirst(snapshots[v.ID])))
		}
		return err
	})
}

func (v cinderVolume) resource(snapshots []Snapshot) *Resource {
	r := &Resource{
		Labels: v.Labels, Project: v.Project, Host: v.Host, Type: v.Type, Group: cmp.Or(v.Group, v.OldGroup), ObjectID: cmp.Or(v.NameID, v.ID),
		Size: v.Size * gib, Protocol: cinderProtocol, IsBootable: v.Bootable == "true", IsMultiattach: v.IsMultiattach,
		Snapshots: snapshots, SnapshotAnnotations: map[string]string{},
		IsAttached: len(v.Attachments) > 0 || slices.Contains([]string{"reserved", "attaching", "detaching"}, v.Status),
	}
	for key, value := range v.ImageMetadata {
		r.SnapshotAnnotations[imageMetadataPrefix+key] = value
	}
	r.Annotations = maps.Clone(r.SnapshotAnnotations)
	// Cinder mixes these two keys of its own into the user's metadata.
	if flag, ok := r.Metadata["readonly"]; ok {
		r.Annotations[readOnlyKey] = flag
	}
	delete(r.Metadata, "readonly")
	delete(r.Metadata, "attached_mode")
	switch {
	case v.IsEncrypted:
		r.Obstacle = "is encrypted, which Cairn does not support"
	case r.IsAttached:
		r.Obstacle = "is attached; detach it first"
	case !slices.Contains([]string{"", "success", "error"}, v.Migration):
		r.Obstacle = fmt.Sprintf("is being migrated (%.50s); complete the migration first", v.Migration)
	}
	return r
}

package cinder

import (
	"cmp"
	"context"
	"io"
	"net/http"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/cairn-storage/cairn/rpc/client"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/glance"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/resource"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/rest"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

type uploadRequest struct {
	Name            string    `json:"image_name"`
	DiskFormat      string    `json:"disk_format"`
	ContainerFormat string    `json:"container_format"`
	Visibility      string    `json:"visibility"`
	Protected       rest.Bool `json:"protected"`
}

type uploadView struct {
	ID              string        `json:"id"`
	Status          string        `json:"status"`
	Size            int64         `json:"size"`
	Description     rest.Nullable `json:"display_description"`
	UpdatedAt       rest.Time     `json:"updated_at"`
	Type            rest.Object   `json:"volume_type"`
	ImageID         string        `json:"image_id"`
	ImageName       string        `json:"image_name"`
	DiskFormat      string        `json:"disk_format"`
	ContainerFormat string        `json:"container_format"`
	Visibility      string        `json:"visibility" since:"1"`
	Protected       bool          `json:"protected" since:"1"`
}

func (u uploadRequest) check(r *rest.Request) error {
	switch n := utf8.RuneCountInString(u.Name); {
	case n < 1 || n > maxLabelLength:
		return rest.BadRequest("image_name: want 1 to %d characters", maxLabelLength)
	case !slices.Contains([]string{"raw", "qcow2", "vdi", "vhd", "vhdx", "vmdk"}, u.DiskFormat):
		return rest.BadRequest("disk_format %.20q: want raw, qcow2, vdi, vhd, vhdx or vmdk", u.DiskFormat)
	case u.ContainerFormat == "compressed":
		return rest.BadRequest("container_format: images are not compressed; use bare")
	case r.Version < 1 && (u.Visibility != "" || bool(u.Protected)):
		return rest.BadRequest("visibility and protected: need microversion 3.1")
	case u.Visibility == "public" && !r.Caller.Admin:
		return rest.Forbidden("visibility: only an administrator can make an image public")
	}
	return nil
}

// imageFields returns the new image's attributes, and the properties that it inherits from the
// volume. A signature is not inherited, because the data has changed.
func (u uploadRequest) imageFields(r *rest.Request, v volumeState) map[string]any {
	fields := map[string]any{"name": u.Name, "disk_format": u.DiskFormat, "container_format": u.ContainerFormat}
	if r.Version >= 1 {
		fields["visibility"], fields["protected"] = cmp.Or(u.Visibility, "private"), bool(u.Protected)
	}
	for key, value := range imageMetadataOf(v.GetAnnotations()) {
		if glance.IsProperty(key) && !strings.HasPrefix(key, "img_signature") && !slices.Contains([]string{"image_id", "image_name", "signature_verified"}, key) {
			fields[key] = value
		}
	}
	return fields
}

// uploadVolume ignores "force", as Cinder does by default: an attached volume is not consistent.
func (c *Cloud) uploadVolume(r *rest.Request, v volumeState) (rest.Response, error) {
	body := uploadRequest{DiskFormat: "raw", ContainerFormat: "bare"}
	if err := r.DecodeKey(r.Action, &body); err != nil {
		return rest.Response{}, err
	}
	t, err := typeOfVolume(r, v.Share)
	if err = firstError(body.check(r), v.checkStatus("uploading it", "available"), err); err != nil {
		return rest.Response{}, err
	}
	if v.GetEncryptionKeyId() != "" {
		return rest.Response{}, rest.BadRequest("volume %s: is encrypted, but neither its image nor the node's temporary copy would be; create a backup instead", v.GetId())
	}
	images, err := c.glance(r)
	if err != nil {
		return rest.Response{}, err
	}
	// The dry run keeps a rejected request from leaving an image, which may be protected.
	_, err = r.Volumes.ExportVolume(r.Context(), &pb.ExportVolumeRequest{Volume: v.GetId(), Mutation: &pb.Mutation{DryRun: true}})
	if err = firstError(c.Transfers.CheckCanRun(), err); err != nil {
		return rest.Response{}, err
	}
	image, err := images.Create(r.Context(), body.imageFields(r, v))
	if err != nil {
		return rest.Response{}, err
	}
	response, err := r.Volumes.ExportVolume(r.Context(), &pb.ExportVolumeRequest{Volume: v.GetId()})
	if err != nil {
		c.finishUpload(r, v, images, image, true)
		return rest.Response{}, err
	}
	c.recordUpload(r, v, image.ID)
	c.Transfers.Go(r.Context(), r.Volumes, response.GetTask().GetId(), func(ctx context.Context) {
		r := rest.NewBackgroundRequest(ctx, r.Caller, c.Logger)
		err := c.upload(r, response.GetTask(), images, image.ID, body.DiskFormat)
		if err != nil {
			c.Logger.Warn("openstack volume was not uploaded", "volume", v.GetId(), "image", image.ID, "error", err)
		}
		c.finishUpload(r, v, images, image, err != nil)
	})
	return rest.Reply(http.StatusAccepted, r.Action, uploadView{
		ID: v.GetId(), Status: "uploading", Size: resource.GiB(v.GetSize()), Description: rest.Nullable(v.GetDescription()), UpdatedAt: rest.NewTime(time.Now()),
		Type: rest.Object{"id": t.GetId(), "name": resource.TypeName(t)}, ImageID: image.ID, ImageName: image.Name,
		DiskFormat: image.DiskFormat, ContainerFormat: image.ContainerFormat, Visibility: image.Visibility, Protected: image.Protected,
	})
}

// upload sends the data while the export runs, so the image is active before the volume is
// available, and a failure is that of the task.
func (c *Cloud) upload(r *rest.Request, task *pb.Task, images glance.Client, id, format string) error {
	if format == "vhd" {
		format = "vpc"
	}
	return client.New(r.Conn).Transfer(r.Context(), task, func(ctx context.Context, from *pb.Attachment) error {
		return c.Copier.Export(ctx, from, task.GetSize(), format, func(data *io.SectionReader) error { return images.Upload(ctx, id, data) })
	})
}

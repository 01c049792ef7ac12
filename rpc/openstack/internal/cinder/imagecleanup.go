package cinder

import (
	"context"
	"net/http"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/glance"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/resource"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/rest"
)

const (
	// uploadPrefix and an image's ID name an annotation of the volume that is uploaded to the image.
	// Its value is that volume's ID, so a copy of the volume ignores it.
	uploadPrefix = "openstack/upload/"
	// cleanupTimeout limits the cleanup of the node that has run an upload.
	cleanupTimeout = 10 * time.Second
	// lateCleanupTimeout limits how long a cleanup delays another request.
	lateCleanupTimeout = 3 * time.Second
)

// recordUpload lets later requests delete the image, if this node or Glance dies.
func (c *Cloud) recordUpload(r *rest.Request, v volumeState, image string) {
	if err := resource.AnnotateShare(r, v.Share, map[string]string{uploadPrefix + image: v.GetId()}); err != nil {
		c.Logger.Warn("openstack upload was not recorded, so its image stays if the node dies", "volume", v.GetId(), "image", image, "error", err)
	}
}

// finishUpload deletes the image of a failed upload, and then the upload's record.
func (c *Cloud) finishUpload(r *rest.Request, v volumeState, images glance.Client, image glance.Image, hasFailed bool) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(r.Context()), cleanupTimeout)
	defer cancel()
	var err error
	if hasFailed {
		err = images.Delete(ctx, image)
	}
	c.forgetUpload(rest.NewBackgroundRequest(ctx, r.Caller, c.Logger), v, image.ID, err)
}

// forgetUpload removes the record of an upload, unless the cleanup of its image has failed.
func (c *Cloud) forgetUpload(r *rest.Request, v volumeState, image string, err error) {
	if err == nil || rest.StatusOf(err) == http.StatusNotFound {
		err = resource.AnnotateShare(r, v.Share, nil, uploadPrefix+image)
	}
	if err != nil && rest.StatusOf(err) != http.StatusNotFound { // A client may have deleted the volume.
		c.Logger.Warn("openstack upload was not cleaned up; a later request for the volume tries again", "volume", v.GetId(), "image", image, "error", err)
	}
}

// afterCleanup returns a handler that first deletes the images of the volume's interrupted uploads.
// Only a request has a token for that, and clients poll the volume until an upload has ended.
func (c *Cloud) afterCleanup(handle func(*rest.Request, volumeState) (rest.Response, error)) rest.Handler {
	return onVolume(func(r *rest.Request, v volumeState) (rest.Response, error) {
		// Members can write annotations, so a record must not direct the rights of another project.
		if v.transfer == "" && v.GetTask().GetState() != string(cairn.TaskRunning) && r.Caller.Project == v.GetProject() {
			c.deleteUnfinishedImages(r, v)
		}
		return handle(r, v)
	})
}

func (c *Cloud) deleteUnfinishedImages(r *rest.Request, v volumeState) {
	ctx, cancel := context.WithTimeout(r.Context(), lateCleanupTimeout)
	defer cancel()
	for id, volume := range resource.WithPrefix(v.GetAnnotations(), uploadPrefix) {
		if volume != v.GetId() || !resource.IsID(id) || ctx.Err() != nil {
			continue
		}
		var image glance.Image
		images, err := c.glance(r)
		if err == nil {
			image, err = images.Get(ctx, id)
		}
		// An active image has all its data, and may already be in use.
		if err == nil && image.Owner == v.GetProject() && (image.Status == "queued" || image.Status == "saving") {
			err = images.Delete(ctx, image)
		}
		c.forgetUpload(r, v, id, err)
	}
}

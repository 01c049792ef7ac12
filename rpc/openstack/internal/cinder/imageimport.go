package cinder

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"path"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/client"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/glance"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/resource"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/rest"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// glance returns a client that has the caller's rights.
func (c *Cloud) glance(r *rest.Request) (glance.Client, error) {
	url := cmp.Or(c.GlanceURL, r.Caller.ImageURL)
	if url == "" {
		return glance.Client{}, rest.BadRequest("image service: the catalog has none in this region; an operator can set openstack.glance.url")
	}
	images := glance.Client{HTTP: c.GlanceHTTP, URL: url, Header: r.HTTP.Header.Clone()}
	if c.Keystone != nil {
		images.AddServiceToken = c.Keystone.AddServiceToken
	}
	return images, nil
}

// sourceImage is an image that can be written to a volume.
type sourceImage struct {
	glance.Image
	glance glance.Client
}

// findImage returns the image with an ID, a URL or a name.
func (c *Cloud) findImage(r *rest.Request, ref string) (image sourceImage, err error) {
	if image.glance, err = c.glance(r); err == nil {
		image.Image, err = lookUpImage(r.Context(), image.glance, ref)
	}
	return image, err
}

// check returns an error unless the image can be written to a volume of the given size.
func (image sourceImage) check(size int64) (err error) {
	switch need := max(image.Size, image.VirtualSize); {
	case image.Status != "active":
		err = fmt.Errorf("has the status %.20q, not active", image.Status)
	case image.Size == 0 && image.Properties["block_device_mapping"] != "":
		err = errors.New("has no data, and only refers to the snapshots in its block_device_mapping; create a volume from one of those")
	case image.Size == 0:
		err = errors.New("has no data, or no recorded size; upload it again")
	case need > size || image.MinDisk > resource.GiB(size):
		err = fmt.Errorf("needs a volume of %d GiB", max(resource.GiB(need), image.MinDisk))
	case image.format() == "":
		err = fmt.Errorf("has the disk format %.20q; convert it to raw or qcow2", image.DiskFormat)
	case !slices.Contains([]string{"bare", "ovf", "ami", "aki", "ari"}, image.ContainerFormat):
		err = fmt.Errorf("has the container format %.20q; upload its disk as bare", image.ContainerFormat)
	case image.Properties["cinder_encryption_key_id"] != "":
		err = errors.New("is encrypted with a key in Barbican, which is not supported")
	default:
		return nil
	}
	return rest.BadRequest("image %.40s: %w", image.ID, err)
}

func lookUpImage(ctx context.Context, images glance.Client, ref string) (glance.Image, error) {
	if id := path.Base(ref); resource.IsID(id) {
		if image, err := images.Get(ctx, id); rest.StatusOf(err) != http.StatusNotFound {
			return image, err
		}
	}
	switch found, err := images.List(ctx, ref); {
	case err != nil:
		return glance.Image{}, err
	case len(found) == 0:
		return glance.Image{}, rest.BadRequest("image %.60q: does not exist, or is not shared with the project", ref)
	case len(found) > 1:
		return glance.Image{}, rest.Conflict("image %.60q: several images have that name; use an ID", ref)
	default:
		return found[0], nil
	}
}

// format returns the format for ImageCopier.Import, or "" if the image has another one.
func (image sourceImage) format() string {
	switch image.DiskFormat {
	case "raw", "iso", "ami", "aki", "ari":
		return "raw"
	case "qcow2":
		return "qcow2"
	}
	return ""
}

func (image sourceImage) download(ctx context.Context) (io.ReadCloser, error) {
	return image.glance.Download(ctx, image.Image)
}

// annotations returns the image metadata of a volume that has the image's data.
func (image sourceImage) annotations() map[string]string {
	metadata := maps.Clone(image.Properties)
	delete(metadata, "signature_verified") // Only a verification may set it, and Cairn does none.
	for key, value := range map[string]string{
		"image_id": image.ID, "image_name": image.Name, "checksum": image.Checksum, "container_format": image.ContainerFormat, "disk_format": image.DiskFormat,
		"min_disk": strconv.FormatInt(image.MinDisk, 10), "min_ram": strconv.FormatInt(image.MinRAM, 10), "size": strconv.FormatInt(image.Size, 10),
	} {
		if value != "" {
			metadata[key] = value
		}
	}
	return imageAnnotations(metadata)
}

// startReimage starts to overwrite a volume, and returns the volume as it is then.
func (c *Cloud) startReimage(r *rest.Request, v volumeState, image sourceImage, hasData bool) (*pb.Share, error) {
	set := image.annotations()
	request := &pb.ReimageVolumeRequest{
		Volume: v.GetId(), Bootable: new(true), AllowReserved: len(v.GetReservations()) > 0, // The caller has checked the status.
		SetAnnotations: set, RemoveAnnotations: resource.MissingKeys(imageAnnotations(imageMetadataOf(v.GetAnnotations())), set),
	}
	unnotified := c.instancesToNotify(r, v)
	if !c.IsUpgrading() {
		request.Notify, unnotified = unnotified, nil
	}
	response, err := r.Volumes.ReimageVolume(r.Context(), request)
	if err == nil {
		c.copyImage(r, v, response.GetTask(), image, hasData, unnotified, nil)
	}
	return response.GetVolume(), err
}

// copyImage starts the client of an import. It notifies the instances that the task will not.
// onSuccess may be nil.
func (c *Cloud) copyImage(r *rest.Request, v volumeState, task *pb.Task, image sourceImage, hasData bool, unnotified []string, onSuccess func(context.Context)) {
	isRebuild, waitUntil := len(c.instancesToNotify(r, v)) > 0, time.Now().Add(time.Duration(resource.GiB(image.Size))*rebuildWaitPerGiB)
	c.Transfers.Go(r.Context(), r.Volumes, task.GetId(), func(ctx context.Context) {
		r := rest.NewBackgroundRequest(ctx, r.Caller, c.Logger)
		if isRebuild {
			ctx, cancel := context.WithCancel(r.Context())
			defer cancel()
			go limitReplicationWait(ctx, r.Tasks, task.GetId(), waitUntil)
		}
		err := client.New(r.Conn).Transfer(r.Context(), task, func(ctx context.Context, to *pb.Attachment) error {
			if err := c.Copier.Import(ctx, to, task.GetSize(), hasData, image.format(), image.download); err != nil || isRebuild {
				return err
			}
			return waitForStandbys(ctx, r.Replicas, v.GetId())
		})
		if err != nil {
			c.Logger.Warn("openstack image was not written to its volume", "image", image.ID, "volume", v.GetId(), "error", err)
			return
		}
		if err := firstError(reportTaskWarnings(r, v, task.GetId()), c.notifyOnce(r, v, cairn.TaskImport, unnotified)); err != nil {
			c.Logger.Warn("openstack message was not stored", "volume", v.GetId(), "error", err)
		}
		if onSuccess != nil {
			onSuccess(ctx)
		}
	})
}

// rebuildWaitPerGiB is how long after its request a rebuild may still wait for standbys, for each GiB
// of the image. Nova fails it after reimage_timeout_per_gb, which is 20 s by default.
const rebuildWaitPerGiB = 15 * time.Second

// limitReplicationWait keeps an import from waiting for standbys after the given time. The task then
// succeeds with a warning. It retries failed calls until ctx ends.
func limitReplicationWait(ctx context.Context, tasks pb.TaskServiceClient, id string, until time.Time) {
	const interval = 250 * time.Millisecond
	for {
		select {
		case <-ctx.Done():
			return
		case <-time.After(max(time.Until(until), interval)):
		}
		// In any earlier step, cancelling would abort the import.
		if response, err := tasks.GetTask(ctx, &pb.GetTaskRequest{Id: id}); err != nil || response.GetTask().GetStep() != cairn.StepReplicating {
			continue
		}
		if _, err := tasks.CancelTask(ctx, &pb.CancelTaskRequest{Id: id}); err == nil {
			return
		}
	}
}

// reportTaskWarnings stores the warnings of a task as a user message.
func reportTaskWarnings(r *rest.Request, v volumeState, id string) error {
	response, err := r.Tasks.GetTask(r.Context(), &pb.GetTaskRequest{Id: id})
	if warnings := response.GetTask().GetWarnings(); len(warnings) > 0 {
		return resource.ReportNotice(r, v.Share, strings.Join(warnings, "; "))
	}
	return err
}

// waitForStandbys waits until the healthy standbys have all that was written. Otherwise a failover
// could leave an available volume without its image. It gives up if no transfer runs for a while,
// because a type may replicate only rarely. The task waits too, but for a limited time, and not
// before command version 9.
func waitForStandbys(ctx context.Context, replicas pb.ReplicaServiceClient, volume string) error {
	const interval, maxIdle = 500 * time.Millisecond, 2 * time.Minute
	written := time.Now()
	for busy := written; time.Since(busy) < maxIdle; {
		age := time.Since(written).Milliseconds()
		response, err := replicas.ListReplicas(ctx, &pb.ListReplicasRequest{Share: volume})
		if err != nil {
			return err
		}
		behind := slices.DeleteFunc(response.GetReplicas(), func(s *pb.ReplicaSync) bool {
			isMirror := s.GetReplica().GetMirror() != nil // Only a mirror with the image can take over.
			return isMirror || s.GetLagMs() >= 0 && s.GetLagMs() <= age || s.GetReplica().GetFault() != nil
		})
		if len(behind) == 0 {
			return nil
		}
		if slices.ContainsFunc(behind, func(s *pb.ReplicaSync) bool { return s.GetReceived() > 0 }) {
			busy = time.Now()
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(interval):
		}
	}
	return nil
}

// volumeType returns the type that the image asks for, or "". Like Cinder, it ignores one that does
// not exist.
func (image sourceImage) volumeType(r *rest.Request) (string, error) {
	name := image.Properties["cinder_img_volume_type"]
	_, err := resource.FindTypeForCreation(r, cairn.FormatBlock, name)
	if errors.Is(err, cairn.ErrNotFound) {
		return "", nil
	}
	return name, err
}

// createVolumeFromImage clones a cached image, or creates the volume and its import atomically.
// During an upgrade these are two steps, and a node that dies between them leaves an empty volume
// that is not bootable.
func (c *Cloud) createVolumeFromImage(r *rest.Request, image sourceImage, t *pb.ShareType, request *pb.CreateShareRequest) (*pb.Share, error) {
	if err := firstError(image.check(request.GetSize()), c.Transfers.CheckCanRun()); err != nil {
		return nil, err
	}
	shouldCache := false
	if !c.IsUpgrading() {
		request.Reimage, request.Annotations = true, backupMerged(request.GetAnnotations(), image.annotations())
		clone, isMissing, err := c.cloneCachedImage(r, image, t, request)
		if clone != nil || err != nil {
			return clone, err
		}
		shouldCache = isMissing
	}
	empty, err := resource.CreateShare(r, t, request)
	if err != nil || resource.IsUnplaced(empty) {
		return empty, err
	}
	if request.GetReimage() {
		c.copyImage(r, volumeState{Share: empty}, empty.GetTask(), image, false, nil, func(ctx context.Context) {
			if shouldCache {
				c.cacheImage(ctx, image, t, empty, request.GetZone())
			}
		})
		return empty, nil
	}
	volume, err := c.startReimage(r, volumeState{Share: empty}, image, false)
	if err != nil {
		if _, cleanup := r.Shares.DeleteShare(r.Context(), &pb.DeleteShareRequest{Share: empty.GetId(), Now: true, LeaveGroup: true}); cleanup != nil {
			return nil, fmt.Errorf("%w; delete the empty volume %s", err, empty.GetId())
		}
	}
	return volume, err
}

func (c *Cloud) reimageVolume(r *rest.Request, v volumeState) error {
	var body struct {
		Image    string    `json:"image_id"`
		Reserved rest.Bool `json:"reimage_reserved"`
	}
	if err := r.DecodeKey(r.Action, &body); err != nil {
		return err
	}
	allowed := []string{"available", "error"}
	if body.Reserved {
		allowed = append(allowed, "reserved")
	}
	switch {
	case !resource.IsID(body.Image):
		return rest.BadRequest("image_id %.60q: want the ID of an image", body.Image)
	case resource.IsUnplaced(v.Share):
		return rest.BadRequest("volume %s: has no pool; delete it, and create another one", v.GetId())
	case len(v.attachments) > 1:
		return rest.Conflict("volume %s: has several attachments; delete all but one", v.GetId())
	}
	if err := v.checkStatus("reimaging it", allowed...); err != nil {
		return err
	}
	image, err := c.findImage(r, body.Image)
	if err = firstError(err, image.check(v.GetSize()), c.Transfers.CheckCanRun()); err != nil {
		return err
	}
	_, err = c.startReimage(r, v, image, true)
	return err
}

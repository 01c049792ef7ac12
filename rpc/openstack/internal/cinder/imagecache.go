package cinder

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/client"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/resource"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/rest"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
	"github.com/cairn-storage/cairn/rpc/server"
)

const (
	// cloneWait is how long a request watches its clone. Once the client has the volume's ID, an
	// import can no longer replace a clone that fails.
	cloneWait        = 2 * time.Second
	cacheCallTimeout = 30 * time.Second
)

// cacheName returns the name of the image in the cache, or "" if it must not be cached. The hash
// alone is not enough: a user who adds a location to an image can declare any hash.
func (image sourceImage) cacheName(t *pb.ShareType) string {
	if !image.HasStrongHash() || !resource.IsID(image.ID) {
		return ""
	}
	key := sha256.Sum256(fmt.Appendf(nil, "%q %d", []string{
		image.glance.URL, image.Owner, image.CreatedAt, image.HashAlgorithm, image.Hash, image.DiskFormat, t.GetId(),
	}, image.Size))
	return fmt.Sprintf("%s.%x", image.ID, key[:16])
}

// cloneCachedImage creates the volume from the cache. If it returns neither a volume nor an error,
// the caller imports the image, and isMissing reports whether to cache it afterwards.
func (c *Cloud) cloneCachedImage(r *rest.Request, image sourceImage, t *pb.ShareType, request *pb.CreateShareRequest) (_ *pb.Share, isMissing bool, _ error) {
	name := image.cacheName(t)
	if name == "" {
		return nil, false, nil
	}
	ctx, request := server.WithCachedImage(r.Context(), name), proto.CloneOf(request)
	request.Type, request.Mutation = t.GetName(), &pb.Mutation{DryRun: true}
	if _, err := r.Shares.CreateShare(ctx, request); err != nil { // The import reports what is wrong with the request.
		return nil, errors.Is(err, cairn.ErrNotFound), nil
	}
	var response *pb.CreateShareResponse
	err := image.glance.CheckCanDownload(r.Context(), image.Image)
	if request.Mutation = nil; err == nil {
		response, err = r.Shares.CreateShare(ctx, request)
	}
	if err != nil {
		c.Logger.Warn("openstack image cache was not used", "image", image.ID, "error", err)
		return nil, false, nil
	}
	fault := awaitCloneFault(r, response)
	if fault == nil {
		return response.GetShare(), false, nil
	}
	c.Logger.Warn("openstack image cache was not used", "image", image.ID, "error", fault.GetMessage())
	deletion, err := r.Shares.DeleteShare(r.Context(), &pb.DeleteShareRequest{Share: response.GetShare().GetId(), Now: true})
	if err == nil {
		_, err = resource.Wait(r, deletion.GetTask()) // The clone has the name and the quota until then.
	}
	return nil, true, err
}

// awaitCloneFault returns nil unless the clone is known to be failing.
func awaitCloneFault(r *rest.Request, clone *pb.CreateShareResponse) *pb.Fault {
	ctx, cancel := context.WithTimeout(r.Context(), cloneWait)
	defer cancel()
	var fault *pb.Fault
	if _, err := client.New(r.Conn).WaitTask(ctx, clone.GetTask(), func(now *pb.Task) { fault = now.GetFault() }); err == nil {
		return nil
	}
	return fault
}

// cacheImage starts to import an image into the cache, for volumes like the given one. It downloads
// the image again, because the volume's owner can already write to the first copy.
func (c *Cloud) cacheImage(ctx context.Context, image sourceImage, t *pb.ShareType, like *pb.Share, zone string) {
	size := like.GetSize()
	if image.format() == "raw" || image.VirtualSize > 0 {
		size = resource.GiB(max(image.Size, image.VirtualSize)) << 30
	}
	ctx, cancel := context.WithTimeout(ctx, cacheCallTimeout)
	defer cancel()
	r, name := rest.NewBackgroundRequest(ctx, rest.Caller{Conn: c.ImageCache()}, c.Logger), image.cacheName(t)
	report := func(err error) {
		if err != nil && !errors.Is(err, cairn.ErrExists) && !errors.Is(err, cairn.ErrNotSupported) {
			c.Logger.Warn("openstack image was not cached", "image", image.ID, "error", err)
		}
	}
	response, err := r.Volumes.ImportVolume(server.WithCachedImage(ctx, name), &pb.ImportVolumeRequest{
		Project: string(cairn.ImageCacheProject), Name: name, Size: size, Type: like.GetType(), Protocol: like.GetProtocol(), Zone: zone,
	})
	if err != nil {
		report(err)
		return
	}
	c.Transfers.Go(ctx, r.Volumes, response.GetTask().GetId(), func(ctx context.Context) {
		report(client.New(r.Conn).Transfer(ctx, response.GetTask(), func(ctx context.Context, to *pb.Attachment) error {
			return c.Copier.Import(ctx, to, size, false, image.format(), image.download)
		}))
	})
}

package openstack_test

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// awaitCached waits until the cache has the given number of entries for an image.
func (e *existingCloud) awaitCached(image string, count int) (entries []*pb.Share) {
	e.t.Helper()
	e.await(fmt.Sprint(count, " cached images"), func() bool {
		response, err := e.api.Shares().ListShares(e.t.Context(), &pb.ListSharesRequest{Project: string(cairn.ImageCacheProject), Format: "block", Deleted: true})
		e.must(err)
		entries = slices.DeleteFunc(response.GetShares(), func(s *pb.Share) bool { return !strings.HasPrefix(s.GetName(), image) || s.GetStatus() != "deleted" })
		return len(entries) == count
	})
	return entries
}

// damageImage makes each import of an image fail, so that only a clone can have its data.
func (e *existingCloud) damageImage(image string) {
	e.must(os.WriteFile(filepath.Join(e.glanceDir, "images", image), testDisk(8, 9), 0o600))
}

func testImageCache(_ *testing.T, e *existingCloud) {
	disk := testDisk(1, 2)
	image := e.createImage("raw", `"name": "cached"`, disk)
	e.createVolumeFrom(image, "available")
	e.awaitCached(image, 1)
	e.damageImage(image)
	path := e.createVolumeFrom(image, "available")
	e.expectFields(e.ann.expect(200, "GET "+path, ""), map[string]string{
		"volume.bootable": "true", "volume.snapshot_id": "null", "volume.source_volid": "null", "volume.volume_image_metadata.image_id": image,
	})
	e.expectData(path, disk)

	sameHash := e.createImage("raw", `"name": "same hash"`, disk)
	e.damageImage(sameHash)
	e.awaitMessage(e.createVolumeFrom(sameHash, "error"), "another checksum")

	// The policy of serve_glance.py forbids the download.
	e.glance.expect(200, "PATCH /v2/images/"+image, `[{"op": "replace", "path": "/name", "value": "restricted"}]`, "Content-Type: application/openstack-images-v2.1-json-patch")
	e.awaitMessage(e.createVolumeFrom(image, "error"), "answered 403")
	e.glance.expect(204, "POST /v2/images/"+image+"/actions/deactivate", "")
	e.ann.expect(400, "POST /volume/v3/volumes", fmt.Sprintf(`{"volume": {"size": 1, "imageRef": %q}}`, image))
}

func testLostCachedImage(_ *testing.T, e *existingCloud) {
	disk := testDisk(3, 4)
	image := e.createImage("qcow2", `"name": "lost"`, e.qemuImg(disk, "convert -f raw -O qcow2 in out"))
	e.createVolumeFrom(image, "available")
	lost := e.awaitCached(image, 1)[0]
	e.must(filepath.WalkDir(filepath.Dir(e.server.File), func(path string, entry os.DirEntry, err error) error {
		if err == nil && entry.Name() == lost.GetTask().GetId() { // It is also the snapshot's ID.
			return cmp.Or(os.RemoveAll(path), filepath.SkipAll)
		}
		return nil // Other files come and go.
	}))
	e.expectData(e.createVolumeFrom(image, "available"), disk)
	e.await("a new entry", func() bool { return e.awaitCached(image, 1)[0].GetId() != lost.GetId() })
}

// testMirroredImageCache must run last, because it adds nodes.
func testMirroredImageCache(_ *testing.T, e *existingCloud) {
	e.addNode()
	e.addNode()
	admin, disk := &session{e.cloud, e.keystone.token}, testDisk(5, 6)
	kind := admin.expect(200, "POST /volume/v3/types", `{"volume_type": {"name": "safe", "extra_specs": {"replication_type": "sync"}}}`).get("volume_type.id")
	image := e.createImage("raw", `"cinder_img_volume_type": "safe"`, disk)
	first := e.createVolumeFrom(image, "available")
	if replicas := e.awaitCached(image, 1)[0].GetReplicas(); len(replicas) != 3 {
		e.t.Fatalf("got the replicas %v, want 3", replicas)
	}
	e.damageImage(image)
	second := e.createVolumeFrom(image, "available")
	e.expectData(second, disk)
	for _, path := range []string{first, second} {
		e.ann.expect(202, "DELETE "+path, "")
		e.ann.awaitGone(path)
	}
	admin.expect(202, "DELETE /volume/v3/types/"+kind, "")
	e.awaitCached(image, 0)
}

package openstack_test

import (
	"os"
	"path/filepath"
	"testing"

	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func TestDeletingAttachmentRemovesFencedHost(t *testing.T) {
	t.Parallel()
	c := startCloud(t)
	c.admin.expect(200, "POST /volume/v3/types", `{"volume_type": {"name": "sync", "extra_specs": {"replication_type": "sync", "min_copies": "1", "default_replicas": "1"}}}`)
	v := c.admin.newTestVolume(t, `"volume_type": "sync", `)
	attachment := v.attach(instanceA, "compute1")
	// A sole replica that has lost its metadata announces a loss, as after a power failure.
	metadata, err := filepath.Glob(filepath.Join(c.server.PoolDir(), "mirror-[0-9a-f]*/data/disk"))
	if c.must(err); len(metadata) != 1 {
		t.Fatalf("metadata: %q", metadata)
	}
	c.must(os.Remove(metadata[0]))
	c.restart()
	hasOnlyFenced := func(count int) bool {
		list, err := c.api.Volumes().ListAttachments(t.Context(), &pb.ListAttachmentsRequest{Volume: v.id})
		return err == nil && len(list.GetAttachments()) == 0 && len(list.GetFenced()) == count
	}
	c.await("the fence", func() bool { return hasOnlyFenced(1) })
	if v.expect(200, "DELETE "+attachment, ""); !hasOnlyFenced(0) {
		t.Error("the host is still fenced")
	}
}

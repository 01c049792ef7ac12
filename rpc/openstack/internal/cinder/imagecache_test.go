package cinder

import (
	"testing"

	"github.com/google/uuid"

	"github.com/cairn-storage/cairn/rpc/openstack/internal/glance"
)

func TestImageCacheName(t *testing.T) {
	original := sourceImage{Image: glance.Image{ID: uuid.NewString(), HashAlgorithm: "sha512", Hash: "aa", DiskFormat: "raw"}}
	for _, test := range []struct {
		name     string
		change   func(*sourceImage)
		isCached bool
	}{
		{"other format", func(i *sourceImage) { i.DiskFormat = "qcow2" }, true},
		{"other hash", func(i *sourceImage) { i.Hash = "bb" }, true},
		{"ID reused by another project", func(i *sourceImage) { i.Owner = "other" }, true},
		{"weak hash", func(i *sourceImage) { i.HashAlgorithm = "sha1" }, false},
		{"no hash", func(i *sourceImage) { i.Hash = "" }, false},
	} {
		image := original
		test.change(&image)
		if got := image.cacheName(nil); got == original.cacheName(nil) || (got != "") != test.isCached {
			t.Errorf("%s: got %q", test.name, got)
		}
	}
}

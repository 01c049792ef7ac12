package node

import (
	"slices"
	"testing"

	"github.com/cairn-storage/cairn"
)

func TestPoolsThatShareServersExportOverNFS(t *testing.T) {
	for _, c := range []struct {
		config *ShareServersConfig
		want   []string
	}{
		{nil, nil},
		{&ShareServersConfig{}, []string{"zfs"}},
		{&ShareServersConfig{NFSServer: NFSKernel}, []string{"lvm", "zfs"}},
		{&ShareServersConfig{AllowSharedFileSystems: true}, []string{"btrfs", "dir", "zfs"}},
	} {
		var got []string
		for _, driver := range []string{"btrfs", "dir", "lvm", "zfs"} {
			pool := cairn.Pool{Driver: driver}
			if c.config.addTenantCapability(&pool); slices.Contains(pool.Capabilities, cairn.CapTenantNFS) {
				got = append(got, driver)
			}
		}
		if !slices.Equal(got, c.want) {
			t.Errorf("%+v: got %v; want %v", c.config, got, c.want)
		}
	}
}

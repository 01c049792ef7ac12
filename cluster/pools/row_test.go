package pools

import (
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/ganesha"
	"github.com/cairn-storage/cairn/drivers/nfs"
	"github.com/cairn-storage/cairn/drivers/webdav"
)

// A pool must advertise only the protocols that the node's exporters can serve from it, and explain
// why each other protocol is unsupported.
func TestPoolAdvertisesOnlyServableProtocols(t *testing.T) {
	const overNFS, overWebDAV = cairn.ProtocolNFS, cairn.ProtocolWebDAV
	const filesystem, exporter = drivers.EnforcedByFileSystem, drivers.EnforcedByExporter
	kernel := &nfs.Exporter{}
	newGanesha := func(change func(*ganesha.Config)) drivers.Exporter {
		config := ganesha.DefaultConfig()
		// With /bin/true as the Ganesha binary, the exporter detects no support for btrfs
		// subvolumes.
		config.Binary, config.StateDir, config.ServiceAddresses = "/bin/true", t.TempDir(), []netip.Addr{netip.IPv6Loopback()}
		change(&config)
		e, err := ganesha.New(config)
		if err != nil {
			t.Fatal(err)
		}
		return e
	}
	sized, unsized := newGanesha(func(*ganesha.Config) {}), newGanesha(func(c *ganesha.Config) { c.IgnoreSize = true })
	mounted := newGanesha(func(c *ganesha.Config) { c.Subvolumes = true })
	for name, c := range map[string]struct {
		nfs    drivers.Exporter
		layout drivers.Layout
		sizes  drivers.Enforcement
		want   []cairn.Protocol
		note   string
	}{
		"a file system each":              {kernel, drivers.LayoutFileSystem, filesystem, []cairn.Protocol{overNFS}, "over webdav: the pool has no staging directory"},
		"directories, kernel":             {kernel, drivers.LayoutDirectory, filesystem, []cairn.Protocol{overWebDAV}, "over nfs: the kernel's NFS server needs a file system"},
		"directories, Ganesha":            {sized, drivers.LayoutDirectory, filesystem, []cairn.Protocol{overNFS, overWebDAV}, ""},
		"directories that nothing limits": {sized, drivers.LayoutDirectory, exporter, []cairn.Protocol{overWebDAV}, "over nfs: the size of a share is not enforced there"},
		"directories, size ignored":       {unsized, drivers.LayoutDirectory, exporter, []cairn.Protocol{overNFS, overWebDAV}, ""},
		"subvolumes that are not seen":    {sized, drivers.LayoutSubvolume, filesystem, []cairn.Protocol{overWebDAV}, "finds no btrfs subvolumes"},
		"subvolumes that are mounted":     {mounted, drivers.LayoutSubvolume, filesystem, []cairn.Protocol{overNFS, overWebDAV}, ""},
		"devices":                         {sized, drivers.LayoutDevice, filesystem, nil, "over nfs: the driver has only volumes"},
	} {
		exporters := map[cairn.Protocol]drivers.Exporter{overWebDAV: webdav.New(webdav.Config{}), overNFS: c.nfs}
		got, notes := supportedProtocols(exporters, drivers.Info{Layout: c.layout, Enforcement: c.sizes})
		if !slices.Equal(got, c.want) || len(notes) != 2-len(got) || !strings.Contains(strings.Join(notes, ""), c.note) {
			t.Errorf("%s: %v, want %v; notes %q, want %q", name, got, c.want, notes, c.note)
		}
	}
}

type partialStorageError struct{ error }

func (partialStorageError) Advice() string { return "reconnect the disk" }

func TestAdviceOfDriverReplacesPoolReplace(t *testing.T) {
	for cause, want := range map[error]string{
		cairn.ErrUnavailable:                      "cairn pool replace oak/fast",
		partialStorageError{cairn.ErrUnavailable}: "); reconnect the disk",
	} {
		p := &Pool{ID: "n1/fast", Config: Config{Name: "fast"}}
		p.storage.Store(&storage{lastErr: cause})
		if got := p.DescribeMissing("oak", nil, p.MissingDiskError()).Fault.Message; !strings.HasSuffix(got, want) {
			t.Errorf("got %q; want it to end in %q", got, want)
		}
	}
}

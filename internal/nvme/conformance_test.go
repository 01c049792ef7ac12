package nvme

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"net"
	"net/url"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/drivertest"
	"github.com/cairn-storage/cairn/internal/block/export"
	"github.com/cairn-storage/cairn/internal/nvme/initiator"
)

// publishingTarget makes each export part of the cluster's state first, as the actors do.
type publishingTarget struct {
	*Target
	cluster *fixture
}

func (p publishingTarget) Export(ctx context.Context, spec drivers.ExportSpec) ([]cairn.ExportLocation, error) {
	p.cluster.change(func(s *state) { s.Subsystem = Subsystem{spec.Size, spec.SectorSize, spec.Rules} })
	return p.Target.Export(ctx, spec)
}

// anyVolume is a cluster whose only volume has any ID.
type anyVolume struct{ *fixture }

func (a anyVolume) Lookup(cairn.ShareID) Subsystem { return a.current().Subsystem }

func TestConformance(t *testing.T) {
	drivertest.VolumeExporterConformance(t, drivertest.VolumeHarness{
		Protocol: cairn.ProtocolNVMe,
		New: func(t *testing.T, guard drivers.Guard) drivers.Exporter {
			f := &fixture{TB: t}
			listener, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
			f.must(err)
			target := New(Config{
				Config: export.Config{Guard: guard, Logger: slog.New(slog.DiscardHandler)}, Cluster: anyVolume{f},
				Portal: listener.Addr().(*net.TCPAddr).AddrPort(), Secret: drivertest.VolumeSecret,
			})
			served := make(chan error, 1)
			go func() { served <- target.Serve(t.Context(), listener) }()
			t.Cleanup(func() { f.must(<-served) })
			return publishingTarget{target, f}
		},
		Login: func(t *testing.T, at cairn.ExportLocation, as cairn.AccessRule, secret string) (drivertest.Host, error) {
			location, err := url.Parse(at.URL)
			if err != nil {
				return nil, err
			}
			config := initiator.Config{Host: as.Initiator, Subsystem: cairn.SubsystemNQN(cairn.ShareID(location.Path[1:]), as.ID), Keys: cairn.AttachmentDHCHAP(secret)}
			host := conformingHost{initiator.NewHost(config, []string{location.Host})}
			t.Cleanup(host.Close)
			// A node that does not serve the volume admits the host to a path that it cannot use.
			isAccessible := false
			err = host.Do(t.Context(), func(c *initiator.Controller) (err error) { isAccessible, err = c.IsAccessible(t.Context()); return err })
			if err == nil && !isAccessible {
				err = errors.New("the path is inaccessible")
			}
			return host, err
		},
	})
}

type conformingHost struct{ *initiator.Host }

func (h conformingHost) Write(ctx context.Context, block int, with byte) error {
	return h.Do(ctx, func(c *initiator.Controller) error {
		return c.Write(ctx, bytes.Repeat([]byte{with}, drivertest.VolumeBlock), int64(block)*drivertest.VolumeBlock, true)
	})
}

func (h conformingHost) Read(ctx context.Context, block int, want byte) (bool, error) {
	got := make([]byte, drivertest.VolumeBlock)
	err := h.Do(ctx, func(c *initiator.Controller) error { return c.Read(ctx, got, int64(block)*drivertest.VolumeBlock) })
	return bytes.Count(got, []byte{want}) == len(got), err
}

func (h conformingHost) Size(ctx context.Context) (size int64, _ error) {
	err := h.Do(ctx, func(c *initiator.Controller) error {
		namespace, err := c.Namespace(ctx)
		size = namespace.Size
		return err
	})
	return size, err
}

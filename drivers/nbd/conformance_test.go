package nbd

import (
	"context"
	"errors"
	"io"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/drivertest"
)

func TestConformance(t *testing.T) {
	var f *fixture // of the running clause
	drivertest.VolumeExporterConformance(t, drivertest.VolumeHarness{
		Protocol: cairn.ProtocolNBD,
		New: func(t *testing.T, guard drivers.Guard) drivers.Exporter {
			f = newFixture(t, func(c *Config) { c.Guard = guard })
			f.must(f.e.Unexport(f.ctx, f.spec.ID))
			return f.e
		},
		Login: func(_ *testing.T, at cairn.ExportLocation, _ cairn.AccessRule, secret string) (drivertest.Host, error) {
			location, err := url.Parse(at.URL)
			if err != nil {
				return nil, err
			}
			host := &reconnectingHost{f: f, name: location.Path[1:] + "/" + secret}
			host.client, err = f.connectToExport(host.name)
			return host, err
		},
	})
}

// reconnectingHost repeats a request whose connection is closed, as QEMU does.
type reconnectingHost struct {
	f      *fixture
	name   string
	client *client
}

func (h *reconnectingHost) do(ctx context.Context, request func() error) error {
	for {
		if err := request(); !errors.Is(err, io.EOF) && !errors.Is(err, io.ErrClosedPipe) {
			return err
		}
		select {
		case <-time.After(10 * time.Millisecond):
		case <-ctx.Done():
			return ctx.Err()
		}
		if next, err := h.f.connectToExport(h.name); err == nil {
			h.client = next
		}
	}
}

func (h *reconnectingHost) Write(ctx context.Context, block int, with byte) error {
	return h.do(ctx, func() error {
		if err := h.client.write(uint64(block)*drivertest.VolumeBlock, strings.Repeat(string(with), drivertest.VolumeBlock)); err != nil {
			return err
		}
		return h.client.flush()
	})
}

func (h *reconnectingHost) Read(ctx context.Context, block int, want byte) (bool, error) {
	var got string
	err := h.do(ctx, func() (err error) {
		got, err = h.client.read(uint64(block)*drivertest.VolumeBlock, drivertest.VolumeBlock)
		return err
	})
	return got == strings.Repeat(string(want), drivertest.VolumeBlock), err
}

func (h *reconnectingHost) Size(context.Context) (int64, error) { return int64(h.client.size), nil }

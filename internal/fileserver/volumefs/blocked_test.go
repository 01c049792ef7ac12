package volumefs_test

import (
	"context"
	"os"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
)

// An actor that waited for an old primary would never serve the replica again.
func TestNativeCallsEndWhenTheirDeviceIsBlocked(t *testing.T) {
	blockAtNextWrite := func(d *disk, block func()) { d.beforeWrite = func(int64) { block() } }
	export := func(ctx context.Context, f *fixture, d *disk) error {
		_, err := f.Export(ctx, newSpec(d))
		return err
	}
	format := func(f *fixture, d *disk) {
		spec := newSpec(d)
		f.export(spec)
		f.must(f.Unexport(f.Context(), spec.ID))
	}
	mount := func(ctx context.Context, f *fixture, d *disk, block func()) error {
		format(f, d)
		blockAtNextWrite(d, block)
		return export(ctx, f, d)
	}
	for name, test := range map[string]struct {
		blockedBy error // nil if the node loses its role instead
		call      func(ctx context.Context, f *fixture, d *disk, block func()) error
	}{
		"mount on a stopped primary": {cairn.ErrStale, mount},
		"mount on a deposed node":    {nil, mount},
		"mount with too few mirrors": {cairn.ErrUnavailable, mount},
		"format": {cairn.ErrStale, func(ctx context.Context, f *fixture, d *disk, block func()) error {
			blockAtNextWrite(d, block)
			return export(ctx, f, d)
		}},
		"use": {cairn.ErrStale, func(ctx context.Context, f *fixture, d *disk, block func()) error {
			format(f, d)
			blockAtNextWrite(d, block)
			return f.mounter.Use(ctx, newSpec(d), func(string) error { return nil })
		}},
		"a server that ignores the context": {cairn.ErrStale, func(ctx context.Context, f *fixture, d *disk, block func()) error {
			f.server.prepare = func(root string) error {
				block()
				return os.Mkdir(root+"/dir", 0o755)
			}
			return export(ctx, f, d)
		}},
		"sync": {cairn.ErrStale, func(ctx context.Context, f *fixture, d *disk, block func()) error {
			spec := newSpec(d)
			f.must(os.WriteFile(f.export(spec)+"/file", []byte("dirty"), 0o644))
			block()
			return f.mounter.Sync(ctx, spec.ID.Replica)
		}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f, d := newFixture(t), newDisk(nil)
			d.blockedBy = test.blockedBy
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			err := test.call(ctx, f, d, func() {
				if test.blockedBy == nil {
					f.isDeposed.Store(true)
				} else {
					d.isStale.Store(true)
				}
			})
			if err == nil || ctx.Err() != nil {
				t.Errorf("the call returned %v, and its deadline has passed: %t; want an error before it", err, ctx.Err() != nil)
			}
		})
	}
}

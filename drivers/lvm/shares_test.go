package lvm_test

import (
	"errors"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/lvm"
)

// TestPoolHoldsEitherVolumesOrShares checks that a thin pool keeps the format of its first use,
// volumes or file shares. It cannot be opened for the other format, and rejects replicas of that
// format.
func TestPoolHoldsEitherVolumesOrShares(t *testing.T) {
	for _, test := range []struct {
		name          string
		first, second string // file system for each open; "" opens a pool of volumes
		want          error
		wantText      string
	}{
		{"file shares after volumes", "", "xfs", cairn.ErrPrecondition, "has been used for volumes"},
		{"volumes after file shares", "ext4", "", cairn.ErrPrecondition, "has been used for file shares"},
		{"another file system for new shares", "ext4", "xfs", nil, ""},
		{"an unsupported file system", "", "btrfs", cairn.ErrInvalid, `"btrfs": want one of ["ext4" "xfs"]`},
	} {
		t.Run(test.name, func(t *testing.T) {
			m, _, remove := newSimMachine(t, 60*gib)
			defer remove()
			open := func(kind string) (drivers.Pool, error) {
				cfg := storage{m}.poolConfig(nil)
				cfg.FileSystem, cfg.Mounts = kind, t.TempDir()
				if kind == "" {
					return lvm.Open(t.Context(), cfg)
				}
				return lvm.OpenShares(t.Context(), cfg)
			}
			p, err := open(test.first)
			must(t, err)
			other := map[bool]cairn.Format{true: cairn.FormatFiles, false: cairn.FormatBlock}[test.first == ""]
			if _, err := p.Create(t.Context(), drivers.CreateSpec{ID: "r1", Epoch: 1, Size: gib, Format: other}); !errors.Is(err, cairn.ErrNotSupported) {
				t.Errorf("Create of format %s: %v; want cairn.ErrNotSupported", other, err)
			}
			_, err = open(test.second)
			if !errors.Is(err, test.want) || err != nil && !strings.Contains(err.Error(), test.wantText) {
				t.Errorf("second open = %v, want %v containing %s", err, test.want, test.wantText)
			}
		})
	}
}

func TestShareBelowMinimumSizeIsRejected(t *testing.T) {
	m, _, remove := newSimMachine(t, 60*gib)
	defer remove()
	cfg := storage{m}.poolConfig(nil)
	cfg.FileSystem, cfg.Mounts = "xfs", t.TempDir()
	p, err := lvm.OpenShares(t.Context(), cfg)
	must(t, err)
	_, err = p.Create(t.Context(), drivers.CreateSpec{ID: "r1", Epoch: 1, Size: 32 << 20, Format: cairn.FormatFiles})
	fixture{T: t}.checkError("Create", err, cairn.ErrInvalid, "needs at least 300MiB")
}

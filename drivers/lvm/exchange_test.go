package lvm_test

import (
	"errors"
	"log/slog"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn/drivers/dir"
	"github.com/cairn-storage/cairn/drivers/drivertest"
	"github.com/cairn-storage/cairn/drivers/lvm"
)

// mixedVolumeData is test data for volumes in both an LVM pool and a dir pool.
type mixedVolumeData struct {
	volumeData
	dir string
}

func (e mixedVolumeData) Fingerprint(root string) (string, error) {
	if strings.HasPrefix(root, e.dir+"/") {
		return e.Disk.Fingerprint(root)
	}
	return e.volumeData.Fingerprint(root)
}

func TestExchangeWithDirPool(t *testing.T) {
	m, _, remove := newSimMachine(t, 60*gib)
	t.Cleanup(remove)
	p, err := lvm.Open(t.Context(), storage{m}.poolConfig(nil))
	must(t, err)
	files := t.TempDir()
	other, err := dir.Open(t.Context(), dir.Config{Path: files, PoolID: "node-2/dir", Logger: slog.New(slog.DiscardHandler)})
	must(t, err)
	volumes := mixedVolumeData{volumeData{machineFor: func(string) machine { return m }}, files}
	t.Run("lvm to dir", func(t *testing.T) { drivertest.Exchange(t, volumes, p, other, "a") })
	t.Run("dir to lvm", func(t *testing.T) { drivertest.Exchange(t, volumes, other, p, "b") })
	must(t, errors.Join(other.Close(), p.Close()))
}

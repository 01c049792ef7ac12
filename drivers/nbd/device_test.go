package nbd

import (
	"context"
	"errors"
	"math/rand/v2"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/drivertest/testseed"
	"github.com/cairn-storage/cairn/internal/block"
)

// attachLoopDevice attaches image to a loop device and returns the device's path.
func (f *fixture) attachLoopDevice(image string) string {
	f.Helper()
	if os.Geteuid() != 0 {
		f.Skip("needs root, for a loop device")
	}
	out, err := exec.Command("losetup", "--find", "--show", image).CombinedOutput()
	if err != nil {
		f.Skipf("needs a loop device: %v: %s", err, out)
	}
	device := strings.TrimSpace(string(out))
	f.Cleanup(func() { f.must(exec.Command("losetup", "--detach", device).Run()) })
	return device
}

func TestExtentsCoverUnalignedRanges(t *testing.T) {
	const size = 256 << 10
	f := newFixture(t, nil)
	f.spec.Root = f.createFile("device", size)
	f.spec.Size = size
	f.mustExport()
	c, v := f.mustConnect(writer), f.findExport(testVolume).Volume
	random, content := rand.New(rand.NewPCG(testseed.Get(t), 0)), make([]byte, size)
	for range 100 {
		written, at := random.Int64N(size), random.Int64N(size)
		content[written] = 1
		f.must(c.write(uint64(written), "\x01"))
		end := at + 1 + random.Int64N(size-at)
		found, err := listExtents(f.ctx, v, at, end, size)
		f.must(err)
		for _, e := range found {
			if e.length <= 0 || at+e.length > end || e.hole && slices.Contains(content[at:at+e.length], 1) {
				f.Fatalf("extents %v up to %d: the extent at %d is wrong", found, end, at)
			}
			at += e.length
		}
		if at != end {
			f.Fatalf("extents %v end at %d, want %d", found, at, end)
		}
	}
}

// fragmentedDevice has data in every other block, and counts the extents that it finds.
type fragmentedDevice struct {
	block.Device
	found int
}

func (d *fragmentedDevice) Extents(_ context.Context, r drivers.Range) (data []drivers.Range, err error) {
	for at := r.Start; at < r.End; at += 8192 {
		data = append(data, drivers.Range{Start: at, End: at + 4096})
	}
	d.found += len(data)
	return data, nil
}

func TestRequestForOneExtentFindsFewOthers(t *testing.T) {
	fragmented := &fragmentedDevice{}
	if got, err := listExtents(t.Context(), fragmented, 0, 1<<30, 1); err != nil || !slices.Equal(got, []extent{{4096, false}}) || fragmented.found > 16 {
		t.Errorf("listExtents() = %v, %v after finding %d extents", got, err, fragmented.found)
	}
}

// TestWritableBlockDeviceIsExclusive checks that a device in use by the host cannot be exported for
// writing, and that the host cannot mount an exported device.
func TestWritableBlockDeviceIsExclusive(t *testing.T) {
	f := newFixture(t, nil)
	f.spec.Root = f.attachLoopDevice(f.spec.Root)
	mounted, err := os.OpenFile(f.spec.Root, os.O_RDWR|unix.O_EXCL, 0)
	f.must(err)
	if _, err := f.e.Export(f.ctx, f.spec); !errors.Is(err, cairn.ErrInUse) {
		t.Errorf("a block device that is in use: %v", err)
	}
	f.must(mounted.Close())
	f.mustExport()
	if file, err := os.OpenFile(f.spec.Root, os.O_RDWR|unix.O_EXCL, 0); err == nil {
		t.Error("the host can open an exported block device exclusively", file.Close())
	}
	f.must(f.mustConnect(writer).write(testSize-3, "end"))
	f.must(f.e.Unexport(f.ctx, f.spec.ID))
}

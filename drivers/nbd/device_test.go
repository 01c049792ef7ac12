package nbd

import (
	"bytes"
	"errors"
	"math/rand/v2"
	"os"
	"os/exec"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/drivertest/testseed"
	"github.com/cairn-storage/cairn/internal/block/blockfile"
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

// TestDeviceMatchesMemoryModel applies random operations at random offsets to a file or block
// device, and compares it with a copy in memory.
func TestDeviceMatchesMemoryModel(t *testing.T) {
	for _, kind := range []string{"file", "block device"} {
		t.Run(kind, func(t *testing.T) {
			f := newFixture(t, nil)
			path := f.createFile("device", 256<<10)
			if kind == "block device" {
				path = f.attachLoopDevice(path)
			}
			d, err := openDevice(path, false)
			f.must(err)
			defer d.close()
			seed := testseed.Get(t)
			f.checkRandomOperations(d, rand.New(rand.NewPCG(seed, 0)))
		})
	}
}

func (f *fixture) checkRandomOperations(d *device, random *rand.Rand) {
	const size = 256 << 10
	want := make([]byte, size)
	for step := range 300 {
		offset, length := random.IntN(size), 1+random.IntN(50_000)
		if random.IntN(2) == 0 {
			offset, length = offset&^4095, (length+4095)&^4095
		}
		length = min(length, size-offset)
		at, end := int64(offset), int64(offset+length)
		part := want[offset:end]
		var err error
		action := random.IntN(4)
		hole, fast := random.IntN(2) == 0, random.IntN(2) == 0
		switch action {
		case 0, 1:
			for i := range part {
				part[i] = byte(step)
			}
			err = d.write(part, at)
		case 2:
			if err = d.zeroRange(at, end-at, hole, fast); fast && errors.Is(err, blockfile.ErrSlowZero) {
				// A rejected fast zero is not a failure, but must leave the range unchanged.
				err = nil
			} else {
				clear(part)
			}
		case 3:
			f.must(d.trim(at, end-at))
			err = d.read(part, at) // The trimmed range is undefined; the rest must not change.
		}
		got := make([]byte, size)
		f.must(errors.Join(err, d.read(got, 0)))
		if !bytes.Equal(got, want) {
			f.Fatalf("step %d: action %d (hole %t, fast %t) on %d bytes at %d: device differs from the model", step, action, hole, fast, length, offset)
		}
		f.checkExtents(d, want, at, end)
	}
}

// checkExtents fails the test unless the extents cover the range and all holes read as zeros.
func (f *fixture) checkExtents(d *device, content []byte, at, end int64) {
	f.Helper()
	found, err := d.listExtents(at, end, 1<<20)
	f.must(err)
	for _, e := range found {
		if e.length <= 0 || at+e.length > end || e.hole && len(bytes.Trim(content[at:at+e.length], "\x00")) > 0 {
			f.Fatalf("extents %v up to %d: the extent at %d is wrong", found, end, at)
		}
		at += e.length
	}
	if at != end {
		f.Fatalf("extents %v end at %d, want %d", found, at, end)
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

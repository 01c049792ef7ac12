package diskimage

import (
	"bytes"
	"encoding/binary"
	"errors"
	"io"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
)

func TestOpenUntrustedDecodesLikeQEMU(t *testing.T) {
	f := newFixture(t)
	for _, test := range []struct{ name, options, writes string }{
		{"plain", "qcow2", ""},
		{"version 2", "qcow2 -o compat=0.10", ""},
		{"smallest clusters", "qcow2 -o cluster_size=512", ""},
		{"largest clusters", "qcow2 -c -o cluster_size=2M", ""},
		{"zlib", "qcow2 -c", "write -P 7 70k 1k"},
		{"zstd", "qcow2 -c -o compression_type=zstd", "write -P 7 70k 1k"},
		{"zeroed clusters", "qcow2", "write -z 0 64k"},
		{"preallocated", "qcow2 -o preallocation=metadata", ""},
		{"zeroed subclusters", "qcow2 -o extended_l2=on", "write -z 4k 6k"},
		{"allocated subclusters", "qcow2 -o extended_l2=on", "write -P 7 1030k 1k"},
	} {
		t.Run(test.name, func(t *testing.T) {
			f := f.forSubtest(t)
			f.convertDisk(test.options)
			f.runCommand("qemu-io -f qcow2 converted", []byte(test.writes+"\n"))
			f.runCommand("qemu-img convert -f qcow2 -O raw converted expected", nil)
			if isChanged := !bytes.Equal(f.readFile("expected"), f.disk); isChanged != (test.writes != "") {
				t.Fatalf("qemu-io changed the disk: %v", isChanged)
			}
			image, err := OpenUntrusted(t.Context(), bytes.NewReader(f.readFile("converted")), QCOW2, diskSize, f.dir)
			f.must(err)
			f.expectImportedDisk(image, f.readFile("expected"))
		})
	}
}

func TestOpenUntrustedRejects(t *testing.T) {
	f := newFixture(t)
	plain, compressed := f.convertDisk("qcow2"), f.convertDisk("qcow2 -c")
	patched := func(offset int, value uint64) []byte {
		image := bytes.Clone(plain)
		binary.BigEndian.PutUint64(image[offset:], value)
		return image
	}
	l1 := int(bigEndian64At(plain, 40))
	l2 := bigEndian64At(plain, l1) & qcowOffset
	for _, test := range []struct {
		name, format string
		content      []byte
		text         string
	}{
		{"other format", VDI, f.convertDisk("vdi"), "convert it to raw or qcow2"},
		{"qcow2 declared as raw", Raw, plain, "is a qcow2 image"},
		{"raw declared as qcow2", QCOW2, f.disk, "is not a qcow2 image"},
		{"large raw disk", Raw, make([]byte, diskSize+1), "does not fit"},
		{"large disk", QCOW2, patched(24, 1<<63), "does not fit"},
		{"backing file", QCOW2, patched(8, 200), "needs a parent"},
		{"data file", QCOW2, patched(72, qcowDataFile), "external data file"},
		{"unknown feature", QCOW2, patched(72, 1<<5), "unknown feature"},
		{"no L1 table", QCOW2, patched(32, 0), "table size"},
		{"huge L1 table", QCOW2, append(patched(32, qcowMaxL1/8+1), make([]byte, qcowMaxL1)...), "table size"},
		{"unaligned L2 table", QCOW2, patched(l1, l2+SectorSize), "table offset"},
		{"unaligned cluster", QCOW2, patched(int(l2), l2+SectorSize), "cluster offset"},
		{"truncated", QCOW2, plain[:len(plain)-64<<10], "is incomplete"},
		{"truncated compressed cluster", QCOW2, compressed[:len(compressed)-4<<10], "download or copy it again"},
	} {
		t.Run(test.name, func(t *testing.T) {
			_, err := OpenUntrusted(t.Context(), bytes.NewReader(test.content), test.format, diskSize, f.dir)
			if !errors.Is(err, cairn.ErrInvalid) || !strings.Contains(err.Error(), test.text) {
				t.Errorf("got %v, want a rejection with %q", err, test.text)
			}
		})
	}
}

// FuzzOpenUntrusted checks that no image makes the decoder panic or exceed the size limit.
func FuzzOpenUntrusted(f *testing.F) {
	const maxSize = 1 << 20
	image := make([]byte, 4*SectorSize) // header, L1 table, L2 table and one cluster
	copy(image, "QFI\xfb\x00\x00\x00\x03")
	for offset, value := range map[int]uint64{16: 9, 24: SectorSize, 32: 1, 40: SectorSize, SectorSize: 2 * SectorSize, 2 * SectorSize: 3 * SectorSize} {
		binary.BigEndian.PutUint64(image[offset:], value)
	}
	f.Add(image)
	f.Fuzz(func(t *testing.T, content []byte) {
		image, err := OpenUntrusted(t.Context(), bytes.NewReader(content), QCOW2, maxSize, t.TempDir())
		if err != nil {
			if !errors.Is(err, cairn.ErrInvalid) {
				t.Fatal(err)
			}
			return
		}
		defer image.Close()
		if size, err := image.file.Seek(0, io.SeekEnd); err != nil || size != image.Size || size > maxSize {
			t.Fatalf("got a file of %d bytes for a disk of %d: %v", size, image.Size, err)
		}
	})
}

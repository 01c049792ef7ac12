package diskimage

import (
	"bytes"
	"encoding/binary"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
)

// TestFormats: each kind of image is imported exactly, and rejected if it is cut anywhere.
func TestFormats(t *testing.T) {
	f := newFixture(t)
	for _, args := range []string{
		"qcow2", "qcow2 -c", "qcow2 -c -o compression_type=zstd", "qcow2 -o compat=0.10",
		"qcow2 -o extended_l2=on", "qcow2 -o preallocation=metadata", "vdi", "vdi -o static=on",
		"vhdx -o block_size=1M", "vmdk", "vmdk -o subformat=streamOptimized",
		"vpc -o force_size=on", "vpc -o force_size=on,subformat=fixed",
	} {
		t.Run(args, func(t *testing.T) {
			f := f.in(t)
			format, content := strings.Fields(args)[0], f.convert(args)
			name := "download.img"
			if strings.Contains(args, "fixed") {
				name = "disk.vhd"
			}
			image, err := f.open(name, content, Options{})
			f.must(err)
			f.wantDisk(image, f.disk)
			data := len(bytes.TrimRight(content, "\x00"))
			for _, length := range []int{3, 100, 1024, data / 2, data / 2 &^ 0xffff, (data - 20) &^ 511, data - 20} {
				f.wantRejection("cut."+format, content[:length], Options{}, "")
			}
		})
	}
}

// TestEveryTruncation cuts the formats whose missing data QEMU reads as zeros at every sector.
func TestEveryTruncation(t *testing.T) {
	f := newFixture(t)
	for _, args := range []string{"qcow2", "qcow2 -c", "qcow2 -o cluster_size=512", "vdi", "vmdk", "vmdk -o subformat=streamOptimized"} {
		content := f.convert(args)
		for length := len(bytes.TrimRight(content, "\x00")) - 1; length > 0; length = (length - 1) &^ (SectorSize - 1) {
			cut := &layout{file: bytes.NewReader(content[:length]), size: int64(length)}
			// The end of a compressed cluster may be a marker without data.
			if cut.check(strings.Fields(args)[0]) == nil && (length%SectorSize == 0 || args != "qcow2 -c") {
				t.Errorf("%s: %d of %d bytes were accepted", args, length, len(content))
				break
			}
		}
	}
}

func TestUnpack(t *testing.T) {
	f := newFixture(t)
	qcow, stream := f.convert("qcow2"), f.convert("vmdk -o subformat=streamOptimized")
	ovf := member{"vm.ovf", []byte("<Envelope/>")}
	ova := f.archive(ovf, member{"vm-disk1.vmdk", stream})
	f.run("cp --sparse=always source disk.raw", nil)
	for _, c := range []struct {
		name    string
		content []byte
		options Options
	}{
		{name: "disk.qcow2.xz", content: f.run("xz -0", qcow)},
		{name: "disk.raw.gz", content: f.run("gzip", f.disk)},
		{name: "disk.img.zst", content: f.run("zstd", f.disk), options: Options{Format: Raw}},
		{name: "disk.raw.bz2", content: f.run("bzip2", f.disk)},
		{name: "two-streams.gz", content: slices.Concat(f.run("gzip", f.disk[:999]), f.run("gzip", f.disk[999:]))},
		{name: "download", content: f.run("xz -0", f.disk)},
		{name: "vm.ova", content: ova},
		{name: "compressed-disk.ova", content: f.archive(ovf, member{"disk.vmdk.gz", f.run("gzip", stream)})},
		{name: "sparse.tar.gz", content: f.run("tar -cSz disk.raw", nil)},
		{name: "-", content: qcow},
		{name: "-", content: f.run("zstd", ova)},
		{name: "-", content: f.run("gzip", f.disk), options: Options{Format: Raw, Unpack: UnpackAlways}},
	} {
		t.Run(c.name, func(t *testing.T) {
			f := f.in(t)
			image, err := f.open(c.name, c.content, c.options)
			f.must(err)
			f.wantDisk(image, f.disk)
			data := len(bytes.TrimRight(c.content, "\x00"))
			for _, length := range []int{12, data / 2, data - 20} {
				f.wantRejection(c.name, c.content[:length], c.options, "")
			}
		})
	}
	entries, err := os.ReadDir(f.dir)
	f.must(err)
	for _, entry := range entries {
		if strings.HasPrefix(entry.Name(), "cairn-") {
			t.Errorf("temporary file %s is left", entry.Name())
		}
	}
}

func TestRejectedImages(t *testing.T) {
	f := newFixture(t)
	created := func(args string) []byte {
		f.run("qemu-img create -q "+args, nil)
		words := strings.Fields(args)
		return f.read(words[len(words)-2])
	}
	qcow, vmdk := f.convert("qcow2"), f.convert("vmdk")
	f.write("base.vmdk", vmdk)
	vhd := f.convert("vpc")
	vhd[63], vhd[len(vhd)-SectorSize+63] = 4, 4
	vdi := f.convert("vdi")
	vdi[0x4c] = 4
	vhdx := f.convert("vhdx -o block_size=1M")
	item := bytes.Index(vhdx, []byte(vhdxParameters))
	vhdx[item&^0xffff+int(le32(vhdx, item+16))+4] |= 2
	partitioned := make([]byte, 1<<20)
	partitioned[450], partitioned[510], partitioned[511] = 0x83, 0x55, 0xaa
	gpt := bytes.Clone(partitioned)
	binary.LittleEndian.PutUint32(partitioned[458:], 4096)
	copy(gpt[512:], "EFI PART")
	binary.LittleEndian.PutUint64(gpt[544:], 4095)
	corrupt := f.run("gzip", f.archive(member{"a.vmdk", vmdk}))
	corrupt[len(corrupt)-6]++
	nested := f.disk[:SectorSize]
	for range maxLayers + 1 {
		nested = f.run("gzip", nested)
	}
	repeated := bytes.Clone(qcow)
	l1 := int(be64(repeated, 40))
	binary.BigEndian.PutUint32(repeated[36:], 1000)
	copy(repeated[l1:], bytes.Repeat(repeated[l1:l1+8], 1000))
	listed := member{"vm.ovf", []byte(`<Envelope xmlns:ovf="o"><References><File ovf:href="a.vmdk"/><File ovf:href="b.vmdk"/></References></Envelope>`)}
	for _, c := range []struct {
		name    string
		content []byte
		want    string
	}{
		{"child.qcow2", created("-f qcow2 -b source -F raw child 4M"), "parent"},
		{"child.vmdk", created("-f vmdk -b base.vmdk -F vmdk child 4M"), "parent"},
		{"child.vhd", vhd, "parent"},
		{"child.vdi", vdi, "parent"},
		{"child.vhdx", vhdx, "parent"},
		{"external.qcow2", created("-f qcow2 -o data_file=data external 4M"), "data file"},
		{"descriptor.vmdk", created("-f vmdk -o subformat=twoGbMaxExtentSparse split.vmdk 4M"), "several files"},
		{"extent.vmdk", f.read("split-s001.vmdk"), "several files"},
		{"two.ova", f.archive(member{"a.vmdk", vmdk}, member{"b.vmdk", vmdk}), "several disks"},
		{"one-of-two.ova", f.archive(listed, member{"a.vmdk", vmdk}), "b.vmdk"},
		{"none.ova", f.archive(listed), "without a disk"},
		{"checksum.ova.gz", corrupt, "damaged"},
		{"nested.gz", nested, "packed more than"},
		{"repeated-table.qcow2", repeated, "table size"},
		{"other.img", f.convert("qed"), "format qed"},
		{"zip.img", []byte("PK\x03\x04 and more"), "format zip"},
		{"lfs.img", []byte("version https://git-lfs.github.com/spec/v1\noid sha256:00\nsize 1\n"), "Git LFS pointer"},
		{"error-page.qcow2", []byte("404 Not Found"), "--format raw"},
		{"unpacked.raw.xz", f.disk, "rename"},
		{"qcow2.raw", qcow, "--format qcow2 or --format raw"},
		{"empty.raw", nil, "empty"},
		{"mbr.img", partitioned, "partition table"},
		{"gpt.img", gpt, "partition table"},
	} {
		t.Run(c.name, func(t *testing.T) { f.in(t).wantRejection(c.name, c.content, Options{}, c.want) })
	}
	f.wantRejection("disk", qcow, Options{Format: VMDK}, "check --format")
}

// TestRawDiskThatContainsAnImage: whatever a guest has stored, its disk never becomes another disk.
func TestRawDiskThatContainsAnImage(t *testing.T) {
	f := newFixture(t)
	for kind, inner := range map[string][]byte{
		"qcow2": f.convert("qcow2"), "vmdk": f.convert("vmdk"), "vdi": f.convert("vdi"), "vpc": f.convert("vpc"),
		"vhdx": f.convert("vhdx -o block_size=1M"), "gzip": f.run("gzip", f.disk), "xz": f.run("xz -0", f.disk),
		"zstd": f.run("zstd", f.disk), "tar": f.archive(member{"a.raw", f.disk}),
	} {
		t.Run(kind, func(t *testing.T) {
			f := f.in(t)
			disk := make([]byte, (len(inner)>>20+2)<<20)
			copy(disk, inner)
			for _, name := range []string{"db.raw", "db.img", "-"} {
				f.wantRejection(name, disk, Options{}, "--format raw")
			}
			image, err := f.open("db.raw", disk, Options{Format: Raw})
			f.must(err)
			f.wantDisk(image, disk)
			image, err = f.open("-", disk, Options{Format: Raw, Unpack: UnpackNever})
			f.must(err)
			image.Close()
		})
	}
}

func (f *fixture) export(name, source string) *Export {
	f.Helper()
	format, err := FormatFor(name, "")
	f.must(err)
	out, err := NewExport(f.path(name), format)
	f.must(err)
	defer out.Close()
	f.must(out.CopyFrom(f.Context(), f.rawDisk(source), int64(len(f.read(source)))))
	f.must(out.Commit())
	return out
}

func TestRoundTrip(t *testing.T) {
	f := newFixture(t)
	for name, format := range map[string]string{
		"a.raw": Raw, "a.img": Raw, "a,b:c.qcow2": QCOW2, "a.vdi": VDI, "a.VHD": VPC, "a.vhdx": VHDX, "a.vmdk": VMDK, "backup": QCOW2,
	} {
		t.Run(name, func(t *testing.T) {
			f := f.in(t)
			image, err := Open(t.Context(), f.export(name, "source").Path, Options{})
			f.must(err)
			if image.Format != format {
				t.Errorf("format %s, want %s", image.Format, format)
			}
			f.wantDisk(image, f.disk)
		})
	}
	if !bytes.Contains(f.read("a.vmdk"), []byte(`SPARSE "a.vmdk"`)) {
		t.Error("the VMDK does not record its final name")
	}
	var stat syscall.Stat_t
	if f.must(syscall.Stat(f.path("target"), &stat)); stat.Blocks*512 > diskSize/2 {
		t.Errorf("the imported disk occupies %d bytes: its hole was written", stat.Blocks*512)
	}
	if _, err := FormatFor("a.raw.gz", Raw); !errors.Is(err, cairn.ErrInvalid) {
		t.Errorf("export to a .gz file: %v", err)
	}
}

// TestExportOfAnImage: a volume that is exactly an image is indistinguishable from it by content.
func TestExportOfAnImage(t *testing.T) {
	f := newFixture(t)
	f.write("volume", f.convert("qcow2"))
	if err := syscall.Setxattr(f.path("source"), rawTag, []byte("1"), 0); err != nil {
		t.Skipf("needs extended attributes: %v", err)
	}
	out := f.export("db.img", "volume")
	if _, err := Open(t.Context(), out.Path, Options{}); out.Resembles != QCOW2 || !errors.Is(err, cairn.ErrInvalid) {
		t.Errorf("resembles %q, and import returns %v; want qcow2 and a rejection", out.Resembles, err)
	}
}

// TestIncompleteExportHasNoName: a process that is killed before Commit leaves no file.
func TestIncompleteExportHasNoName(t *testing.T) {
	f, dir := newFixture(t), t.TempDir()
	probe, err := os.OpenFile(dir, os.O_RDWR|unix.O_TMPFILE, 0o600)
	if err != nil {
		t.Skipf("needs a file system with O_TMPFILE: %v", err)
	}
	f.must(probe.Close())
	out, err := NewExport(filepath.Join(dir, "db.qcow2"), QCOW2)
	f.must(err)
	defer out.Close()
	f.must(out.CopyFrom(t.Context(), f.rawDisk("source"), diskSize))
	if left, err := os.ReadDir(dir); err != nil || len(left) > 0 {
		t.Errorf("the directory has %v (%v), want nothing", left, err)
	}
}

func TestExportReplacesNothing(t *testing.T) {
	f := newFixture(t)
	out, err := NewExport(f.path("db.raw"), Raw)
	f.must(err)
	defer out.Close()
	f.write("db.raw", []byte("precious"))
	if err := out.Commit(); !errors.Is(err, cairn.ErrExists) || string(f.read("db.raw")) != "precious" {
		t.Errorf("commit over a new file: %v", err)
	}
}

// TestExportToExFAT: exFAT has no hard links, and over FUSE no exclusive rename. An export that
// does not fit fails and leaves nothing.
func TestExportToExFAT(t *testing.T) {
	f := newFixture(t)
	for _, path := range []string{"/dev/fuse", "/dev/loop-control", "/usr/sbin/mkfs.exfat", "/usr/sbin/mount.exfat-fuse"} {
		if _, err := os.Stat(path); err != nil || os.Geteuid() != 0 {
			t.Skipf("needs root and %s: apt-get install exfatprogs exfat-fuse", path)
		}
	}
	f.must(os.Truncate(f.write("stick", nil), 8<<20))
	f.must(os.Mkdir(f.path("usb"), 0o700))
	f.run("mkfs.exfat stick", nil)
	loop := strings.TrimSpace(string(f.run("losetup -f --show stick", nil)))
	defer f.run("losetup -d "+loop, nil)
	f.run("mount.exfat-fuse "+loop+" usb", nil)
	defer f.run("umount usb", nil)

	image, err := Open(t.Context(), f.export("usb/db.qcow2", "source").Path, Options{})
	f.must(err)
	f.wantDisk(image, f.disk)

	f.write("large", bytes.Repeat([]byte{1}, 9<<20))
	out, err := NewExport(f.path("usb/large.qcow2"), QCOW2)
	f.must(err)
	if err := out.CopyFrom(t.Context(), f.rawDisk("large"), 9<<20); err == nil {
		t.Error("an export that does not fit succeeded")
	}
	out.Close()
	if left, err := os.ReadDir(f.path("usb")); err != nil || len(left) != 1 {
		t.Errorf("the file system has %v (%v), want the first image only", left, err)
	}
}

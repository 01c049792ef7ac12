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

// TestImportOfEachImageFormat checks that each kind of image is imported exactly, and rejected if
// it is truncated.
func TestImportOfEachImageFormat(t *testing.T) {
	f := newFixture(t)
	for _, args := range []string{
		"qcow2", "qcow2 -c", "qcow2 -c -o compression_type=zstd", "qcow2 -o compat=0.10",
		"qcow2 -o extended_l2=on", "qcow2 -o preallocation=metadata", "vdi", "vdi -o static=on",
		"vhdx -o block_size=1M", "vmdk", "vmdk -o subformat=streamOptimized",
		"vpc -o force_size=on", "vpc -o force_size=on,subformat=fixed",
	} {
		t.Run(args, func(t *testing.T) {
			f := f.forSubtest(t)
			format, content := strings.Fields(args)[0], f.convertDisk(args)
			name := "download.img"
			if strings.Contains(args, "fixed") {
				name = "disk.vhd"
			}
			image, err := f.openImage(name, content, Options{})
			f.must(err)
			f.expectImportedDisk(image, f.disk)
			data := len(bytes.TrimRight(content, "\x00"))
			for _, length := range []int{3, 100, 1024, data / 2, data / 2 &^ 0xffff, (data - 20) &^ 511, data - 20} {
				f.expectRejection("cut."+format, content[:length], Options{}, "")
			}
		})
	}
}

// TestTruncationAtEverySectorIsRejected covers the formats whose missing data QEMU would read as
// zeros.
func TestTruncationAtEverySectorIsRejected(t *testing.T) {
	f := newFixture(t)
	for _, args := range []string{"qcow2", "qcow2 -c", "qcow2 -o cluster_size=512", "vdi", "vmdk", "vmdk -o subformat=streamOptimized"} {
		content := f.convertDisk(args)
		for length := len(bytes.TrimRight(content, "\x00")) - 1; length > 0; length = (length - 1) &^ (SectorSize - 1) {
			cut := &layout{file: bytes.NewReader(content[:length]), size: int64(length)}
			// Tolerate a cut inside a sector of a compressed qcow2: it may remove only the
			// end-of-stream marker, not data.
			if cut.checkImage(strings.Fields(args)[0]) == nil && (length%SectorSize == 0 || args != "qcow2 -c") {
				t.Errorf("%s: %d of %d bytes were accepted", args, length, len(content))
				break
			}
		}
	}
}

func TestCompressedAndArchivedImagesAreImported(t *testing.T) {
	f := newFixture(t)
	qcow, stream := f.convertDisk("qcow2"), f.convertDisk("vmdk -o subformat=streamOptimized")
	ovf := tarMember{"vm.ovf", []byte("<Envelope/>")}
	ova := f.createTar(ovf, tarMember{"vm-disk1.vmdk", stream})
	f.runCommand("cp --sparse=always source disk.raw", nil)
	for _, c := range []struct {
		name    string
		content []byte
		options Options
	}{
		{name: "disk.qcow2.xz", content: f.runCommand("xz -0", qcow)},
		{name: "disk.raw.gz", content: f.runCommand("gzip", f.disk)},
		{name: "disk.img.zst", content: f.runCommand("zstd", f.disk), options: Options{Format: Raw}},
		{name: "disk.raw.bz2", content: f.runCommand("bzip2", f.disk)},
		{name: "two-streams.gz", content: slices.Concat(f.runCommand("gzip", f.disk[:999]), f.runCommand("gzip", f.disk[999:]))},
		{name: "download", content: f.runCommand("xz -0", f.disk)},
		{name: "vm.ova", content: ova},
		{name: "compressed-disk.ova", content: f.createTar(ovf, tarMember{"disk.vmdk.gz", f.runCommand("gzip", stream)})},
		{name: "sparse.tar.gz", content: f.runCommand("tar -cSz disk.raw", nil)},
		{name: "-", content: qcow},
		{name: "-", content: f.runCommand("zstd", ova)},
		{name: "-", content: f.runCommand("gzip", f.disk), options: Options{Format: Raw, Unpack: UnpackAlways}},
	} {
		t.Run(c.name, func(t *testing.T) {
			f := f.forSubtest(t)
			image, err := f.openImage(c.name, c.content, c.options)
			f.must(err)
			f.expectImportedDisk(image, f.disk)
			data := len(bytes.TrimRight(c.content, "\x00"))
			for _, length := range []int{12, data / 2, data - 20} {
				f.expectRejection(c.name, c.content[:length], c.options, "")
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

func TestInvalidImagesAreRejected(t *testing.T) {
	f := newFixture(t)
	created := func(args string) []byte {
		f.runCommand("qemu-img create -q "+args, nil)
		words := strings.Fields(args)
		return f.readFile(words[len(words)-2])
	}
	qcow, vmdk := f.convertDisk("qcow2"), f.convertDisk("vmdk")
	f.writeFile("base.vmdk", vmdk)
	vhd := f.convertDisk("vpc")
	vhd[63], vhd[len(vhd)-SectorSize+63] = 4, 4
	vdi := f.convertDisk("vdi")
	vdi[0x4c] = 4
	vhdx := f.convertDisk("vhdx -o block_size=1M")
	item := bytes.Index(vhdx, []byte(vhdxParameters))
	vhdx[item&^0xffff+int(littleEndian32At(vhdx, item+16))+4] |= 2
	partitioned := make([]byte, 1<<20)
	partitioned[450], partitioned[510], partitioned[511] = 0x83, 0x55, 0xaa
	gpt := bytes.Clone(partitioned)
	binary.LittleEndian.PutUint32(partitioned[458:], 4096)
	copy(gpt[512:], "EFI PART")
	binary.LittleEndian.PutUint64(gpt[544:], 4095)
	corrupt := f.runCommand("gzip", f.createTar(tarMember{"a.vmdk", vmdk}))
	corrupt[len(corrupt)-6]++
	nested := f.disk[:SectorSize]
	for range maxLayers + 1 {
		nested = f.runCommand("gzip", nested)
	}
	repeated := bytes.Clone(qcow)
	l1 := int(bigEndian64At(repeated, 40))
	binary.BigEndian.PutUint32(repeated[36:], 1000)
	copy(repeated[l1:], bytes.Repeat(repeated[l1:l1+8], 1000))
	listed := tarMember{"vm.ovf", []byte(`<Envelope xmlns:ovf="o"><References><File ovf:href="a.vmdk"/><File ovf:href="b.vmdk"/></References></Envelope>`)}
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
		{"extent.vmdk", f.readFile("split-s001.vmdk"), "several files"},
		{"two.ova", f.createTar(tarMember{"a.vmdk", vmdk}, tarMember{"b.vmdk", vmdk}), "several disks"},
		{"one-of-two.ova", f.createTar(listed, tarMember{"a.vmdk", vmdk}), "b.vmdk"},
		{"none.ova", f.createTar(listed), "without a disk"},
		{"checksum.ova.gz", corrupt, "damaged"},
		{"nested.gz", nested, "packed more than"},
		{"repeated-table.qcow2", repeated, "table size"},
		{"other.img", f.convertDisk("qed"), "format qed"},
		{"zip.img", []byte("PK\x03\x04 and more"), "format zip"},
		{"lfs.img", []byte("version https://git-lfs.github.com/spec/v1\noid sha256:00\nsize 1\n"), "Git LFS pointer"},
		{"error-page.qcow2", []byte("404 Not Found"), "--format raw"},
		{"unpacked.raw.xz", f.disk, "rename"},
		{"qcow2.raw", qcow, "--format qcow2 or --format raw"},
		{"empty.raw", nil, "empty"},
		{"mbr.img", partitioned, "partition table"},
		{"gpt.img", gpt, "partition table"},
	} {
		t.Run(c.name, func(t *testing.T) { f.forSubtest(t).expectRejection(c.name, c.content, Options{}, c.want) })
	}
	f.expectRejection("disk", qcow, Options{Format: VMDK}, "check --format")
}

// TestRawDiskContainingImageIsNotMisdetected checks that a raw disk is never mistaken for an image
// that its guest stored on it.
func TestRawDiskContainingImageIsNotMisdetected(t *testing.T) {
	f := newFixture(t)
	for kind, inner := range map[string][]byte{
		"qcow2": f.convertDisk("qcow2"), "vmdk": f.convertDisk("vmdk"), "vdi": f.convertDisk("vdi"), "vpc": f.convertDisk("vpc"),
		"vhdx": f.convertDisk("vhdx -o block_size=1M"), "gzip": f.runCommand("gzip", f.disk), "xz": f.runCommand("xz -0", f.disk),
		"zstd": f.runCommand("zstd", f.disk), "tar": f.createTar(tarMember{"a.raw", f.disk}),
	} {
		t.Run(kind, func(t *testing.T) {
			f := f.forSubtest(t)
			disk := make([]byte, (len(inner)>>20+2)<<20)
			copy(disk, inner)
			for _, name := range []string{"db.raw", "db.img", "-"} {
				f.expectRejection(name, disk, Options{}, "--format raw")
			}
			image, err := f.openImage("db.raw", disk, Options{Format: Raw})
			f.must(err)
			f.expectImportedDisk(image, disk)
			image, err = f.openImage("-", disk, Options{Format: Raw, Unpack: UnpackNever})
			f.must(err)
			image.Close()
		})
	}
}

func (f *fixture) exportImage(name, source string) *Export {
	f.Helper()
	format, err := ChooseExportFormat(name, "")
	f.must(err)
	out, err := NewExport(f.path(name), format)
	f.must(err)
	defer out.Close()
	f.must(out.CopyFrom(f.Context(), f.rawDisk(source), int64(len(f.readFile(source)))))
	f.must(out.Commit())
	return out
}

func TestExportImportRoundTrip(t *testing.T) {
	f := newFixture(t)
	for name, format := range map[string]string{
		"a.raw": Raw, "a.img": Raw, "a,b:c.qcow2": QCOW2, "a.vdi": VDI, "a.VHD": VPC, "a.vhdx": VHDX, "a.vmdk": VMDK, "backup": QCOW2,
	} {
		t.Run(name, func(t *testing.T) {
			f := f.forSubtest(t)
			image, err := Open(t.Context(), f.exportImage(name, "source").Path, Options{})
			f.must(err)
			if image.Format != format {
				t.Errorf("format %s, want %s", image.Format, format)
			}
			f.expectImportedDisk(image, f.disk)
		})
	}
	if !bytes.Contains(f.readFile("a.vmdk"), []byte(`SPARSE "a.vmdk"`)) {
		t.Error("the VMDK does not record its final name")
	}
	var stat syscall.Stat_t
	if f.must(syscall.Stat(f.path("target"), &stat)); stat.Blocks*512 > diskSize/2 {
		t.Errorf("the imported disk occupies %d bytes: its hole was written", stat.Blocks*512)
	}
	if _, err := ChooseExportFormat("a.raw.gz", Raw); !errors.Is(err, cairn.ErrInvalid) {
		t.Errorf("export to a .gz file: %v", err)
	}
}

// TestRawExportOfQCOW2ContentIsMarkedRaw exports a volume whose content is exactly a qcow2 image.
// The raw export must be tagged, so that an import does not mistake it for that image.
func TestRawExportOfQCOW2ContentIsMarkedRaw(t *testing.T) {
	f := newFixture(t)
	f.writeFile("volume", f.convertDisk("qcow2"))
	if err := syscall.Setxattr(f.path("source"), rawTag, []byte("1"), 0); err != nil {
		t.Skipf("needs extended attributes: %v", err)
	}
	out := f.exportImage("db.img", "volume")
	if _, err := Open(t.Context(), out.Path, Options{}); out.Resembles != QCOW2 || !errors.Is(err, cairn.ErrInvalid) {
		t.Errorf("resembles %q, and import returns %v; want qcow2 and a rejection", out.Resembles, err)
	}
}

// TestUncommittedExportLeavesNoFile checks that a process killed before Commit would leave no file.
func TestUncommittedExportLeavesNoFile(t *testing.T) {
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

func TestExportNeverOverwrites(t *testing.T) {
	f := newFixture(t)
	out, err := NewExport(f.path("db.raw"), Raw)
	f.must(err)
	defer out.Close()
	f.writeFile("db.raw", []byte("precious"))
	if err := out.Commit(); !errors.Is(err, cairn.ErrExists) || string(f.readFile("db.raw")) != "precious" {
		t.Errorf("commit over a new file: %v", err)
	}
}

// TestExportToExFAT checks exports to exFAT over FUSE, which has neither hard links nor an
// exclusive rename. An export that does not fit must fail and leave no file.
func TestExportToExFAT(t *testing.T) {
	f := newFixture(t)
	for _, path := range []string{"/dev/fuse", "/dev/loop-control", "/usr/sbin/mkfs.exfat", "/usr/sbin/mount.exfat-fuse"} {
		if _, err := os.Stat(path); err != nil || os.Geteuid() != 0 {
			t.Skipf("needs root and %s: apt-get install exfatprogs exfat-fuse", path)
		}
	}
	f.must(os.Truncate(f.writeFile("stick", nil), 8<<20))
	f.must(os.Mkdir(f.path("usb"), 0o700))
	f.runCommand("mkfs.exfat stick", nil)
	loop := strings.TrimSpace(string(f.runCommand("losetup -f --show stick", nil)))
	defer f.runCommand("losetup -d "+loop, nil)
	f.runCommand("mount.exfat-fuse "+loop+" usb", nil)
	defer f.runCommand("umount usb", nil)

	image, err := Open(t.Context(), f.exportImage("usb/db.qcow2", "source").Path, Options{})
	f.must(err)
	f.expectImportedDisk(image, f.disk)

	f.writeFile("large", bytes.Repeat([]byte{1}, 9<<20))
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

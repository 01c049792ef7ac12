package diskimage

import (
	"bytes"
	"cmp"
	"errors"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"
)

// Formats of disk images, by QEMU's names.
const (
	Raw   = "raw"
	QCOW2 = "qcow2"
	VDI   = "vdi"
	VHDX  = "vhdx"
	VMDK  = "vmdk"
	VPC   = "vpc" // QEMU's name for VHD
)

// Formats lists the formats that can be imported and exported.
func Formats() []string { return []string{Raw, QCOW2, VDI, VHDX, VMDK, VPC} }

// Names of the packings, which are compression or archive layers around an image.
const (
	packGzip  = "gzip"
	packXZ    = "xz"
	packZstd  = "zstd"
	packBzip2 = "bzip2"
	packTar   = "tar"
)

func isCompressionOrArchive(kind string) bool {
	return slices.Contains([]string{packGzip, packXZ, packZstd, packBzip2, packTar}, kind)
}

const (
	// headSize is the number of leading bytes needed to recognize any signature.
	headSize = 512
	// maxPadding is the number of trailing bytes allowed after an image or archive whose format was
	// guessed from its content alone.
	maxPadding = 128 << 10
)

// formatFromSignature identifies the format or packing from a file's first bytes, or returns "". It
// also recognizes unsupported formats, so that they are not mistaken for raw disks.
func formatFromSignature(head []byte) string {
	for _, s := range []struct {
		offset      int
		magic, kind string
	}{
		{0, "QFI\xfb\x00\x00\x00\x01", "qcow (version 1)"}, {0, "QFI\xfb", QCOW2},
		{0, "vhdxfile", VHDX}, {0, "conectix", VPC}, {0x40, "\x7f\x10\xda\xbe", VDI},
		{0, "KDMV", VMDK}, {0, "COWD", VMDK}, {0, "# Disk DescriptorFile", VMDK},
		{0, "\xbe\xba\xfe\xca\x00\x00\x00\x00", VMDK}, // VMware's seSparse format
		{0, "\x1f\x8b\x08", packGzip}, {0, "\xfd7zXZ\x00", packXZ}, {4, "1AY&SY", packBzip2},
		// pzstd output starts with a skippable frame.
		{0, "\x28\xb5\x2f\xfd", packZstd}, {0, "\x50\x2a\x4d\x18", packZstd},
		{257, "ustar", packTar},
		{0, "QED\x00", "qed"}, {0, "WithoutFreeSpace", "parallels"}, {0, "WithouFreSpacExt", "parallels"},
		{0, "Bochs Virtual HD", "bochs"}, {0, "#!/bin/sh\n#V2.0 Format", "cloop"}, {0, "VMA\x00", "vma"},
		{0, "PK\x03\x04", "zip"}, {0, "7z\xbc\xaf\x27\x1c", "7z"}, {0, "Rar!\x1a\x07", "rar"},
		{0, "\x04\x22\x4d\x18", "lz4"}, {0, "\x02\x21\x4c\x18", "lz4"}, {0, "LZIP\x01", "lzip"},
		{0, "\x89LZO\x00", "lzop"}, {0, "\x1f\x9d\x90", "compress"},
		{0, "\x3a\xff\x26\xed", "Android sparse"}, {0, "MSWIM\x00", "wim"}, {0, "age-encryption.org/", "age"},
		{0, "<?xml", "XML"}, {0, "<!DOCTYPE", "HTML"}, {0, "<!doctype", "HTML"}, {0, "<html", "HTML"},
		{0, "version https://git-lfs.", "Git LFS pointer"},
	} {
		if len(head) >= s.offset && bytes.HasPrefix(head[s.offset:], []byte(s.magic)) {
			return s.kind
		}
	}
	if bytes.Contains(head, []byte("\ncreateType=\"")) && head[0] != 0 {
		return VMDK // a VMDK descriptor without the usual first line
	}
	return ""
}

func readFileHeader(file io.ReaderAt) ([]byte, error) {
	head := make([]byte, headSize)
	n, err := file.ReadAt(head, 0)
	if errors.Is(err, io.EOF) {
		err = nil
	}
	return head[:n], err
}

// detectFormat identifies a file by the signature at its start, or else in its last sector. If a
// VHD is expected, the last sector is checked first, because a fixed VHD starts with guest data
// that may resemble any signature.
func detectFormat(file *layout, expected string) (string, error) {
	head, err := readFileHeader(file.file)
	if err != nil {
		return "", err
	}
	if file.size >= 2*SectorSize && (expected == VPC || formatFromSignature(head) == "") {
		tail := make([]byte, SectorSize)
		if _, err := file.file.ReadAt(tail, file.size-SectorSize); err != nil {
			return "", err
		}
		switch {
		case bytes.HasPrefix(tail, []byte("conectix")):
			return VPC, nil
		case bytes.HasPrefix(tail, []byte("koly\x00\x00\x00\x04")):
			return "dmg", nil
		}
	}
	return formatFromSignature(head), nil
}

func lowerExtension(name string) string { return strings.ToLower(filepath.Ext(name)) }

// formatFromName returns the format or packing that a file name's extension indicates, or "".
// ".img" indicates none: distributions use it for both raw and qcow2 images.
func formatFromName(name string) string {
	switch ext := lowerExtension(name); ext {
	case ".raw", ".qcow2", ".vdi", ".vhdx", ".vmdk", ".vpc":
		return ext[1:]
	case ".vhd":
		return VPC
	case ".gz", ".tgz":
		return packGzip
	case ".xz", ".txz":
		return packXZ
	case ".zst", ".zstd":
		return packZstd
	case ".bz2":
		return packBzip2
	case ".ova", ".tar":
		return packTar
	case ".zip", ".7z", ".rar", ".lz4", ".lz", ".lzma", ".lzo", ".br", ".qed", ".dmg", ".ovf":
		return ext[1:] // recognized but unsupported
	}
	return ""
}

// chooseImportFormat chooses the format of an image to import. It considers the format detected
// from the content, the file name's extension and the format that the user declared. It returns an
// error if they conflict.
func chooseImportFormat(detected, name, declared string) (string, error) {
	named := formatFromName(name)
	switch {
	case declared == Raw || declared != "" && declared == detected:
		return declared, nil
	case declared != "":
		return "", invalidf("is not a %s image, but looks like %s; check --format", declared, cmp.Or(detected, "a raw disk"))
	case detected == "" && named != "" && named != Raw:
		return "", invalidf("is named like a %s file, but is not one that can be imported; if it is a raw disk, pass --format raw", named)
	case detected == "":
		return Raw, nil
	case !slices.Contains(Formats(), detected):
		return "", invalidf("has format %s; want one of %s; if it is a raw disk, pass --format raw", detected, strings.Join(Formats(), ", "))
	case named == Raw:
		return "", newAmbiguousFormatError(detected)
	}
	return detected, nil
}

// ChooseExportFormat returns the image format for an export to the named file. It uses the declared
// format if set, then the file's extension, and defaults to qcow2.
func ChooseExportFormat(name, declared string) (string, error) {
	named := formatFromName(name)
	if named != "" && !slices.Contains(Formats(), named) {
		return "", invalidf("image %s: cannot export a %s file; use one of the extensions .raw, .img, .qcow2, .vdi, .vhd, .vhdx, .vmdk", name, lowerExtension(name))
	}
	if ext := lowerExtension(name); ext == ".img" || ext == ".iso" {
		named = Raw
	}
	return cmp.Or(declared, named, QCOW2), nil
}

// rawTag is an extended attribute that marks an exported raw image whose content looks like another
// format. An import treats a file with this attribute as if its name ended in .raw.
const rawTag = "user.cairn.raw"

func hasRawFormatXattr(file *os.File) bool {
	_, err := unix.Fgetxattr(int(file.Fd()), rawTag, nil)
	return err == nil
}

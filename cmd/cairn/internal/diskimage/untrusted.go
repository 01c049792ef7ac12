package diskimage

import (
	"bytes"
	"context"
	"io"
	"slices"

	"github.com/cairn-storage/cairn"
)

// OpenUntrusted copies a raw or qcow2 image to a raw temporary file in dir. Unlike OpenStream it
// lets no other program parse the image, so a storage node can use it for a tenant's input. The
// caller limits the length of the stream, and maxSize limits the size of the disk.
func OpenUntrusted(ctx context.Context, in io.Reader, format string, maxSize int64, dir string) (*Image, error) {
	image := &Image{Format: Raw, label: "data"}
	return image.closeOnError(image.copyUntrusted(ctx, in, format, maxSize, dir))
}

func (i *Image) copyUntrusted(ctx context.Context, in io.Reader, format string, maxSize int64, dir string) (err error) {
	if format != Raw && format != QCOW2 {
		return invalidf("has the format %.20q; convert it to raw or qcow2", format)
	}
	if err := i.createTempFile(dir); err != nil {
		return err
	}
	if err := (&unpacker{out: i.file}).copySparse(in); err != nil {
		return err
	}
	if i.Size, err = i.file.Seek(0, io.SeekEnd); err != nil {
		return err
	}
	head, err := readFileHeader(i.file)
	if err != nil {
		return err
	}
	switch found := formatFromSignature(head); {
	case format == QCOW2 && found != QCOW2:
		return invalidf("is not a qcow2 image; upload it again with its real format")
	case format == QCOW2:
		return i.decodeQCOW2(ctx, maxSize, dir)
	case slices.Contains(Formats(), found):
		return invalidf("is declared as raw, but is a %s image; upload it again with its real format", found)
	}
	return checkDiskSize(uint64(i.Size), maxSize)
}

// Pad appends zeros to an image of OpenUntrusted, up to the given size.
func (i *Image) Pad(size int64) error {
	i.Size = size
	return finishTempFile(i.file, size)
}

func checkDiskSize(size uint64, maxSize int64) error {
	if size > uint64(maxSize) {
		return invalidf("is a disk of %d bytes, which does not fit into %s; use a larger volume", size, cairn.FormatSize(maxSize))
	}
	return nil
}

// decodeQCOW2 replaces the temporary file with another that holds the disk.
func (i *Image) decodeQCOW2(ctx context.Context, maxSize int64, dir string) error {
	encoded := *i
	defer encoded.Close()
	i.file = nil
	q := (&layout{file: encoded.file, size: encoded.Size}).openQCOW2()
	q.checksAlignment = true
	// Decoding does not use the reference counts, which are all that a dirty image lacks.
	if bigEndian32At(q.header, 4) > 3 || q.features&^(qcowDirty|qcowZstd|qcowExtendedL2) != 0 {
		q.recordError(invalidf("is marked as corrupt, or uses an unknown feature; convert it with qemu-img convert first"))
	}
	if q.recordError(checkDiskSize(q.diskSize, maxSize)); q.err != nil {
		return q.err
	}
	if err := i.createTempFile(dir); err != nil {
		return err
	}
	buffer, zeros := make([]byte, q.cluster), make([]byte, q.cluster)
	q.walk(func(c qcowCluster) {
		data := q.readCluster(c, buffer)
		if q.recordError(context.Cause(ctx)); q.err != nil || bytes.Equal(data, zeros[:len(data)]) {
			return
		}
		if _, err := i.file.WriteAt(data, int64(c.guest)); err != nil {
			q.recordError(wrapTempFileError(err))
		}
	})
	if i.Size = int64(q.diskSize); q.err != nil {
		return q.err
	}
	return finishTempFile(i.file, i.Size)
}

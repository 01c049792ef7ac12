package virtual

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/testkit/loggedimage"
)

// The product opens synchronous volumes, their snapshots and their metadata by path, so the pool
// stores them in sparse files. It deletes none, because an image of the machine may refer to them.

// noFile is the Root of all other objects. It must be an existing directory, but is never read.
const noFile = "/"

// needsFile reports whether an object is a volume or its metadata. The volumes of importVolumes are
// larger, and have none.
func needsFile(spec drivers.CreateSpec) bool {
	return spec.Format == cairn.FormatBlock && spec.Size < 1<<30
}

// fileContents is a copy of a sparse file.
type fileContents struct {
	size    int64
	extents map[int64][]byte // data by offset
}

func readSparseFile(path string) (fileContents, error) {
	c := fileContents{extents: make(map[int64][]byte)}
	file, err := os.Open(path)
	if err != nil {
		return c, err
	}
	defer file.Close()
	for end := int64(0); ; {
		start, err := file.Seek(end, unix.SEEK_DATA)
		if errors.Is(err, unix.ENXIO) {
			c.size, err = file.Seek(0, io.SeekEnd)
			return c, err
		} else if err != nil {
			return c, err
		}
		if end, err = file.Seek(start, unix.SEEK_HOLE); err != nil {
			return c, err
		}
		c.extents[start] = make([]byte, end-start)
		if _, err := file.ReadAt(c.extents[start], start); err != nil {
			return c, err
		}
	}
}

// writeTo creates a file, or replaces its contents and retains its inode.
func (c fileContents) writeTo(path string) error {
	file, err := os.Create(path)
	if err != nil {
		return err
	}
	for offset, data := range c.extents {
		if _, err := file.WriteAt(data, offset); err != nil {
			return errors.Join(err, file.Close())
		}
	}
	return errors.Join(file.Truncate(c.size), file.Close())
}

func copySparseFile(from, to string) error {
	c, err := readSparseFile(from)
	if err != nil {
		return err
	}
	return c.writeTo(to)
}

// readRecords returns the records in a volume's file as lines.
func readRecords(path string) (string, error) {
	c, err := readSparseFile(path)
	var lines strings.Builder
	for _, offset := range slices.Sorted(maps.Keys(c.extents)) {
		for _, b := range c.extents[offset] {
			if b != 0 {
				lines.WriteByte(b)
			}
		}
	}
	return lines.String(), err
}

func (o *object) readLines() (string, error) {
	if o.Root == noFile {
		return o.lines, nil
	}
	return readRecords(o.Root)
}

// readLinesWithLog includes the write log, of which the pool itself knows nothing.
func (o *object) readLinesWithLog(objects map[cairn.ReplicaID]*object) (string, error) {
	log := objects["mirror-log-"+o.ID]
	if log == nil {
		return o.readLines()
	}
	return loggedimage.Read(o.Root, log.Root, func(image io.Reader) (string, error) {
		var lines []byte
		data, zeros := make([]byte, 32<<10), make([]byte, 32<<10)
		for {
			n, err := image.Read(data)
			if !bytes.Equal(data[:n], zeros[:n]) {
				lines = append(lines, slices.DeleteFunc(data[:n], func(b byte) bool { return b == 0 })...)
			}
			if errors.Is(err, io.EOF) {
				return string(lines), nil
			} else if err != nil {
				return "", err
			}
		}
	})
}

func (o *object) hasLines(want string) bool {
	lines, err := o.readLines()
	return err == nil && lines == want
}

// writeLines replaces the object's data.
func (o *object) writeLines(lines string) error {
	if o.lines = lines; o.Root == noFile {
		return nil
	}
	c := fileContents{size: o.Size}
	if lines != "" {
		c.extents = map[int64][]byte{recordsStart: imageOf(lines)}
	}
	if strings.HasPrefix(lines, superblock) {
		c.extents[0] = []byte(superblock)
	}
	return c.writeTo(o.Root)
}

// imageOf is the inverse of readRecords. It returns a volume's data from recordsStart on.
func imageOf(lines string) []byte {
	image := make([]byte, maxRecords*recordSize)
	for line := range strings.Lines(lines) {
		var n int
		if _, err := fmt.Sscanf(line, "volume-%d", &n); err == nil {
			copy(image[recordOffset(n)-recordsStart:], line)
		}
	}
	return image
}

// newFilePath returns an unused path outside the data directory.
func (m *machine) newFilePath() string { return m.dir + "." + m.world.newToken() }

// saveFiles returns a function that resets the machine's volumes and metadata to their current
// contents.
func (m *machine) saveFiles() (reset func()) {
	m.store.mu.Lock()
	defer m.store.mu.Unlock()
	saved := make(map[string]fileContents)
	for _, o := range m.store.objects {
		if o.Root != noFile {
			c, err := readSparseFile(o.Root)
			m.must(err)
			saved[o.Root] = c
		}
	}
	return func() {
		for path, c := range saved {
			m.must(c.writeTo(path))
		}
	}
}

func (p *pool) Resize(ctx context.Context, id cairn.ReplicaID, epoch uint64, size int64) error {
	return p.updateReplica(ctx, id, epoch, func(o *object) error {
		if o.Size = size; o.Root == noFile {
			return nil
		}
		return os.Truncate(o.Root, size)
	})
}

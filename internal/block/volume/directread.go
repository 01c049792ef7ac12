package volume

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn/internal/block/blockfile"
)

// directAlignment satisfies O_DIRECT for all usual sector sizes.
const directAlignment = 4096

// ReadDisk implements mirror.Store with O_DIRECT, which writes back dirty pages first, and neither
// fills nor evicts the page cache. If the file system rejects that, it reads through the cache.
func (s *Store) ReadDisk(p []byte, offset int64) error {
	// The flag would affect all users of the store's descriptor, and a second one that stayed open
	// would cost every idle volume.
	var file *os.File
	err := blockfile.Control(s.File.File, "reopen", func(fd int) (err error) {
		file, err = os.OpenFile(fmt.Sprintf("/proc/self/fd/%d", fd), os.O_RDONLY|unix.O_DIRECT, 0)
		return err
	})
	if err == nil {
		defer file.Close()
		if err := readAligned(file, p, offset); !errors.Is(err, unix.EINVAL) {
			return cmp.Or(s.File.CheckLength(), err)
		}
	}
	_, err = s.File.ReadAt(p, offset)
	return err
}

func readAligned(file *os.File, p []byte, offset int64) error {
	size := (len(p) + directAlignment - 1) / directAlignment * directAlignment
	buf := make([]byte, size+directAlignment)
	buf = buf[-uintptr(unsafe.Pointer(unsafe.SliceData(buf)))%directAlignment:][:size]
	n, err := file.ReadAt(buf, offset)
	if n < len(p) {
		return err
	}
	copy(p, buf)
	return nil
}

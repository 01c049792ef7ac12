package attach

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/disk"
	"github.com/cairn-storage/cairn/internal/nvme/kernelhost"
)

// record describes the relay of a volume. Its file contains the attachment's ID, and the relay
// holds a POSIX lock on it. Relays of earlier releases have no such file.
type record struct {
	attachment string // "" if there is no file
	isRunning  bool
	pid        int // 0 if the relay is in a process namespace that is not visible
}

// revoked replaces the ID in the record of a relay whose attachment has been removed.
const revoked = "00000000-0000-0000-0000-000000000000"

const recordPrefix, recordSuffix = disk.Dir + "/volume-", ".relay"

func recordPath(volume string) string { return recordPrefix + volume + recordSuffix }

// createRecord marks this process as the volume's relay, until the file is closed.
func createRecord(volume, attachment string) (*os.File, error) {
	if err := os.MkdirAll(disk.Dir, 0o755); err != nil {
		return nil, fmt.Errorf("relay of volume %s: %w", volume, err)
	}
	file, err := os.OpenFile(recordPath(volume), os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return nil, fmt.Errorf("relay of volume %s: %w", volume, err)
	}
	err = unix.FcntlFlock(file.Fd(), unix.F_SETLK, &unix.Flock_t{Type: unix.F_WRLCK})
	if errors.Is(err, unix.EAGAIN) {
		err = fmt.Errorf("is already running: %w", cairn.ErrBusy)
	}
	if err == nil {
		_, err = file.WriteString(attachment) // All IDs have the same length.
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("relay of volume %s: %w", volume, err), file.Close())
	}
	return file, nil
}

// readRecord must not run in the relay's own process, where closing the file releases the lock.
func readRecord(volume string) (record, error) {
	file, err := os.Open(recordPath(volume))
	if errors.Is(err, fs.ErrNotExist) {
		return record{}, nil
	}
	if err != nil {
		return record{}, fmt.Errorf("relay of volume %s: %w", volume, err)
	}
	defer file.Close()
	lock := unix.Flock_t{Type: unix.F_WRLCK}
	lockErr := unix.FcntlFlock(file.Fd(), unix.F_GETLK, &lock)
	id, err := io.ReadAll(file)
	if err := errors.Join(lockErr, err); err != nil {
		return record{}, fmt.Errorf("relay of volume %s: %w", volume, err)
	}
	return record{string(id), lock.Type != unix.F_UNLCK, int(lock.Pid)}, nil
}

func removeRecord(volume string) error {
	if err := os.Remove(recordPath(volume)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("relay of volume %s: %w", volume, err)
	}
	return nil
}

// Orphan is an NBD device whose relay has died. Its requests wait for ten minutes, during which
// Connect can start another relay. It can also be an NVMe device whose monitor has died.
type Orphan struct{ Volume, Attachment string }

// ListOrphans returns the devices of this machine that wait for a relay or a monitor.
func ListOrphans() (orphans []Orphan, err error) {
	paths, err := filepath.Glob(recordPath("*"))
	if err != nil {
		return nil, err
	}
	for _, path := range paths {
		volume := strings.TrimSuffix(strings.TrimPrefix(path, recordPrefix), recordSuffix)
		relay, err := readRecord(volume)
		if err != nil {
			return nil, err
		}
		if relay.isRunning || relay.attachment == "" || relay.attachment == revoked {
			continue
		}
		device, err := disk.Find(volume)
		if err != nil {
			return nil, err
		}
		if device != "" && disk.CanResume(device) {
			orphans = append(orphans, Orphan{volume, relay.attachment})
		}
	}
	unmonitored, err := kernelhost.ListUnmonitored()
	for volume, attachment := range unmonitored {
		orphans = append(orphans, Orphan{string(volume), attachment})
	}
	return orphans, err
}

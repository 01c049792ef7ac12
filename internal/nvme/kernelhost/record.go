package kernelhost

import (
	"context"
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
)

// The kernel does not know the attachment of a disk, so a file records its ID. The disk's monitor
// holds a lock on that file, and exits when it is removed.
const recordPrefix, recordSuffix = disk.Dir + "/volume-", ".paths"

func (d *Disk) recordPath() string { return recordPrefix + string(d.volume) + recordSuffix }

// RemoveStale removes the disk unless it belongs to the attachment, which may be "". It must
// precede the creation of an attachment. A host without keys has the same name and address in each,
// so its old paths would reconnect, and write to a volume that has changed or lost writes since.
func (d *Disk) RemoveStale(ctx context.Context, attachment string) error {
	owner, err := readOptional(d.recordPath())
	if err != nil || owner != "" && owner == attachment {
		return err
	}
	if err := d.Remove(ctx); err != nil {
		return fmt.Errorf("the disk of an earlier connection is still here; unmount it first: %w", err)
	}
	return nil
}

// Claim is like RemoveStale, and records that the disk belongs to the attachment from now on.
func (d *Disk) Claim(ctx context.Context, attachment string) error {
	if err := d.RemoveStale(ctx, attachment); err != nil {
		return err
	}
	file, err := d.openRecord(attachment)
	if err != nil {
		return err
	}
	return file.Close()
}

// openRecord creates the record if there is none.
func (d *Disk) openRecord(attachment string) (*os.File, error) {
	if err := os.MkdirAll(disk.Dir, 0o755); err != nil {
		return nil, err
	}
	file, err := os.OpenFile(d.recordPath(), os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return nil, err
	}
	owner, err := io.ReadAll(file)
	if err == nil && len(owner) == 0 {
		_, err = file.WriteString(attachment)
	} else if err == nil && string(owner) != attachment {
		err = fmt.Errorf("volume %s: its disk belongs to another attachment: %w", d.volume, cairn.ErrNotFound)
	}
	if err != nil {
		return nil, errors.Join(err, file.Close())
	}
	return file, nil
}

func (d *Disk) removeRecord() error {
	if err := os.Remove(d.recordPath()); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

// release removes the record, and waits until its monitor has stopped.
func (d *Disk) release(ctx context.Context) error {
	file, err := os.Open(d.recordPath())
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	} else if err != nil {
		return err
	}
	defer file.Close()
	if err := d.removeRecord(); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, kernelTimeout)
	defer cancel()
	for {
		if err := tryLock(file); !errors.Is(err, cairn.ErrBusy) {
			return err
		}
		if pause(ctx) != nil {
			return fmt.Errorf("volume %s: the monitor of its disk is still running; try again: %w", d.volume, cairn.ErrBusy)
		}
	}
}

func tryLock(file *os.File) error {
	err := unix.Flock(int(file.Fd()), unix.LOCK_EX|unix.LOCK_NB)
	if errors.Is(err, unix.EWOULDBLOCK) {
		return cairn.ErrBusy
	}
	return err
}

// Lock makes a process the monitor of a disk, until it is closed.
type Lock struct{ *os.File }

// Lock returns cairn.ErrBusy if the disk has a monitor, and cairn.ErrNotFound if it belongs to
// another attachment.
func (d *Disk) Lock(attachment string) (Lock, error) {
	file, err := d.openRecord(attachment)
	if err != nil {
		return Lock{}, err
	}
	if err := tryLock(file); err != nil {
		return Lock{}, errors.Join(err, file.Close())
	}
	return Lock{file}, nil
}

// IsReleased reports whether the disk has been removed.
func (l Lock) IsReleased() (bool, error) {
	var stat unix.Stat_t
	err := unix.Fstat(int(l.Fd()), &stat)
	return err == nil && stat.Nlink == 0, err
}

// ListUnmonitored returns the attachments of the devices whose monitor has died, by volume.
func ListUnmonitored() (map[cairn.ShareID]string, error) {
	records, err := filepath.Glob(recordPrefix + "*" + recordSuffix)
	attachments := make(map[cairn.ShareID]string)
	for _, record := range records {
		d := NewDisk(cairn.ShareID(strings.TrimSuffix(strings.TrimPrefix(record, recordPrefix), recordSuffix)))
		if attachment, err := d.readUnmonitored(); err != nil {
			return nil, err
		} else if attachment != "" {
			attachments[d.volume] = attachment
		}
	}
	return attachments, err
}

func (d *Disk) readUnmonitored() (attachment string, _ error) {
	file, err := os.Open(d.recordPath())
	if err == nil {
		err = errors.Join(tryLock(file), file.Close())
	}
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, cairn.ErrBusy) {
		return "", nil
	} else if err != nil {
		return "", err
	}
	if device, err := d.Device(); err != nil || device == "" {
		return "", err
	}
	return readOptional(d.recordPath())
}

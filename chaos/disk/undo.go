package disk

import (
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"syscall"
)

// sectorSize is the number of bytes that a real disk writes atomically.
const sectorSize = 512

// undoLog records how to revert the writes to a file since its last sync.
type undoLog struct {
	file   *os.File // separate read-write descriptor of the file
	size   int64    // file size at the last sync
	before []extent // overwritten data, oldest first
	last   extent   // the newest write
}

type extent struct {
	at   int64
	data []byte
}

// saveUndoData saves the range that is about to change in the file's undo log. The new data is nil
// if the range is zeroed.
func (h *handle) saveUndoData(data []byte, at, length int64) error {
	if !h.canLose {
		return nil
	}
	d := h.disk
	d.mu.Lock()
	defer d.mu.Unlock()
	u, err := d.undoLogFor(h.file)
	if err != nil {
		return err
	}
	old := make([]byte, max(0, min(length, u.size-at))) // Reverting truncates the rest.
	n, err := u.file.ReadAt(old, at)
	if err != nil && !errors.Is(err, io.EOF) {
		return err
	}
	u.before = append(u.before, extent{at, old[:n]})
	u.last = extent{at, slices.Clone(data)}
	return nil
}

func (d *Disk) undoLogFor(file *os.File) (*undoLog, error) {
	info, err := file.Stat()
	if err != nil {
		return nil, err
	}
	ino := info.Sys().(*syscall.Stat_t).Ino
	if u := d.dirty[ino]; u != nil {
		return u, nil
	}
	own, err := os.OpenFile(fmt.Sprintf("/proc/self/fd/%d", file.Fd()), os.O_RDWR, 0)
	if err != nil {
		return nil, err
	}
	u := &undoLog{file: own, size: info.Size()}
	d.dirty[ino] = u
	return u, nil
}

// markSynced discards the file's undo log, which makes its writes durable.
func (d *Disk) markSynced(file *os.File) error {
	if d.dirty == nil {
		return nil
	}
	info, err := file.Stat()
	if err != nil {
		return err
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	ino := info.Sys().(*syscall.Stat_t).Ino
	u := d.dirty[ino]
	if u == nil {
		return nil
	}
	delete(d.dirty, ino)
	return u.file.Close()
}

// DropUnsynced simulates a power failure by reverting all unsynced writes. If torn is set, it keeps
// the first half of each file's newest write, rounded down to whole sectors. It returns the number
// of affected files. The writing process must have exited.
func (d *Disk) DropUnsynced(torn bool) (files int, err error) {
	if d.dirty == nil {
		return 0, errors.New("disk: lose: a disk mounted with MountLasting cannot lose data")
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	for ino, u := range d.dirty {
		var failed []error
		for _, p := range slices.Backward(u.before) {
			_, err := u.file.WriteAt(p.data, p.at)
			failed = append(failed, err)
		}
		failed = append(failed, u.file.Truncate(u.size))
		if half := len(u.last.data) / 2 / sectorSize * sectorSize; torn && half > 0 {
			_, err := u.file.WriteAt(u.last.data[:half], u.last.at)
			failed = append(failed, err)
		}
		if err := errors.Join(append(failed, u.file.Close())...); err != nil {
			return files, fmt.Errorf("disk: lose: %w", err)
		}
		delete(d.dirty, ino)
		files++
	}
	return files, nil
}

package lio

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn/drivers/iscsi"
)

// With force_pr_aptpl, the kernel opens a file after each change of a disk's registrations, and before
// its response. A permission event of fanotify makes that open wait for this process. The kernel lets
// it pass once the process has exited.

// eventRetryDelay keeps a lasting error, such as a lack of descriptors, from using a processor.
const eventRetryDelay = time.Second

// openWatcher delays the opening of files. All disks share one, because a user gets only 128.
type openWatcher struct {
	events *os.File
	fd     int
	logger *slog.Logger
	awaits sync.Map // from a file's inode number to its func()
}

// DelayResponses implements iscsi.Restorer.
func (s *Server) DelayResponses(disk iscsi.Disk, await func()) (io.Closer, error) {
	dir, err := createReservationDir(s.files)
	if err != nil {
		return nil, err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.watcher == nil {
		fd, err := unix.FanotifyInit(unix.FAN_CLASS_CONTENT|unix.FAN_CLOEXEC|unix.FAN_NONBLOCK|unix.FAN_UNLIMITED_MARKS, unix.O_RDONLY|unix.O_CLOEXEC)
		if err != nil {
			return nil, os.NewSyscallError("fanotify_init", err)
		}
		s.watcher = &openWatcher{events: os.NewFile(uintptr(fd), "fanotify"), fd: fd, logger: s.config.Logger}
		go s.watcher.run()
	}
	return s.watcher.watch(filepath.Join(dir, "aptpl_"+disk.Serial), await)
}

// watch creates a file, whose every open then waits for a call of await.
func (w *openWatcher) watch(name string, await func()) (io.Closer, error) {
	// A new file has no mark of an earlier call.
	if err := os.Remove(name); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	if err := os.WriteFile(name, nil, 0o600); err != nil {
		return nil, err
	}
	var stat unix.Stat_t
	if err := unix.Stat(name, &stat); err != nil {
		return nil, fmt.Errorf("%s: %w", name, err)
	}
	file := watchedFile{w, name, stat.Ino}
	w.awaits.Store(file.inode, await)
	if err := unix.FanotifyMark(w.fd, unix.FAN_MARK_ADD, unix.FAN_OPEN_PERM, unix.AT_FDCWD, name); err != nil {
		return nil, errors.Join(fmt.Errorf("%s: fanotify_mark, which needs CONFIG_FANOTIFY_ACCESS_PERMISSIONS: %w", name, err), file.Close())
	}
	return file, nil
}

type watchedFile struct {
	watcher *openWatcher
	name    string
	inode   uint64
}

// Close removes the file, and with it its mark.
func (f watchedFile) Close() error {
	f.watcher.awaits.Delete(f.inode)
	if err := os.Remove(f.name); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

func (w *openWatcher) run() {
	for {
		var event unix.FanotifyEventMetadata
		switch err := binary.Read(w.events, binary.NativeEndian, &event); {
		case errors.Is(err, os.ErrClosed):
			return
		case err != nil:
			w.logger.Error("lio: a change of SCSI reservations may be acknowledged before it is stored", "error", err)
			time.Sleep(eventRetryDelay)
		case event.Fd != unix.FAN_NOFD:
			go w.permitAfterAwait(event.Fd)
		}
	}
}

func (w *openWatcher) permitAfterAwait(fd int32) {
	var stat unix.Stat_t
	err := unix.Fstat(int(fd), &stat)
	value, _ := w.awaits.Load(stat.Ino)
	if await, ok := value.(func()); ok {
		await()
	}
	err = errors.Join(err, binary.Write(w.events, binary.NativeEndian, unix.FanotifyResponse{Fd: fd, Response: unix.FAN_ALLOW}), unix.Close(int(fd)))
	if err != nil && !errors.Is(err, os.ErrClosed) {
		w.logger.Error("lio: cannot release the response to a change of SCSI reservations", "error", err)
	}
}

// Package watch finds out which parts of a directory tree have changed, without walking it. It uses
// inotify, so it also sees what programs other than Cairn do. Whenever it cannot be sure, it
// reports that everything may have changed.
//
// No goroutine reads the events. The kernel queues them before a system call returns, so Poll
// reports every change that was complete when it was called.
package watch

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn/drivers/tree"
)

const (
	// nameEvents give a name to another file or to none. writeEvents change a file in place.
	nameEvents  = unix.IN_CREATE | unix.IN_DELETE | unix.IN_MOVED_FROM | unix.IN_MOVED_TO
	writeEvents = unix.IN_MODIFY | unix.IN_ATTRIB

	// maxEvents limits the events that are kept for a tree between two polls.
	maxEvents = 100_000
)

// Watcher watches any number of trees through one inotify instance, because a user may have only a
// few instances. The zero value is ready to use.
type Watcher struct {
	mu     sync.Mutex
	fd     int
	dirs   map[int32]watchedDir // by watch descriptor; nil while there is no instance
	buffer []byte
}

type watchedDir struct {
	tree *Tree
	// path is outdated from a move of the directory until the next Poll. That is harmless, because
	// the move marks everything at the old and the new path as changed.
	path *tree.Path
}

// events holds what has happened in one tree since its last Poll.
type events struct {
	count   int
	changed *tree.Scope  // nil if events were lost
	named   *tree.Scope  // entries with one of nameEvents
	created *tree.Scope  // entries that were created in place, as link(2) does it
	written []*tree.Path // files with one of writeEvents
}

func newEvents() events {
	return events{changed: &tree.Scope{}, named: &tree.Scope{}, created: &tree.Scope{}}
}

func (e *events) add(dir *tree.Path, name string, mask uint32) {
	if e.count++; e.changed == nil || e.count > maxEvents {
		e.changed = nil
		return
	}
	switch parent := e.changed.AddPath(dir); {
	case mask&nameEvents != 0:
		parent.Add(name)
		e.named.AddPath(dir).Add(name)
		if mask&unix.IN_CREATE != 0 {
			e.created.AddPath(dir).Add(name)
		}
	case mask&unix.IN_ISDIR == 0 && name != "":
		parent.Add(name)
		e.written = append(e.written, dir.Below(name))
	case name != "":
		parent.AddDir(name)
	}
}

// watch starts to watch a directory of t, or updates its path.
func (w *Watcher) watch(t *Tree, dir *tree.Dir, path *tree.Path) (err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.dirs == nil {
		if w.fd, err = unix.InotifyInit1(unix.IN_NONBLOCK | unix.IN_CLOEXEC); err != nil {
			return fmt.Errorf("%w: inotify: %w; raise fs.inotify.max_user_instances", errCannotWatch, err)
		}
		w.dirs, w.buffer = make(map[int32]watchedDir), make([]byte, 64<<10)
	}
	wd, err := unix.InotifyAddWatch(w.fd, fmt.Sprintf("/proc/self/fd/%d", dir.FD()), nameEvents|writeEvents|unix.IN_EXCL_UNLINK)
	if errors.Is(err, unix.ENOSPC) {
		return fmt.Errorf("%w: too many directories; raise fs.inotify.max_user_watches", errCannotWatch)
	} else if err != nil {
		return fmt.Errorf("%w: inotify: %w", errCannotWatch, err)
	}
	w.dirs[int32(wd)] = watchedDir{t, path}
	t.watches[int32(wd)] = true
	return nil
}

var errCannotWatch = errors.New("changes cannot be watched")

// unwatch removes all watches of t.
func (w *Watcher) unwatch(t *Tree) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for wd := range t.watches {
		if w.dirs[wd].tree == t {
			delete(w.dirs, wd)
			// The only possible error is that the kernel has removed the watch with its directory.
			_, _ = unix.InotifyRmWatch(w.fd, uint32(wd))
		}
	}
	clear(t.watches)
	t.events = events{}
}

// takeEvents distributes all queued events to their trees, and returns and resets those of t.
func (w *Watcher) takeEvents(t *Tree) events {
	w.mu.Lock()
	defer w.mu.Unlock()
	for w.dirs != nil {
		n, err := unix.Read(w.fd, w.buffer)
		if errors.Is(err, unix.EINTR) {
			continue
		}
		if err != nil {
			if !errors.Is(err, unix.EAGAIN) {
				w.markEventsLost()
			}
			break
		}
		w.dispatch(w.buffer[:n])
	}
	taken := t.events
	t.events = newEvents()
	return taken
}

// dispatch parses a sequence of struct inotify_event.
func (w *Watcher) dispatch(data []byte) {
	for len(data) >= unix.SizeofInotifyEvent {
		wd, mask := int32(binary.NativeEndian.Uint32(data)), binary.NativeEndian.Uint32(data[4:])
		end := unix.SizeofInotifyEvent + int(binary.NativeEndian.Uint32(data[12:]))
		name := string(bytes.TrimRight(data[unix.SizeofInotifyEvent:end], "\x00"))
		data = data[end:]
		switch dir, known := w.dirs[wd]; {
		case mask&unix.IN_Q_OVERFLOW != 0:
			w.markEventsLost()
		case !known:
		case mask&unix.IN_UNMOUNT != 0:
			dir.tree.events.changed = nil
		case mask&unix.IN_IGNORED != 0:
			delete(w.dirs, wd)
			delete(dir.tree.watches, wd)
		default:
			dir.tree.events.add(dir.path, name, mask)
		}
	}
}

func (w *Watcher) markEventsLost() {
	for _, dir := range w.dirs {
		dir.tree.events.changed = nil
	}
}

// Close releases the inotify instance. No tree may be used afterwards.
func (w *Watcher) Close() error {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.dirs == nil {
		return nil
	}
	w.dirs = nil
	return unix.Close(w.fd)
}

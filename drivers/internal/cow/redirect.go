package cow

import (
	"errors"
	"fmt"
	"io/fs"
	"os"

	"github.com/cairn-storage/cairn"
)

// ErrDeleted is the error of reading a snapshot that was deleted after it was opened.
var ErrDeleted = fmt.Errorf("snapshot: was deleted: %w", cairn.ErrNotFound)

// Redirect names a full copy of the snapshot, which its readers use once its layer is retired.
func (s *Snapshot) Redirect(path string) {
	s.v.mu.Lock()
	defer s.v.mu.Unlock()
	s.layer.fullCopy.Store(&path)
	s.v.redirected[path] = s.layer
}

// Forget ends any redirection to a path. It must be called before another file gets that path.
func (v *Volume) Forget(path string) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if l := v.redirected[path]; l != nil {
		l.fullCopy.Store(nil)
		delete(v.redirected, path)
	}
}

func (v *Volume) findRedirected(seq uint64) *layer {
	v.mu.RLock()
	defer v.mu.RUnlock()
	for _, l := range v.redirected {
		if l.seq == seq {
			return l
		}
	}
	return nil
}

// withFullCopy calls use with the file that has replaced the snapshot's retired layer.
func (s *Snapshot) withFullCopy(use func(*os.File) error) error {
	path := s.layer.fullCopy.Load()
	if path == nil {
		return ErrDeleted
	}
	f, err := OpenFile(*path)
	if errors.Is(err, fs.ErrNotExist) {
		return ErrDeleted
	} else if err != nil {
		return err
	}
	defer f.Close()
	// These checks follow the opening, because the path may belong to another snapshot by now.
	if _, err := s.v.chain(); err != nil {
		return err
	} else if s.layer.fullCopy.Load() == nil {
		return ErrDeleted
	} else if f.Size() < s.size {
		return fmt.Errorf("%s: is truncated: %w", *path, cairn.ErrCorrupt)
	}
	return use(f.File)
}

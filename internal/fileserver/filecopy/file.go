package filecopy

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"os"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn/drivers/tree"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

const (
	// smallFileBytes is the size up to which a worker writes a file from memory.
	smallFileBytes = 256 << 10
	// pieceBytes is the size of a write, each of which costs two syncs in a mirrored share.
	pieceBytes = 8 << 20
	// draftPrefix starts the name of a complete file or an empty directory before its rename.
	draftPrefix = ".cairn-copy-"
)

// errAbandoned ends the data of a file whose sender has reported why.
var errAbandoned = errors.New("abandoned")

// pendingFile is a file that waits for its data.
type pendingFile struct {
	parent     *folder
	name, path string
	want       *pb.FileEntry
	replaced   *unix.Stat_t // nil if the name is free
}

// compareFile returns whether an existing file or link must be replaced, and updates its rights.
func (w *writer) compareFile(p *pendingFile) (isNeeded bool, err error) {
	next := replaceData
	if isFile(p.want) && tree.IsFile(p.replaced) {
		next, err = w.updateFile(p)
	} else if target, _ := tree.Readlink(p.parent.dir.FD(), p.name); isLink(p.want) && target == string(p.want.GetLinkTarget()) {
		next = keepSame // An error of Readlink leads to a conflict.
	} else if !w.shouldReplace {
		err = conflictError("the share has another link or file with that name")
	}
	switch {
	case err != nil:
		return false, err
	case next == keepSame:
		w.unchanged.Add(1)
	case next == updateRights:
		w.copied.Add(1)
	}
	return next == replaceData, nil
}

func (w *writer) updateFile(p *pendingFile) (action, error) {
	fd, err := openExisting(p.parent.dir, p.name, unix.S_IFREG)
	if err != nil {
		return 0, err
	}
	defer unix.Close(fd)
	have, err := describeOpen(fd, isComparedAttribute)
	if err != nil {
		return 0, err
	}
	next, err := w.policy.compare(p.path, p.want, have)
	if err != nil || next != updateRights {
		return next, err
	}
	if err := w.applyRights(fd, p.want, have); err != nil {
		return 0, err
	}
	return next, unix.Fsync(fd)
}

func (w *writer) discard(p *pendingFile) { w.release(p.parent) }

// fill writes a file. The data must end with io.EOF only if it is intact. Small files, and the last
// steps of large ones, complete in the background.
func (w *writer) fill(p *pendingFile, data io.Reader) {
	var file *os.File
	var content []byte
	var err error
	isSmall := p.want.GetSize() <= smallFileBytes
	if isSmall {
		content, err = io.ReadAll(io.LimitReader(data, smallFileBytes+1))
	} else {
		if w.buffer == nil {
			w.buffer = make([]byte, pieceBytes)
		}
		file, err = w.writeDraft(p, data, w.buffer)
	}
	w.workers.Go(func() error {
		defer w.discard(p)
		if isSmall && err == nil {
			file, err = w.writeDraft(p, bytes.NewReader(content), make([]byte, len(content)+1))
		}
		if err == nil {
			err = errors.Join(w.publishFile(p, int(file.Fd())), file.Close())
		}
		if err != nil && !errors.Is(err, errAbandoned) {
			w.fail(p.path, err)
		}
		return nil
	})
}

// checkSpace is necessary because ext4 lets root exceed the quota of a share.
func (w *writer) checkSpace(size int64) error {
	var st unix.Statfs_t
	if err := unix.Fstatfs(w.Root.FD(), &st); err != nil {
		return err
	}
	if int64(st.Bavail)*st.Bsize < size {
		return errFull
	}
	return nil
}

// writeDraft returns a file without a name, which no client can see and no crash leaves behind.
func (w *writer) writeDraft(p *pendingFile, data io.Reader, buffer []byte) (_ *os.File, err error) {
	if err := w.checkSpace(1); err != nil {
		return nil, err
	}
	fd, err := unix.Openat(p.parent.dir.FD(), ".", unix.O_TMPFILE|unix.O_WRONLY|unix.O_CLOEXEC, 0o600)
	if err != nil {
		return nil, fmt.Errorf("create: %w", err)
	}
	file := os.NewFile(uintptr(fd), p.name)
	defer func() {
		if err != nil {
			file.Close()
		}
	}()
	var size, end int64
	for isLast := false; !isLast; {
		n, err := readPiece(data, buffer)
		if isLast = err == io.EOF; err != nil && !isLast {
			return nil, err
		}
		if size += int64(n); size > p.want.GetSize() || isLast && size != p.want.GetSize() {
			return nil, errChanged
		}
		if piece := bytes.TrimRight(buffer[:n], "\x00"); len(piece) > 0 { // Zeros become holes.
			if err := errors.Join(context.Cause(w.ctx), w.checkSpace(int64(len(piece)))); err != nil {
				return nil, err
			}
			if _, err := file.WriteAt(piece, size-int64(n)); err != nil {
				return nil, err
			}
			end = size - int64(n-len(piece))
		}
		w.bytes.Add(int64(n))
	}
	if end < size {
		return file, file.Truncate(size)
	}
	return file, nil
}

// readPiece is like io.ReadFull, but returns the reader's own error, so io.EOF is a proper end.
func readPiece(data io.Reader, buffer []byte) (n int, err error) {
	for n < len(buffer) && err == nil {
		var more int
		more, err = data.Read(buffer[n:])
		n += more
	}
	return n, err
}

// publishFile names a draft once it has its rights and is durable.
func (w *writer) publishFile(p *pendingFile, fd int) error {
	if err := w.applyRights(fd, p.want, nil); err != nil {
		return err
	}
	if err := unix.Fsync(fd); err != nil {
		return err
	}
	return w.publish(p, func(name string) error {
		return unix.Linkat(unix.AT_FDCWD, procPath(fd), p.parent.dir.FD(), name, unix.AT_SYMLINK_FOLLOW)
	})
}

func (w *writer) writeLink(p *pendingFile) error {
	dir, st := p.parent.dir, statOf(p.want)
	return w.publish(p, func(name string) error {
		if err := unix.Symlinkat(string(p.want.GetLinkTarget()), dir.FD(), name); err != nil {
			return err
		}
		handle, err := openHandle(dir, name, unix.S_IFLNK) // A client can replace the link.
		if err != nil {
			return err
		}
		defer unix.Close(handle)
		return errors.Join(unix.Fchownat(handle, "", int(st.Uid), int(st.Gid), unix.AT_EMPTY_PATH),
			unix.UtimesNanoAt(unix.AT_FDCWD, procPath(handle), []unix.Timespec{st.Atim, st.Mtim}, 0))
	})
}

// publish calls create with a free name. It never writes into an existing file, which clients may
// have cached.
func (w *writer) publish(p *pendingFile, create func(name string) error) (err error) {
	if w.stopUnlessServed(); w.ctx.Err() != nil {
		return context.Cause(w.ctx)
	}
	p.parent.isChanged.Store(true)
	if p.replaced != nil {
		err = w.replace(p, create)
	} else if err = create(p.name); errors.Is(err, unix.EEXIST) {
		err = errChanged
	}
	if err == nil {
		w.copied.Add(1)
	}
	return err
}

func (w *writer) replace(p *pendingFile, create func(name string) error) error {
	if w.FindUser != nil {
		user, err := w.FindUser(w.ctx, p.path)
		if err != nil {
			return fmt.Errorf("cannot tell whether a client has it open: %w", err)
		}
		if user != "" {
			return fmt.Errorf("%s has it open, and would lose changes; try again when it is closed", user)
		}
	}
	dir, draft := p.parent.dir, draftPrefix+rand.Text()
	err := create(draft)
	if err == nil {
		var now unix.Stat_t
		if now, err = dir.Lstat(p.name); err == nil && (now.Ino != p.replaced.Ino || now.Ctim != p.replaced.Ctim) {
			err = errChanged
		}
	}
	if err == nil {
		err = unix.Renameat(dir.FD(), draft, dir.FD(), p.name)
	}
	if err != nil {
		_ = unix.Unlinkat(dir.FD(), draft, 0) // It may not exist.
	}
	return err
}

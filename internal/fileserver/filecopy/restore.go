package filecopy

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"path"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/samba"
	"github.com/cairn-storage/cairn/drivers/tree"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// Source is a snapshot or a backup. Its paths are relative to the share's root, which is "".
type Source interface {
	// Stat returns an entry, or cairn.ErrNotFound. It follows no link.
	Stat(ctx context.Context, path string) (*pb.FileEntry, error)
	// Walk visits a path and all entries below it, depth first, with paths relative to it. The data of
	// a regular file is valid until visit returns, and ends with io.EOF only if it is intact.
	Walk(ctx context.Context, path string, visit func(*pb.FileEntry, io.Reader) error) error
}

// restorer is the policy of a restore.
type restorer struct {
	*writer
	source Source
	target string
	adopt  func(fd int) error

	send   func(*pb.CopyReport) error
	sentAt time.Time
}

// Restore copies the requested path into the share, and sends reports meanwhile. adopt converts
// each restored file or directory, and may be nil.
func Restore(ctx context.Context, share Share, project Project, source Source, request *pb.RestoreFilesRequest, adopt func(fd int) error, send func(*pb.CopyReport) error) error {
	from, err := SplitPath(string(request.GetPath()))
	to := from
	if err == nil && len(request.GetTo()) > 0 {
		to, err = SplitPath(string(request.GetTo()))
	}
	if err != nil {
		return err
	}
	w, err := newWriter(ctx, share, project, request.GetReplace())
	if err != nil {
		return err
	}
	r := &restorer{writer: w, source: source, target: path.Join(to...), adopt: adopt, send: send, sentAt: time.Now()}
	w.policy = r
	err = w.close(r.run(from, to))
	if sendErr := send(w.report()); err == nil {
		return sendErr
	}
	return err
}

func (r *restorer) run(from, to []string) error {
	top, err := r.source.Stat(r.ctx, path.Join(from...))
	if err != nil {
		return err
	}
	if len(to) == 0 && len(from) > 0 {
		return fmt.Errorf("destination: is the root of the share; give the full new path: %w", cairn.ErrInvalid)
	}
	if r.top().gate != nil {
		root, err := r.source.Stat(r.ctx, "")
		if err != nil {
			return err
		}
		r.top().gate = nil
		if err := r.readGate(r.top(), root); err != nil {
			return err
		}
	}
	if err := r.prepareParents(from[:max(len(from)-1, 0)], to[:max(len(to)-1, 0)]); err != nil || r.skipped != "" {
		return err
	}
	if err := r.copyTree(path.Join(from...), r.target); err != nil || !r.hasForkFiles || !isFile(top) {
		return err
	}
	if _ = r.workers.Wait(); r.copied.Load() == 0 {
		return nil
	}
	forkOf := func(names []string) string {
		return path.Join(path.Join(names[:len(names)-1]...), samba.ForkFilePrefix+names[len(names)-1])
	}
	if _, err := r.source.Stat(r.ctx, forkOf(from)); errors.Is(err, cairn.ErrNotFound) {
		return nil
	}
	return r.copyTree(forkOf(from), forkOf(to))
}

// prepareParents creates the missing directories that both paths have in common. A file must not
// leave a closed directory, because its own rights may rely on that.
func (r *restorer) prepareParents(from, to []string) error {
	var common []*pb.FileEntry
	for i := range from {
		at := path.Join(from[:i+1]...)
		e, err := r.source.Stat(r.ctx, at)
		switch {
		case err != nil:
			return err
		case i < len(to) && slices.Equal(from[:i+1], to[:i+1]):
			common = append(common, e)
		case r.isClosedByMode(e) || r.isClosedByList(e):
			return fmt.Errorf("directory %s: is closed to some users, who might read its files elsewhere; choose a path in it, or restore all of it: %w", tree.Short(at), cairn.ErrPrecondition)
		}
	}
	for i, e := range common {
		if _, err := r.add(path.Join(to[:i+1]...), e); err != nil {
			return err
		}
	}
	if r.skipped != "" {
		return nil
	}
	return r.enter(to[len(common):])
}

func (r *restorer) copyTree(from, to string) error {
	return r.source.Walk(r.ctx, from, func(e *pb.FileEntry, data io.Reader) error {
		pending, err := r.add(path.Join(to, string(e.GetPath())), e)
		if err != nil {
			return err
		}
		if pending != nil {
			r.fill(pending, readerFunc(func(p []byte) (int, error) {
				if err := r.reportIfDue(); err != nil {
					r.abort(err)
					return 0, err
				}
				return data.Read(p)
			}))
		}
		return r.reportIfDue()
	})
}

type readerFunc func([]byte) (int, error)

func (f readerFunc) Read(p []byte) (int, error) { return f(p) }

func (r *restorer) reportIfDue() error {
	const maxProblems = 100
	if time.Since(r.sentAt) < time.Second && r.countProblems() < maxProblems {
		return context.Cause(r.ctx)
	}
	r.sentAt = time.Now()
	return r.send(r.report())
}

func (r *restorer) translate(at string, e *pb.FileEntry, _ *scope) (*pb.FileEntry, *scope, error) {
	r.original = r.sanitize(at, e)
	return r.original, nil, nil
}

func (r *restorer) hasOtherEntries(dir *tree.Dir, _ *pb.FileEntry) bool {
	names, err := dir.Names()
	return err != nil || len(names) > 0
}

func (r *restorer) compare(at string, want, have *pb.FileEntry) (action, error) {
	switch {
	case isDir(want) && r.shouldReplace && len(at) >= len(r.target) && at != "":
		return updateRights, nil
	case isDir(want):
		return keepForeign, r.checkStillClosed(r.original, have)
	case r.shouldReplace:
		return replaceData, nil
	}
	// The archive of a backup has times in whole seconds, rounded either way.
	gap := time.Unix(have.GetModified(), int64(have.GetModifiedNanos())).Sub(time.Unix(want.GetModified(), int64(want.GetModifiedNanos())))
	if want.GetSize() == have.GetSize() && (gap == 0 || want.GetModifiedNanos() == 0 && gap.Abs() < time.Second) {
		return keepSame, nil
	}
	return 0, conflictError("the share has another version of it")
}

func (r *restorer) finish(fd int, _ *pb.FileEntry) error {
	if r.adopt == nil {
		return nil
	}
	return r.adopt(fd)
}

// checkStillClosed rejects an existing directory that would expose the files of a closed one.
func (w *writer) checkStillClosed(want, have *pb.FileEntry) error {
	if w.isClosedByMode(want) && !w.keepsMode(want, have) || w.isClosedByList(want) && !w.isClosedByList(have) {
		return errors.New("the share has a directory of that name that is open to other users than the original; close it, or copy the directory to a new path")
	}
	return nil
}

// keepsMode reports whether the mode of have keeps out all whom that of the closed want does.
func (w *writer) keepsMode(want, have *pb.FileEntry) bool {
	const groupEnters = unix.S_IXGRP
	hasSameGroup := want.GetMode()&groupEnters != 0 && want.GetGid() == have.GetGid() && bytes.Equal(want.GetAttributes()[accessACL], have.GetAttributes()[accessACL])
	return w.isClosedByMode(have) && (have.GetUid() == want.GetUid() || have.GetUid() == 0) && (have.GetMode()&groupEnters == 0 || hasSameGroup)
}

func (w *writer) isClosedByMode(e *pb.FileEntry) bool {
	if w.IsSMB && e.GetGid() == cairn.LoginGID {
		return e.GetMode()&unix.S_IXGRP == 0
	}
	return e.GetMode()&unix.S_IXOTH == 0
}

func (w *writer) isClosedByList(e *pb.FileEntry) bool {
	value, hasList := e.GetAttributes()[samba.ListAttribute]
	return w.IsSMB && hasList && !isOpenList(value)
}

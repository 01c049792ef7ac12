package filecopy

import (
	"context"
	"errors"
	"fmt"
	"path"
	"strings"
	"sync"
	"sync/atomic"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/samba"
	"github.com/cairn-storage/cairn/drivers/tree"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// maxConcurrentFiles is how many files share the syncs of a disk.
const maxConcurrentFiles = 16

var (
	errChanged = errors.New("it changed during the copy; try again")
	errFull    = fmt.Errorf("the share or its pool is full; extend it: %w", cairn.ErrNoSpace)
)

// conflictError is why an existing file stays unless the user asks to replace it.
type conflictError string

func (e conflictError) Error() string { return string(e) }

// Share is the destination of a copy.
type Share struct {
	Root  *tree.Dir
	IsSMB bool
	// CheckServed returns an error if this node may no longer write to the share. It can block.
	CheckServed func() error
	// FindUser returns who has a file open, or "". It may be nil, and is called concurrently.
	FindUser func(ctx context.Context, path string) (string, error)
}

// policy has the decisions in which an import and a restore differ.
type policy interface {
	// translate returns the entry that the share should get, and the state for the entries below it.
	translate(path string, e *pb.FileEntry, parent *scope) (*pb.FileEntry, *scope, error)
	// compare decides about a file or directory that exists. It can return a conflictError.
	compare(path string, want, have *pb.FileEntry) (action, error)
	// hasOtherEntries reports whether a directory may have entries that are not from this source.
	hasOtherEntries(dir *tree.Dir, want *pb.FileEntry) bool
	// finish is called after the entry's rights were applied to fd.
	finish(fd int, want *pb.FileEntry) error
}

type action int

const (
	keepSame    action = iota // It is as the copy wants it.
	keepForeign               // It is a directory whose rights and times are not the copy's.
	updateRights
	replaceData
)

// writer receives the entries of a tree, depth first. Only one goroutine calls its methods.
type writer struct {
	Share
	ctx           context.Context
	abort         context.CancelCauseFunc
	policy        policy
	mapper        *mapper
	reportedGates map[string]bool // by path
	shouldReplace bool
	hasForkFiles  bool
	original      *pb.FileEntry // of a restore: the current entry, with the rights of the source
	stack         []*folder
	skipped       string // the last directory that was not copied, with a final slash
	buffer        []byte
	workers       errgroup.Group

	copied, unchanged, failed, conflicts, bytes atomic.Int64

	mu       sync.Mutex
	problems []*pb.CopyProblem
}

// folder is a directory of the share. It stays open until its last file is written.
type folder struct {
	dir       *tree.Dir
	path      string
	scope     *scope
	gate      *gate
	want      *pb.FileEntry     // has the times to set at the end; may be nil
	names     map[string]string // of an SMB share, by their upper case; read on demand
	users     atomic.Int32
	isChanged atomic.Bool
}

func newWriter(ctx context.Context, share Share, project Project, shouldReplace bool) (w *writer, err error) {
	w = &writer{Share: share, shouldReplace: shouldReplace, reportedGates: make(map[string]bool)}
	w.mapper = newMapper(project, nil, w.warn)
	root := &folder{dir: share.Root}
	if err := w.readGate(root, nil); err != nil {
		return nil, err
	}
	if share.IsSMB {
		if w.hasForkFiles, err = samba.HasForkFiles(share.Root); err != nil {
			return nil, err
		}
	}
	w.ctx, w.abort = context.WithCancelCause(ctx)
	w.workers.SetLimit(maxConcurrentFiles)
	root.dir = share.Root.Hold()
	w.push(root)
	return w, nil
}

// close waits for all files. If it returns nil, they are durable.
func (w *writer) close(err error) error {
	if err != nil {
		w.abort(err)
	}
	for len(w.stack) > 0 {
		w.pop()
	}
	_ = w.workers.Wait() // The workers report through w.fail.
	w.stopUnlessServed()
	defer w.abort(nil)
	return context.Cause(w.ctx)
}

func (w *writer) stopUnlessServed() {
	if err := w.CheckServed(); err != nil {
		w.abort(fmt.Errorf("its node has stopped serving it (%v): %w", err, cairn.ErrUnavailable))
	}
}

func (w *writer) push(f *folder) {
	f.users.Add(1)
	w.stack = append(w.stack, f)
}

func (w *writer) pop() {
	w.release(w.top())
	w.stack = w.stack[:len(w.stack)-1]
}

func (w *writer) top() *folder { return w.stack[len(w.stack)-1] }

// release completes a folder after its last user. Ganesha lists a directory again only if its time
// has increased, so the directories of an NFS share keep the time of the copy.
func (w *writer) release(f *folder) {
	if f.users.Add(-1) > 0 {
		return
	}
	defer f.dir.Release()
	if w.ctx.Err() != nil {
		return
	}
	var have unix.Stat_t
	err := unix.Fstat(f.dir.FD(), &have)
	if want := statOf(f.want); err == nil && w.IsSMB && f.want != nil && want.Mtim != have.Mtim {
		f.isChanged.Store(true)
		err = tree.SetTimes(f.dir.FD(), want.Atim, want.Mtim)
	}
	if err == nil && f.isChanged.Load() {
		err = unix.Fsync(f.dir.FD())
	}
	if err != nil {
		w.abort(fmt.Errorf("directory %s: %w", tree.Short("/"+f.path), err))
	}
}

// enter descends into directories that must exist, and that the copy leaves as they are.
func (w *writer) enter(names []string) error {
	for _, name := range names {
		at := path.Join(w.top().path, name)
		dir, err := tree.Open(w.top().dir.FD(), name)
		switch {
		case errors.Is(err, unix.ENOENT):
			return fmt.Errorf("directory %s: does not exist in the share; create it first: %w", tree.Short(at), cairn.ErrNotFound)
		case errors.Is(err, unix.ENOTDIR), errors.Is(err, unix.ELOOP), errors.Is(err, unix.ENAMETOOLONG):
			return fmt.Errorf("path %s: is not a directory, and links are not followed: %w", tree.Short(at), cairn.ErrInvalid)
		case err != nil:
			return fmt.Errorf("directory %s: %s", tree.Short(at), describeError(err))
		}
		w.push(&folder{dir: dir, path: at, gate: w.top().gate})
		if err := w.readGate(w.top(), nil); err != nil {
			return fmt.Errorf("directory %s: %s", tree.Short(at), describeError(err))
		}
	}
	return nil
}

// add processes an entry whose path in the share is at. The caller must pass a result other than
// nil to fill or to discard. An error ends the copy; the problems of single entries are reported.
func (w *writer) add(at string, e *pb.FileEntry) (*pendingFile, error) {
	if w.stopUnlessServed(); w.ctx.Err() != nil {
		return nil, context.Cause(w.ctx)
	}
	if w.skipped != "" && strings.HasPrefix("/"+at, w.skipped) {
		return nil, nil
	}
	dir, name := path.Split(at)
	for len(w.stack) > 1 && w.top().path+"/" != dir {
		w.pop()
	}
	if w.top().path != strings.TrimSuffix(dir, "/") {
		return nil, fmt.Errorf("path %s: does not follow its directory: %w", tree.Short(at), cairn.ErrInvalid)
	}
	pending, err := w.place(w.top(), name, at, e)
	if err != nil {
		if w.fail(at, err); isDir(e) {
			w.skipped = strings.TrimSuffix("/"+at, "/") + "/"
		}
	}
	return pending, nil
}

func (w *writer) place(parent *folder, name, at string, e *pb.FileEntry) (*pendingFile, error) {
	switch {
	case !isDir(e) && !isFile(e) && !isLink(e):
		return nil, errors.New("is a device, a pipe or a socket")
	case at == zfsControlDir:
		return nil, errors.New("its name is reserved for ZFS")
	}
	want, below, err := w.policy.translate(at, e, parent.scope)
	if err != nil {
		return nil, err
	}
	if at == "" {
		return nil, w.mergeDir(parent, want, below)
	}
	if want, err = w.passGate(parent, want); err != nil {
		return nil, err
	}
	have, err := parent.dir.Lstat(name)
	exists := err == nil
	if errors.Is(err, unix.ENOENT) {
		err = w.claimName(parent, name)
	}
	switch {
	case err != nil:
		return nil, err
	case exists && tree.IsDir(&have) != isDir(want):
		return nil, errors.New("the share has an entry of another type with that name; rename that")
	case isDir(want):
		return nil, w.placeDir(parent, name, want, below, exists)
	}
	p := &pendingFile{parent: parent, name: name, path: at, want: want}
	if exists {
		p.replaced = &have
		if isNeeded, err := w.compareFile(p); !isNeeded {
			return nil, err
		}
	}
	if isLink(want) {
		return nil, w.writeLink(p)
	}
	parent.users.Add(1)
	return p, nil
}

// claimName rejects a new name that Samba would confuse with an existing one.
func (w *writer) claimName(parent *folder, name string) error {
	if !w.IsSMB {
		return nil
	}
	if parent.names == nil {
		names, err := parent.dir.Names()
		if err != nil {
			return err
		}
		parent.names = make(map[string]string, len(names))
		for _, name := range names {
			parent.names[strings.ToUpper(name)] = name
		}
	}
	if other, ok := parent.names[strings.ToUpper(name)]; ok && other != name {
		return fmt.Errorf("its name differs only in case from %s, and SMB ignores case; rename one", tree.Short(other))
	}
	parent.names[strings.ToUpper(name)] = name
	return nil
}

// applyRights sets the times only of a new file, for which have is nil.
func (w *writer) applyRights(fd int, want, have *pb.FileEntry) error {
	old, err := tree.SomeAttributes(fd, isCopiedAttribute)
	if err != nil {
		return err
	}
	st := statOf(want)
	if have != nil || isDir(want) {
		st.Atim.Nsec, st.Mtim.Nsec = unix.UTIME_OMIT, unix.UTIME_OMIT
	}
	for name := range old { // A new file can have inherited a POSIX ACL.
		if _, isWanted := want.GetAttributes()[name]; !isWanted {
			if err := unix.Fremovexattr(fd, name); err != nil {
				return err
			}
		}
	}
	if err := tree.SetAttributes(fd, st, want.GetAttributes()); err != nil {
		return err
	}
	return w.policy.finish(fd, want)
}

// sanitize returns a copy of the entry without anything that grants privileges.
func (w *writer) sanitize(at string, e *pb.FileEntry) *pb.FileEntry {
	want := &pb.FileEntry{
		Mode: e.GetMode(), Uid: e.GetUid(), Gid: e.GetGid(), Size: e.GetSize(), LinkTarget: e.GetLinkTarget(),
		Modified: e.GetModified(), ModifiedNanos: e.GetModifiedNanos(), Accessed: e.GetAccessed(), Attributes: make(map[string][]byte),
	}
	if isFile(e) && want.Mode&(unix.S_ISUID|unix.S_ISGID) != 0 {
		want.Mode &^= unix.S_ISUID | unix.S_ISGID
		w.warn(at, "loses its set-ID bits")
	}
	for name, value := range e.GetAttributes() {
		if isCopiedAttribute(name) {
			want.Attributes[name] = value
		}
	}
	if w.hasForkFiles && len(want.Attributes[samba.ForkAttribute]) > 1 {
		w.warn(at, "Macs will not see its resource fork, because the share has large forks")
	}
	return want
}

// fail reports an entry that was not copied, or ends the copy if further entries would fail too.
func (w *writer) fail(at string, err error) {
	const nearlyFull = 4 << 20 // ENOSPC can also mean that a file has too many attributes.
	switch {
	case w.ctx.Err() != nil:
	case errors.Is(err, errFull), errors.Is(err, unix.EDQUOT), errors.Is(err, unix.ENOSPC) && w.checkSpace(nearlyFull) != nil:
		w.abort(fmt.Errorf("%s: %w", tree.Short(at), errFull))
	case errors.Is(err, unix.EIO), errors.Is(err, unix.EROFS):
		w.abort(fmt.Errorf("%s: %s: %w", tree.Short(at), describeError(err), cairn.ErrUnavailable))
	default:
		if _, ok := errors.AsType[conflictError](err); ok {
			w.conflicts.Add(1)
		}
		w.failed.Add(1)
		w.addProblem(&pb.CopyProblem{Path: []byte(at), Message: describeError(err), Failed: true})
	}
}

func (w *writer) warn(at, format string, args ...any) {
	w.addProblem(&pb.CopyProblem{Path: []byte(at), Message: fmt.Sprintf(format, args...)})
}

func (w *writer) addProblem(problem *pb.CopyProblem) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.problems = append(w.problems, problem)
}

// countProblems returns how many problems the next report has.
func (w *writer) countProblems() int {
	w.mu.Lock()
	defer w.mu.Unlock()
	return len(w.problems)
}

func (w *writer) report() *pb.CopyReport {
	w.mu.Lock()
	defer w.mu.Unlock()
	report := &pb.CopyReport{
		Copied: w.copied.Load(), Unchanged: w.unchanged.Load(), Failed: w.failed.Load(), Conflicts: w.conflicts.Load(), Bytes: w.bytes.Load(), Problems: w.problems,
	}
	w.problems = nil
	return report
}

package samba

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/calls"
)

var _ drivers.OpenFileManager = (*Exporter)(nil)

// handle is an open file, with what smbd needs to close it.
type handle struct {
	drivers.OpenFile
	pid int
	id  uint64
}

// OpenFiles implements drivers.OpenFileManager. It returns cairn.ErrTimeout if a client's process
// does not close a file.
func (e *Exporter) OpenFiles(ctx context.Context, query drivers.OpenFilesQuery) ([]drivers.OpenFile, error) {
	e.mu.Lock()
	entry, isExported := e.record.ServedAs(string(query.Share))
	s, isServed := e.services[string(query.Share)]
	e.mu.Unlock()
	if isExported && len(entry.Spec.Rules) == 0 {
		return nil, nil
	}
	if smbd, _ := e.server.pids(); smbd == 0 || !isServed {
		return nil, fmt.Errorf("is not being served: %w", cairn.ErrUnavailable)
	}
	status, err := e.server.readStatus(ctx)
	handles := status.selectHandles(s.point, query)
	if err == nil && query.ShouldClose && len(handles) > 0 {
		handles, err = e.closeHandles(ctx, s.point, query)
	}
	if err != nil {
		return nil, err
	}
	var files []drivers.OpenFile
	for _, h := range handles {
		files = append(files, h.OpenFile)
	}
	return files, nil
}

// selectHandles returns the selected handles of the share that is mounted at point.
func (l lockStatus) selectHandles(point string, query drivers.OpenFilesQuery) []handle {
	type login struct {
		pid int
		uid int64
	}
	clients, users := make(map[int]string), make(map[login]string)
	for _, session := range l.Sessions {
		clients[session.Server.PID], users[login{session.Server.PID, session.UID}] = session.Machine, session.Username
	}
	var handles []handle
	for _, file := range l.Files {
		if file.ServicePath != point || !isSelected(file.Filename, query.Path) {
			continue
		}
		for _, open := range file.Opens {
			pid := open.Server.PID
			user := cmp.Or(users[login{pid, open.UID}], fmt.Sprint(open.UID))
			if query.User != "" && !strings.EqualFold(user, query.User) {
				continue
			}
			openedAt, _ := time.Parse(time.RFC3339, open.OpenedAt) // It is zero if the format is unknown.
			handles = append(handles, handle{
				OpenFile: drivers.OpenFile{Path: file.Filename, User: user, Client: clients[pid], CanWrite: open.Access.Write || open.Access.Append, OpenedAt: openedAt},
				pid:      pid, id: open.Handle,
			})
		}
	}
	slices.SortFunc(handles, func(a, b handle) int { return cmp.Or(cmp.Compare(a.Path, b.Path), a.OpenedAt.Compare(b.OpenedAt)) })
	return handles
}

// isSelected reports whether name is the path, one of its streams, or below it.
func isSelected(name, path string) bool {
	rest, hasPrefix := strings.CutPrefix(strings.ToLower(name), strings.ToLower(path))
	return path == "" || hasPrefix && (rest == "" || rest[0] == '/' || rest[0] == ':')
}

// closeHandles closes the selected handles, and returns them. A client may open new ones.
func (e *Exporter) closeHandles(ctx context.Context, point string, query drivers.OpenFilesQuery) (_ []handle, err error) {
	// smbd aborts if it closes a file with an asynchronous request. The pause lets those finish.
	defer func() { err = errors.Join(err, e.countClosers(string(query.Share), -1)) }()
	if err := e.countClosers(string(query.Share), 1); err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, termGracePeriod+2*closeTimeout)
	defer cancel()
	select {
	case <-time.After(termGracePeriod):
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
	status, err := e.server.readStatus(ctx)
	if err != nil {
		return nil, err
	}
	handles := status.selectHandles(point, query)
	// smbstatus does not tell whether a handle belongs to the share or to a previous version.
	versions, err := filepath.Glob(filepath.Join(e.server.dir, versionsDir, string(query.Share), "*"))
	if err != nil {
		return nil, err
	}
	remaining := handles
	for _, roots := range [][]string{{point}, versions} {
		// A message fails if its client has left, so only the next list shows the result.
		cause := calls.RunWithContext(ctx, func() error { return e.server.closeIn(ctx, status, roots, remaining) })
		if ctx.Err() != nil {
			return nil, fmt.Errorf("close: a process of Samba does not respond: %w", cairn.ErrTimeout)
		}
		if status, err = e.server.readStatus(ctx); err != nil {
			return nil, err
		}
		remaining = slices.DeleteFunc(status.selectHandles(point, query), func(h handle) bool {
			return !slices.ContainsFunc(handles, func(old handle) bool { return old.pid == h.pid && old.id == h.id })
		})
		if len(remaining) == 0 {
			return handles, nil
		}
		err = cmp.Or(cause, cairn.ErrTimeout)
	}
	return nil, fmt.Errorf("%q: is still open at %s; try again: %w", remaining[0].Path, remaining[0].Client, err)
}

// closeIn closes those handles whose files are below one of the roots. It terminates a process that
// has a stream among them: the stream's ID is unknown, and smbd aborts if only its file is closed.
func (s *server) closeIn(ctx context.Context, status lockStatus, roots []string, handles []handle) error {
	messages, hasStream := make(map[int][]message), make(map[int]bool)
	for _, h := range handles {
		hasStream[h.pid] = hasStream[h.pid] || strings.Contains(h.Path, ":")
		for _, root := range roots {
			var stat syscall.Stat_t // Samba 4.17 reports only 32 bits of a file's ID.
			if syscall.Lstat(filepath.Join(root, h.Path), &stat) == nil {
				messages[h.pid] = append(messages[h.pid], status.encodeClose(stat.Dev, stat.Ino, h.id)...)
			}
		}
	}
	_, group := s.pids()
	var closing errgroup.Group
	for pid, mustTerminate := range hasStream {
		closing.Go(func() error {
			if mustTerminate {
				return terminateProcess(ctx, pid, group)
			}
			return s.sendMessages(ctx, pid, messages[pid]...)
		})
	}
	return closing.Wait()
}

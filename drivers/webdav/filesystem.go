package webdav

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"mime"
	"net/http"
	"net/url"
	"os"
	"path"
	"strings"
	"syscall"

	dav "golang.org/x/net/webdav"
)

// maxPathNames limits the depth of a request path, because the lock system allocates a node for
// each level.
const maxPathNames = 2048

// cleanPath returns the path within the export, with a leading slash. Clients resolve "." and ".."
// themselves, so it rejects them in any encoding as a traversal attempt.
func cleanPath(u *url.URL, prefix string) (string, error) {
	rest, ok := strings.CutPrefix(u.Path, prefix)
	switch {
	case !ok || rest != "" && rest[0] != '/':
		return "", newHTTPError(http.StatusNotFound, "this path is not in the share")
	case strings.Count(rest, "/") > maxPathNames:
		return "", newHTTPError(http.StatusRequestURITooLong, fmt.Sprintf("a path cannot have more than %d names", maxPathNames))
	case strings.ContainsRune(rest, 0):
		return "", newHTTPError(http.StatusBadRequest, "a name cannot contain a NUL character")
	case strings.Contains(strings.ToLower(u.RawPath), "%2f"):
		return "", newHTTPError(http.StatusBadRequest, "a name cannot contain an encoded slash (%2F)")
	}
	for name := range strings.SplitSeq(rest, "/") {
		if name == "." || name == ".." {
			return "", newHTTPError(http.StatusBadRequest, "a path cannot have . or .. as a name; send the resolved path")
		}
	}
	return path.Clean("/" + rest), nil
}

// requestPath returns the path within the export for a URL below base. It rejects the paths of the
// symbolic links that store WebDAV locks.
func (x *export) requestPath(u *url.URL, base string) (string, error) {
	name, err := cleanPath(u, base)
	if err != nil {
		return "", err
	}
	if isLock, err := x.isLockSymlink(name); err != nil {
		return "", err
	} else if isLock {
		return "", newReservedLockNameError()
	}
	return name, nil
}

func newReservedLockNameError() error {
	return newHTTPError(http.StatusForbidden, "this name is reserved for a lock of the share")
}

// rootRelativePath converts a path within the export to a relative name for os.Root.
func rootRelativePath(name string) string {
	if name = strings.TrimPrefix(path.Clean("/"+name), "/"); name == "" {
		return "."
	}
	return name
}

// openForReading opens a regular file or directory. It uses O_NONBLOCK so that a FIFO in the share
// cannot block the request.
func openForReading(root *os.Root, name string) (*os.File, fs.FileInfo, error) {
	file, err := root.OpenFile(rootRelativePath(name), os.O_RDONLY|syscall.O_NONBLOCK, 0)
	if errors.Is(err, syscall.ENXIO) {
		return nil, nil, errNotAFile()
	} else if err != nil {
		return nil, nil, err
	}
	info, err := file.Stat()
	if err == nil && !info.Mode().IsRegular() && !info.IsDir() {
		err = errNotAFile()
	}
	if err != nil {
		_ = file.Close()
		return nil, nil, err
	}
	return file, info, nil
}

func errNotAFile() error {
	return newHTTPError(http.StatusForbidden, "neither a regular file nor a directory")
}

// entityTag returns the file's ETag, which changes with every PUT and with external modifications.
// It is the same on every replica, because replication preserves modification times to the
// nanosecond.
func entityTag(info fs.FileInfo) string {
	return fmt.Sprintf(`"%x-%x"`, info.ModTime().UnixNano(), info.Size())
}

// statIfExists returns the file info of name, or nil if it does not exist.
func (x *export) statIfExists(name string) (fs.FileInfo, error) {
	info, err := x.root.Stat(rootRelativePath(name))
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ENOTDIR) {
		return nil, nil
	}
	return info, err
}

// entityTagAt returns the entity tag of the file at name, or "" if it does not exist.
func (x *export) entityTagAt(name string) (string, error) {
	info, err := x.statIfExists(name)
	if info == nil || err != nil {
		return "", err
	}
	return entityTag(info), nil
}

// contentType returns the MIME type by file extension only, so that a PROPFIND of a large directory
// need not open every file.
func contentType(name string) string {
	if t := mime.TypeByExtension(path.Ext(name)); t != "" {
		return t
	}
	return "application/octet-stream"
}

// requestFS is the file system passed to x/net/webdav for one reading or locking request;
// mutationFS handles the others. Its only write is the empty file that a LOCK may create. The err
// field keeps the first error, which the library would hide.
type requestFS struct {
	request *request
	err     error
	// isIncomplete is set if a limit kept a directory from being listed.
	isIncomplete bool
	listings     []listing // open listings, from the top of the walk to its current directory
}

// recordError saves the request's first error and returns the error to pass to x/net/webdav. The
// library's PROPFIND silently skips entries that fail with an *fs.PathError, so they would look
// deleted. recordError therefore wraps unrecognized errors, which aborts the listing.
func (f *requestFS) recordError(err error) error {
	if err == nil || errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if f.err == nil {
		f.err = err
	}
	if _, known := toHTTPError(err); !known {
		return fmt.Errorf("file system: %w", err)
	}
	return err
}

// Stat returns the file info of name. It fails once the request is canceled, which stops a walk
// over a large tree.
func (f *requestFS) Stat(ctx context.Context, name string) (os.FileInfo, error) {
	if err := ctx.Err(); err != nil {
		return nil, f.recordError(err)
	}
	info, err := f.request.x.root.Stat(rootRelativePath(name))
	if err != nil {
		return nil, f.recordError(err)
	}
	return entityInfo{info, path.Base(name)}, nil
}

func (f *requestFS) OpenFile(ctx context.Context, name string, flag int, _ os.FileMode) (dav.File, error) {
	if flag&os.O_CREATE != 0 {
		if err := f.request.createEmptyFile(); err != nil {
			return nil, f.recordError(err)
		}
	}
	info, err := f.Stat(ctx, name)
	if err != nil {
		return nil, err
	}
	found := &node{files: f, name: name, info: info}
	switch f.request.Method {
	case "PROPFIND":
		return propfindNode{found}, nil
	case "PROPPATCH":
		return proppatchNode{found}, nil
	}
	return found, nil
}

// Mkdir, RemoveAll and Rename are unsupported, because serveMutation handles the methods that need
// them.

func (f *requestFS) Mkdir(context.Context, string, os.FileMode) error {
	return f.recordError(errors.ErrUnsupported)
}

func (f *requestFS) RemoveAll(context.Context, string) error {
	return f.recordError(errors.ErrUnsupported)
}

func (f *requestFS) Rename(context.Context, string, string) error {
	return f.recordError(errors.ErrUnsupported)
}

// node is a file or directory whose properties are requested. It is opened only to list a
// directory.
type node struct {
	files *requestFS
	name  string
	info  fs.FileInfo
}

func (n *node) Stat() (fs.FileInfo, error) { return n.info, nil }

func (n *node) Close() error { return nil }

// Readdir ignores the count and returns all entries, which is all that x/net/webdav ever asks for.
func (n *node) Readdir(int) ([]fs.FileInfo, error) {
	entries, err := n.files.listDir(n.name)
	if n.files.isIncomplete {
		n.files.err = err
	}
	return entries, n.files.recordError(err)
}

func (n *node) Read([]byte) (int, error) { return 0, n.files.recordError(errors.ErrUnsupported) }

func (n *node) Seek(int64, int) (int64, error) { return 0, n.files.recordError(errors.ErrUnsupported) }

func (n *node) Write([]byte) (int, error) { return 0, n.files.recordError(errors.ErrUnsupported) }

// entityInfo gives x/net/webdav the same entity tag and content type that GET sends.
type entityInfo struct {
	fs.FileInfo
	name string
}

func (i entityInfo) Name() string { return i.name }

func (i entityInfo) ETag(context.Context) (string, error) { return entityTag(i.FileInfo), nil }

func (i entityInfo) ContentType(context.Context) (string, error) { return contentType(i.name), nil }

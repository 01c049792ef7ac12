package webdav

import (
	"context"
	"errors"
	"io"
	"net/http"
	"net/url"
	"os"
	"path"
	"strconv"
	"strings"
	"time"

	dav "golang.org/x/net/webdav"
)

// errChanged is returned to x/net/webdav after the exporter has made the requested change itself,
// so that the library does nothing more. The library's response is discarded.
var errChanged = errors.New("the change was made by the exporter")

// mutationFS is the file system passed to x/net/webdav for methods that modify files. The library
// checks the If header, acquires the locks and calls the file system while it holds them. The first
// such call, whichever it is, runs the entire change and returns an error so that the library does
// nothing more.
type mutationFS struct {
	before func() error
	change func() (status int, err error)
	ran    bool
	status int
	err    error
}

func (u *mutationFS) runMutationOnce() error {
	if u.ran {
		return errChanged
	}
	u.ran = true
	if u.err = u.before(); u.err == nil {
		u.status, u.err = u.change()
	}
	return errChanged
}

func (u *mutationFS) Mkdir(context.Context, string, os.FileMode) error { return u.runMutationOnce() }

func (u *mutationFS) OpenFile(context.Context, string, int, os.FileMode) (dav.File, error) {
	return nil, u.runMutationOnce()
}

func (u *mutationFS) RemoveAll(context.Context, string) error { return u.runMutationOnce() }

func (u *mutationFS) Rename(context.Context, string, string) error { return u.runMutationOnce() }

func (u *mutationFS) Stat(context.Context, string) (os.FileInfo, error) {
	return nil, u.runMutationOnce()
}

// serveMutation serves PUT, DELETE, MKCOL, COPY and MOVE.
func (q *request) serveMutation() error {
	fileSystem, response := &mutationFS{}, &recorder{header: http.Header{}}
	switch q.Method {
	case "PUT":
		fileSystem.change = q.servePut
	case "DELETE":
		fileSystem.change = q.serveDelete
	case "MKCOL":
		fileSystem.change = q.serveMkcol
	default:
		if err := q.resolveDestination(); err != nil {
			return err
		}
		fileSystem.change = q.serveCopyOrMove
	}
	fileSystem.before = q.checkPreconditions
	locks := q.newLockSystem()
	q.newDAVHandler(fileSystem, locks).ServeHTTP(response, q.Request)
	switch {
	case !fileSystem.ran && locks.blocked:
		response.status = dav.StatusLocked
		return response.send(q.out)
	case !fileSystem.ran:
		return response.send(q.out)
	case fileSystem.err != nil:
		return fileSystem.err
	case q.Method == "DELETE" || q.Method == "MOVE":
		q.releaseLocksUnder(q.resolved.name)
	}
	q.setCommitHeaders()
	q.out.WriteHeader(fileSystem.status)
	return nil
}

// setCommitHeaders reports in the response which replica committed the change, and in which epoch.
// checkWritable has verified that the epoch is still the one in which the request started.
func (q *request) setCommitHeaders() {
	spec := q.settings.spec
	q.out.Header().Set(Replica, string(spec.ID.Replica))
	q.out.Header().Set(Epoch, strconv.FormatUint(spec.Epoch, 10))
}

// servePut stages the complete file before it publishes it, so an interrupted upload leaves the old
// contents intact.
func (q *request) servePut() (int, error) {
	switch {
	case strings.HasSuffix(q.URL.Path, "/") || q.resolved.target == "/":
		return 0, newHTTPError(http.StatusMethodNotAllowed, "a file cannot have the name of a directory")
	}
	part, err := q.parseContentRange()
	if err != nil {
		return 0, err
	}
	to, err := q.x.openEntry(q.resolved.target, http.StatusConflict)
	if err != nil {
		return 0, err
	}
	defer to.close()
	old, err := to.lstat()
	if err != nil {
		return 0, err
	}
	if err := checkReplaceableByFile(old); err != nil {
		return 0, err
	}
	space, err := q.reserveSpaceToReplace(to, old)
	if err != nil {
		return 0, err
	}
	defer space.cancel()
	from, tag, err := q.writeBodyToStaging(to, space, part)
	if err != nil {
		return 0, err
	}
	replaced, err := q.publishEntry(from, to, space, checkReplaceableByFile)
	if err != nil {
		q.x.discardStaged(from)
		return 0, err
	}
	q.out.Header().Set("ETag", tag)
	return createdOrReplacedStatus(replaced), nil
}

// reserveSpaceToReplace starts a space reservation for a write that replaces dst. The old parameter
// is the lstat result of dst.
func (q *request) reserveSpaceToReplace(dst entry, old status) (space *reservation, err error) {
	q.x.renameMu.Lock()
	credit, err := q.x.bytesFreedByRemoving(dst, old)
	q.x.renameMu.Unlock()
	if err != nil {
		return nil, err
	}
	space = q.settings.usage.newReservation(credit)
	space.overheadCredit, err = dst.metadataOverhead(space.tracker)
	return space, err
}

func checkReplaceableByFile(old status) error {
	if old.dir {
		return newHTTPError(http.StatusMethodNotAllowed, "this is a directory; a file cannot replace it")
	}
	return checkReplaceable(old)
}

// checkReplaceable returns an error if the existing entry is neither a regular file nor a
// directory. Such an entry is a pipe, a device, or a symbolic link that appeared after the path was
// resolved.
func checkReplaceable(old status) error {
	if old.exists && !old.isFileOrDir() {
		return errNotAFile()
	}
	return nil
}

// checkPreconditions evaluates If-Unmodified-Since, If-Match and If-None-Match (RFC 9110, section
// 13), which x/net/webdav ignores. The locks that the request holds keep the result valid.
func (q *request) checkPreconditions() error {
	want, unwanted := q.Header.Get("If-Match"), q.Header.Get("If-None-Match")
	if since, err := http.ParseTime(q.Header.Get("If-Unmodified-Since")); err == nil && want == "" {
		info, err := q.x.statIfExists(q.resolved.name)
		if err != nil {
			return err
		}
		if info != nil && info.ModTime().Truncate(time.Second).After(since) {
			return newHTTPError(http.StatusPreconditionFailed, "If-Unmodified-Since: the file was changed later")
		}
	}
	if want == "" && unwanted == "" {
		return nil
	}
	tag, err := q.x.entityTagAt(q.resolved.name)
	switch {
	case err != nil:
		return err
	case want != "" && !matchesETag(want, tag):
		return newHTTPError(http.StatusPreconditionFailed, "If-Match: the file has another version")
	case unwanted != "" && matchesETag(unwanted, tag):
		return newHTTPError(http.StatusPreconditionFailed, "If-None-Match: this name or version exists already")
	}
	return nil
}

// matchesETag reports whether a conditional header lists the entity tag. "*" matches any existing
// resource. Weak tags never match.
func matchesETag(header, tag string) bool {
	if tag == "" {
		return false
	}
	for one := range strings.SplitSeq(header, ",") {
		if one = strings.TrimSpace(one); one == "*" || one == tag {
			return true
		}
	}
	return false
}

func createdOrReplacedStatus(replaced bool) int {
	if replaced {
		return http.StatusNoContent
	}
	return http.StatusCreated
}

// writeBodyToStaging writes the request body durably to the staging directory, with the attributes
// of dst. It returns the staged entry and its entity tag.
func (q *request) writeBodyToStaging(dst entry, space *reservation, part contentRange) (entry, string, error) {
	if err := space.grow(max(0, q.ContentLength)); err != nil {
		return entry{}, "", err
	}
	overhead := int64(nameCost)
	// The padding of the last block is known in advance only for a complete upload of known length.
	if q.ContentLength > 0 && !part.isPartial {
		overhead += blockPadding(q.ContentLength)
	}
	if err := space.reserveEntryOverhead(overhead); err != nil {
		return entry{}, "", err
	}
	en, file, err := q.x.createStagedFile(dst)
	if err != nil {
		return entry{}, "", err
	}
	var body io.Writer = file
	if q.ContentLength < 0 {
		body = &reservingWriter{file, space}
	}
	if part.isPartial {
		err = q.copyExistingContents(dst, file, space, part)
	}
	if err == nil {
		_, err = io.Copy(body, q.Body)
	}
	// failpoint: received
	if err == nil {
		en.attributesFrom, err = dst.copyAttributesTo(file)
	}
	if err == nil {
		err = setModTime(file, q.requestedModTime())
	}
	if err == nil {
		err = q.x.owner.disk.sync(file)
	}
	info, statErr := file.Stat()
	if err := errors.Join(err, statErr, file.Close()); err != nil {
		q.x.discardStaged(en)
		return entry{}, "", err
	}
	// failpoint: staged
	return en, entityTag(info), nil
}

// requestedModTime returns the time in the X-OC-Mtime header, which rclone and ownCloud clients
// send, or else the current time.
func (q *request) requestedModTime() time.Time {
	seconds, err := strconv.ParseInt(q.Header.Get("X-OC-Mtime"), 10, 64)
	if err != nil || seconds <= 0 {
		return time.Now()
	}
	q.out.Header().Set("X-OC-Mtime", "accepted")
	return time.Unix(seconds, 0)
}

// reservingWriter reserves space in the share before each write.
type reservingWriter struct {
	io.Writer
	space *reservation
}

func (m *reservingWriter) Write(p []byte) (int, error) {
	if err := m.space.grow(int64(len(p))); err != nil {
		return 0, err
	}
	return m.Writer.Write(p)
}

func (q *request) serveDelete() (int, error) {
	en, err := q.x.openEntry(q.resolved.name, http.StatusNotFound)
	if err != nil {
		return 0, err
	}
	defer en.close()
	return http.StatusNoContent, q.deleteEntry(en)
}

func (q *request) serveMkcol() (int, error) {
	if q.ContentLength != 0 {
		return 0, newHTTPError(http.StatusUnsupportedMediaType, "MKCOL takes no body")
	}
	en, err := q.x.openEntry(q.resolved.target, http.StatusConflict)
	if err != nil {
		return 0, err
	}
	defer en.close()
	return http.StatusCreated, q.createDir(en)
}

// resolveDestination resolves the Destination header of a COPY or MOVE. A tree can be copied, but
// not moved, into itself or onto one of its ancestors.
func (q *request) resolveDestination() error {
	u, err := url.Parse(q.Header.Get("Destination"))
	switch {
	case err != nil || u.Path == "":
		return newHTTPError(http.StatusBadRequest, "the Destination header is missing or is not a URL")
	case u.Host != "" && u.Host != q.Host:
		return newHTTPError(http.StatusBadGateway, "the destination is on another server")
	}
	at, base := q.x.owner.resolveExportPath(u.Path)
	if at != q.x.path {
		return newHTTPError(http.StatusBadGateway, "the destination is in another share")
	}
	to, err := q.x.requestPath(u, base)
	if err != nil {
		return err
	}
	if q.dest, err = q.x.resolvePath(to, false); err != nil {
		return err
	}
	for _, from := range []string{q.resolved.name, q.resolved.target} {
		if q.dest.target == from || q.Method == "MOVE" && (isInside(q.dest.target, from) || isInside(from, q.dest.target)) {
			return newHTTPError(http.StatusForbidden, "source and destination are the same, or one is in the other")
		}
	}
	return nil
}

func isInside(name, dir string) bool {
	return strings.HasPrefix(name, strings.TrimSuffix(dir, "/")+"/")
}

func (q *request) serveCopyOrMove() (int, error) {
	dest, err := q.x.openEntry(q.dest.target, http.StatusConflict)
	if err != nil {
		return 0, err
	}
	defer dest.close()
	from := q.resolved.name
	if q.Method == "COPY" {
		from = q.resolved.target
	}
	source, err := q.x.openSource(from)
	if err != nil {
		return 0, err
	}
	defer source.close()
	moved, err := source.lstat()
	if err != nil {
		return 0, err
	}
	checkOld := func(old status) error {
		switch {
		case old.exists && q.Header.Get("Overwrite") == "F":
			return newHTTPError(http.StatusPreconditionFailed, "the destination exists, and the request says not to overwrite it")
		case old.exists && q.dest.name != q.dest.target && (old.dir || moved.dir):
			return newHTTPError(http.StatusForbidden, "the destination is a symbolic link, which is not followed to replace a directory; delete the link first")
		}
		return checkReplaceable(old)
	}
	old, err := dest.lstat()
	if err == nil {
		err = checkOld(old)
	}
	switch {
	case err != nil:
		return 0, err
	case q.Method == "COPY":
		return q.serveCopy(source, dest, old, checkOld)
	case q.resolved.name != q.resolved.target && path.Dir(q.resolved.name) != path.Dir(q.dest.target):
		return q.moveSymlink(source, dest, checkOld)
	}
	space := q.settings.usage.newReservation(0)
	defer space.cancel()
	replaced, err := q.publishEntry(source, dest, space, checkOld)
	return createdOrReplacedStatus(replaced), err
}

// serveCopy stages the complete copy before it publishes it, so the destination may be inside the
// source.
func (q *request) serveCopy(source, dest entry, old status, checkOld func(old status) error) (int, error) {
	space, err := q.reserveSpaceToReplace(dest, old)
	if err != nil {
		return 0, err
	}
	defer space.cancel()
	c := copier{ctx: q.Context(), disk: q.x.owner.disk, recursive: q.Header.Get("Depth") != "0", space: space}
	from := q.x.newStagingEntry()
	err = c.copyEntry(source, from)
	if err == nil {
		from.attributesFrom, err = c.inheritAttributesAndSync(from, dest)
	}
	replaced := false
	if err == nil {
		replaced, err = q.publishEntry(from, dest, space, checkOld)
	}
	if err != nil {
		q.x.discardStaged(from)
	}
	return createdOrReplacedStatus(replaced), err
}

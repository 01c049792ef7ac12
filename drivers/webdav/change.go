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

// errChanged tells x/net/webdav to stop; its answer is not sent.
var errChanged = errors.New("the change was made by the exporter")

// underLocks is the file system that x/net/webdav sees during a method that changes files. The library checks the If header
// and takes the locks, and calls its file system while it holds them: the first call, whichever it is, runs the whole
// change, and the library does nothing more.
type underLocks struct {
	before func() error
	change func() (status int, err error)
	ran    bool
	status int
	err    error
}

func (u *underLocks) run() error {
	if u.ran {
		return errChanged
	}
	u.ran = true
	if u.err = u.before(); u.err == nil {
		u.status, u.err = u.change()
	}
	return errChanged
}

func (u *underLocks) Mkdir(context.Context, string, os.FileMode) error { return u.run() }

func (u *underLocks) OpenFile(context.Context, string, int, os.FileMode) (dav.File, error) {
	return nil, u.run()
}

func (u *underLocks) RemoveAll(context.Context, string) error { return u.run() }

func (u *underLocks) Rename(context.Context, string, string) error { return u.run() }

func (u *underLocks) Stat(context.Context, string) (os.FileInfo, error) { return nil, u.run() }

// change serves the methods that change files.
func (q *request) change() error {
	under, answer := &underLocks{}, &recorder{header: http.Header{}}
	switch q.Method {
	case "PUT":
		under.change = q.put
	case "DELETE":
		under.change = q.remove
	case "MKCOL":
		under.change = q.makeCollection
	default:
		if err := q.aim(); err != nil {
			return err
		}
		under.change = q.transfer
	}
	under.before = q.preconditions
	locks := q.locks()
	q.handler(under, locks).ServeHTTP(answer, q.Request)
	switch {
	case !under.ran && locks.blocked:
		answer.status = dav.StatusLocked
		return answer.send(q.out)
	case !under.ran:
		return answer.send(q.out)
	case under.err != nil:
		return under.err
	case q.Method == "DELETE" || q.Method == "MOVE":
		q.endLocks(q.place.at)
	}
	q.sign()
	q.out.WriteHeader(under.status)
	return nil
}

// sign says in the answer who has made a change, and in which epoch it was committed: mayWrite has checked that it is the one
// that the request began in.
func (q *request) sign() {
	spec := q.terms.spec
	q.out.Header().Set(Replica, string(spec.ID.Replica))
	q.out.Header().Set(Epoch, strconv.FormatUint(spec.Epoch, 10))
}

// put prepares the whole file in the staging directory. A body that breaks off leaves the old content.
func (q *request) put() (int, error) {
	switch {
	case strings.HasSuffix(q.URL.Path, "/") || q.place.leads == "/":
		return 0, refuse(http.StatusMethodNotAllowed, "a file cannot have the name of a directory")
	}
	part, err := q.part()
	if err != nil {
		return 0, err
	}
	to, err := q.x.entryOf(q.place.leads, http.StatusConflict)
	if err != nil {
		return 0, err
	}
	defer to.close()
	old, err := to.status()
	if err != nil {
		return 0, err
	}
	if err := mayPut(old); err != nil {
		return 0, err
	}
	room, err := q.reserveOver(to, old)
	if err != nil {
		return 0, err
	}
	defer room.drop()
	from, tag, err := q.receive(to, room, part)
	if err != nil {
		return 0, err
	}
	replaced, err := q.publish(from, to, room, mayPut)
	if err != nil {
		q.x.discard(from)
		return 0, err
	}
	q.out.Header().Set("ETag", tag)
	return created(replaced), nil
}

// reserveOver starts the reservation of a write that replaces old, which is at to.
func (q *request) reserveOver(to entry, old status) (room *reservation, err error) {
	room = q.terms.ledger.reserve(old.bytes)
	room.overheadCredit, err = to.overhead(room.ledger)
	return room, err
}

func mayPut(old status) error {
	if old.dir {
		return refuse(http.StatusMethodNotAllowed, "this is a directory; a file cannot replace it")
	}
	return mayReplace(old)
}

// mayReplace keeps what clients cannot read: pipes and devices, and links that have come there since the path was followed.
func mayReplace(old status) error {
	if old.exists && !old.plain() {
		return errNotAFile()
	}
	return nil
}

// preconditions evaluates If-Unmodified-Since, If-Match and If-None-Match (RFC 9110, section 13) for what is at the path; x/net/webdav does not.
// The locks that are held keep it so.
func (q *request) preconditions() error {
	want, unwanted := q.Header.Get("If-Match"), q.Header.Get("If-None-Match")
	if since, err := http.ParseTime(q.Header.Get("If-Unmodified-Since")); err == nil && want == "" {
		info, err := q.x.look(q.place.at)
		if err != nil {
			return err
		}
		if info != nil && info.ModTime().Truncate(time.Second).After(since) {
			return refuse(http.StatusPreconditionFailed, "If-Unmodified-Since: the file was changed later")
		}
	}
	if want == "" && unwanted == "" {
		return nil
	}
	tag, err := q.x.tag(q.place.at)
	switch {
	case err != nil:
		return err
	case want != "" && !lists(want, tag):
		return refuse(http.StatusPreconditionFailed, "If-Match: the file has another version")
	case unwanted != "" && lists(unwanted, tag):
		return refuse(http.StatusPreconditionFailed, "If-None-Match: this name or version exists already")
	}
	return nil
}

// lists reports whether a header names the tag; * names whatever exists. A weak tag names nothing here.
func lists(header, tag string) bool {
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

func created(replaced bool) int {
	if replaced {
		return http.StatusNoContent
	}
	return http.StatusCreated
}

// receive stores the body in the staging directory, durably and with the attributes of what is at to, and returns the entry and its tag.
func (q *request) receive(to entry, room *reservation, part part) (entry, string, error) {
	if err := room.grow(max(0, q.ContentLength)); err != nil {
		return entry{}, "", err
	}
	overhead := int64(nameCost)
	if q.ContentLength > 0 && !part.some { // otherwise the size is known only at the commit
		overhead += slack(q.ContentLength)
	}
	if err := room.addEntry(overhead); err != nil {
		return entry{}, "", err
	}
	en, file, err := q.x.createFor(to)
	if err != nil {
		return entry{}, "", err
	}
	var body io.Writer = file
	if q.ContentLength < 0 {
		body = &metered{file, room}
	}
	if part.some {
		err = q.keepRest(to, file, room, part)
	}
	if err == nil {
		_, err = io.Copy(body, q.Body)
	}
	// failpoint: received
	if err == nil {
		en.successorOf, _, err = to.succeed(file)
	}
	if err == nil {
		err = setModified(file, q.modified())
	}
	if err == nil {
		err = q.x.owner.disk.sync(file)
	}
	info, statErr := file.Stat()
	if err := errors.Join(err, statErr, file.Close()); err != nil {
		q.x.discard(en)
		return entry{}, "", err
	}
	// failpoint: staged
	return en, entityTag(info), nil
}

// modified is when the client says that the file was changed, as rclone and the clients of ownCloud do; else now.
func (q *request) modified() time.Time {
	seconds, err := strconv.ParseInt(q.Header.Get("X-OC-Mtime"), 10, 64)
	if err != nil || seconds <= 0 {
		return time.Now()
	}
	q.out.Header().Set("X-OC-Mtime", "accepted")
	return time.Unix(seconds, 0)
}

// metered reserves room before it writes.
type metered struct {
	io.Writer
	room *reservation
}

func (m *metered) Write(p []byte) (int, error) {
	if err := m.room.grow(int64(len(p))); err != nil {
		return 0, err
	}
	return m.Writer.Write(p)
}

func (q *request) remove() (int, error) {
	en, err := q.x.entryOf(q.place.at, http.StatusNotFound)
	if err != nil {
		return 0, err
	}
	defer en.close()
	return http.StatusNoContent, q.bury(en)
}

func (q *request) makeCollection() (int, error) {
	if q.ContentLength != 0 {
		return 0, refuse(http.StatusUnsupportedMediaType, "MKCOL takes no body")
	}
	en, err := q.x.entryOf(q.place.leads, http.StatusConflict)
	if err != nil {
		return 0, err
	}
	defer en.close()
	return http.StatusCreated, q.makeDir(en)
}

// aim finds out where COPY and MOVE go to. A tree cannot move into itself or onto a directory that holds it; a copy of it can.
func (q *request) aim() error {
	u, err := url.Parse(q.Header.Get("Destination"))
	switch {
	case err != nil || u.Path == "":
		return refuse(http.StatusBadRequest, "the Destination header is missing or is not a URL")
	case u.Host != "" && u.Host != q.Host:
		return refuse(http.StatusBadGateway, "the destination is on another server")
	}
	at, base := q.x.owner.resolve(u.Path)
	if at != q.x.path {
		return refuse(http.StatusBadGateway, "the destination is in another share")
	}
	to, err := q.x.clean(u, base)
	if err != nil {
		return err
	}
	if q.to, err = q.x.locate(to, false); err != nil {
		return err
	}
	for _, from := range []string{q.place.at, q.place.leads} {
		if q.to.leads == from || q.Method == "MOVE" && (within(q.to.leads, from) || within(from, q.to.leads)) {
			return refuse(http.StatusForbidden, "source and destination are the same, or one is in the other")
		}
	}
	return nil
}

func within(name, dir string) bool { return strings.HasPrefix(name, strings.TrimSuffix(dir, "/")+"/") }

// transfer serves COPY and MOVE.
func (q *request) transfer() (int, error) {
	dest, err := q.x.entryOf(q.to.leads, http.StatusConflict)
	if err != nil {
		return 0, err
	}
	defer dest.close()
	from := q.place.at
	if q.Method == "COPY" {
		from = q.place.leads
	}
	source, err := q.x.sourceOf(from)
	if err != nil {
		return 0, err
	}
	defer source.close()
	moved, err := source.status()
	if err != nil {
		return 0, err
	}
	may := func(old status) error {
		switch {
		case old.exists && q.Header.Get("Overwrite") == "F":
			return refuse(http.StatusPreconditionFailed, "the destination exists, and the request says not to overwrite it")
		case old.exists && q.to.at != q.to.leads && (old.dir || moved.dir):
			return refuse(http.StatusForbidden, "the destination is a symbolic link, which is not followed to replace a directory; delete the link first")
		}
		return mayReplace(old)
	}
	old, err := dest.status()
	if err == nil {
		err = may(old)
	}
	switch {
	case err != nil:
		return 0, err
	case q.Method == "COPY":
		return q.copy(source, dest, old, may)
	case q.place.at != q.place.leads && path.Dir(q.place.at) != path.Dir(q.to.leads):
		return q.moveLink(source, dest, may)
	}
	room := q.terms.ledger.reserve(0)
	defer room.drop()
	replaced, err := q.publish(source, dest, room, may)
	return created(replaced), err
}

// copy prepares the whole copy in the staging directory, so it may go into its own source.
func (q *request) copy(source, dest entry, old status, may func(old status) error) (int, error) {
	room, err := q.reserveOver(dest, old)
	if err != nil {
		return 0, err
	}
	defer room.drop()
	c := copier{ctx: q.Context(), disk: q.x.owner.disk, deep: q.Header.Get("Depth") != "0", room: room}
	from := q.x.stagingEntry()
	err = c.copy(source, from)
	if err == nil {
		from.successorOf, err = c.finish(from, dest)
	}
	replaced := false
	if err == nil {
		replaced, err = q.publish(from, dest, room, may)
	}
	if err != nil {
		q.x.discard(from)
	}
	return created(replaced), err
}

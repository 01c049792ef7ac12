package webdav

import (
	"context"
	"net/http"
	"slices"
	"strings"
	"time"

	dav "golang.org/x/net/webdav"

	"github.com/cairn-storage/cairn/internal/iostat"
)

// maxRanges limits the byte ranges in one GET response, because each range needs its own headers
// and its own seek.
const maxRanges = 256

// request is an HTTP request that an export has admitted.
type request struct {
	*http.Request
	out *requestStream
	x   *export
	// settings are the export's settings when the request started. checkWritable checks the current
	// ones.
	settings *settings
	client   identity
	base     string        // URL prefix under which the client addresses the export
	path     string        // path within the export
	query    propfindQuery // properties that a PROPFIND requests
	memory   memoryClaim
	// resolved is the resolved path of a write request, and dest the destination of a COPY or MOVE.
	resolved, dest resolvedPath
}

// ServeHTTP serves shares at /shares/<share id>/… and /files/<project>/<name>/…, snapshots at
// /snapshots/<snapshot id>/…, and standbys at /replicas/<replica id>/….
func (e *Exporter) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	e.counters.requests.Add(1)
	out := newRequestStream(w, &e.counters, e.stall)
	defer out.freezeDeadlines()
	if err := e.serve(out, r); err != nil {
		response, known := toHTTPError(err)
		if !known {
			e.config.Logger.Error("webdav request failed", "method", r.Method, "path", r.URL.Path, "client", r.RemoteAddr, "err", err)
		}
		out.writeError(response)
	}
	if out.broken {
		panic(http.ErrAbortHandler) // A truncated response must not look complete.
	}
}

func (e *Exporter) serve(out *requestStream, r *http.Request) error {
	x, base, err := e.admitRequest(r.URL.Path)
	if err != nil {
		return err
	}
	defer x.requests.leave()
	if x.ctx.Err() != nil {
		// The export is shutting down. Reject the request now, before the shutdown aborts its
		// connection.
		return errNotServed()
	}
	ctx, cancel := context.WithCancel(r.Context())
	defer cancel()
	defer context.AfterFunc(x.ctx, func() { cancel(); out.abort() })()
	r = r.WithContext(ctx)
	r.Body = &requestBody{ReadCloser: r.Body, stream: out}
	current := x.settings.Load()
	q := &request{Request: r, out: out, x: x, settings: current, client: current.identifyClient(r), base: base, memory: memoryClaim{export: x}}
	defer func() { q.memory.release(q.memory.bytes) }()
	return q.serve()
}

// admitRequest registers a request with the export that serves path. Lookup and registration are
// atomic, so once another export takes over the path, InUse sees every request of the old one.
//
// A share that this node does not serve may still exist, so the error is not 404, which sync
// clients interpret as "deleted".
func (e *Exporter) admitRequest(path string) (x *export, base string, err error) {
	at, base := e.resolveExportPath(path)
	// A 404 would reveal share names to unauthenticated clients, and tell sync clients that the
	// share was deleted.
	if at == "" && strings.HasPrefix(path, "/files/") {
		return nil, "", newHTTPError(http.StatusUnauthorized, "no share of this name allows this client; check the name, the user and the password")
	}
	if at == "" {
		return nil, "", newHTTPError(http.StatusNotFound, "want a path /files/<project>/<share>/…, /shares/<share id>/…, /snapshots/<snapshot id>/… or /replicas/<replica id>/…")
	}
	e.mu.RLock()
	defer e.mu.RUnlock()
	if served := e.paths[at]; len(served) > 0 && served[0].requests.tryEnter() {
		return served[0], base, nil
	}
	return nil, "", errNotServed()
}

// resolveExportPath finds the export that a URL path addresses. at is the export's canonical path,
// such as /shares/ID. base is the part of the URL path that names the export.
func (e *Exporter) resolveExportPath(path string) (at, base string) {
	parts := strings.SplitN(path, "/", 5)
	if len(parts) < 3 || parts[0] != "" || parts[2] == "" {
		return "", ""
	}
	switch parts[1] {
	case "shares", "snapshots", "replicas":
		at = strings.Join(parts[:3], "/")
		return at, at
	case "files":
		if len(parts) < 4 || e.config.Named == nil {
			return "", ""
		}
		if id := e.config.Named(parts[2], parts[3]); id != "" {
			return "/shares/" + string(id), strings.Join(parts[:4], "/")
		}
	}
	return "", ""
}

func errNotServed() error {
	return newRetryElsewhereError("this node does not serve that share, snapshot or replica now; look up the share's current location")
}

func (q *request) serve() (err error) {
	if q.path, err = q.x.requestPath(q.URL, q.base); err != nil {
		return err
	}
	switch q.Method {
	case "GET", "HEAD":
		return q.authorizeAndServeRead(q.serveGet)
	case "OPTIONS", "PROPFIND":
		return q.authorizeAndServeRead(q.servePropfind)
	case "PUT", "DELETE", "MKCOL", "COPY", "MOVE":
		return q.authorizeAndServeWrite(q.serveMutation)
	case "LOCK", "UNLOCK", "PROPPATCH":
		return q.authorizeAndServeWrite(q.serveLockOrProppatch)
	}
	return newHTTPError(http.StatusMethodNotAllowed, "this method is not served here")
}

func (q *request) authorizeAndServeRead(do func() error) error {
	if err := q.settings.authorize(q.Request, levelRead); err != nil {
		return err
	}
	if err := q.checkLeaseAndEpoch(); err != nil {
		return err
	}
	if spec := q.settings.spec; spec.Standby {
		q.out.Header().Set(Point, string(spec.ID.Snapshot))
	}
	return q.countOp(&q.x.io.Reads, do)
}

func (q *request) authorizeAndServeWrite(do func() error) (err error) {
	if err := q.checkWritable(); err != nil {
		return err
	}
	if q.resolved, err = q.x.resolvePath(q.path, slices.Contains([]string{"DELETE", "MOVE", "UNLOCK"}, q.Method)); err != nil {
		return err
	}
	if q.Method == "PUT" {
		q.out.upload = &q.x.io.Writes
	}
	return q.countOp(&q.x.io.Writes, do)
}

// countOp runs do as one operation. Its latency omits the time spent waiting for the client, so that
// a slow network does not look like slow storage.
func (q *request) countOp(direction *iostat.Direction, do func() error) error {
	start := time.Now()
	err := do()
	direction.AddOp(time.Since(start) - q.out.waited)
	return err
}

func (q *request) checkLeaseAndEpoch() error {
	return q.x.owner.config.Guard.Check(q.settings.spec.ID.Replica, q.settings.spec.Epoch)
}

// checkWritable returns an error if the current settings, a fenced epoch or the node's lease check
// forbid the write. It runs when the request starts and again just before the commit.
func (q *request) checkWritable() error {
	current := q.x.settings.Load()
	if err := current.authorize(q.Request, levelWrite); err != nil {
		return err
	}
	switch spec := q.settings.spec; {
	case current.isReadOnly():
		return newHTTPError(http.StatusForbidden, "this is a snapshot or a standby, which is read-only")
	case current.spec.Epoch != spec.Epoch || current.usage != q.settings.usage || current.locks != q.settings.locks:
		return errRoleChanged()
	case q.x.owner.minWritableEpoch(spec.ID.Replica) > spec.Epoch:
		return errRoleChanged()
	}
	return q.checkLeaseAndEpoch()
}

func errRoleChanged() error {
	return newRetryElsewhereError("the share changed its role before or during the request; nothing was changed; look up the share's current location")
}

func (q *request) serveGet() error {
	file, info, err := openForReading(q.x.root, q.path)
	if err != nil {
		return err
	}
	defer file.Close()
	if info.IsDir() {
		return newHTTPError(http.StatusMethodNotAllowed, "this is a directory; list it with PROPFIND")
	}
	header := q.out.Header()
	header.Set("ETag", entityTag(info))
	header.Set("Content-Type", contentType(q.path))
	header.Set("Cache-Control", "no-cache")
	// A page stored in a share must not run scripts in the node's origin.
	header.Set("Content-Security-Policy", "sandbox")
	header.Set("X-Content-Type-Options", "nosniff")
	if strings.Count(q.Header.Get("Range"), ",") >= maxRanges {
		// Ignore excessive ranges: RFC 9110, section 14.2, allows responding with the complete
		// file.
		q.Header.Del("Range")
	}
	if cached, err := http.ParseTime(q.Header.Get("If-Modified-Since")); err == nil && cached.Unix() > info.ModTime().Unix() {
		// A revert or a failover can replace a file with an older one.
		q.Header.Del("If-Modified-Since")
	}
	q.out.download = &q.x.io.Reads
	http.ServeContent(q.out, q.Request, q.path, info.ModTime(), file)
	return nil
}

// servePropfind serves PROPFIND and OPTIONS through x/net/webdav, and streams the response.
func (q *request) servePropfind() error {
	view := &requestFS{request: q}
	if q.Method == "PROPFIND" {
		info, err := view.Stat(q.Context(), q.path)
		if err != nil {
			return err
		}
		if err := q.parsePropfind(); err != nil {
			return err
		}
		// x/net/webdav sends the status before it lists, so check the listing limits first. The
		// library handles other errors when it lists again.
		if info.IsDir() && q.Header.Get("Depth") != "0" {
			if _, err := view.listDir(q.path); view.isIncomplete {
				return err
			}
		}
	}
	q.newDAVHandler(view, q.newLockSystem()).ServeHTTP(q.out, q.Request)
	if _, known := toHTTPError(view.err); view.err != nil && (!known || view.isIncomplete) {
		return view.err
	}
	return nil
}

// serveLockOrProppatch serves LOCK, UNLOCK and PROPPATCH through x/net/webdav.
func (q *request) serveLockOrProppatch() error {
	capLockTimeout(q.Header)
	body, err := q.readXML()
	if err != nil {
		return err
	}
	view, response, locks := &requestFS{request: q}, &recorder{header: http.Header{}}, q.newLockSystem()
	if q.Method == "LOCK" {
		q.rewriteSharedLockRequest(body, locks)
	}
	q.newDAVHandler(view, locks).ServeHTTP(response, q.Request)
	switch {
	case view.err != nil:
		return view.err
	case locks.overLimit != nil:
		return locks.overLimit
	case locks.blocked:
		response.status = dav.StatusLocked
	}
	if err := q.persistLockChange(locks); err != nil {
		return err
	}
	if l := locks.acquired; l != nil && l.Shared {
		response.body = scopePattern.ReplaceAll(response.body, []byte("${1}"+l.scope()+"${3}"))
	}
	return response.send(q.out)
}

func (q *request) newLockSystem() *requestLocks {
	return &requestLocks{
		lockTable: q.settings.locks, method: q.Method, path: q.path, ifHeader: q.Header.Get("If"), client: q.client, tag: q.x.entityTagAt, lockPath: q.resolveLockPath,
		size: q.settings.spec.Size,
	}
}

func (q *request) newDAVHandler(system dav.FileSystem, locks *requestLocks) *dav.Handler {
	return &dav.Handler{Prefix: q.base, FileSystem: system, LockSystem: locks}
}

// recorder buffers a small response until the outcome of the request is known.
type recorder struct {
	header http.Header
	status int
	body   []byte
}

func (r *recorder) Header() http.Header { return r.header }

func (r *recorder) WriteHeader(status int) {
	if r.status == 0 {
		r.status = status
	}
}

func (r *recorder) Write(p []byte) (int, error) {
	r.WriteHeader(http.StatusOK)
	r.body = append(r.body, p...)
	return len(p), nil
}

// send writes the buffered response to out. For an error status it instead returns an httpError
// with an explanation.
func (r *recorder) send(out *requestStream) error {
	switch {
	case r.status == dav.StatusLocked:
		return newHTTPError(r.status, "a client holds a lock on this path or in it, or another request is changing it; try again later")
	case r.status == http.StatusPreconditionFailed:
		return newHTTPError(r.status, "the request's lock tokens or conditions do not match, or another client holds the lock")
	case r.status == http.StatusForbidden:
		return newHTTPError(r.status, "another client holds this lock; it ends when that client releases it, or after its timeout")
	case r.status >= http.StatusBadRequest:
		return newHTTPError(r.status, "the request cannot be served: "+http.StatusText(r.status))
	}
	for name, values := range r.header {
		out.Header()[name] = values
	}
	out.WriteHeader(r.status)
	_, _ = out.Write(r.body) // A write error means that the client has disconnected.
	return nil
}

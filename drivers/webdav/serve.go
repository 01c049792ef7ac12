package webdav

import (
	"context"
	"net/http"
	"slices"
	"strings"

	dav "golang.org/x/net/webdav"
)

// maxRanges bounds the parts of a response, each of which has its own headers and its own seek.
const maxRanges = 256

// request is one request that an export has let in.
type request struct {
	*http.Request
	out *wire
	x   *export
	// terms are those that the request began under; see mayWrite.
	terms  *terms
	client identity
	base   string   // of the URLs by which the client knows the export
	path   string   // within the export
	asked  question // of a PROPFIND
	memory memoryClaim
	// place is that of the path in a request that writes, and to that of the destination of a COPY or MOVE.
	place, to place
}

// ServeHTTP serves /shares/<share id>/…, which is also /files/<project>/<name>/…, /snapshots/<snapshot id>/… and, of replicas that are not active,
// /replicas/<replica id>/….
func (e *Exporter) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	e.counters.requests.Add(1)
	out := newWire(w, &e.counters, e.stall)
	defer out.finish()
	if err := e.serve(out, r); err != nil {
		answer, known := refusalOf(err)
		if !known {
			e.config.Logger.Error("webdav request failed", "method", r.Method, "path", r.URL.Path, "client", r.RemoteAddr, "err", err)
		}
		out.refuse(answer)
	}
	if out.broken {
		panic(http.ErrAbortHandler) // half an answer must not look like a whole one
	}
}

func (e *Exporter) serve(out *wire, r *http.Request) error {
	x, base, err := e.enter(r.URL.Path)
	if err != nil {
		return err
	}
	defer x.requests.leave()
	if x.ctx.Err() != nil {
		return errNotServed() // while there is still a connection to say it on
	}
	ctx, cancel := context.WithCancel(r.Context())
	defer cancel()
	defer context.AfterFunc(x.ctx, func() { cancel(); out.cut() })()
	r = r.WithContext(ctx)
	r.Body = &body{ReadCloser: r.Body, wire: out}
	now := x.terms.Load()
	q := &request{Request: r, out: out, x: x, terms: now, client: now.identify(r), base: base, memory: memoryClaim{export: x}}
	defer func() { q.memory.release(q.memory.bytes) }()
	return q.serve()
}

// enter lets a request into the export that answers for the path. Once another one answers in its place, who was let into the old one
// is inside: see InUse. That this node does not serve a share is no statement about the
// share, so it is not 404: programs that synchronise directories take that for "deleted".
func (e *Exporter) enter(path string) (x *export, base string, err error) {
	at, base := e.resolve(path)
	if at == "" && strings.HasPrefix(path, "/files/") { // not 404, which would tell strangers the names of shares, and programs that one was deleted
		return nil, "", refuse(http.StatusUnauthorized, "no share of this name allows this client; check the name, the user and the password")
	}
	if at == "" {
		return nil, "", refuse(http.StatusNotFound, "want a path /files/<project>/<share>/…, /shares/<share id>/…, /snapshots/<snapshot id>/… or /replicas/<replica id>/…")
	}
	e.mu.RLock()
	defer e.mu.RUnlock()
	if served := e.paths[at]; len(served) > 0 && served[0].requests.tryEnter() {
		return served[0], base, nil
	}
	return nil, "", errNotServed()
}

// resolve returns the path of an export by its identifier, and as much of the given path as stands for it.
func (e *Exporter) resolve(path string) (at, base string) {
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
	return refuseRole("this node does not serve that share, snapshot or replica now; look up the share's current location")
}

func (q *request) serve() (err error) {
	if q.path, err = q.x.clean(q.URL, q.base); err != nil {
		return err
	}
	switch q.Method {
	case "GET", "HEAD":
		return q.reading(q.get)
	case "OPTIONS", "PROPFIND":
		return q.reading(q.properties)
	case "PUT", "DELETE", "MKCOL", "COPY", "MOVE":
		return q.writing(q.change)
	case "LOCK", "UNLOCK", "PROPPATCH":
		return q.writing(q.lock)
	}
	return refuse(http.StatusMethodNotAllowed, "this method is not served here")
}

func (q *request) reading(do func() error) error {
	if err := q.terms.allow(q.Request, levelRead); err != nil {
		return err
	}
	if err := q.guard(); err != nil {
		return err
	}
	if spec := q.terms.spec; spec.Standby {
		q.out.Header().Set(Point, string(spec.ID.Snapshot))
	}
	return do()
}

func (q *request) writing(do func() error) (err error) {
	if err := q.mayWrite(); err != nil {
		return err
	}
	if q.place, err = q.x.locate(q.path, slices.Contains([]string{"DELETE", "MOVE", "UNLOCK"}, q.Method)); err != nil {
		return err
	}
	return do()
}

func (q *request) guard() error {
	return q.x.owner.config.Guard.Check(q.terms.spec.ID.Replica, q.terms.spec.Epoch)
}

// mayWrite asks everything that can forbid a change, by the terms of this moment: when the request begins, and again when
// it is about to commit.
func (q *request) mayWrite() error {
	now := q.x.terms.Load()
	if err := now.allow(q.Request, levelWrite); err != nil {
		return err
	}
	switch spec := q.terms.spec; {
	case now.readOnly():
		return refuse(http.StatusForbidden, "this is a snapshot or a standby, which is read-only")
	case now.spec.Epoch != spec.Epoch || now.ledger != q.terms.ledger || now.locks != q.terms.locks:
		return errReplaced()
	case q.x.owner.fence(spec.ID.Replica) > spec.Epoch:
		return errReplaced()
	}
	return q.guard()
}

func errReplaced() error {
	return refuseRole("the share changed its role before or during the request; nothing was changed; look up the share's current location")
}

func (q *request) get() error {
	file, info, err := readable(q.x.root, q.path)
	if err != nil {
		return err
	}
	defer file.Close()
	if info.IsDir() {
		return refuse(http.StatusMethodNotAllowed, "this is a directory; list it with PROPFIND")
	}
	header := q.out.Header()
	header.Set("ETag", entityTag(info))
	header.Set("Content-Type", contentType(q.path))
	header.Set("Cache-Control", "no-cache")
	// A page that somebody has put into a share must not run scripts in the origin of the node.
	header.Set("Content-Security-Policy", "sandbox")
	header.Set("X-Content-Type-Options", "nosniff")
	if strings.Count(q.Header.Get("Range"), ",") >= maxRanges {
		q.Header.Del("Range") // RFC 9110, section 14.2: the complete file is a valid response
	}
	http.ServeContent(q.out, q.Request, q.path, info.ModTime(), file)
	return nil
}

// properties serves the methods of x/net/webdav that read and stream.
func (q *request) properties() error {
	view := &files{request: q}
	if q.Method == "PROPFIND" {
		info, err := view.Stat(q.Context(), q.path)
		if err != nil {
			return err
		}
		if err := q.ask(); err != nil {
			return err
		}
		// The library sends the status before it lists. It handles other errors when it lists again.
		if info.IsDir() && q.Header.Get("Depth") != "0" {
			if _, err := view.list(q.path); view.isIncomplete {
				return err
			}
		}
	}
	q.handler(view, q.locks()).ServeHTTP(q.out, q.Request)
	if _, known := refusalOf(view.err); view.err != nil && (!known || view.isIncomplete) {
		return view.err
	}
	return nil
}

// lock serves the methods of x/net/webdav that concern locks and properties.
func (q *request) lock() error {
	boundLock(q.Header)
	body, err := q.readXML()
	if err != nil {
		return err
	}
	view, answer, locks := &files{request: q}, &recorder{header: http.Header{}}, q.locks()
	if q.Method == "LOCK" {
		q.readScope(body, locks)
	}
	q.handler(view, locks).ServeHTTP(answer, q.Request)
	switch {
	case view.err != nil:
		return view.err
	case locks.overLimit != nil:
		return locks.overLimit
	case locks.blocked:
		answer.status = dav.StatusLocked
	}
	if err := q.record(locks); err != nil {
		return err
	}
	if l := locks.taken; l != nil && l.Shared {
		answer.body = scope.ReplaceAll(answer.body, []byte("${1}"+l.scope()+"${3}"))
	}
	return answer.send(q.out)
}

func (q *request) locks() *requestLocks {
	return &requestLocks{
		lockTable: q.terms.locks, method: q.Method, path: q.path, header: q.Header.Get("If"), client: q.client, tag: q.x.tag, where: q.where,
		size: q.terms.spec.Size,
	}
}

func (q *request) handler(system dav.FileSystem, locks *requestLocks) *dav.Handler {
	return &dav.Handler{Prefix: q.base, FileSystem: system, LockSystem: locks}
}

// recorder keeps a small answer until it is certain.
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

// send passes the answer on; a refusal gets a line that tells more than its status.
func (r *recorder) send(out *wire) error {
	switch {
	case r.status == dav.StatusLocked:
		return refuse(r.status, "a client holds a lock on this path or in it, or another request is changing it; try again later")
	case r.status == http.StatusPreconditionFailed:
		return refuse(r.status, "the request's lock tokens or conditions do not match, or another client holds the lock")
	case r.status == http.StatusForbidden:
		return refuse(r.status, "another client holds this lock; it ends when that client releases it, or after its timeout")
	case r.status >= http.StatusBadRequest:
		return refuse(r.status, "the request cannot be served: "+http.StatusText(r.status))
	}
	for name, values := range r.header {
		out.Header()[name] = values
	}
	out.WriteHeader(r.status)
	_, _ = out.Write(r.body) // a client that is gone needs no answer
	return nil
}

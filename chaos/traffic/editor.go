package traffic

import (
	"bytes"
	"context"
	"fmt"
	"net/http"
	"time"

	"github.com/cairn-storage/cairn/chaos/dav"
	"github.com/cairn-storage/cairn/chaos/model"
)

// editor simulates a document editor. It locks one file at a time, saves it repeatedly through
// random nodes, and unlocks it.
type editor struct {
	worker
	share         *Share
	endpoints     []Endpoint
	documentCount int
	lock          model.Hold
	token         string // lock token of the open file; "" if none is open
}

// lockTimeout is longer than any run, so locks never expire.
const lockTimeout = time.Hour

func (t *Traffic) addEditor(ctx context.Context, share *Share) error {
	a, err := t.newWorker()
	if err != nil {
		return err
	}
	e := &editor{worker: a, share: share}
	if e.endpoints, err = t.Endpoints(ctx, share); err != nil {
		return err
	}
	t.runs = append(t.runs, func(ctx context.Context) {
		e.repeatWithPauses(ctx, e.runRandomOp)
		if e.token != "" {
			e.closeDocument()
		}
	})
	return nil
}

func (e *editor) runRandomOp(ctx context.Context) {
	endpoint, ok := e.endpoints[e.random.IntN(len(e.endpoints))].(webdavEndpoint)
	switch {
	case !ok:
		return
	case e.token == "":
		e.lockNewDocument(ctx, endpoint.Client)
	case e.withProbability(20):
		if err := e.saveDocument(ctx, endpoint.Client, ""); err == nil {
			e.recordLockViolation("another client could save it")
		}
	case e.withProbability(5):
		// If the unlock fails, the lock's state is unknown, so stop tracking it either way.
		_ = endpoint.Unlock(ctx, e.lock.Path, e.token)
		e.closeDocument()
	default:
		// A failed save does not prove that the lock is lost, because an earlier save may still be
		// using the lock. Refresh the lock to find out.
		if err := e.saveDocument(ctx, endpoint.Client, e.token); dav.StatusOf(err) != http.StatusPreconditionFailed {
			return
		}
		if err := endpoint.Refresh(ctx, e.lock.Path, e.token, lockTimeout); dav.StatusOf(err) == http.StatusPreconditionFailed {
			e.recordLockViolation("its holder was told that it is not locked")
		}
	}
}

// lockNewDocument takes a WebDAV lock on a file. It uses a new file name each time, because an
// earlier request that got no response may have left its file locked.
func (e *editor) lockNewDocument(ctx context.Context, endpoint *dav.Client) {
	e.documentCount++
	e.lock = model.Hold{Share: e.share.Name, Path: fmt.Sprintf("document-%d-%d", e.number, e.documentCount), Call: e.Now()}
	token, err := endpoint.Lock(ctx, e.lock.Path, lockTimeout)
	if err == nil {
		e.token, e.lock.Return = token, e.Now()
	}
}

func (e *editor) saveDocument(ctx context.Context, endpoint *dav.Client, token string) error {
	content := []byte(fmt.Sprintf("%s at %s\n", e.lock.Path, e.Now()))
	if token == "" {
		return endpoint.Put(ctx, e.lock.Path, bytes.NewReader(content), int64(len(content)))
	}
	return endpoint.PutLocked(ctx, e.lock.Path, token, bytes.NewReader(content), int64(len(content)))
}

func (e *editor) recordLockViolation(how string) {
	e.lock.Broken, e.lock.At = how, e.Now()
	e.closeDocument()
}

func (e *editor) closeDocument() {
	e.addLock(e.lock)
	e.token = ""
}

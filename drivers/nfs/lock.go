package nfs

import (
	"context"
	"fmt"
	"sync"

	"github.com/cairn-storage/cairn"
)

// ctxMutex is a mutex whose lock operation can be canceled through a context.
type ctxMutex chan struct{}

func newCtxMutex() ctxMutex { return make(ctxMutex, 1) }

func (l ctxMutex) lock(ctx context.Context) (unlock func(), err error) {
	select {
	case l <- struct{}{}:
		return func() { <-l }, nil
	case <-ctx.Done():
		return nil, fmt.Errorf("another call is in progress: %w: %w", cairn.ErrTimeout, ctx.Err())
	}
}

// nameLocks serializes changes to the mount of each export name. An ID is locked before a readable
// name. The zero value is ready to use.
type nameLocks struct {
	mu   sync.Mutex
	held map[string]*nameLock
}

type nameLock struct {
	ctxMutex
	users int
}

func (n *nameLocks) lock(ctx context.Context, name string) (unlock func(), err error) {
	n.mu.Lock()
	l := n.addRef(name)
	n.mu.Unlock()
	release, err := l.ctxMutex.lock(ctx)
	if err != nil {
		n.releaseRef(name)
		return nil, err
	}
	return func() { release(); n.releaseRef(name) }, nil
}

// tryLock locks the name only if no other call holds or awaits its lock.
func (n *nameLocks) tryLock(name string) (unlock func(), ok bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.held[name] != nil {
		return nil, false
	}
	l := n.addRef(name)
	l.ctxMutex <- struct{}{}
	return func() { <-l.ctxMutex; n.releaseRef(name) }, true
}

// addRef returns the name's lock and counts its user. The caller must hold n.mu.
func (n *nameLocks) addRef(name string) *nameLock {
	l := n.held[name]
	if l == nil {
		if n.held == nil {
			n.held = make(map[string]*nameLock)
		}
		l = &nameLock{ctxMutex: newCtxMutex()}
		n.held[name] = l
	}
	l.users++
	return l
}

func (n *nameLocks) releaseRef(name string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	l := n.held[name]
	if l.users--; l.users == 0 {
		delete(n.held, name)
	}
}

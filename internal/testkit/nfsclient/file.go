package nfsclient

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"math"
	"strconv"
	"sync"

	"github.com/cairn-storage/cairn/drivers/nfs/compound"
)

const (
	accessRead, accessBoth                = 1, 3
	openExisting, openCreate              = 0, 1
	claimName, claimPrevious, claimHandle = 0, 1, 4
	writeLock                             = 2
	fileMode                              = 0o644
)

var errNotOpen = errors.New("the server no longer has the open")

// File is an open file. It is safe for concurrent use. Each File is its own lock owner.
type File struct {
	client *Client
	path   string
	handle string
	owner  string
	access uint32
	calls  semaphore // shared by reads and writes, exclusive for all other calls

	mu               sync.Mutex
	state            fileState
	uncommitted      []extent // in the order of acknowledgement
	uncommittedBytes int
}

type fileState struct {
	epoch      int // registration.epoch of the state IDs
	open, lock stateID
	isLocked   bool
	isClosed   bool
	lockErr    error // wraps ErrLockLost
}

// lose forgets the state IDs. The next call opens the file again. A lock is never acquired again,
// because another client may have changed the file in between.
func (s *fileState) lose(cause error) {
	if s.isLocked {
		s.lockErr = fmt.Errorf("%w: %w", ErrLockLost, cause)
	}
	s.open, s.lock, s.isLocked = stateID{}, stateID{}, false
}

// ioID returns the state ID for I/O.
func (s *fileState) ioID() stateID {
	if s.isLocked {
		return s.lock
	}
	return s.open
}

func (f *File) loadState() fileState {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.state
}

func (f *File) updateState(update func(*fileState)) {
	f.mu.Lock()
	defer f.mu.Unlock()
	update(&f.state)
}

func (f *File) loseState(cause error) { f.updateState(func(s *fileState) { s.lose(cause) }) }

// Open opens a file for reading and writing. It creates a missing file with mode 0644.
func (c *Client) Open(ctx context.Context, path string) (*File, error) {
	return c.open(ctx, path, accessBoth, createHow(attrMode, new(compound.Args).U32(fileMode)))
}

func createHow(mask uint64, values *compound.Args) *compound.Args {
	const unchecked = 0
	return appendAttributes(new(compound.Args).U32(openCreate).U32(unchecked), mask, values)
}

func (c *Client) open(ctx context.Context, path string, access uint32, how *compound.Args) (*File, error) {
	f := &File{client: c, path: path, access: access, owner: strconv.FormatUint(c.owners.Add(1), 10), calls: newSemaphore()}
	dir, name := splitParent(path)
	how.U32(claimName).Opaque(name)
	err := c.do(ctx, &request{build: func(s *session) ([]op, error) {
		f.state.epoch = s.epoch
		// The decoder registers the file, because recovery can start before do returns.
		register := op{compound.Op(opGetFH), func(d *decoder) {
			if f.handle = string(d.opaque()); d.err == nil {
				c.mu.Lock()
				defer c.mu.Unlock()
				c.files[f] = struct{}{}
			}
		}}
		return c.walk(dir, f.openOp(s, how, &f.state.open), register), nil
	}})
	if err != nil {
		return nil, pathError("open", path, err)
	}
	return f, nil
}

// openOp returns an OPEN that stores its state ID in id. claim has the open type and the claim.
func (f *File) openOp(s *session, claim *compound.Args, id *stateID) op {
	const denyNone, noDelegation = 0, 0
	args := compound.Op(opOpen).U32(0).U32(f.access).U32(denyNone).U64(s.clientID).Opaque(f.owner).Raw(claim.Bytes())
	return op{args, func(d *decoder) {
		*id = d.stateID()
		d.skipChangeInfo()
		d.u32() // flags
		d.bitmap()
		if kind := d.u32(); kind != noDelegation {
			d.fail(fmt.Errorf("OPEN: unexpected delegation of type %d", kind))
		}
	}}
}

func (f *File) reopen(ctx context.Context) error {
	return f.client.do(ctx, &request{build: func(s *session) ([]op, error) {
		var id stateID
		open := f.openOp(s, new(compound.Args).U32(openExisting).U32(claimHandle), &id)
		return []op{putFH(f.handle), {open.args, func(d *decoder) {
			if open.decode(d); d.err == nil {
				f.updateState(func(state *fileState) { state.epoch, state.open = s.epoch, id })
			}
		}}}, nil
	}})
}

// do runs an operation that needs the file to be open.
func (f *File) do(ctx context.Context, isReadOnly bool, build func(*session, fileState) op) error {
	const maxRejections = 3 // A server that rejects every new state ID is faulty.
	for rejections := 0; ; {
		var used fileState
		err := f.client.do(ctx, &request{isReadOnly: isReadOnly, build: func(s *session) ([]op, error) {
			if used = f.loadState(); used.lockErr != nil {
				return nil, used.lockErr
			}
			if !used.open.isSet() {
				return nil, errNotOpen
			}
			return []op{putFH(f.handle), build(s, used)}, nil
		}})
		switch {
		case errors.Is(err, errNotOpen):
			if err := f.reopen(ctx); err != nil {
				return err
			}
		case used.lockErr == nil && isStateLost(err) && rejections < maxRejections:
			rejections++
			f.updateState(func(state *fileState) {
				if state.epoch == used.epoch && state.open == used.open {
					state.lose(err)
				}
			})
		default:
			return err
		}
	}
}

// run runs the body of an exported method.
func (f *File) run(ctx context.Context, operation string, weight int, body func() error) error {
	if err := f.calls.acquire(ctx, weight); err != nil {
		return pathError(operation, f.path, err)
	}
	defer f.calls.release(weight)
	switch state := f.loadState(); {
	case state.isClosed:
		return pathError(operation, f.path, fs.ErrClosed)
	case state.lockErr != nil:
		return pathError(operation, f.path, state.lockErr)
	}
	return pathError(operation, f.path, body())
}

// Lock acquires a write lock on the whole file. It returns ErrLocked instead of waiting for
// another owner.
func (f *File) Lock(ctx context.Context) error {
	return f.run(ctx, "lock", exclusive, func() error {
		return f.do(ctx, false, func(s *session, state fileState) op {
			return op{f.lockArgs(s, state, false), func(d *decoder) {
				if id := d.stateID(); d.err == nil {
					f.updateState(func(state *fileState) { state.lock, state.isLocked = id, true })
				}
			}}
		})
	})
}

func (f *File) lockArgs(s *session, state fileState, isReclaim bool) *compound.Args {
	args := compound.Op(opLock).U32(writeLock).U32(boolean(isReclaim)).U64(0).U64(math.MaxUint64)
	if state.lock.isSet() {
		return args.U32(0).Raw(state.lock[:]).U32(0)
	}
	return args.U32(1).U32(0).Raw(state.open[:]).U32(0).U64(s.clientID).Opaque(f.owner)
}

// Unlock releases the lock. It commits first, so that the next owner sees all writes.
func (f *File) Unlock(ctx context.Context) error {
	return f.run(ctx, "unlock", exclusive, func() error {
		if err := f.commit(ctx); err != nil || !f.loadState().isLocked {
			return err
		}
		return f.do(ctx, false, func(_ *session, state fileState) op { return f.unlockOp(state) })
	})
}

func (f *File) unlockOp(state fileState) op {
	args := compound.Op(opUnlock).U32(writeLock).U32(0).Raw(state.lock[:]).U64(0).U64(math.MaxUint64)
	return op{args, func(d *decoder) {
		d.stateID()
		f.updateState(func(state *fileState) { state.isLocked = false })
	}}
}

// Close commits, releases the lock and closes the file. If ctx ends first, the client releases the
// lock and the open in the background.
func (f *File) Close(ctx context.Context) error {
	var wasClosed bool
	f.updateState(func(state *fileState) { wasClosed, state.isClosed = state.isClosed, true })
	if wasClosed {
		return pathError("close", f.path, fs.ErrClosed)
	}
	err := f.calls.acquire(ctx, exclusive)
	if err == nil {
		err = f.commit(ctx)
		f.calls.release(exclusive)
	}
	released := make(chan error, 1)
	go func() { released <- f.release() }()
	select {
	case releaseErr := <-released:
		if err == nil {
			err = releaseErr
		}
	case <-ctx.Done():
		if err == nil {
			err = context.Cause(ctx)
		}
	}
	return pathError("close", f.path, err)
}

// release removes the file's state from the server.
func (f *File) release() error {
	c := f.client
	if err := f.calls.acquire(c.ctx, exclusive); err != nil {
		return err
	}
	defer f.calls.release(exclusive)
	err := c.do(c.ctx, &request{build: func(*session) (ops []op, _ error) {
		state := f.loadState()
		if !state.open.isSet() {
			return nil, errNotOpen
		}
		if ops = append(ops, putFH(f.handle)); state.isLocked {
			ops = append(ops, f.unlockOp(state))
		}
		return append(ops, op{compound.Op(opClose).U32(0).Raw(state.open[:]), func(*decoder) { f.loseState(nil) }}), nil
	}})
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.files, f)
	if errors.Is(err, errNotOpen) || isStateLost(err) {
		return nil
	}
	return err
}

// closeAfter closes the file and returns the first error.
func (f *File) closeAfter(ctx context.Context, err error) error {
	if closeErr := f.Close(ctx); err == nil {
		return closeErr
	}
	return err
}

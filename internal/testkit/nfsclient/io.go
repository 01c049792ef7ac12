package nfsclient

import (
	"context"
	"fmt"
	"io"
	"io/fs"
	"slices"

	"github.com/cairn-storage/cairn/drivers/nfs/compound"
)

const (
	unstable, fileSync = 0, 2

	maxUncommitted = 64 << 20 // bytes of a File above which WriteUnstable commits first
)

// extent is an acknowledged write that the client may have to send again.
type extent struct {
	offset   int64
	data     []byte
	verifier uint64
	isLost   bool // must be sent again
}

// WriteAt writes p to stable storage (FILE_SYNC).
func (f *File) WriteAt(ctx context.Context, p []byte, off int64) error {
	return f.run(ctx, "write", shared, func() error {
		return f.write(ctx, p, off, fileSync, func(e extent) {
			// Sending an older unstable write again must not undo this one.
			if f.overlapsUncommitted(e) {
				f.retain(e)
			}
		})
	})
}

// WriteUnstable writes p to the server's cache, and retains a copy until the next commit.
func (f *File) WriteUnstable(ctx context.Context, p []byte, off int64) error {
	if err := f.commitAbove(ctx, maxUncommitted); err != nil {
		return err
	}
	return f.run(ctx, "write", shared, func() error { return f.write(ctx, p, off, unstable, f.retain) })
}

// write calls acknowledged for each part of p that the server accepts.
func (f *File) write(ctx context.Context, p []byte, off int64, stability uint32, acknowledged func(extent)) error {
	if off < 0 {
		return fs.ErrInvalid
	}
	for len(p) > 0 {
		part := p[:min(len(p), f.client.ioSize)]
		var count, committed uint32
		var verifier uint64
		err := f.do(ctx, false, func(_ *session, state fileState) op {
			id := state.ioID()
			args := compound.Op(opWrite).Raw(id[:]).U64(uint64(off)).U32(stability).Opaque(string(part))
			return op{args, func(d *decoder) { count, committed, verifier = d.u32(), d.u32(), d.u64() }}
		})
		switch {
		case err != nil:
			return err
		case count == 0 || count > uint32(len(part)):
			return fmt.Errorf("the server wrote %d of %d bytes: %w", count, len(part), io.ErrShortWrite)
		case committed < stability:
			return fmt.Errorf("the server acknowledged a stable write with stability %d", committed)
		}
		acknowledged(extent{offset: off, data: part[:count], verifier: verifier})
		p, off = p[count:], off+int64(count)
	}
	return nil
}

func (f *File) retain(e extent) {
	e.data = slices.Clone(e.data)
	f.mu.Lock()
	defer f.mu.Unlock()
	f.uncommitted = append(f.uncommitted, e)
	f.uncommittedBytes += len(e.data)
}

func (f *File) overlapsUncommitted(e extent) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return slices.ContainsFunc(f.uncommitted, func(u extent) bool {
		return u.offset < e.offset+int64(len(e.data)) && e.offset < u.offset+int64(len(u.data))
	})
}

// Commit makes all unstable writes durable. It sends them again if the write verifier has changed.
func (f *File) Commit(ctx context.Context) error {
	return f.run(ctx, "commit", exclusive, func() error { return f.commit(ctx) })
}

func (f *File) commitAbove(ctx context.Context, limit int) error {
	f.mu.Lock()
	size := f.uncommittedBytes
	f.mu.Unlock()
	if size <= limit {
		return nil
	}
	return f.Commit(ctx)
}

// commit needs f.calls exclusively, which also protects f.uncommitted.
func (f *File) commit(ctx context.Context) error {
	for len(f.uncommitted) > 0 {
		if err := f.resendLost(ctx); err != nil {
			return err
		}
		var verifier uint64
		err := f.do(ctx, false, func(*session, fileState) op {
			return op{compound.Op(opCommit).U64(0).U32(0), func(d *decoder) { verifier = d.u64() }}
		})
		if err != nil {
			return err
		}
		// All writes after the first lost one are also sent again, because they may overlap it.
		first := slices.IndexFunc(f.uncommitted, func(e extent) bool { return e.verifier != verifier })
		if first < 0 {
			break
		}
		for i := first; i < len(f.uncommitted); i++ {
			f.uncommitted[i].isLost = true
		}
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	f.uncommitted, f.uncommittedBytes = nil, 0
	return nil
}

func (f *File) resendLost(ctx context.Context) error {
	for i := range f.uncommitted {
		e := &f.uncommitted[i]
		if !e.isLost {
			continue
		}
		err := f.write(ctx, e.data, e.offset, unstable, func(part extent) {
			if part.offset == e.offset { // The oldest verifier reveals a restart between two parts.
				e.verifier = part.verifier
			}
		})
		if err != nil {
			return err
		}
		e.isLost = false
	}
	return nil
}

// ReadAt reads as io.ReaderAt does: it returns io.EOF if the file ends before p is full. It commits
// first, because the client has no cache from which to read writes that a restart has lost.
func (f *File) ReadAt(ctx context.Context, p []byte, off int64) (n int, err error) {
	if err := f.commitAbove(ctx, 0); err != nil {
		return 0, err
	}
	err = f.run(ctx, "read", shared, func() error {
		if off < 0 {
			return fs.ErrInvalid
		}
		for isEOF := false; n < len(p) && !isEOF; {
			var data []byte
			err := f.do(ctx, true, func(_ *session, state fileState) op {
				id := state.ioID()
				args := compound.Op(opRead).Raw(id[:]).U64(uint64(off) + uint64(n)).U32(uint32(min(len(p)-n, f.client.ioSize)))
				return op{args, func(d *decoder) { isEOF, data = d.u32() != 0, d.opaque() }}
			})
			if err != nil {
				return err
			}
			if len(data) == 0 && !isEOF {
				return io.ErrNoProgress
			}
			n += copy(p[n:], data)
		}
		return nil
	})
	if err == nil && n < len(p) {
		err = io.EOF
	}
	return n, err
}

// Truncate sets the size. It commits first, so that no later retransmission extends the file.
func (f *File) Truncate(ctx context.Context, size int64) error {
	return f.run(ctx, "truncate", exclusive, func() error {
		if size < 0 {
			return fs.ErrInvalid
		}
		if err := f.commit(ctx); err != nil {
			return err
		}
		return f.do(ctx, false, func(_ *session, state fileState) op {
			return setAttr(state.ioID(), attrSize, new(compound.Args).U64(uint64(size)))
		})
	})
}

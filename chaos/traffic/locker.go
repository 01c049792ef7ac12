package traffic

import (
	"context"
	"errors"
	"fmt"
	"io"
	"sync/atomic"
	"time"

	"github.com/cairn-storage/cairn/chaos/model"
	"github.com/cairn-storage/cairn/internal/testkit/nfsclient"
)

const lockedPath = "database"

// lockedFile is what the lockers know about their file.
type lockedFile struct {
	version atomic.Uint64 // of the last stable write; the file has it as text
}

func formatVersion(version uint64) string { return fmt.Sprintf("version %012d", version) }

// locker keeps one file open, and changes it only while it has the file's lock.
type locker struct {
	*mountedClient
	*lockedFile
	file     *nfsclient.File
	isLocked bool
	lockedAt time.Duration
}

func newLocker(ctx context.Context, m *mountedClient, shared *lockedFile) (*locker, error) {
	file, err := m.client.Open(ctx, lockedPath)
	if err != nil {
		return nil, err
	}
	return &locker{mountedClient: m, lockedFile: shared, file: file}, file.WriteAt(ctx, []byte(formatVersion(0)), 0)
}

// step seldom writes, because each write also makes the changes of the other clients durable.
func (l *locker) step(ctx context.Context) error {
	if !l.isLocked {
		err := l.file.Lock(ctx)
		if errors.Is(err, nfsclient.ErrLocked) {
			return nil
		}
		l.isLocked, l.lockedAt = err == nil, l.Now()
		return err
	}
	if err := l.verify(ctx); err != nil {
		return err
	}
	var err error
	switch dice, next := l.random.IntN(100), []byte(formatVersion(l.version.Load()+1)); {
	case dice < 5:
		l.finish()
		l.isLocked = false
		return l.file.Unlock(ctx)
	case dice < 12:
		err = l.file.WriteAt(ctx, next, 0)
	case dice < 20:
		if err = l.file.WriteUnstable(ctx, next, 0); err == nil {
			l.sleepBetweenOps(ctx) // A fault may lose the write meanwhile.
			err = l.file.Commit(ctx)
		}
	default:
		return nil
	}
	if err == nil {
		l.version.Add(1)
	}
	return err
}

func (l *locker) verify(ctx context.Context) error {
	want := formatVersion(l.version.Load())
	content := make([]byte, len(want)+1)
	n, err := l.file.ReadAt(ctx, content, 0)
	if err != nil && !errors.Is(err, io.EOF) {
		return err
	}
	l.recordRead(lockedPath, string(content[:n]), want)
	return nil
}

func (l *locker) finish() {
	if l.isLocked {
		lock := model.FileLock{Client: l.number, From: l.lockedAt, To: l.Now()}
		l.updateMounts(func(h *model.MountHistory) { h.Locks = append(h.Locks, lock) })
	}
}

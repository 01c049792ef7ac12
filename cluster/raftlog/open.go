package raftlog

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"
	"go.etcd.io/bbolt"
	bolterrors "go.etcd.io/bbolt/errors"

	"github.com/cairn-storage/cairn"
)

const (
	format1File  = "log.db"     // bbolt file of a log in the old format 1, which has no journal
	databaseFile = "entries.db" // bbolt file of a log in format 2, which has a journal
	journalFile  = "journal"
	seedKey      = "JournalSeed"
	lockTimeout  = time.Second

	// format2Notice is the text written to format1File by the migration to format 2. An older
	// release then fails to open the log, instead of starting without the newest entries.
	format2Notice = "This log has format 2 (entries.db and journal), which earlier versions of Cairn cannot read. Keep this file.\n"
)

// Open opens or creates the log in a directory that no other process uses. The log stays in format
// 1, without a journal, until the upgraded callback reports that no older release will open it
// again.
func Open(dir string, upgraded func() bool) (*Log, error) {
	path, err := databasePath(dir)
	if err != nil {
		return nil, fmt.Errorf("raft log: %w", err)
	}
	l := &Log{dir: dir, upgraded: upgraded}
	if l.database, err = OpenDatabase(path); err != nil {
		return nil, err
	}
	if err := l.replayJournal(); err != nil {
		return nil, errors.Join(fmt.Errorf("raft journal in %s: %w", dir, err), l.Close())
	}
	return l, nil
}

func databasePath(dir string) (string, error) {
	path := filepath.Join(dir, databaseFile)
	info, err := os.Stat(path)
	if errors.Is(err, fs.ErrNotExist) {
		if _, err := os.Stat(filepath.Join(dir, journalFile)); err == nil {
			return "", fmt.Errorf("%s: is missing: %w", path, cairn.ErrCorrupt)
		}
		return filepath.Join(dir, format1File), nil
	}
	// An empty file is corrupt, because the migration renames only a complete database to this
	// path.
	if err == nil && info.Size() == 0 {
		return "", fmt.Errorf("%s: is empty: %w", path, cairn.ErrCorrupt)
	}
	return path, err
}

// OpenDatabase opens or creates a bbolt file and locks it. It returns cairn.ErrInUse if another
// process holds the lock, and cairn.ErrCorrupt if the file is damaged.
func OpenDatabase(path string) (store *raftboltdb.BoltStore, err error) {
	if err = checkDatabase(path); err == nil {
		store, err = openBolt(path)
	}
	if errors.Is(err, bolterrors.ErrTimeout) {
		return nil, fmt.Errorf("%s: is in use by another process: %w", path, cairn.ErrInUse)
	}
	if err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	return store, nil
}

func openBolt(path string) (_ *raftboltdb.BoltStore, err error) {
	defer func() {
		// bbolt can still panic on a damaged freelist, which checkDatabase does not validate.
		if p := recover(); p != nil {
			err = corruptError(fmt.Errorf("%v", p))
		}
	}()
	return raftboltdb.New(raftboltdb.Options{
		Path: path,
		BoltOptions: &bbolt.Options{
			Timeout: lockTimeout,
			// Do not store the freelist. Otherwise every append would rewrite the list of pages
			// freed by compaction.
			NoFreelistSync: true,
			FreelistType:   bbolt.FreelistMapType,
		},
	})
}

// replayJournal loads the journal, if there is one. It needs no free space, because a node with a
// full disk must still start and vote.
func (l *Log) replayJournal() error {
	stored, err := l.database.Get([]byte(seedKey))
	if errors.Is(err, raftboltdb.ErrKeyNotFound) {
		return nil
	}
	if err != nil {
		return err
	}
	if len(stored) != 8 {
		return fmt.Errorf("its seed has %d bytes: %w", len(stored), cairn.ErrCorrupt)
	}
	seed := binary.BigEndian.Uint64(stored)
	file, err := openJournal(l.dir, 0)
	if errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("%w: %w", err, cairn.ErrCorrupt)
	}
	if err != nil {
		return err
	}
	l.journal = &journal{file: file}
	data, err := io.ReadAll(io.LimitReader(file, journalSize))
	// Sync, because a killed process may have left its last record only in the page cache.
	if err := errors.Join(err, file.Sync()); err != nil {
		return err
	}
	entries, err := readJournal(data, seed)
	if err != nil {
		return err
	}
	last, err := l.database.LastIndex()
	if err != nil {
		return err
	}
	// Skip entries that were copied to the database before a crash.
	entries = slices.DeleteFunc(entries, func(e *raft.Log) bool { return e.Index <= last })
	if len(entries) > 0 && !areEntriesContiguous(last, entries) {
		return fmt.Errorf("begins with entry %d, but %s ends with entry %d: %w", entries[0].Index, databaseFile, last, cairn.ErrCorrupt)
	}
	for _, entry := range entries {
		l.recent = append(l.recent, *entry)
	}
	return nil
}

// migrateToFormat2 renames the database and creates the journal. The migration is complete once the
// journal's first checksum seed is stored. It copies no entries, and each step is idempotent.
func (l *Log) migrateToFormat2() error {
	path, err := databasePath(l.dir)
	if err != nil {
		return err
	}
	if target := filepath.Join(l.dir, databaseFile); path != target {
		if err := os.Rename(path, target); err != nil {
			return err
		}
	}
	if err := syncPath(l.dir); err != nil {
		return err
	}
	old := filepath.Join(l.dir, format1File)
	if err := os.WriteFile(old, []byte(format2Notice), 0o600); err != nil {
		return err
	}
	file, err := openJournal(l.dir, os.O_CREATE)
	if err != nil {
		return err
	}
	if err := errors.Join(syncPath(old), file.Sync(), syncPath(l.dir)); err != nil {
		return errors.Join(err, file.Close())
	}
	l.journal = &journal{file: file}
	return nil
}

func openJournal(dir string, flags int) (flushedFile, error) {
	file, err := os.OpenFile(filepath.Join(dir, journalFile), os.O_RDWR|flags, 0o600)
	return flushedFile{file}, err
}

// flushedFile implements durableFile by calling fdatasync after each write.
type flushedFile struct{ *os.File }

// WriteAt implements io.WriterAt.
func (f flushedFile) WriteAt(data []byte, offset int64) (int, error) {
	n, err := f.File.WriteAt(data, offset)
	if err != nil {
		return n, err
	}
	return n, os.NewSyscallError("fdatasync", syscall.Fdatasync(int(f.Fd())))
}

func syncPath(path string) error {
	file, err := os.Open(path)
	if err != nil {
		return err
	}
	return errors.Join(file.Sync(), file.Close())
}

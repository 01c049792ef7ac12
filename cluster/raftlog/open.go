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
	firstFile    = "log.db"     // the database in format 1
	databaseFile = "entries.db" // and in format 2
	journalFile  = "journal"
	seedKey      = "JournalSeed"
	lockTimeout  = time.Second

	// notice takes the place of firstFile. An earlier program fails to open it, where it would otherwise start without the newest entries.
	notice = "This log has format 2 (entries.db and journal), which earlier versions of Cairn cannot read. Keep this file.\n"
)

// Open opens or creates the log in a directory that no other process uses. The log keeps the format of the first release until upgraded reports
// that no earlier program will open it again.
func Open(dir string, upgraded func() bool) (*Log, error) {
	path, err := databasePath(dir)
	if err != nil {
		return nil, fmt.Errorf("raft log: %w", err)
	}
	l := &Log{dir: dir, upgraded: upgraded}
	if l.database, err = OpenDatabase(path); err != nil {
		return nil, err
	}
	if err := l.replay(); err != nil {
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
		return filepath.Join(dir, firstFile), nil
	}
	if err == nil && info.Size() == 0 { // only a complete database gets this name
		return "", fmt.Errorf("%s: is empty: %w", path, cairn.ErrCorrupt)
	}
	return path, err
}

// OpenDatabase opens or creates a bbolt file, and locks it. If another process has it, the error is cairn.ErrInUse; if it is
// damaged, cairn.ErrCorrupt.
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
		if p := recover(); p != nil { // checkDatabase does not read a stored list of free pages
			err = damaged(fmt.Errorf("%v", p))
		}
	}()
	return raftboltdb.New(raftboltdb.Options{
		Path: path,
		BoltOptions: &bbolt.Options{
			Timeout:        lockTimeout,
			NoFreelistSync: true, // or every append writes the list of the pages that a truncation freed
			FreelistType:   bbolt.FreelistMapType,
		},
	})
}

// replay reads the journal, if there is one. It needs no free space: a node whose disk is full must start, and vote.
func (l *Log) replay() error {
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
	if err := errors.Join(err, file.Sync()); err != nil { // a killed process may have left its last record in the page cache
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
	entries = slices.DeleteFunc(entries, func(e *raft.Log) bool { return e.Index <= last }) // copied before a crash
	if len(entries) > 0 && !continues(last, entries) {
		return fmt.Errorf("begins with entry %d, but %s ends with entry %d: %w", entries[0].Index, databaseFile, last, cairn.ErrCorrupt)
	}
	for _, entry := range entries {
		l.recent = append(l.recent, *entry)
	}
	return nil
}

// migrate prepares the files of format 2; the first seed completes it. No entry is copied, and each step can be repeated.
func (l *Log) migrate() error {
	path, err := databasePath(l.dir)
	if err != nil {
		return err
	}
	if target := filepath.Join(l.dir, databaseFile); path != target {
		if err := os.Rename(path, target); err != nil {
			return err
		}
	}
	if err := flush(l.dir); err != nil {
		return err
	}
	old := filepath.Join(l.dir, firstFile)
	if err := os.WriteFile(old, []byte(notice), 0o600); err != nil {
		return err
	}
	file, err := openJournal(l.dir, os.O_CREATE)
	if err != nil {
		return err
	}
	if err := errors.Join(flush(old), file.Sync(), flush(l.dir)); err != nil {
		return errors.Join(err, file.Close())
	}
	l.journal = &journal{file: file}
	return nil
}

func openJournal(dir string, flags int) (flushedFile, error) {
	file, err := os.OpenFile(filepath.Join(dir, journalFile), os.O_RDWR|flags, 0o600)
	return flushedFile{file}, err
}

// flushedFile is the durableFile of a real disk.
type flushedFile struct{ *os.File }

// WriteAt implements io.WriterAt.
func (f flushedFile) WriteAt(data []byte, offset int64) (int, error) {
	n, err := f.File.WriteAt(data, offset)
	if err != nil {
		return n, err
	}
	return n, os.NewSyscallError("fdatasync", syscall.Fdatasync(int(f.Fd())))
}

func flush(path string) error {
	file, err := os.Open(path)
	if err != nil {
		return err
	}
	return errors.Join(file.Sync(), file.Close())
}

package ganesha

import (
	"bytes"
	"fmt"
	"sync"

	"github.com/cairn-storage/cairn/drivers/record"
)

// configFile is Ganesha's configuration file together with its desired contents.
type configFile struct {
	path string

	mu     sync.Mutex
	text   []byte
	wanted []uint16 // IDs of the exports in text
	failed bool     // whether the last write failed, so that the file differs from text
}

// setContents stores the desired contents of the file and writes them to disk. If the write fails,
// it is retried before each start, and Ganesha cannot start until it succeeds.
func (f *configFile) setContents(text []byte, wanted []uint16) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.text, f.wanted = text, wanted
	return f.writeIfChanged()
}

// writeBeforeStart writes the desired contents before Ganesha starts, and returns the export IDs.
func (f *configFile) writeBeforeStart() ([]uint16, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.wanted, f.writeIfChanged()
}

func (f *configFile) writeIfChanged() error {
	f.failed = false
	if edited, err := f.differsOnDisk(); err == nil && !edited {
		return nil
	}
	if err := record.WriteFile(f.path, f.text, 0o600); err != nil {
		f.failed = true
		return fmt.Errorf("configuration: %w", err)
	}
	return nil
}

// isUpToDate reports whether text equals both the desired contents and the file on disk.
func (f *configFile) isUpToDate(text []byte) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	edited, err := f.differsOnDisk()
	return err == nil && !edited && bytes.Equal(text, f.text)
}

// wasEditedExternally reports whether another program has changed the file. It returns false if the
// file cannot be read or written.
func (f *configFile) wasEditedExternally() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	edited, err := f.differsOnDisk()
	return err == nil && edited && !f.failed
}

// differsOnDisk reports whether the file on disk differs from the desired contents.
func (f *configFile) differsOnDisk() (bool, error) {
	found, err := record.ReadFile(f.path)
	if err != nil {
		return false, fmt.Errorf("configuration: %w", err)
	}
	return !bytes.Equal(found, f.text), nil
}

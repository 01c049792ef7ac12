// Package loggedimage reads the files of a synchronous replica, with the writes in its log.
package loggedimage

import (
	"context"
	"errors"
	"io"
	"os"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block/blockfile"
	"github.com/cairn-storage/cairn/internal/block/writelog"
)

// Read passes the replica's contents to parse. It changes nothing, and the log need not exist.
// The server may run, but no host may write.
func Read[T any](dataPath, logPath string, parse func(io.Reader) (T, error)) (T, error) {
	for {
		// A checkpoint may free the records that are being read.
		before := readSuperblocks(logPath)
		if result, err := readOnce(dataPath, logPath, parse); readSuperblocks(logPath) == before {
			return result, err
		}
	}
}

// readSuperblocks leaves errors to readOnce.
func readSuperblocks(path string) (both [2][4096]byte) {
	if log, err := os.Open(path); err == nil {
		defer log.Close()
		_, _ = log.ReadAt(both[0][:], 0)
		_, _ = log.ReadAt(both[1][:], writelog.FileSize/2)
	}
	return both
}

func readOnce[T any](dataPath, logPath string, parse func(io.Reader) (T, error)) (none T, _ error) {
	data, err := blockfile.OpenDevice(dataPath, true)
	if err != nil {
		return none, err
	}
	defer data.Close()
	device := writelog.New(writelog.Config{Store: file{Device: data}})
	log, err := blockfile.OpenDevice(logPath, true)
	if err == nil {
		defer log.Close()
		_, err = device.Load(context.Background(), file{Device: log}, 0)
	}
	if err != nil && !errors.Is(err, cairn.ErrNotFound) && !errors.Is(err, writelog.ErrUnusable) {
		return none, err
	}
	return parse(io.NewSectionReader(reader{device}, 0, device.Size()))
}

// file adds the methods that a log needs only for changes.
type file struct{ *blockfile.Device }

func (file) DropCache() error                    { return errors.ErrUnsupported }
func (file) ReadDisk([]byte, int64) error        { return errors.ErrUnsupported }
func (file) IsPrepared(_, _ int64) bool          { return false }
func (file) PrepareRanges([]drivers.Range) error { return errors.ErrUnsupported }

type reader struct{ *writelog.Device }

func (r reader) ReadAt(p []byte, offset int64) (int, error) {
	if err := r.Read(context.Background(), p, offset); err != nil {
		return 0, err
	}
	return len(p), nil
}

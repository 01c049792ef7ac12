package btrfs

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

// A stream is the output of "btrfs send": a header followed by commands. If the kernel cannot
// continue, stream version 2 switches after any command to an archive of the snapshot's files (see
// tree.go). The receiver then discards the commands before it.

// streamVersion is the newest stream version that this binary writes and reads. Version 1 is the
// kernel's stream alone.
const streamVersion = 2

// StreamVersion implements drivers.Versioner.
func (p *Pool) StreamVersion() int { return streamVersion }

var _ drivers.Versioner = (*Pool)(nil)

const (
	streamMagic = "btrfs-stream\x00"
	// treeMagic starts a file archive. Read as a command header, it would give an impossible
	// length, over 1 GiB.
	treeMagic = "cairn-tree"

	streamHead  = len(streamMagic) + 4 // magic and version number
	commandHead = 10                   // struct btrfs_cmd_header: length, command, checksum
)

// copyBytes is the size of the read buffer.
const copyBytes = 128 << 10

// longestPath is the maximum path length that the driver allows in a native stream. The kernel
// allows 4,096 bytes, but "btrfs receive" needs some of them for its destination directory.
const longestPath = 3 << 10

var (
	// errPathTooLong means that the kernel cannot write the stream, or that "btrfs receive" could
	// not apply it.
	errPathTooLong = fmt.Errorf("btrfs cannot send a path of more than 4,096 bytes: %w", cairn.ErrNotSupported)
	// errTreeFollows ends the input of "btrfs receive" at the point where the file archive begins.
	errTreeFollows = errors.New("the tree of files follows")
)

// recordSize returns the length of the stream header or command that begins with head.
func recordSize(head []byte) int {
	if bytes.HasPrefix([]byte(streamMagic), head[:commandHead]) {
		return streamHead
	}
	return commandHead + int(binary.LittleEndian.Uint32(head))
}

// commandWriter forwards a native stream, and never writes part of a command.
type commandWriter struct {
	to      io.Writer
	pending []byte // buffered bytes of an incomplete command
}

// Write implements io.Writer.
func (c *commandWriter) Write(data []byte) (int, error) {
	c.pending = append(c.pending, data...)
	complete := 0
	for rest := c.pending; len(rest) >= commandHead; rest = c.pending[complete:] {
		size := recordSize(rest)
		if len(rest) < size {
			break
		}
		if size != streamHead && hasLongPath(rest[commandHead:size]) {
			return 0, errPathTooLong
		}
		complete += size
	}
	if _, err := c.to.Write(c.pending[:complete]); err != nil {
		return 0, err
	}
	c.pending = append(c.pending[:0], c.pending[complete:]...)
	return len(data), nil
}

// flushIncompleteCommand forwards an incomplete last command after "btrfs send" has succeeded, so
// that "btrfs receive" reports it.
func (c *commandWriter) flushIncompleteCommand() error {
	_, err := c.to.Write(c.pending)
	return err
}

// hasLongPath reports whether a command's type-length-value attributes contain a path longer than
// longestPath. The target of a symbolic link counts as a path.
func hasLongPath(attributes []byte) bool {
	const head, path, pathLink, data = 4, 15, 17, 19 // BTRFS_SEND_A_PATH, …_PATH_LINK and …_DATA of the kernel's send.h
	for len(attributes) >= head {
		kind, size := binary.LittleEndian.Uint16(attributes), int(binary.LittleEndian.Uint16(attributes[2:]))
		switch {
		case kind >= path && kind <= pathLink && size > longestPath:
			return true
		case kind == data, len(attributes) < head+size:
			return false
		}
		attributes = attributes[head+size:]
	}
	return false
}

// commandReader reads a native stream. It returns errTreeFollows where the file archive begins, and
// leaves the archive unread in the underlying reader.
type commandReader struct {
	in        *bufio.Reader
	remaining int // unread bytes of the current header or command
	err       error
}

// Read implements io.Reader. It returns all buffered commands that fit, because most commands are
// short.
func (i *commandReader) Read(data []byte) (n int, err error) {
	for n < len(data) && (n == 0 || i.in.Buffered() >= commandHead) {
		if i.remaining == 0 {
			if err := i.peekNextRecordLength(); err != nil {
				if n > 0 {
					// Return the bytes read so far. The next Read hits the error again and returns
					// it.
					return n, nil
				}
				return 0, err
			}
		}
		end := min(len(data), n+i.remaining)
		if n > 0 {
			end = min(end, n+i.in.Buffered())
		}
		more, err := i.in.Read(data[n:end])
		n, i.remaining = n+more, i.remaining-more
		if err != nil {
			return n, err
		}
	}
	return n, nil
}

// peekNextRecordLength determines the length of the next header or command.
func (i *commandReader) peekNextRecordLength() error {
	if i.err != nil {
		return i.err
	}
	head, err := i.in.Peek(commandHead)
	switch {
	case len(head) == 0:
		return err
	case len(head) < commandHead: // Pass the truncated header on, so that "btrfs receive" reports it.
		i.remaining, i.err = len(head), err
	case string(head) == treeMagic:
		return errTreeFollows
	default:
		i.remaining = recordSize(head)
	}
	return nil
}

package btrfs

import (
	"bufio"
	"bytes"
	"errors"
	"io"
	"testing"
)

// FuzzStream checks that "btrfs receive" gets the kernel's stream unchanged, however it is split
// into writes, up to the first command with a long path.
func FuzzStream(f *testing.F) {
	head := []byte(streamMagic + "\x01\x00\x00\x00")
	mkdir := []byte("\x07\x00\x00\x00\x04\x00sum.\x0f\x00\x03\x00dir")
	f.Add(append(head, mkdir...), 5)
	f.Add(append(append(head, mkdir...), mkdir[:9]...), 100)
	f.Add([]byte(treeMagic), 1)
	f.Fuzz(func(t *testing.T, sent []byte, piece int) {
		var wire bytes.Buffer
		c := &commandWriter{to: &wire}
		var err error
		for rest := sent; err == nil && len(rest) > 0; {
			next := rest[:min(max(piece, 1), len(rest))]
			rest = rest[len(next):]
			_, err = c.Write(next)
		}
		if err == nil {
			err = c.flushIncompleteCommand()
		}
		if !bytes.HasPrefix(sent, wire.Bytes()) || err == nil && wire.Len() != len(sent) || err != nil && !errors.Is(err, errPathTooLong) {
			t.Fatalf("%d of %d bytes were forwarded: %v", wire.Len(), len(sent), err)
		}
		forwarded := wire.Len()
		wire.WriteString(treeMagic + "and so on")
		in := &commandReader{in: bufio.NewReader(&wire)}
		got, err := io.ReadAll(in)
		if !bytes.HasPrefix(sent, got[:min(len(got), forwarded)]) {
			t.Errorf("btrfs receive got %q, sent %q", got, sent)
		}
		if c.pending != nil && len(c.pending) == 0 && (len(got) != forwarded || !errors.Is(err, errTreeFollows)) {
			t.Errorf("after %d of %d bytes: %v; want errTreeFollows", len(got), forwarded, err)
		}
	})
}

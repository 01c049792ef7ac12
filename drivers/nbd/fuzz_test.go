package nbd

import (
	"bytes"
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// scriptedConn is a connection that reads fixed input and discards all writes.
type scriptedConn struct {
	net.Conn // an unused pipe that provides deadlines and addresses
	input    io.Reader
}

func (s scriptedConn) Read(p []byte) (int, error)  { return s.input.Read(p) }
func (s scriptedConn) Write(p []byte) (int, error) { return len(p), nil }

// FuzzClient checks that for any client input, during or after the handshake, the server closes the
// connection cleanly and writes nothing outside the volume.
func FuzzClient(f *testing.F) {
	files, err := filepath.Glob("testdata/protocol/*")
	if err != nil {
		f.Fatal(err)
	}
	for _, file := range files {
		text, err := os.ReadFile(file)
		if err != nil {
			f.Fatal(err)
		}
		var input []byte
		for line := range strings.Lines(string(text)) {
			line, _, _ = strings.Cut(line, "#")
			if rest, ok := strings.CutPrefix(line, "> "); ok {
				b, err := decodeScriptBytes(rest)
				if err != nil {
					f.Fatal(err)
				}
				input = append(input, b...)
			}
		}
		f.Add(input)
	}
	x := newFixture(f, nil)
	x.must(os.Truncate(x.spec.Root, testSize+4096)) // The backing file may be longer than the volume.
	f.Fuzz(func(t *testing.T, input []byte) {
		client, server := net.Pipe()
		defer client.Close()
		x.e.ServeConn(t.Context(), scriptedConn{server, bytes.NewReader(input)})
		x := *x
		x.TB = t
		x.checkOnDisk(testSize, strings.Repeat("\x00", 4096))
		if info, err := os.Stat(x.spec.Root); err != nil || info.Size() != testSize+4096 {
			t.Errorf("the volume's backing file changed size: %v, %v", info, err)
		}
	})
}

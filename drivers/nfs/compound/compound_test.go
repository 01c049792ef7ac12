package compound

import (
	"context"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"slices"
	"testing"

	"github.com/cairn-storage/cairn"
)

func TestParseLocation(t *testing.T) {
	for location, want := range map[string]struct {
		address string
		path    []string
	}{
		"10.0.0.1:/srv/cairn/a":           {"10.0.0.1:2049", []string{"srv", "cairn", "a"}},
		"[fd00::1]:/srv/cairn/a":          {"[fd00::1]:2049", []string{"srv", "cairn", "a"}},
		"nfs://10.0.0.1:2050/srv/cairn/a": {"10.0.0.1:2050", []string{"srv", "cairn", "a"}},
		"nfs://[fd00::1]:2050/srv":        {"[fd00::1]:2050", []string{"srv"}},
		"10.0.0.1:/":                      {"10.0.0.1:2049", nil},
		"n1:/srv":                         {}, "": {}, "https://10.0.0.1/srv": {}, "nfs://n1:2050/srv": {}, "nfs://%zz": {},
	} {
		address, path, err := parseLocation(location)
		if address != want.address || !slices.Equal(path, want.path) || (err == nil) != (want.address != "") {
			t.Errorf("%q: %q, %q, %v", location, address, path, err)
		}
	}
}

// newScriptedConn returns a connection to a fake server that replies with the given results, in
// fragments of three bytes.
func newScriptedConn(t *testing.T, results ...[]byte) *Conn {
	ours, theirs := net.Pipe()
	t.Cleanup(func() { _ = ours.Close() })
	go func() {
		defer theirs.Close()
		for _, result := range results {
			var head [4]byte
			if _, err := io.ReadFull(theirs, head[:]); err != nil {
				return
			}
			call := make([]byte, binary.BigEndian.Uint32(head[:])&^lastFragment)
			if _, err := io.ReadFull(theirs, call); err != nil {
				return
			}
			reply := append(call[:4:4], result...) // The reply starts with the call's XID.
			for len(reply) > 0 {
				n := min(3, len(reply))
				size := uint32(n)
				if n == len(reply) {
					size |= lastFragment
				}
				if _, err := theirs.Write(append(binary.BigEndian.AppendUint32(nil, size), reply[:n]...)); err != nil {
					return
				}
				reply = reply[n:]
			}
		}
	}()
	return &Conn{conn: ours}
}

func acceptedReplyHeader() *Args { return new(Args).U32(1).U32(0).U32(0).U32(0).U32(0) }

func TestCallDecodesReplies(t *testing.T) {
	for name, test := range map[string]struct {
		result []byte
		answer string
		status Status
		fails  bool
	}{
		"success":   {acceptedReplyHeader().U32(0).Opaque("").U32(2).U32(24).U32(0).U32(9).U32(0).Raw([]byte("data")).data, "data", OK, false},
		"refused":   {acceptedReplyHeader().U32(13).Opaque("").U32(1).U32(24).U32(13).data, "", 13, false},
		"cut":       {acceptedReplyHeader().U32(0).Opaque("").U32(2).U32(24).data, "", 0, true},
		"nothing":   {acceptedReplyHeader().data, "", 0, true},
		"denied":    {new(Args).U32(1).U32(1).U32(1).U32(1).data, "", 0, true},
		"not a RPC": {[]byte("HTTP"), "", 0, true},
	} {
		answer, status, err := newScriptedConn(t, test.result).Call(t.Context(), Op(24), Op(9))
		if string(answer) != test.answer || status != test.status || (err != nil) != test.fails {
			t.Errorf("%s: %q, %d, %v", name, answer, status, err)
		}
	}
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	if _, _, err := newScriptedConn(t).Call(ended, Op(24)); !errors.Is(err, context.Canceled) {
		t.Errorf("Call(cancelled context) = %v", err)
	}
}

func TestIsDirectory(t *testing.T) {
	for name, test := range map[string]struct {
		attributes []byte
		want       bool
	}{
		"a directory":    {new(Args).U32(1).U32(2).U32(4).U32(2).data, true},
		"two words":      {new(Args).U32(2).U32(2).U32(0).U32(4).U32(2).data, true},
		"a file":         {new(Args).U32(1).U32(2).U32(4).U32(1).data, false},
		"no attributes":  {new(Args).U32(0).U32(0).data, false},
		"nothing":        {nil, false},
		"cut":            {new(Args).U32(1).U32(2).U32(4).data, false},
		"too many words": {new(Args).U32(1<<32 - 1).U32(2).U32(4).U32(2).data, false},
	} {
		if got := isDirectory(test.attributes); got != test.want {
			t.Errorf("%s: %t", name, got)
		}
	}
}

func TestProbeRejectsHostName(t *testing.T) {
	if err := Probe(t.Context(), "n1:/srv"); !errors.Is(err, cairn.ErrInvalid) {
		t.Errorf("Probe(host name) = %v, want cairn.ErrInvalid", err)
	}
}

// Only root uses the privileged ports, of which there are 359.
func TestClosedConnectionsDoNotUseUpPorts(t *testing.T) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()
	for i := range 500 {
		conn, err := Dial(t.Context(), listener.Addr().String())
		if err != nil {
			t.Fatalf("connection %d: %v", i, err)
		}
		accepted, err := listener.Accept()
		if err != nil {
			t.Fatal(err)
		}
		if err := errors.Join(conn.Close(), accepted.Close()); err != nil {
			t.Fatal(err)
		}
	}
}

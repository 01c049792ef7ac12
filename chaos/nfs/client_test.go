package nfs

import (
	"encoding/binary"
	"errors"
	"io"
	"net"
	"slices"
	"testing"
	"time"
)

const (
	lookupOps = 2 // number of operations that select the share's root
	unstable  = 0
	statusBad = 5
)

// scriptedReply is the fake server's reply to one call. A nil reply closes the connection instead.
type scriptedReply []byte

// successReply returns a reply in which ops operations succeed and the last one has the result
// lastResult.
func successReply(ops int, lastResult encoder) scriptedReply {
	m := newEncoder().appendUint32(0).appendOpaque("").appendUint32(uint32(ops))
	for range ops {
		m = m.appendUint32(0).appendUint32(0)
	}
	return scriptedReply(m.appendRaw(lastResult))
}

func errorReply(status uint32) scriptedReply {
	return scriptedReply(newEncoder().appendUint32(status).appendOpaque("").appendUint32(0))
}

// encoder builds XDR data.
type encoder []byte

func newEncoder() encoder { return nil }

func (e encoder) appendRaw(data []byte) encoder { return append(e, data...) }
func (e encoder) appendUint32(n uint32) encoder { return binary.BigEndian.AppendUint32(e, n) }
func (e encoder) appendUint64(n uint64) encoder { return binary.BigEndian.AppendUint64(e, n) }
func (e encoder) appendOpaque(text string) encoder {
	return e.appendUint32(uint32(len(text))).appendRaw([]byte(text)).appendRaw(make([]byte, (4-len(text)%4)%4))
}

// startScriptedServer starts a server that sends the scripted replies in order, across connections.
// It returns a client, and a function that stops the server and returns the number of answered
// calls.
func startScriptedServer(t *testing.T, script ...scriptedReply) (*Client, func() int) {
	t.Helper()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	calls, ended := 0, make(chan struct{})
	go func() {
		defer close(ended)
		for {
			conn, err := listener.Accept()
			if err != nil {
				return
			}
			for replyToCall(conn, &script) {
				calls++
			}
			_ = conn.Close()
		}
	}()
	client := New(Config{Address: listener.Addr().String(), Path: "/share", Name: "tester", Timeout: 5 * time.Second})
	return client, func() int {
		client.Close()
		_ = listener.Close()
		<-ended
		return calls
	}
}

func replyToCall(conn net.Conn, script *[]scriptedReply) bool {
	var head [4]byte
	if _, err := io.ReadFull(conn, head[:]); err != nil {
		return false
	}
	call := make([]byte, binary.BigEndian.Uint32(head[:])&^(1<<31))
	if _, err := io.ReadFull(conn, call); err != nil || len(*script) == 0 {
		return false
	}
	next := (*script)[0]
	*script = (*script)[1:]
	if next == nil {
		return false
	}
	reply := newEncoder().appendRaw(call[:4]).appendUint32(1).appendUint32(0).appendUint32(0).appendUint32(0).appendUint32(0).appendRaw(next)
	_, err := conn.Write(append(binary.BigEndian.AppendUint32(nil, 1<<31|uint32(len(reply))), reply...))
	return err == nil
}

// TestPutRequiresStableWrite checks that Put succeeds only if the server reports all data as
// stable. Put must retry during the grace period, but must not repeat a call that may have taken
// effect.
func TestPutRequiresStableWrite(t *testing.T) {
	hello := []scriptedReply{successReply(1, newEncoder().appendUint64(7).appendUint64(8)), successReply(1, newEncoder())}
	opened := successReply(lookupOps+1, newEncoder().appendRaw(make([]byte, stateBytes+20)).appendUint32(0))
	confirm := successReply(lookupOps+1, newEncoder().appendRaw(make([]byte, stateBytes+20)).appendUint32(confirmOpen))
	written := func(count, committed uint32) scriptedReply {
		return successReply(lookupOps+2, newEncoder().appendUint32(count).appendUint32(committed).appendUint64(0))
	}
	done := successReply(lookupOps+2, newEncoder())
	for name, test := range map[string]struct {
		script []scriptedReply
		ok     bool
		calls  int
	}{
		"stable":                  {append(hello, opened, written(4, fileSync), done), true, 5},
		"stable, after a confirm": {append(hello, confirm, successReply(lookupOps+2, newEncoder().appendRaw(make([]byte, stateBytes))), written(4, fileSync), done), true, 6},
		"unstable write":          {append(hello, opened, written(4, unstable), done), false, 4},
		"short write":             {append(hello, opened, written(2, fileSync), done), false, 4},
		"refused":                 {append(hello, opened, errorReply(statusBad)), false, 4},
		"no answer":               {append(hello, opened, nil), false, 3},
		"truncated reply":         {append(hello, opened, successReply(lookupOps+2, newEncoder().appendUint32(4))), false, 4},
		"not closed":              {append(hello, opened, written(4, fileSync), errorReply(statusBad)), false, 5},
		"after the grace period":  {slices.Concat(hello, []scriptedReply{errorReply(uint32(statusGrace))}, hello, []scriptedReply{opened, written(4, fileSync), done}), true, 8},
	} {
		t.Run(name, func(t *testing.T) {
			client, calls := startScriptedServer(t, slices.Clone(test.script)...)
			err := client.Put(t.Context(), "record", []byte("data"))
			if (err == nil) != test.ok {
				t.Errorf("Put() = %v, want success: %t", err, test.ok)
			}
			if n := calls(); n != test.calls {
				t.Errorf("%d calls were answered, want %d", n, test.calls)
			}
		})
	}
}

// TestDecoderRejectsTruncatedInput checks that the decoder reports truncated input and returns only
// zero values afterwards.
func TestDecoderRejectsTruncatedInput(t *testing.T) {
	in := decoder{rest: newEncoder().appendUint32(1).appendOpaque("abc").appendUint64(2)}
	if n, text, long := in.readUint32(), string(in.readOpaque()), in.readUint64(); n != 1 || text != "abc" || long != 2 || in.err != nil || len(in.rest) != 0 {
		t.Errorf("%d %q %d, %d bytes left: %v", n, text, long, len(in.rest), in.err)
	}
	for name, data := range map[string][]byte{"nothing": nil, "a long text": newEncoder().appendUint32(1<<32 - 1).appendUint32(0), "no padding": newEncoder().appendOpaque("abc")[:7]} {
		in := decoder{rest: data}
		if in.readOpaque(); !errors.Is(in.err, ErrAnswer) {
			t.Errorf("%s: %v", name, in.err)
		}
		if n := in.readUint32(); n != 0 {
			t.Errorf("%s: read %d past the end of the input, want 0", name, n)
		}
	}
}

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
	m := newEncoder().u32(0).opaque("").u32(uint32(ops))
	for range ops {
		m = m.u32(0).u32(0)
	}
	return scriptedReply(m.raw(lastResult))
}

func errorReply(status uint32) scriptedReply {
	return scriptedReply(newEncoder().u32(status).opaque("").u32(0))
}

// encoder builds XDR data.
type encoder []byte

func newEncoder() encoder { return nil }

func (e encoder) raw(data []byte) encoder { return append(e, data...) }
func (e encoder) u32(n uint32) encoder    { return binary.BigEndian.AppendUint32(e, n) }
func (e encoder) u64(n uint64) encoder    { return binary.BigEndian.AppendUint64(e, n) }
func (e encoder) opaque(text string) encoder {
	return e.u32(uint32(len(text))).raw([]byte(text)).raw(make([]byte, (4-len(text)%4)%4))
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
	reply := newEncoder().raw(call[:4]).u32(1).u32(0).u32(0).u32(0).u32(0).raw(next)
	_, err := conn.Write(append(binary.BigEndian.AppendUint32(nil, 1<<31|uint32(len(reply))), reply...))
	return err == nil
}

// TestPutRequiresStableWrite checks that Put succeeds only if the server reports all data as
// stable. Put must retry during the grace period, but must not repeat a call that may have taken
// effect.
func TestPutRequiresStableWrite(t *testing.T) {
	hello := []scriptedReply{successReply(1, newEncoder().u64(7).u64(8)), successReply(1, newEncoder())}
	opened := successReply(lookupOps+1, newEncoder().raw(make([]byte, stateBytes+20)).u32(0))
	confirm := successReply(lookupOps+1, newEncoder().raw(make([]byte, stateBytes+20)).u32(confirmOpen))
	written := func(count, committed uint32) scriptedReply {
		return successReply(lookupOps+2, newEncoder().u32(count).u32(committed).u64(0))
	}
	done := successReply(lookupOps+2, newEncoder())
	for name, test := range map[string]struct {
		script []scriptedReply
		ok     bool
		calls  int
	}{
		"stable":                    {append(hello, opened, written(4, fileSync), done), true, 5},
		"stable, after a confirm":   {append(hello, confirm, successReply(lookupOps+2, newEncoder().raw(make([]byte, stateBytes))), written(4, fileSync), done), true, 6},
		"in the server's memory":    {append(hello, opened, written(4, unstable), done), false, 4},
		"half of it":                {append(hello, opened, written(2, fileSync), done), false, 4},
		"refused":                   {append(hello, opened, errorReply(statusBad)), false, 4},
		"no answer":                 {append(hello, opened, nil), false, 3},
		"half an answer":            {append(hello, opened, successReply(lookupOps+2, newEncoder().u32(4))), false, 4},
		"not closed":                {append(hello, opened, written(4, fileSync), errorReply(statusBad)), false, 5},
		"after the period of grace": {slices.Concat(hello, []scriptedReply{errorReply(uint32(statusGrace))}, hello, []scriptedReply{opened, written(4, fileSync), done}), true, 8},
	} {
		t.Run(name, func(t *testing.T) {
			client, calls := startScriptedServer(t, slices.Clone(test.script)...)
			err := client.Put(t.Context(), "record", []byte("data"))
			if (err == nil) != test.ok {
				t.Errorf("%v, want success: %t", err, test.ok)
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
	in := decoder{rest: newEncoder().u32(1).opaque("abc").u64(2)}
	if n, text, long := in.u32(), string(in.opaque()), in.u64(); n != 1 || text != "abc" || long != 2 || in.err != nil || len(in.rest) != 0 {
		t.Errorf("%d %q %d, %d bytes left: %v", n, text, long, len(in.rest), in.err)
	}
	for name, data := range map[string][]byte{"nothing": nil, "a long text": newEncoder().u32(1<<32 - 1).u32(0), "no padding": newEncoder().opaque("abc")[:7]} {
		in := decoder{rest: data}
		if in.opaque(); !errors.Is(in.err, ErrAnswer) {
			t.Errorf("%s: %v", name, in.err)
		}
		if n := in.u32(); n != 0 {
			t.Errorf("%s: %d is read behind the end", name, n)
		}
	}
}

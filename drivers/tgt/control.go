package tgt

import (
	"bytes"
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"time"
)

// callTimeout is how long tgtd may take to answer. It does one thing at a time, and none of ours waits for more than a disk's first answer.
const callTimeout = 10 * time.Second

// mode and op are what a request is about, in the numbers of tgtadm.h.
type (
	mode int32
	op   int32
)

const (
	modeTarget     mode = 1
	modeDevice     mode = 2
	modePortal     mode = 3
	modeConnection mode = 6
	modeAccount    mode = 7
)

const (
	opNew    op = 0
	opDelete op = 1
	opShow   op = 2
	opBind   op = 3
	opUnbind op = 4
	opUpdate op = 5
)

// outgoing is the direction of an account by which the target proves itself.
const outgoing = 1

// request is struct tgtadm_req, which is the same from tgt 1.0.60 to 1.0.97. What it does not say follows as text, such as "user=a,password=b".
type request struct {
	Mode       mode
	Op         op
	Driver     [64]byte
	Length     uint32
	Target     int32
	Session    uint64
	LUN        uint64
	Connection uint32
	_          [2]uint32 // host number, type of the device: a disk
	Direction  uint32
	_          [2]uint32 // pack, force
}

// refusal is tgtd's answer to what it has not done, in the numbers of tgtadm_error.h.
type refusal uint32

const (
	noTarget      refusal = 4
	noSession     refusal = 6
	noConnection  refusal = 7
	bindingExists refusal = 12
	noBinding     refusal = 13
	noUser        refusal = 15
	targetActive  refusal = 19
	lunActive     refusal = 20
)

// Error implements error.
func (r refusal) Error() string {
	if text := map[refusal]string{
		noTarget: "no such target", noSession: "no such session", noConnection: "no such connection", noUser: "no such account",
		targetActive: "the target has sessions", lunActive: "the disk has requests in progress", 17: "invalid request, or the disk cannot be opened",
	}[r]; text != "" {
		return "tgtd: " + text
	}
	return fmt.Sprintf("tgtd: error %d", uint32(r))
}

// control is the socket by which tgtadm talks to tgtd. It is used directly: a program's arguments, with the passwords in them, are visible to
// every user of the machine.
type control string

// call returns what tgtd shows. A refusal has changed nothing.
func (c control) call(ctx context.Context, r request, text string) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	conn, err := (&net.Dialer{}).DialContext(ctx, "unix", string(c))
	if err != nil {
		return "", fmt.Errorf("tgtd: %w", err)
	}
	defer conn.Close()
	stop := context.AfterFunc(ctx, func() { _ = conn.SetDeadline(time.Now()) })
	defer stop()
	copy(r.Driver[:], "iscsi")
	if text != "" {
		text += "\x00"
	}
	r.Length = uint32(binary.Size(r) + len(text))
	var out bytes.Buffer
	if err := binary.Write(&out, binary.NativeEndian, r); err != nil {
		return "", fmt.Errorf("tgtd: %w", err)
	}
	out.WriteString(text)
	if _, err := conn.Write(out.Bytes()); err != nil {
		return "", fmt.Errorf("tgtd: %w", err)
	}
	var answer struct{ Error, Length uint32 }
	if err := binary.Read(conn, binary.NativeEndian, &answer); err != nil {
		return "", fmt.Errorf("tgtd: no answer: %w", err)
	}
	if answer.Error != 0 {
		return "", refusal(answer.Error)
	}
	shown, err := io.ReadAll(io.LimitReader(conn, int64(answer.Length)-int64(binary.Size(answer))))
	if err != nil {
		return "", fmt.Errorf("tgtd: no answer: %w", err)
	}
	return string(bytes.TrimRight(shown, "\x00")), nil
}

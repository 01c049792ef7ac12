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

// callTimeout limits how long tgtd may take to respond. tgtd handles one request at a time, and
// none of Cairn's requests involves lengthy disk I/O.
const callTimeout = 10 * time.Second

// mode and op are the object type and operation of a request, as numbered in tgtadm.h.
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

// outgoing is the direction of the account with which the target authenticates itself in mutual
// CHAP.
const outgoing = 1

// request mirrors struct tgtadm_req, which is unchanged from tgt 1.0.60 to 1.0.97. Further
// parameters follow it as text, such as "user=a,password=b".
type request struct {
	Mode       mode
	Op         op
	Driver     [64]byte
	Length     uint32
	Target     int32
	Session    uint64
	LUN        uint64
	Connection uint32
	_          [2]uint32 // unused fields: host number and device type; type 0 is a disk
	Direction  uint32
	_          [2]uint32 // unused fields: pack and force
}

// errorCode is the error in a response from tgtd, as numbered in tgtadm_error.h.
type errorCode uint32

const (
	noTarget       errorCode = 4
	noSession      errorCode = 6
	noConnection   errorCode = 7
	bindingExists  errorCode = 12
	noBinding      errorCode = 13
	noUser         errorCode = 15
	invalidRequest errorCode = 17
	targetActive   errorCode = 19
	lunActive      errorCode = 20
)

// Error implements error.
func (r errorCode) Error() string {
	if text := map[errorCode]string{
		noTarget: "no such target", noSession: "no such session", noConnection: "no such connection", noUser: "no such account",
		targetActive: "the target has sessions", lunActive: "the disk has requests in progress", invalidRequest: "invalid request, or the disk cannot be opened",
	}[r]; text != "" {
		return "tgtd: " + text
	}
	return fmt.Sprintf("tgtd: error %d", uint32(r))
}

// controlSocket is the path of the socket that tgtadm uses to manage tgtd. Cairn uses it directly,
// because tgtadm's arguments would expose passwords to every user of the machine.
type controlSocket string

// call sends a request and returns tgtd's output. If the error is an errorCode, the request has
// changed nothing.
func (c controlSocket) call(ctx context.Context, r request, text string) (string, error) {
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
	var response struct{ Error, Length uint32 }
	if err := binary.Read(conn, binary.NativeEndian, &response); err != nil {
		return "", fmt.Errorf("tgtd: no response: %w", err)
	}
	if response.Error != 0 {
		return "", errorCode(response.Error)
	}
	output, err := io.ReadAll(io.LimitReader(conn, int64(response.Length)-int64(binary.Size(response))))
	if err != nil {
		return "", fmt.Errorf("tgtd: no response: %w", err)
	}
	return string(bytes.TrimRight(output, "\x00")), nil
}

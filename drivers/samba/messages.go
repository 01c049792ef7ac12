package samba

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"io/fs"
	"math"
	"net"
	"os"
	"path/filepath"
	"strconv"
)

// message is a request to one smbd process. The exporter does not use smbcontrol, which cannot close
// a file, and exits without waiting for room in the receiver's queue.
type message struct {
	kind uint32
	body string
}

// Kinds of messages, from Samba's librpc/idl/messaging.idl.
const (
	msgPing             = 0x0002
	msgPong             = 0x0003
	msgCloseShare       = 0x0302
	msgCloseFile        = 0x0313
	msgCloseDeniedShare = 0x0321
)

const (
	// messageHeaderSize covers the fragment ID, the receiver, the sender and the kind.
	messageHeaderSize = 8 + 24 + 24 + 4
	// maxPID is the kernel's PID_MAX_LIMIT. Higher numbers collide with no socket of Samba.
	maxPID = 1 << 22
)

// encode returns the message's datagram (message_hdr_put in Samba).
func (m message) encode(from, to int) []byte {
	data := make([]byte, 8) // not a fragment
	for _, pid := range []int{to, from} {
		data = binary.LittleEndian.AppendUint64(data, uint64(pid))
		data = binary.LittleEndian.AppendUint32(data, 0)              // task
		data = binary.LittleEndian.AppendUint32(data, math.MaxUint32) // not in a cluster
		data = binary.LittleEndian.AppendUint64(data, math.MaxUint64) // any process with this PID
	}
	return append(binary.LittleEndian.AppendUint32(data, m.kind), m.body...)
}

// sendMessages returns nil once the process has handled the messages. They have no replies, but smbd
// handles them in order, so a ping follows them.
func (s *server) sendMessages(ctx context.Context, pid int, messages ...message) error {
	// Debian's Samba has its sockets in the lock directory.
	dir := filepath.Join(s.dir, "lock", "msg.sock")
	if _, err := os.Stat(dir); errors.Is(err, fs.ErrNotExist) {
		dir = filepath.Join(s.dir, "private", "msg.sock")
	}
	socket := func(pid int) *net.UnixAddr {
		return &net.UnixAddr{Net: "unixgram", Name: filepath.Join(dir, strconv.Itoa(pid))}
	}
	sender := maxPID + int(s.lastSender.Add(1))
	in, err := net.ListenUnixgram("unixgram", socket(sender))
	if err != nil {
		return err
	}
	defer os.Remove(socket(sender).Name)
	defer in.Close()
	out, err := net.DialUnix("unixgram", nil, socket(pid))
	if err != nil {
		return err
	}
	defer out.Close()
	defer context.AfterFunc(ctx, func() { in.Close(); out.Close() })()
	for _, m := range append(messages, message{kind: msgPing}) {
		if _, err := out.Write(m.encode(sender, pid)); err != nil {
			return cmp.Or(ctx.Err(), err)
		}
	}
	for reply := make([]byte, messageHeaderSize); binary.LittleEndian.Uint32(reply[messageHeaderSize-4:]) != msgPong; {
		if _, err := in.Read(reply); err != nil {
			return cmp.Or(ctx.Err(), err)
		}
	}
	return nil
}

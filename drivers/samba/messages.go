package samba

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math"
	"net"
	"os"
	"path/filepath"
	"strconv"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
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
	msgReportMemory     = 0x0009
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
	return s.sendWithRights(ctx, pid, nil, messages...)
}

// sendWithRights is sendMessages with file descriptors for the first message.
func (s *server) sendWithRights(ctx context.Context, pid int, rights []byte, messages ...message) error {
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
		if err := sendDatagram(out, m.encode(sender, pid), rights); err != nil {
			return cmp.Or(ctx.Err(), err)
		}
		rights = nil
	}
	for reply := make([]byte, messageHeaderSize); binary.LittleEndian.Uint32(reply[messageHeaderSize-4:]) != msgPong; {
		if _, err := in.Read(reply); err != nil {
			return cmp.Or(ctx.Err(), err)
		}
	}
	return nil
}

// sendDatagram replaces WriteMsgUnix, which rejects a connected datagram socket.
func sendDatagram(conn *net.UnixConn, data, rights []byte) error {
	raw, err := conn.SyscallConn()
	if err != nil {
		return err
	}
	var sendErr error
	err = raw.Write(func(fd uintptr) bool {
		sendErr = unix.Sendmsg(int(fd), data, rights, nil, 0)
		return !errors.Is(sendErr, unix.EAGAIN)
	})
	return cmp.Or(err, sendErr)
}

// isClosingShare reports whether a process still waits for the reads and writes of a connection that
// it was told to close. Only the list of its allocations shows that (smbcontrol pool-usage).
func (s *server) isClosingShare(ctx context.Context, pid int) (bool, error) {
	// The list may contain secrets, so it stays in memory.
	fd, err := unix.MemfdCreate("smbd-memory", unix.MFD_CLOEXEC)
	if err != nil {
		return false, fmt.Errorf("memory report: %w", err)
	}
	file := os.NewFile(uintptr(fd), "memory report")
	defer file.Close()
	if err := s.sendWithRights(ctx, pid, unix.UnixRights(fd), message{kind: msgReportMemory}); err != nil {
		return false, err
	}
	report, err := io.ReadAll(io.NewSectionReader(file, 0, math.MaxInt64))
	if err != nil {
		return false, err
	}
	if !bytes.Contains(report, []byte("struct smbd_server_connection")) {
		return false, fmt.Errorf("memory report: unknown format: %w", cairn.ErrNotSupported)
	}
	return bytes.Contains(report, []byte("struct conn_force_tdis_state")), nil
}

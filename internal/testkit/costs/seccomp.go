package costs

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"unsafe"

	"golang.org/x/sys/unix"
)

// notification and response are seccomp_notif and seccomp_notif_resp of seccomp_unotify(2).
type notification struct {
	id        uint64
	thread, _ uint32
	call, _   uint32
	_         uint64
	args      [6]uint64
}

type response struct {
	id       uint64
	_        int64
	_, flags uint32
}

// newFilter omits read and write, which serve sockets and small records, and would triple the time.
func newFilter() *unix.SockFprog {
	calls := []uint32{
		unix.SYS_PREAD64, unix.SYS_PWRITE64, unix.SYS_COPY_FILE_RANGE,
		unix.SYS_FSYNC, unix.SYS_FDATASYNC, unix.SYS_SYNCFS, unix.SYS_EXECVE,
	}
	// Reported calls fail once the meter has exited. A device relay would then outlive its server,
	// which it watches with reads of one byte. So those pass unreported.
	const load, lengthOffset = unix.BPF_LD | unix.BPF_W | unix.BPF_ABS, 32
	program := []unix.SockFilter{
		{Code: load},
		{Code: unix.BPF_JMP | unix.BPF_JEQ, K: unix.SYS_PREAD64, Jf: 2},
		{Code: load, K: lengthOffset},
		{Code: unix.BPF_JMP | unix.BPF_JEQ, K: 1, Jt: uint8(len(calls) + 1)},
		{Code: load},
	}
	for i, call := range calls {
		program = append(program, unix.SockFilter{Code: unix.BPF_JMP | unix.BPF_JEQ, K: call, Jt: uint8(len(calls) - i)})
	}
	program = append(program,
		unix.SockFilter{Code: unix.BPF_RET, K: unix.SECCOMP_RET_ALLOW},
		unix.SockFilter{Code: unix.BPF_RET, K: unix.SECCOMP_RET_USER_NOTIF})
	return &unix.SockFprog{Len: uint16(len(program)), Filter: &program[0]}
}

// Exec replaces this process with a command. The Meter at the socket counts the work of that command
// and its descendants. Exec needs root and Linux 5.19, and returns only if it fails.
func Exec(socket string, command []string) error {
	runtime.LockOSThread() // A filter belongs to one thread.
	conn, err := unix.Socket(unix.AF_UNIX, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return fmt.Errorf("socket: %w", err)
	}
	// Without the second flag, a signal would restart a call that has been counted.
	const flags = unix.SECCOMP_FILTER_FLAG_NEW_LISTENER | unix.SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV
	listener, _, errno := unix.Syscall(unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER, flags, uintptr(unsafe.Pointer(newFilter())))
	if errno != 0 {
		return fmt.Errorf("seccomp: %w", errno)
	}
	if err := unix.Sendmsg(conn, []byte{0}, unix.UnixRights(int(listener)), &unix.SockaddrUnix{Name: socket}, 0); err != nil {
		return fmt.Errorf("meter %s: %w", socket, err)
	}
	return fmt.Errorf("%s: %w", command[0], unix.Exec(command[0], command, os.Environ()))
}

// accept returns the listener of the next call of Exec.
func (m *Meter) accept() (int, error) {
	control := make([]byte, unix.CmsgSpace(4))
	if _, _, _, _, err := m.socket.ReadMsgUnix(make([]byte, 1), control); err != nil {
		return 0, err
	}
	messages, err := unix.ParseSocketControlMessage(control)
	if err != nil {
		return 0, err
	}
	files, err := unix.ParseUnixRights(&messages[0])
	if err != nil {
		return 0, err
	}
	// This only makes calls faster, and needs Linux 6.6.
	_ = unix.IoctlSetInt(files[0], unix.SECCOMP_IOCTL_NOTIF_SET_FLAGS, unix.SECCOMP_USER_NOTIF_FD_SYNC_WAKE_UP)
	return files[0], nil
}

// receive returns the next call, or nil once all processes of the listener have exited.
func receive(listener int) (*notification, error) {
	for {
		var n notification
		events := []unix.PollFd{{Fd: int32(listener), Events: unix.POLLIN}}
		_, err := unix.Poll(events, -1)
		if events[0].Revents&unix.POLLHUP != 0 {
			return nil, nil
		}
		if err == nil {
			err = ioctl(listener, unix.SECCOMP_IOCTL_NOTIF_RECV, unsafe.Pointer(&n))
		}
		if !errors.Is(err, unix.EINTR) && !errors.Is(err, unix.ENOENT) { // A signal may withdraw a call.
			return &n, err
		}
	}
}

// programOf returns the base name of the program in a call of execve, or "." if its caller has exited.
func programOf(n *notification) string {
	text := make([]byte, 256)
	local := []unix.Iovec{{Base: &text[0]}}
	local[0].SetLen(len(text))
	_, _ = unix.ProcessVMReadv(int(n.thread), local, []unix.RemoteIovec{{Base: uintptr(n.args[0]), Len: len(text)}}, 0)
	return filepath.Base(unix.ByteSliceToString(text))
}

// resume lets the kernel execute a call. That fails only if its process has been killed.
func resume(listener int, n *notification) {
	r := response{id: n.id, flags: unix.SECCOMP_USER_NOTIF_FLAG_CONTINUE}
	for errors.Is(ioctl(listener, unix.SECCOMP_IOCTL_NOTIF_SEND, unsafe.Pointer(&r)), unix.EINTR) {
	}
}

func ioctl(file int, request uintptr, argument unsafe.Pointer) error {
	if _, _, errno := unix.Syscall(unix.SYS_IOCTL, uintptr(file), request, uintptr(argument)); errno != 0 {
		return errno
	}
	return nil
}

package localdisk

import (
	"errors"
	"fmt"
	"io"
	"log"
	"log/slog"
	"math"
	"net"
	"os"
	"runtime/debug"
	"strconv"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn/drivers/disk"
	"github.com/cairn-storage/cairn/drivers/tool"
)

// The relay is a child process that turns the FUSE requests of all loop devices into NBD requests.
// If this process served FUSE itself, kill -9 could never end it: a thread that waits for the
// mounted file system keeps /dev/fuse open, and so waits for its own process. The relay touches no
// file system, and ends with this process, which fails all requests.
//
// The last process to leave a mount namespace, as in a container, unmounts its file systems before
// it closes its files or has its children killed. So the relay has an empty namespace of its own,
// and watches for its parent to start exiting. It lingers then, because the kernel must first kill
// the file servers, which would pass the errors to their clients.

const (
	relayArg  = "--relay-devices"
	controlFD = 3
	parentFD  = 4 // the parent's /proc/self/statm
	fileName  = "volume"
	// relayTimeout is how long the relay may take to serve a new file before it counts as hung.
	relayTimeout = 30 * time.Second
	linger       = time.Second
	// maxMissedHeartbeats is the number of seconds after which a silent relay is killed.
	maxMissedHeartbeats = 12
)

// init runs the relay instead of the program, so that a program or test needs no hook of its own.
func init() {
	if len(os.Args) != 2 || os.Args[1] != relayArg {
		return
	}
	if err := runRelay(); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	os.Exit(0)
}

// Access is what the user of a Loop does with it.
type Access byte

// A device that is only read needs less memory, and fewer threads.
const (
	ReadWrite Access = iota
	ReadOnly
)

// runRelay serves one file for each message, which is an Access with a descriptor of /dev/fuse and a
// socket.
func runRelay() error {
	log.SetOutput(io.Discard) // go-fuse logs the normal end of a file system as an error.
	if err := unix.Prctl(unix.PR_SET_PDEATHSIG, 0, 0, 0, 0); err != nil {
		return fmt.Errorf("clear the parent's death signal: %w", err)
	}
	if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, ""); err != nil {
		return fmt.Errorf("private mounts: %w", err)
	}
	// The copies would keep the node's pools busy. Only an initramfs cannot be detached.
	if err := unix.Unmount("/", unix.MNT_DETACH); err != nil && !errors.Is(err, unix.EINVAL) {
		return fmt.Errorf("detach the node's mounts: %w", err)
	}
	debug.SetMaxThreads(math.MaxInt32) // Each device has some, and Go would crash at 10,000.
	go exitWithParent()
	go sendHeartbeats()
	access, rights := make([]byte, 1), make([]byte, unix.CmsgSpace(2*4))
	for {
		n, rightsLen, _, _, err := unix.Recvmsg(controlFD, access, rights, 0)
		if errors.Is(err, unix.EINTR) {
			continue
		} else if err != nil || n == 0 {
			time.Sleep(linger)
			return err
		}
		messages, err := unix.ParseSocketControlMessage(rights[:rightsLen])
		if err != nil || len(messages) != 1 {
			return errors.Join(io.ErrUnexpectedEOF, err)
		}
		fds, err := unix.ParseUnixRights(&messages[0])
		if err != nil || len(fds) != 2 {
			return errors.Join(io.ErrUnexpectedEOF, err)
		}
		socket := os.NewFile(uintptr(fds[1]), "socket")
		conn, err := net.FileConn(socket)
		if err = errors.Join(err, socket.Close()); err != nil {
			return err
		}
		serve := disk.ServeFile
		if Access(access[0]) == ReadOnly {
			serve = disk.ServeReadOnlyFile
		}
		if err := serve(fds[0], fileName, lingeringConn{conn}); err != nil {
			// The parent sees the failure when it opens the file.
			fmt.Fprintln(os.Stderr, errors.Join(err, conn.Close()))
		}
	}
}

// exitWithParent exits once the parent has released its memory, which precedes any unmount.
func exitWithParent() {
	for range time.Tick(time.Second) {
		pages := make([]byte, 1)
		if _, err := unix.Pread(parentFD, pages, 0); pages[0] == '0' || errors.Is(err, unix.ESRCH) {
			time.Sleep(linger)
			os.Exit(0)
		}
	}
}

func sendHeartbeats() {
	for range time.Tick(time.Second) {
		// This fails only if the parent is paused or gone.
		_ = unix.Sendto(controlFD, []byte{0}, unix.MSG_DONTWAIT|unix.MSG_NOSIGNAL, nil)
	}
}

// lingeringConn delays the end of a connection, and with it the failure of the requests.
type lingeringConn struct{ net.Conn }

func (c lingeringConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	if err != nil {
		time.Sleep(linger)
	}
	return n, err
}

// relay is the parent's handle of the child.
type relay struct {
	*tool.Process
	control *os.File
}

func startRelay(logger *slog.Logger) (*relay, error) {
	self, err := os.Open("/proc/self/statm")
	if err != nil {
		return nil, fmt.Errorf("device relay: %w", err)
	}
	defer self.Close()
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_SEQPACKET|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, fmt.Errorf("device relay: %w", err)
	}
	ours, theirs := os.NewFile(uintptr(pair[0]), "control"), os.NewFile(uintptr(pair[1]), "control")
	defer theirs.Close()
	output := &tool.Lines{Each: func(line string) { logger.Warn("device relay: " + line) }}
	// This path is the running binary, even after an upgrade has replaced its file.
	process, err := tool.Start(tool.Spec{
		Name: "/proc/self/exe", Args: []string{relayArg}, Stderr: output, OwnGroup: true, Files: []*os.File{theirs, self}, Namespaces: unix.CLONE_NEWNS,
	})
	if err != nil {
		return nil, errors.Join(fmt.Errorf("device relay: %w", err), ours.Close())
	}
	r := &relay{process, ours}
	go r.killIfSilent(logger)
	return r, nil
}

// killIfSilent ends a hung relay, whose devices would block forever. It counts ticks instead of
// time, because this process may have been paused together with the relay.
func (r *relay) killIfSilent(logger *slog.Logger) {
	tick := time.NewTicker(time.Second)
	defer tick.Stop()
	for missed := 0; missed < maxMissedHeartbeats; missed++ {
		select {
		case <-r.Done():
			return
		case <-tick.C:
		}
		for r.receiveHeartbeat() {
			missed = -1
		}
	}
	logger.Error("device relay hangs, and is killed", "error", r.Kill())
}

func (r *relay) receiveHeartbeat() bool {
	control, err := r.control.SyscallConn()
	if err != nil {
		return false
	}
	var n int
	// This fails only once the relay has been killed.
	_ = control.Control(func(fd uintptr) { n, _, _ = unix.Recvfrom(int(fd), make([]byte, 1), unix.MSG_DONTWAIT) })
	return n > 0
}

func (r *relay) hasExited() bool {
	select {
	case <-r.Done():
		return true
	default:
		return false
	}
}

// openFile returns the descriptor of a file whose requests the relay sends to the socket. Its file
// system is in no mount namespace, and lives for as long as the file is open.
func (r *relay) openFile(socket *os.File, access Access) (int, error) {
	hung := time.AfterFunc(relayTimeout, func() { _ = r.Kill() }) // The open then fails.
	defer hung.Stop()
	device, err := unix.Open("/dev/fuse", unix.O_RDWR|unix.O_CLOEXEC, 0)
	if err != nil {
		return -1, fmt.Errorf("/dev/fuse: %w", err)
	}
	mount, err := mountFUSE(device)
	if err == nil {
		defer unix.Close(mount)
		err = unix.Sendmsg(int(r.control.Fd()), []byte{byte(access)}, unix.UnixRights(device, int(socket.Fd())), nil, unix.MSG_NOSIGNAL)
	}
	// Only the relay may keep the descriptor, whose last close fails the requests.
	if err = errors.Join(err, unix.Close(device)); err != nil {
		return -1, fmt.Errorf("mount FUSE: %w", err)
	}
	for {
		// os.Open would add the file to this process's poller.
		fd, err := unix.Openat(mount, fileName, unix.O_RDWR|unix.O_DIRECT|unix.O_CLOEXEC, 0)
		if !errors.Is(err, unix.EINTR) {
			return fd, os.NewSyscallError("open FUSE file", err)
		}
	}
}

func mountFUSE(device int) (int, error) {
	config, err := unix.Fsopen("fuse", unix.FSOPEN_CLOEXEC)
	if err != nil {
		return -1, err
	}
	defer unix.Close(config)
	for key, value := range map[string]string{"fd": strconv.Itoa(device), "rootmode": "40000", "user_id": "0", "group_id": "0"} {
		if err := unix.FsconfigSetString(config, key, value); err != nil {
			return -1, err
		}
	}
	if err := unix.FsconfigCreate(config); err != nil {
		return -1, err
	}
	return unix.Fsmount(config, unix.FSMOUNT_CLOEXEC, 0)
}

package localdisk

import (
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net"
	"os"
	"strconv"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn/drivers/disk"
	"github.com/cairn-storage/cairn/internal/block"
	"github.com/cairn-storage/cairn/internal/block/blockfile"
	"github.com/cairn-storage/cairn/internal/block/ratelimit"
)

// LoopBlockSize is the sector size of a Loop. All of its requests are aligned to it.
const LoopBlockSize = 4096

const drainTimeout = 3 * time.Second

// Loops creates the loop devices of one node. It is safe for concurrent use.
type Loops struct {
	Logger *slog.Logger

	// mu also keeps concurrent calls from competing for the same free device.
	mu    sync.Mutex
	relay *relay // nil until the first device
}

// Loop is a loop device. It is bound to one block.Device, and never reconnects. The kernel removes
// it when it is closed and no longer mounted.
type Loop struct {
	server       *server
	relay        net.Conn
	file         *os.File
	index        int // as requested
	disconnected chan struct{}
}

// Connect creates a loop device. Its requests wait while mayServe returns false. The device gets
// the given number, unless that is 0 or unavailable.
func (l *Loops) Connect(device block.Device, access Access, index int, mayServe func() bool, logger *slog.Logger) (*Loop, error) {
	ours, theirs, err := disk.SocketPair()
	if err != nil {
		return nil, err
	}
	loop := &Loop{server: newServer(device, mayServe, logger), relay: ours, index: index, disconnected: make(chan struct{})}
	loop.server.hasFreeTrims = true
	loop.server.isLive.Store(true)
	go func() {
		defer close(loop.disconnected)
		loop.server.serve(ours)
	}()
	if loop.file, err = l.createDevice(theirs, access, index, device.Size()); err != nil {
		return nil, errors.Join(fmt.Errorf("loop device: %w", err), ours.Close())
	}
	return loop, nil
}

// createDevice closes the socket.
func (l *Loops) createDevice(socket *os.File, access Access, index int, size int64) (_ *os.File, err error) {
	defer socket.Close()
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.relay != nil && l.relay.hasExited() {
		l.Logger.Error("device relay has exited; its file systems are mounted again", "error", errors.Join(l.relay.Wait(), l.relay.control.Close()))
		l.relay = nil
	}
	if l.relay == nil {
		if l.relay, err = startRelay(l.Logger); err != nil {
			return nil, err
		}
	}
	backing, err := l.relay.openFile(socket, access)
	if err != nil {
		return nil, err
	}
	defer unix.Close(backing)
	config := &unix.LoopConfig{Fd: uint32(backing), Size: LoopBlockSize, Info: loopInfo(size)}
	if index != 0 {
		device, err := disk.AddLoop(index, config)
		if err == nil {
			return device, nil
		}
		l.Logger.Info("preferred loop device is unavailable; using another", "error", err)
	}
	return disk.ConfigureLoop(config)
}

func loopInfo(size int64) unix.LoopInfo64 {
	return unix.LoopInfo64{Sizelimit: uint64(size - size%LoopBlockSize), Flags: unix.LO_FLAGS_DIRECT_IO | unix.LO_FLAGS_AUTOCLEAR}
}

// Close fails the requests of all devices.
func (l *Loops) Close() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	relay := l.relay
	if l.relay = nil; relay == nil {
		return nil
	}
	return errors.Join(relay.Kill(), relay.control.Close())
}

// Path returns the device's path.
func (l *Loop) Path() string { return l.file.Name() }

// Limiter returns the limiter of the device's reads and writes. It starts without a limit.
func (l *Loop) Limiter() *ratelimit.Limiter { return l.server.executor.Limiter }

// Lock keeps udev from reading the device until it is closed. It waits for a read in progress.
func (l *Loop) Lock() error {
	if err := blockfile.IgnoringEINTR(func() error { return unix.Flock(int(l.file.Fd()), unix.LOCK_EX) }); err != nil {
		return fmt.Errorf("%s: lock: %w", l.Path(), err)
	}
	return nil
}

// DropCache discards what programs have read from the device itself.
func (l *Loop) DropCache() error {
	if err := unix.IoctlSetInt(int(l.file.Fd()), unix.BLKFLSBUF, 0); err != nil {
		return fmt.Errorf("%s: drop the cache: %w", l.Path(), err)
	}
	return nil
}

// Grow makes the device as large as its block.Device is now.
func (l *Loop) Grow() error {
	info := loopInfo(l.server.executor.Device.Size())
	if err := unix.IoctlLoopSetStatus64(int(l.file.Fd()), &info); err != nil {
		return fmt.Errorf("%s: resize: %w", l.Path(), err)
	}
	return nil
}

// LimitDirtyPages limits the device to a percentage of the machine's dirty pages, and since Linux
// 6.2 also to maxBytes. The kernel starts to write them at half of that. The limit outlives the
// device, until ResetDirtyLimit is called.
func (l *Loop) LimitDirtyPages(percent int, maxBytes int64) error {
	dir, err := l.writebackDir()
	if err != nil {
		return err
	}
	if err := os.WriteFile(dir+"max_ratio", fmt.Append(nil, percent), 0); err != nil {
		return err
	}
	text, err := os.ReadFile(dir + "max_bytes")
	if errors.Is(err, fs.ErrNotExist) {
		return nil // The limit then applies only once the machine has half of its dirty pages.
	} else if err != nil {
		return err
	}
	if limit, err := strconv.ParseInt(strings.TrimSpace(string(text)), 10, 64); err != nil {
		return fmt.Errorf("%smax_bytes: %w", dir, err)
	} else if limit > maxBytes {
		if err := os.WriteFile(dir+"max_bytes", fmt.Append(nil, maxBytes), 0); err != nil {
			return err
		}
	}
	return os.WriteFile(dir+"strict_limit", []byte("1"), 0)
}

// ResetDirtyLimit undoes LimitDirtyPages.
func (l *Loop) ResetDirtyLimit() error {
	dir, err := l.writebackDir()
	if err != nil {
		return err
	}
	return errors.Join(os.WriteFile(dir+"max_ratio", []byte("100"), 0), os.WriteFile(dir+"strict_limit", []byte("0"), 0))
}

func (l *Loop) writebackDir() (string, error) {
	var stat unix.Stat_t
	if err := unix.Fstat(int(l.file.Fd()), &stat); err != nil {
		return "", fmt.Errorf("%s: %w", l.Path(), err)
	}
	return fmt.Sprintf("/sys/class/bdi/%d:%d/", unix.Major(stat.Rdev), unix.Minor(stat.Rdev)), nil
}

// Drain makes the requests fail that would wait for a lease or another primary.
func (l *Loop) Drain() { l.server.isDraining.Store(true) }

// Fail makes all current and future requests fail. It does not block.
func (l *Loop) Fail() { l.server.Interrupt() }

// Disconnected returns a channel that is closed once the relay has exited, or the device is closed.
func (l *Loop) Disconnected() <-chan struct{} { return l.disconnected }

// Close fails the device's requests, and releases it. It waits for the requests that have started,
// which could otherwise overwrite the changes of the next mount. One that takes longer than
// drainTimeout waits for a disk, and the primary has ordered it already.
func (l *Loop) Close() error {
	l.Fail()
	for deadline := time.Now().Add(drainTimeout); l.server.IsBusy() && time.Now().Before(deadline); {
		time.Sleep(time.Millisecond)
	}
	err := errors.Join(l.file.Close(), l.relay.Close())
	if l.index != 0 {
		_ = disk.RemoveLoop(l.index) // A device that remains is an ordinary free one.
	}
	return err
}

package sandbox

import (
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"runtime"
	"sync"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"
)

// namespace is a network namespace that this process keeps alive by a descriptor.
type namespace struct {
	handle netns.NsHandle
	routes *netlink.Handle

	// mu keeps calls that can overlap with close from using a descriptor that was reused.
	mu     sync.RWMutex
	closed bool
}

// openNamespace takes ownership of the handle.
func openNamespace(handle netns.NsHandle) (*namespace, error) {
	n := &namespace{handle: handle}
	err := n.run(func() (err error) {
		n.routes, err = netlink.NewHandle(unix.NETLINK_ROUTE)
		return err
	})
	if err != nil {
		return nil, errors.Join(fmt.Errorf("network namespace: %w", err), handle.Close())
	}
	return n, nil
}

// createNamespace returns a new namespace whose devices get no addresses.
func createNamespace() (*namespace, error) {
	handle := netns.None()
	err := onOwnThread(func() (err error) {
		if handle, err = netns.New(); err != nil {
			return err
		}
		return disableIPv6()
	})
	if err != nil {
		_ = handle.Close()
		return nil, fmt.Errorf("create network namespace: %w", err)
	}
	return openNamespace(handle)
}

// run calls do on a thread that is in the namespace. Sockets that it opens stay there.
func (n *namespace) run(do func() error) error {
	return n.use(func() error {
		return onOwnThread(func() error {
			if err := netns.Set(n.handle); err != nil {
				return err
			}
			return do()
		})
	})
}

// use calls do unless the namespace is closed.
func (n *namespace) use(do func() error) error {
	n.mu.RLock()
	defer n.mu.RUnlock()
	if n.closed {
		return net.ErrClosed
	}
	return do()
}

func (n *namespace) close() error {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.closed = true
	n.routes.Close()
	return n.handle.Close()
}

// onOwnThread calls do on a thread that runs nothing else until it is back in its network
// namespace. The thread is never the first one, whose namespace /proc/self/net shows to everybody.
func onOwnThread(do func() error) error {
	result := make(chan error)
	go func() {
		runtime.LockOSThread()
		if unix.Gettid() == unix.Getpid() {
			defer runtime.UnlockOSThread()
			result <- onOwnThread(do)
			return
		}
		home, err := netns.Get()
		if err == nil {
			err = do()
			// If the thread cannot return, it stays locked and exits with this goroutine.
			if netns.Set(home) == nil {
				runtime.UnlockOSThread()
			}
			_ = home.Close()
		}
		result <- err
	}()
	return <-result
}

// setSysctl changes a network setting of the calling thread's namespace.
func setSysctl(name, value string) error {
	return os.WriteFile("/proc/sys/net/"+name, []byte(value), 0)
}

// disableIPv6 disables IPv6 on future devices of the calling thread's namespace.
func disableIPv6() error {
	if err := setSysctl("ipv6/conf/default/disable_ipv6", "1"); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil // The kernel has no IPv6.
}

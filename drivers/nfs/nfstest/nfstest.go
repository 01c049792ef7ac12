//go:build lab

// Package nfstest drives the kernel's NFS client in lab tests. It mounts exports on a netlab node
// and accesses them through the file system that all nodes share.
package nfstest

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/deploy/lab/netlab"
	"github.com/cairn-storage/cairn/drivers/tool"
)

// Client is one machine that mounts exports. Mounts persist until the test ends, so later calls
// show what an already mounted client sees. It implements drivertest.Client.
type Client struct {
	t       *testing.T
	node    *netlab.Node
	options string

	mu     sync.Mutex
	mounts map[string]string // mount points by export location
}

// New returns a client on the node. version is 3, 4.0, 4.1 or 4.2; more options of nfs(5) may
// follow.
func New(t *testing.T, node *netlab.Node, version string, options ...string) *Client {
	list := append([]string{"vers=" + version, "soft", "timeo=100", "retrans=2", "nosharecache", "noac", "lookupcache=none"}, options...)
	return &Client{t: t, node: node, options: strings.Join(list, ","), mounts: make(map[string]string)}
}

// Mount mounts the location if it is not mounted yet, and returns the mount point. Rejections by
// the server wrap the sentinel errors of package cairn.
func (c *Client) Mount(ctx context.Context, at cairn.ExportLocation) (string, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if dir, ok := c.mounts[at.URL]; ok {
		return dir, nil
	}
	dir, err := os.MkdirTemp("/srv", "client")
	if err != nil {
		return "", err
	}
	source, port := mountSource(at.URL)
	_, err = c.node.Run(ctx, tool.Cmd{Name: "mount", Args: []string{"-t", "nfs", "-o", c.options + port, source, dir}})
	if err != nil {
		return "", errors.Join(classifyMountError(err), os.Remove(dir))
	}
	c.mounts[at.URL] = dir
	c.t.Cleanup(func() { c.unmount(dir) })
	return dir, nil
}

// mountSource converts a location to the source and port option for mount.nfs, which does not
// accept URLs.
func mountSource(location string) (source, port string) {
	u, err := url.Parse(location)
	if err != nil || u.Scheme != "nfs" {
		return location, ""
	}
	return u.Hostname() + ":" + u.Path, ",port=" + u.Port()
}

func (c *Client) unmount(dir string) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	if _, err := c.node.Run(ctx, tool.Cmd{Name: "umount", Args: []string{"-f", "-l", dir}}); err != nil {
		c.t.Errorf("client: %v", err)
		return
	}
	if err := os.Remove(dir); err != nil {
		c.t.Errorf("client: %v", err)
	}
}

// classifyMountError wraps a mount.nfs error in the sentinel error that matches its message.
func classifyMountError(err error) error {
	var exit *tool.ExitError
	if !errors.As(err, &exit) {
		return err
	}
	for text, sentinel := range map[string]error{
		"access denied by server": cairn.ErrDenied, "Permission denied": cairn.ErrDenied, "Operation not permitted": cairn.ErrDenied,
		"No such file or directory": cairn.ErrNotFound, "Stale file handle": cairn.ErrStale,
	} {
		if strings.Contains(string(exit.Stderr), text) {
			return fmt.Errorf("%w: %w", sentinel, err)
		}
	}
	return err
}

// classifyErrno wraps a file system error in the sentinel error that the conformance suite expects.
func classifyErrno(err error) error {
	for errno, sentinel := range map[syscall.Errno]error{
		syscall.EACCES: cairn.ErrDenied, syscall.EPERM: cairn.ErrDenied, syscall.EROFS: cairn.ErrDenied,
		syscall.ENOENT: cairn.ErrNotFound, syscall.ESTALE: cairn.ErrStale, syscall.ENOSPC: cairn.ErrNoSpace, syscall.EDQUOT: cairn.ErrNoSpace,
	} {
		if errors.Is(err, errno) {
			return fmt.Errorf("%w: %w", sentinel, err)
		}
	}
	return err
}

// Read implements drivertest.Client. NFS leaves symbolic links to the client, and Read does not
// follow them.
func (c *Client) Read(ctx context.Context, at cairn.ExportLocation, name string) ([]byte, error) {
	dir, err := c.Mount(ctx, at)
	if err != nil {
		return nil, err
	}
	file, err := os.OpenFile(filepath.Join(dir, name), os.O_RDONLY|syscall.O_NOFOLLOW, 0)
	if err != nil {
		return nil, classifyErrno(err)
	}
	data, err := io.ReadAll(file)
	return data, classifyErrno(errors.Join(err, file.Close()))
}

// Write implements drivertest.Client.
func (c *Client) Write(ctx context.Context, at cairn.ExportLocation, name string, data []byte) error {
	dir, err := c.Mount(ctx, at)
	if err != nil {
		return err
	}
	file, err := os.OpenFile(filepath.Join(dir, name), os.O_WRONLY|os.O_CREATE|os.O_TRUNC|syscall.O_NOFOLLOW, 0o644)
	if err != nil {
		return classifyErrno(err)
	}
	_, err = file.Write(data)
	return classifyErrno(errors.Join(err, file.Sync(), file.Close()))
}

// Begin implements drivertest.Client. It writes to a temporary file next to name, which Close
// renames.
func (c *Client) Begin(ctx context.Context, at cairn.ExportLocation, name string, first []byte) (io.WriteCloser, error) {
	dir, err := c.Mount(ctx, at)
	if err != nil {
		return nil, err
	}
	path := filepath.Join(dir, name)
	file, err := os.OpenFile(path+".part", os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o644)
	if err != nil {
		return nil, classifyErrno(err)
	}
	if _, err := file.Write(first); err != nil {
		return nil, classifyErrno(errors.Join(err, file.Close()))
	}
	return &upload{file, path}, classifyErrno(file.Sync())
}

type upload struct {
	*os.File
	path string
}

// Close completes the write and returns the server's error, if any.
func (u *upload) Close() error {
	if err := errors.Join(u.Sync(), u.File.Close()); err != nil {
		return classifyErrno(err)
	}
	return classifyErrno(os.Rename(u.Name(), u.path))
}

// Eventually polls until condition is true. Its timeout of two minutes allows for an emulated
// processor.
func Eventually(t *testing.T, what string, condition func() bool) {
	t.Helper()
	tick := time.NewTicker(20 * time.Millisecond)
	defer tick.Stop()
	timeout := time.After(2 * time.Minute)
	for !condition() {
		select {
		case <-tick.C:
		case <-timeout:
			t.Fatalf("timed out waiting for: %s", what)
		}
	}
}

// Absent reports whether a path certainly does not exist.
func Absent(path string) bool {
	_, err := os.Lstat(path)
	return errors.Is(err, fs.ErrNotExist)
}

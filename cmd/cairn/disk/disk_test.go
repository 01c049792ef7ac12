package disk_test

import (
	"context"
	"net"
	"os"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cmd/cairn/disk"
	"github.com/cairn-storage/cairn/drivers/nbd/client"
)

// These declarations use the API as released in 0.2.0. apidiff cannot follow the aliases,
// so the compiler checks compatibility.
var (
	open func(context.Context) (*client.Client, error)

	_ = disk.Config{Kernel: net.Conn(nil), Server: (*client.Client)(nil), Open: open, Grown: (func(int64) error)(nil), Keep: int64(0)}
	_ = disk.Host{Volume: "", Open: open, Ready: (func(string) error)(nil), Attached: (func(*disk.Relay))(nil)}
	_ = disk.Login{Portal: "", Target: "", LUN: int(0), CHAP: cairn.CHAP{}}

	_ func(disk.Config) *disk.Relay                     = disk.NewRelay
	_ func(context.Context) (*disk.Driver, error)       = disk.OpenDriver
	_ func(context.Context, disk.Host) error            = disk.Serve
	_ func(disk.Login, context.Context) (string, error) = disk.Login.Connect

	_ interface {
		Run(context.Context) error
		Reconnect()
	} = (*disk.Relay)(nil)
	_ interface {
		Close() error
		Connect(volume string, size int64, flags uint16, socket *os.File) (string, error)
		Resume(device, volume string, size int64, socket *os.File) error
		Resize(device, volume string, size int64) error
		Disconnect(device string) error
	} = (*disk.Driver)(nil)
)

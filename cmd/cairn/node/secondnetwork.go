package node

import (
	"context"
	"errors"
	"net"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn/cluster"
)

// An interface without a link often has no address, for example while the switch is off. A node with
// a second network starts nevertheless, and serves on the first one when its address appears.

// listen binds an address of the configuration. key names it in errors.
func (c *Config) listen(key, address string) (net.Listener, error) {
	listener, err := listen(key, address)
	if !errors.Is(err, syscall.EADDRNOTAVAIL) || !cluster.HasSecondNetwork(c.DataDir) {
		return listener, err
	}
	free := net.ListenConfig{Control: func(_, _ string, raw syscall.RawConn) (failed error) {
		err := raw.Control(func(fd uintptr) { failed = unix.SetsockoptInt(int(fd), unix.SOL_IP, unix.IP_FREEBIND, 1) })
		return errors.Join(err, failed)
	}}
	listener, freeErr := free.Listen(context.Background(), "tcp", address)
	if freeErr != nil {
		return nil, errors.Join(err, freeErr)
	}
	return listener, nil
}

// gossipBindAddress returns the wildcard for such an address, because memberlist sets no socket options.
func (c *Config) gossipBindAddress() string {
	host, port, _ := net.SplitHostPort(c.Gossip) // Validated when the configuration was read.
	trial, err := net.ListenPacket("udp", net.JoinHostPort(host, "0"))
	if err == nil {
		_ = trial.Close() // The socket was never used.
	} else if errors.Is(err, syscall.EADDRNOTAVAIL) && cluster.HasSecondNetwork(c.DataDir) {
		return net.JoinHostPort("0.0.0.0", port)
	}
	return c.Gossip
}

package portcheck

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strconv"
	"sync"
	"syscall"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// attempts is the number of handshakes that a probe may start, so that it survives packet loss.
const attempts = 5

// Sockets is the Network of this machine.
type Sockets struct{}

// Probe implements Network. A refused connection counts as a response, because the server of a
// standby may not run yet.
func (Sockets) Probe(ctx context.Context, address string, timeout time.Duration) (bool, error) {
	var running sync.WaitGroup
	defer running.Wait()
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	results := make(chan error, attempts)
	for i := range time.Duration(attempts) {
		running.Go(func() {
			select {
			case <-time.After(i * timeout / attempts):
			case <-ctx.Done():
			}
			results <- startHandshake(ctx, address)
		})
	}
	err := <-results
	failure, isNetError := errors.AsType[net.Error](err)
	switch {
	case err == nil || errors.Is(err, unix.ECONNREFUSED):
		return true, nil
	case errors.As(err, new(*net.DNSError)):
	// A firewall's "administratively prohibited" is EHOSTUNREACH over IPv4, and EACCES over IPv6.
	case isNetError && failure.Timeout(), errors.Is(err, unix.EHOSTUNREACH), errors.Is(err, unix.EACCES):
		return false, nil
	}
	return false, err
}

// startHandshake resets a connection before the kernel sends its delayed last acknowledgement. The
// server thus accepts nothing, and neither logs nor forks.
func startHandshake(ctx context.Context, address string) error {
	dialer := net.Dialer{Control: func(_, _ string, raw syscall.RawConn) (err error) {
		controlErr := raw.Control(func(fd uintptr) {
			err = errors.Join(unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_DEFER_ACCEPT, 1),
				unix.SetsockoptLinger(int(fd), unix.SOL_SOCKET, unix.SO_LINGER, &unix.Linger{Onoff: 1}))
		})
		return errors.Join(controlErr, err)
	}}
	conn, err := dialer.DialContext(ctx, "tcp", address)
	if err != nil {
		return err
	}
	return conn.Close()
}

// HasClientSince implements Network.
func (Sockets) HasClientSince(address string, since time.Time) (bool, error) {
	_, port, _ := net.SplitHostPort(address) // A peer has probed the address, so it is valid.
	age := time.Since(since)
	isClient := func(s *netlink.InetDiagTCPInfoResp) bool {
		id := s.InetDiagMsg.ID
		return s.InetDiagMsg.State == netlink.TCP_ESTABLISHED && strconv.Itoa(int(id.SourcePort)) == port &&
			!id.Destination.IsLoopback() && !id.Destination.Equal(id.Source) &&
			s.TCPInfo != nil && time.Duration(s.TCPInfo.Last_data_recv)*time.Millisecond < age
	}
	var failure error
	for _, family := range []uint8{unix.AF_INET, unix.AF_INET6} {
		sockets, err := netlink.SocketDiagTCPInfo(family)
		if slices.ContainsFunc(sockets, isClient) { // An incomplete listing proves that too.
			return true, nil
		} else if err != nil {
			failure = fmt.Errorf("list TCP sockets: %w", err)
		}
	}
	return false, failure
}

package doctor

import (
	"bufio"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"net/http"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// Node describes another cluster member.
type Node struct {
	Name    string
	Address string        // address for gRPC, Raft and replication
	HTTP    string        // address for WebDAV; empty for a witness
	Ahead   time.Duration // how far the node's clock is ahead of the leader's
}

// Network returns checks of the network path from this machine to other nodes. roots holds the
// cluster's CA certificates.
func Network(nodes []Node, roots *x509.CertPool) (checks []Check) {
	for _, one := range nodes {
		checks = append(checks, Check{"port of " + one.Name, func(ctx context.Context) Finding { return checkReachable(ctx, one) }})
		if one.HTTP != "" {
			checks = append(checks, Check{"MTU to " + one.Name, func(ctx context.Context) Finding { return checkLargePackets(ctx, one, roots) }})
		}
		checks = append(checks, Check{"clock of " + one.Name, func(context.Context) Finding { return checkClockSkew(one) }})
	}
	return checks
}

// probeTimeout limits one network probe of a node.
const probeTimeout = 3 * time.Second

func checkReachable(ctx context.Context, one Node) Finding {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	conn, err := new(net.Dialer).DialContext(ctx, "tcp", one.Address)
	if err != nil {
		return problemFinding("%s at %s cannot be reached (%v); start its server, or allow TCP through the firewalls in between", one.Name, one.Address, err)
	}
	if err := conn.Close(); err != nil {
		return problemFinding("%s at %s: %v", one.Name, one.Address, err)
	}
	return okFinding("%s", one.Address)
}

// checkLargePackets sends a health request that fills several packets. If the path has a smaller
// MTU than its endpoints, connections open normally and then hang on the first large packet.
func checkLargePackets(ctx context.Context, one Node, roots *x509.CertPool) Finding {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	host, _, _ := net.SplitHostPort(one.HTTP)
	conn, err := (&tls.Dialer{Config: &tls.Config{RootCAs: roots, ServerName: host, MinVersion: tls.VersionTLS13}}).DialContext(ctx, "tcp", one.HTTP)
	if err != nil {
		return problemFinding("%s at %s cannot be reached (%v)", one.Name, one.HTTP, err)
	}
	defer conn.Close()
	if deadline, ok := ctx.Deadline(); ok {
		err = conn.SetDeadline(deadline)
	}
	if err == nil {
		_, err = fmt.Fprintf(conn, "GET /healthz HTTP/1.1\r\nHost: %s\r\nConnection: close\r\nX-Fill: %s\r\n\r\n", one.HTTP, strings.Repeat("x", 32<<10))
	}
	if err == nil {
		var answer *http.Response
		if answer, err = http.ReadResponse(bufio.NewReader(conn), nil); err == nil {
			err = answer.Body.Close()
		}
	}
	var slow net.Error
	if errors.As(err, &slow) && slow.Timeout() {
		return problemFinding("%s at %s: small packets arrive, but large ones do not; set the MTU of both interfaces to what the network supports, and test it with: ping -M do -s 1472 %s", one.Name, one.HTTP, host)
	} else if err != nil {
		return problemFinding("%s at %s: %v", one.Name, one.HTTP, err)
	}
	return compareLocalAndPeerMTU(one, conn.(*tls.Conn).NetConn().(*net.TCPConn))
}

// compareLocalAndPeerMTU compares the packet size that the peer accepts with the MTU of the local
// interface.
func compareLocalAndPeerMTU(one Node, conn *net.TCPConn) Finding {
	raw, err := conn.SyscallConn()
	if err != nil {
		return problemFinding("%s: %v", one.Name, err)
	}
	var info *unix.TCPInfo
	failed := raw.Control(func(fd uintptr) { info, err = unix.GetsockoptTCPInfo(int(fd), unix.IPPROTO_TCP, unix.TCP_INFO) })
	if err := errors.Join(failed, err); err != nil {
		return problemFinding("%s: %v", one.Name, err)
	}
	local := conn.LocalAddr().(*net.TCPAddr)
	headers := 40 + 12 // IPv4 and TCP headers, plus the TCP timestamp option
	if local.IP.To4() == nil {
		headers += 20
	}
	localMTU, peerMTU := interfaceMTU(local.IP), int(info.Snd_mss)+headers
	// Skip the loopback interface, whose MTU exceeds the maximum size of an IP packet.
	if localMTU > peerMTU+8 && localMTU < 65536 {
		return adviceFinding("%s accepts packets of %d bytes, but this machine has an MTU of %d; set the same MTU on both", one.Name, peerMTU, localMTU)
	}
	return okFinding("%d bytes", localMTU)
}

// interfaceMTU returns the MTU of the interface with the given address, or 0 if there is none.
func interfaceMTU(ip net.IP) int {
	interfaces, err := net.Interfaces()
	if err != nil {
		return 0
	}
	for _, one := range interfaces {
		addresses, err := one.Addrs()
		if err == nil && slices.ContainsFunc(addresses, func(a net.Addr) bool {
			network, ok := a.(*net.IPNet)
			return ok && network.IP.Equal(ip)
		}) {
			return one.MTU
		}
	}
	return 0
}

// maxSkew is the largest tolerated clock offset between nodes. Synchronized clocks differ by less.
const maxSkew = time.Second

func checkClockSkew(one Node) Finding {
	if one.Ahead.Abs() > maxSkew {
		return problemFinding("the clock of %s differs from the leader's by %+.1f s; install chrony there, or check it with: chronyc tracking", one.Name, one.Ahead.Seconds())
	}
	return okFinding("%+d ms", one.Ahead.Milliseconds())
}

package nfs

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"time"

	"github.com/cairn-storage/cairn"
)

// triggerMountdQuery sends the server a request that forces it to query rpc.mountd about the
// client, and returns after any reply. No access rule is needed for that. If the server is not
// running, it serves no clients and triggerMountdQuery does nothing.
//
// The server may listen on only some addresses, so each local one is tried.
func (k kernel) triggerMountdQuery(ctx context.Context, addresses []netip.Addr) error {
	if err := k.checkRunning(ctx); errors.Is(err, cairn.ErrUnavailable) {
		return nil
	} else if err != nil {
		return err
	}
	candidates := append([]netip.Addr{netip.AddrFrom4([4]byte{127, 0, 0, 1}), netip.IPv6Loopback()}, addresses...)
	for pause := 2 * time.Millisecond; ; pause = min(2*pause, 200*time.Millisecond) {
		var failures []error
		for _, addr := range candidates {
			err := sendEmptyCompound(ctx, netip.AddrPortFrom(addr, nfsPort))
			if err == nil {
				return nil
			}
			failures = append(failures, err)
		}
		// Retry after a pause, because the server closes connections from clients that it cannot
		// look up yet.
		if sleepContext(ctx, pause) != nil {
			return fmt.Errorf("the NFS server or rpc.mountd does not answer: %w: %w: %w", cairn.ErrTimeout, context.Cause(ctx), errors.Join(failures...))
		}
	}
}

const nfsPort = 2049

// sendEmptyCompound sends an NFSv4 COMPOUND without operations and waits for any reply.
func sendEmptyCompound(ctx context.Context, to netip.AddrPort) error {
	conn, err := (&net.Dialer{}).DialContext(ctx, "tcp", to.String())
	if err != nil {
		return err
	}
	defer conn.Close() // A Close error cannot affect the result.
	stop := context.AfterFunc(ctx, func() { _ = conn.SetDeadline(time.Unix(1, 0)) })
	defer stop()
	if _, err := conn.Write(encodeEmptyCompound()); err != nil {
		return err
	}
	var reply [12]byte // record mark, xid, message type
	if _, err := io.ReadFull(conn, reply[:]); err != nil {
		return fmt.Errorf("%s: no reply: %w", to, err)
	}
	return nil
}

// encodeEmptyCompound returns one ONC RPC record (RFC 5531) with an NFSv4 COMPOUND call (RFC 7530),
// as user 0 of an unnamed machine.
func encodeEmptyCompound() []byte {
	call := []uint32{
		0x63616972, 0, 2, 100003, 4, 1, // xid, call, RPC version, NFS, version, COMPOUND
		1, 20, 0, 0, 0, 0, 0, // AUTH_SYS of 20 bytes: stamp, machine "", uid, gid, no other groups
		0, 0, // no verifier
		0, 0, 0, // tag "", minor version 0, no operations
	}
	message := binary.BigEndian.AppendUint32(nil, 1<<31|uint32(4*len(call))) // The high bit marks the last fragment.
	for _, word := range call {
		message = binary.BigEndian.AppendUint32(message, word)
	}
	return message
}

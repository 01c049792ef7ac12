package iscsi

import (
	"fmt"
	"net/netip"
	"slices"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/internal/rawnet"
)

// ResetConnections aborts all TCP connections to the portals, without the help of their server.
func ResetConnections(portals []netip.AddrPort) error {
	sockets, err := rawnet.ListSockets()
	if err != nil {
		return err
	}
	for _, socket := range sockets {
		if !isAtPortal(socket.Local, portals) {
			continue
		}
		if err := socket.Abort(); err != nil {
			return err
		}
	}
	return nil
}

// CheckCanResetConnections returns why ResetConnections would fail, or nil. A Device needs it.
func CheckCanResetConnections() error {
	if err := rawnet.CheckAbort(); err != nil {
		return fmt.Errorf("a synchronous or limited volume needs a kernel with CONFIG_INET_DIAG_DESTROY to be served over iSCSI (%v): %w", err, cairn.ErrNotSupported)
	}
	return nil
}

func isAtPortal(local netip.AddrPort, portals []netip.AddrPort) bool {
	return slices.ContainsFunc(portals, func(at netip.AddrPort) bool {
		return at.Port() == local.Port() && (at.Addr().IsUnspecified() || at.Addr().WithZone("") == local.Addr())
	})
}

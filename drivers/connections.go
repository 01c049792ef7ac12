package drivers

import (
	"net"

	"github.com/cairn-storage/cairn/drivers/internal/connlimit"
)

// These aliases make the exporters' connection limiter available to the node's other ports.
type (
	// ConnLimits are the limits of one port.
	ConnLimits = connlimit.Limits
	// LimitedListener closes idle connections to admit new ones.
	LimitedListener = connlimit.Listener
	// LimitedConn is a connection of a LimitedListener.
	LimitedConn = connlimit.Conn
)

// LimitConnections applies limits to a listener.
func LimitConnections(inner net.Listener, limits ConnLimits) *LimitedListener {
	return connlimit.Listen(inner, limits)
}

// Package fence makes a share unreachable on this node before another node can take it over. It
// works for servers that Cairn cannot stop in time: the kernel's NFS server, or any server while
// all Cairn processes are paused or dead.
//
// It uses two kernel objects that expire on their own. A Gate is a packet filter table that passes
// one server's traffic only while a set element with a timeout exists. A service address is an
// interface address with a lifetime. A FencedExporter renews both while the node has a lease, and
// wraps the exporter so that no export that needs the gate is served without it.
//
// The package depends only on the driver contract, the tool nft and netlink. The caller supplies
// the lease and decides which replica is active.
package fence

import (
	"context"
	"fmt"
	"log/slog"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

// Lease returns how much longer this node may write. Zero or less means that it has no lease. It is
// called often and must not block.
type Lease func() time.Duration

// Config configures a FencedExporter.
type Config struct {
	// Protocol names the clients' protocol in messages.
	Protocol cairn.Protocol
	// Exporter is the wrapped exporter, whose server's traffic Gate filters.
	Exporter drivers.Exporter
	Guard    drivers.Guard
	Gate     *Gate
	// Addresses manages the service addresses on the machine's interfaces.
	Addresses *Addresses
	Lease     Lease
	// Settle is a read barrier: it returns once this node has applied everything that the cluster
	// committed before the call.
	Settle func(ctx context.Context) error
	// Foreign returns an error if the process that listens on the filtered port is not the
	// exporter's server. It is nil for a server that Cairn does not start.
	Foreign func() error
	Logger  *slog.Logger
	// Every is the interval between lease checks. The default is 100 ms.
	Every time.Duration
}

// callTimeout limits each call of nft or netlink. If a call takes longer, the packet filter has already
// timed out and blocks clients.
const callTimeout = 10 * time.Second

// needsFencing reports whether an export must be unreachable without a lease. Snapshots are
// immutable, so they never need fencing.
func needsFencing(spec drivers.ExportSpec) bool { return spec.Fenced && spec.ID.Snapshot == "" }

// newFencingUnsupportedError returns the error for a machine that cannot create the packet filter
// gate.
func newFencingUnsupportedError(cause error) error {
	return fmt.Errorf("automatic failover needs a gate in the packet filter, which this node cannot create: %w: %w", cause, cairn.ErrNotSupported)
}

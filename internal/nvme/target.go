// Package nvme exports volumes over NVMe/TCP. Each attachment is a subsystem with one namespace,
// and every node is a path to it. Only the path of the node that serves the volume is accessible, so
// a host's own multipath follows a failover. See DESIGN.md.
package nvme

import (
	"context"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block/export"
)

// Port is the registered port of NVMe/TCP.
const Port = 4420

// Config configures a Target.
type Config struct {
	export.Config
	Cluster Cluster
	// Portal is the address at which hosts reach the node.
	Portal netip.AddrPort
	// Secret returns the secret of an attachment.
	Secret func(cairn.RuleID) string
	// IsPlain reports whether a host need not authenticate if its attachment names its network.
	IsPlain func() bool
}

// Cluster is this node's copy of the cluster's state. It may lag.
type Cluster interface {
	// Lookup returns the zero value for a volume that does not exist, or has another protocol.
	Lookup(cairn.ShareID) Subsystem
	// Discover returns the paths to all volumes that are attached to a host, in a stable order.
	Discover(host string) []Path
	// NodeIndex returns a small number that other nodes are unlikely to have.
	NodeIndex() int
	// CatchUp waits until the state has all changes that were committed before the call.
	CatchUp(context.Context) error
	// TakeOver lets an incoming host write, and revokes the hosts before it.
	TakeOver(context.Context, cairn.AccessRule) error
}

// Subsystem is what all nodes know about a volume.
type Subsystem struct {
	// Size grows only after the export has.
	Size, SectorSize int64
	Rules            []cairn.AccessRule
}

// Path is an entry of the discovery log.
type Path struct {
	Subsystem string
	Portal    netip.AddrPort
}

// Target implements drivers.Exporter and drivers.Quiescer. Hosts are handled only by Serve and
// ServeConn.
type Target struct {
	*export.Table
	config Config
	// serial numbers the controllers and the challenges.
	serial atomic.Uint32

	mu          sync.Mutex
	controllers map[cairn.ShareID]map[string]*controller // by the host's name
}

// New returns a target without exports.
func New(config Config) *Target {
	t := &Target{Table: export.NewTable(config.Config), config: config, controllers: make(map[cairn.ShareID]map[string]*controller)}
	t.serial.Store(rand.Uint32())
	return t
}

// Export implements drivers.Exporter.
func (t *Target) Export(ctx context.Context, spec drivers.ExportSpec) ([]cairn.ExportLocation, error) {
	err := t.Apply(ctx, spec)
	t.wakeControllers(spec.Share)
	if err != nil {
		return nil, fmt.Errorf("export %s: %w", spec.ID, err)
	}
	url := "nvme+tcp://" + t.config.Portal.String() + "/" + string(spec.Share)
	return []cairn.ExportLocation{{URL: url, Preferred: !spec.ReadOnly, ReadOnly: spec.ReadOnly}}, nil
}

func (t *Target) wakeControllers(volume cairn.ShareID) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, c := range t.controllers[volume] {
		c.wake()
	}
}

// Serve accepts and serves hosts until ctx is done. It then closes the listener and all
// connections, and waits for in-flight requests.
func (t *Target) Serve(ctx context.Context, listener net.Listener) error {
	if err := t.Accept(ctx, listener, t.ServeConn); err != nil {
		return fmt.Errorf("nvme: %w", err)
	}
	return nil
}

// newControllerID returns an ID that the host does not have from another node. Linux would reject it.
func (t *Target) newControllerID() uint16 {
	return uint16(t.config.Cluster.NodeIndex()%0xfe+1)<<8 | uint16(t.serial.Add(1)&0xff)
}

// register makes c the host's only controller for the volume on this node. It first closes an
// earlier one, and waits for its requests. One of those could otherwise overwrite the data that the
// host writes after it has repeated the request.
func (t *Target) register(ctx context.Context, c *controller) error {
	for {
		old := t.registerIfFirst(c)
		if old == nil {
			return nil
		}
		// Two paths to one node, or two machines with one name, would replace each other for ever.
		if old.ends != c.ends && old.ctx.Err() == nil {
			return fmt.Errorf("it already has a controller from %s to %s", old.ends.remote, old.ends.local)
		}
		old.cancel()
		select {
		case <-old.done:
		case <-ctx.Done():
			return fmt.Errorf("requests of its earlier controller are in progress: %w", ctx.Err())
		}
	}
}

func (t *Target) registerIfFirst(c *controller) (other *controller) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if other = t.controllers[c.volume][c.host]; other != nil {
		return other
	}
	if t.controllers[c.volume] == nil {
		t.controllers[c.volume] = make(map[string]*controller)
	}
	t.controllers[c.volume][c.host] = c
	return nil
}

func (t *Target) unregister(c *controller) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if delete(t.controllers[c.volume], c.host); len(t.controllers[c.volume]) == 0 {
		delete(t.controllers, c.volume)
	}
}

// Paths returns the attachments whose hosts have a controller on this node.
func (t *Target) Paths() (attachments []cairn.RuleID) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, hosts := range t.controllers {
		for _, c := range hosts {
			attachments = append(attachments, c.rule.ID)
		}
	}
	return attachments
}

func (t *Target) findController(volume cairn.ShareID, host string) *controller {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.controllers[volume][host]
}

func (t *Target) logger() *slog.Logger { return t.config.Logger }

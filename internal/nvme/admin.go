package nvme

import (
	"context"
	"time"

	"github.com/cairn-storage/cairn/drivers/nbd/client"
	"github.com/cairn-storage/cairn/internal/nvme/wire"
)

const (
	version = 0x10400 // NVMe 1.4
	// capabilities are the queue size, contiguous queues, a timeout of 15 s, and the NVM command set.
	capabilities = maxQueueSize - 1 | 1<<16 | 30<<24 | 1<<37
	// configEnable and configShutdown are in the property CC, and the others in CSTS.
	configEnable, configShutdown  = 1, 3 << 14
	statusReady, statusIsShutDown = 1, 2 << 2
	// shutdownTimeout limits the flush when a host disconnects. Linux waits for 5 s.
	shutdownTimeout = 4 * time.Second
)

// accessProperty runs Property Get and Property Set.
func (c *controller) accessProperty(cmd *wire.Command) response {
	offset, value := cmd.Dword(11), cmd.Dword(12)
	isGet, isSet := cmd.FabricsType() == wire.FabricsGetProperty, cmd.FabricsType() == wire.FabricsSetProperty
	if isSet && offset == wire.PropertyConfig && value&configShutdown != 0 {
		c.flushAtShutdown()
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case isSet && offset == wire.PropertyConfig:
		c.config = value
		return response{}
	case !isGet:
	case offset == wire.PropertyCapabilities:
		return response{result: capabilities}
	case offset == wire.PropertyVersion:
		return response{result: version}
	case offset == wire.PropertyConfig:
		return response{result: uint64(c.config)}
	case offset == wire.PropertyStatus && c.config&configShutdown != 0:
		return response{result: uint64(c.config&configEnable*statusReady | statusIsShutDown)}
	case offset == wire.PropertyStatus:
		return response{result: uint64(c.config & configEnable * statusReady)}
	}
	return rejection(wire.InvalidField)
}

// flushAtShutdown writes the cache back, as a disk does. The protocol cannot report a failure.
func (c *controller) flushAtShutdown() {
	b := c.binding.Load()
	if b == nil || !b.enter(func() {}) {
		return
	}
	defer b.leave()
	ctx, cancel := context.WithTimeout(b.session.Context(), shutdownTimeout)
	defer cancel()
	if err := b.volume.Change(ctx, client.Request{Command: client.Flush}, nil); err != nil {
		c.target.logger().Warn("nvme: the flush at a host's disconnect has failed", "volume", c.volume, "host", c.rule.Who, "err", err)
	}
}

// executeAdmin runs an admin command.
func (c *controller) executeAdmin(cmd *wire.Command) response {
	if cmd.Opcode() == wire.OpGetLogPage && byte(cmd.Dword(10)) == wire.LogDiscovery && c.isDiscovery() {
		return c.readDiscoveryLog(cmd)
	}
	if cmd.Opcode() == wire.OpAsyncEvent {
		defer c.announceChanges()
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	switch c.lastSeen = time.Now(); cmd.Opcode() {
	case wire.OpKeepAlive:
		return response{}
	case wire.OpIdentify:
		return c.identify(cmd)
	case wire.OpGetLogPage:
		return c.readLog(cmd)
	case wire.OpGetFeatures, wire.OpSetFeatures:
		return c.accessFeature(cmd)
	case wire.OpAbort:
		return response{result: 1} // The command was not aborted.
	case wire.OpAsyncEvent:
		if len(c.eventRequests) == maxEventRequests {
			return rejection(wire.TooManyEvents)
		}
		c.eventRequests = append(c.eventRequests, cmd.ID())
		return response{isDeferred: true}
	}
	return rejection(wire.InvalidOpcode)
}

// accessFeature runs Get Features and Set Features. c.mu is held.
func (c *controller) accessFeature(cmd *wire.Command) response {
	isSet, value := cmd.Opcode() == wire.OpSetFeatures, cmd.Dword(11)
	switch byte(cmd.Dword(10)) {
	case wire.FeatureQueues:
		return response{result: (maxQueues-1)<<16 | (maxQueues - 1)}
	case wire.FeatureWriteCache:
		if !isSet || value&1 != 0 { // The cache cannot be turned off.
			return response{result: 1}
		}
	case wire.FeatureEvents:
		if isSet {
			c.eventMask = value
		}
		return response{result: uint64(c.eventMask)}
	case wire.FeatureKeepAlive:
		if isSet {
			c.keepAlive = time.Duration(value) * time.Millisecond
		}
		return response{result: uint64(c.keepAlive.Milliseconds())}
	}
	return rejection(wire.InvalidField)
}

package nvme

import (
	"context"
	"errors"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/internal/nvme/wire"
)

const (
	// refreshInterval is how often a controller looks for changes that no export announces. While
	// the node has the volume but may not serve it, that is retryInterval.
	refreshInterval = time.Second
	retryInterval   = 100 * time.Millisecond
	// discoveryInterval is longer, because a discovery reads all of a host's volumes.
	discoveryInterval = 10 * time.Second
	// keepAliveGrace is added to the host's timeout, so that a busy node does not expire it.
	keepAliveGrace = 10 * time.Second
	// maxEventRequests limits the outstanding Asynchronous Event Requests.
	maxEventRequests = 4
)

// ends are the addresses of a connection.
type ends struct{ local, remote netip.Addr }

// controller is one host's path to one volume through this node, or its session of discovery.
type controller struct {
	target *Target
	admin  *queue
	id     uint16
	volume cairn.ShareID // "" for discovery
	host   string
	rule   cairn.AccessRule
	ends   ends

	ctx    context.Context // done once the controller is closed
	cancel context.CancelFunc
	wakes  chan struct{}
	// work counts the queues and the bindings. done is closed after the last has ended.
	work sync.WaitGroup
	done chan struct{}

	binding atomic.Pointer[binding] // nil while the path is inaccessible
	// wantsWrite is set once an incoming host has tried to write.
	wantsWrite atomic.Bool

	mu            sync.Mutex
	queues        [1 + maxQueues]*queue // An ID is never used twice.
	config        uint32                // the property CC
	keepAlive     time.Duration         // 0 if the controller never expires
	lastSeen      time.Time
	namespace     namespace
	pathChanges   uint64 // counts the changes of the binding
	generation    uint64 // of the discovery log
	eventMask     uint32
	eventRequests []uint16
	announced     map[uint32]uint64 // by event: the value that the host has been told of
}

// namespace is what a host is told about its disk.
type namespace struct {
	size, sectorSize int64
	isReadOnly       bool
}

func newController(admin *queue, volume cairn.ShareID, rule cairn.AccessRule, keepAlive time.Duration) *controller {
	c := &controller{
		target: admin.target, admin: admin, id: admin.target.newControllerID(), volume: volume, host: rule.Initiator, rule: rule,
		ends:  ends{addressOf(admin.conn.LocalAddr()), addressOf(admin.conn.RemoteAddr())},
		wakes: make(chan struct{}, 1), done: make(chan struct{}), keepAlive: keepAlive,
	}
	c.ctx, c.cancel = context.WithCancel(admin.ctx)
	return c
}

func (c *controller) isDiscovery() bool { return c.volume == "" }

// start registers the controller of an authenticated host. It runs until it is canceled.
func (c *controller) start(ctx context.Context) error {
	if !c.isDiscovery() {
		if err := c.target.register(ctx, c); err != nil {
			return err
		}
	}
	c.lastSeen = time.Now()
	next := c.refresh()
	c.announced = c.eventValues()
	c.admin.work.Go(func() { c.run(next) })
	return nil
}

func (c *controller) run(next time.Duration) {
	// An announcement can block on the socket, so this goroutine cannot close it.
	context.AfterFunc(c.ctx, c.closeQueues)
	for timer := time.NewTimer(next); c.ctx.Err() == nil; timer.Reset(next) {
		select {
		case <-timer.C:
		case <-c.wakes:
		case <-c.ctx.Done():
			continue
		}
		next = c.refresh()
		c.announceChanges()
	}
	c.closeQueues() // No queue is added after this call.
	c.work.Wait()
	if !c.isDiscovery() {
		c.target.unregister(c)
	}
	close(c.done)
}

func (c *controller) wake() {
	select {
	case c.wakes <- struct{}{}:
	default:
	}
}

func (c *controller) addQueue(q *queue) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case c.ctx.Err() != nil:
		return errors.New("its controller is closed")
	case c.queues[q.id] != nil:
		return errors.New("it has connected that queue before")
	case q.id != 0:
		c.work.Add(1)
	}
	c.queues[q.id] = q
	return nil
}

// removeQueue reports that a queue's last command has ended.
func (c *controller) removeQueue(q *queue) {
	if q.id != 0 {
		c.work.Done()
	}
}

func (c *controller) closeQueues() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.admin.close()
	for _, q := range c.queues[1:] {
		if q != nil {
			q.close()
		}
	}
}

// refresh updates the controller from the cluster's state and the node's exports. It returns when
// that is due again.
func (c *controller) refresh() time.Duration {
	if c.hasExpired() {
		c.cancel()
		return refreshInterval
	}
	if c.isDiscovery() {
		generation := generationOf(c.target.config.Cluster.Discover(c.host))
		c.mu.Lock()
		defer c.mu.Unlock()
		c.generation = generation
		return discoveryInterval
	}
	subsystem := c.target.config.Cluster.Lookup(c.volume)
	i := slices.IndexFunc(subsystem.Rules, func(r cairn.AccessRule) bool { return r.ID == c.rule.ID && !r.State.Denied() })
	if i < 0 {
		c.cancel()
		return refreshInterval
	}
	rule := subsystem.Rules[i]
	if rule.IsIncoming() && c.wantsWrite.Load() {
		if err := c.target.config.Cluster.TakeOver(c.ctx, rule); err != nil {
			c.target.logger().Warn("nvme: an incoming host cannot take its volume over, and waits", "volume", c.volume, "host", rule.Who, "err", err)
		}
	}
	old := c.binding.Load()
	b, next := c.bind(old)
	c.mu.Lock()
	defer c.mu.Unlock()
	c.namespace = namespace{exportedSize(subsystem, b), max(subsystem.SectorSize, cairn.DefaultSectorSize), rule.Level != cairn.AccessRW}
	if b != old {
		c.binding.Store(b)
		c.pathChanges++
	}
	return next
}

// exportedSize returns the size to report. A standby that has taken over can lack an extension.
func exportedSize(s Subsystem, b *binding) int64 {
	if b == nil {
		return s.Size
	}
	return min(s.Size, b.volume.Settings().Size)
}

func (c *controller) hasExpired() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.keepAlive > 0 && time.Since(c.lastSeen) > c.keepAlive+keepAliveGrace
}

// eventValues returns a number for each event that differs after each such event. c.mu is held.
func (c *controller) eventValues() map[uint32]uint64 {
	disk := uint64(c.namespace.size) << 1
	if c.namespace.isReadOnly {
		disk++
	}
	return map[uint32]uint64{wire.EventNamespace: disk, wire.EventANA: c.pathChanges, wire.EventDiscovery: c.generation}
}

// announceChanges completes an event request for each change that the host has not been told of. It
// does not wait until the host has read the log page, because a host that fails to would never
// learn of a failover.
func (c *controller) announceChanges() {
	const notice = 2
	var completions []wire.Completion
	c.mu.Lock()
	values := c.eventValues()
	for _, e := range []struct{ event, information, page uint32 }{
		{wire.EventANA, 0x03, wire.LogANA}, {wire.EventNamespace, 0x00, wire.LogChangedNamespaces}, {wire.EventDiscovery, 0xf0, wire.LogDiscovery},
	} {
		if c.eventMask&e.event != 0 && c.announced[e.event] != values[e.event] && len(c.eventRequests) > 0 {
			completions = append(completions, wire.Completion{ID: c.eventRequests[0], Result: uint64(notice | e.information<<8 | e.page<<16)})
			c.eventRequests, c.announced[e.event] = c.eventRequests[1:], values[e.event]
		}
	}
	c.mu.Unlock()
	if len(completions) > 0 {
		c.admin.send(nil, completions...)
	}
}

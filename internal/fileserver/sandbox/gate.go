package sandbox

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/fence"
)

const (
	// retryInterval is the pause between attempts to open the gate.
	retryInterval = 100 * time.Millisecond
	verifyTimeout = 10 * time.Second
	// announcements is the number of renewals that announce the addresses after the gate opens.
	announcements = 10
	// openKey is the element whose presence opens the gate.
	openKey       = 1
	loopbackIndex = 1
)

// gate passes a link's frames only while a set element exists, which expires before the node's
// lease. One goroutine opens, renews and closes it.
type gate struct {
	filter   filter
	lease    fence.Lease
	verify   func(context.Context) error
	announce func() error
	logger   *slog.Logger

	isOpen            bool
	closesAt          time.Time // not before the kernel's timeout
	ticket            uint16
	announcementsLeft int
	pauses            atomic.Int64 // numbers the tables of withhold

	mu  sync.Mutex
	err error // why the gate is closed
}

// gateSets returns the gate's sets. Tables cannot share a set, so each has an "open" set.
func gateSets() (frames, replies, tickets *nftables.Set) {
	netdev := &nftables.Table{Family: nftables.TableFamilyNetdev, Name: "gate"}
	inet := &nftables.Table{Family: nftables.TableFamilyINet, Name: "gate"}
	return expiringSet(netdev, "open"), expiringSet(inet, "open"), expiringSet(inet, "ticket")
}

// create creates the gate closed. A closed gate drops all frames, including ARP. It also resets
// each connection on which the server sends, so that a late reply is never retransmitted.
func (g *gate) create() error {
	frames, replies, tickets := gateSets()
	key, isClosed := matchClosed()
	return g.filter.apply(func(c *nftables.Conn) error {
		c.AddTable(frames.Table)
		c.AddTable(replies.Table)
		err := errors.Join(c.AddSet(frames, nil), c.AddSet(replies, nil), c.AddSet(tickets, nil))
		addFrameChains(c, linkName)
		addChain(c, replies.Table, "replies", nftables.ChainHookOutput, "", matchTCP(
			&expr.Meta{Key: expr.MetaKeyOIF, Register: 1}, isNotLoopback(),
			key, isClosed, &expr.Reject{Type: unix.NFT_REJECT_TCP_RST})...)
		return err
	})
}

// cover puts another device behind the gate.
func (g *gate) cover(device string) error {
	return g.filter.apply(func(c *nftables.Conn) error { addFrameChains(c, device); return nil })
}

func addFrameChains(c *nftables.Conn, device string) {
	frames, _, _ := gateSets()
	key, isClosed := matchClosed()
	drop := &expr.Verdict{Kind: expr.VerdictDrop}
	addChain(c, frames.Table, "in-"+device, nftables.ChainHookIngress, device, key, isClosed, drop)
	addChain(c, frames.Table, "out-"+device, nftables.ChainHookEgress, device, key, isClosed, drop)
}

// matchClosed returns the two expressions that match while the gate is closed.
func matchClosed() (key, isClosed expr.Any) {
	return &expr.Immediate{Register: 1, Data: element(openKey, 0)[0].Key}, &expr.Lookup{SourceRegister: 1, SetName: "open", Invert: true}
}

// isNotLoopback matches if register 1 has the index of another device.
func isNotLoopback() expr.Any {
	return &expr.Cmp{Op: expr.CmpOpNeq, Register: 1, Data: binary.NativeEndian.AppendUint32(nil, loopbackIndex)}
}

// waitUntilOpen opens the gate. It retries while the node has no lease or is too slow.
func (g *gate) waitUntilOpen(ctx context.Context) error {
	for {
		err := g.openOrRenew(ctx)
		if !errors.Is(err, cairn.ErrUnavailable) || !sleep(ctx, retryInterval) {
			return err
		}
	}
}

// maintain renews the gate until ctx is done, and opens it again whenever it has closed.
func (g *gate) maintain(ctx context.Context) {
	for {
		pause := retryInterval
		if g.isOpen {
			pause = min(time.Until(g.closesAt)/3, time.Second)
		}
		if !sleep(ctx, pause) {
			return
		}
		wasOpen := g.isOpen
		err := g.openOrRenew(ctx)
		if err != nil && wasOpen {
			// If only the ticket has expired, the gate is still open, and clients notice nothing.
			err = g.openOrRenew(ctx)
		}
		if err != nil && g.lease() <= 0 {
			err = errors.Join(err, g.shut()) // The lease may have ended before the kernel's timeout.
		}
		switch {
		case ctx.Err() != nil:
			return
		case err != nil && wasOpen:
			g.logger.Warn("share server's gate was not renewed; clients are blocked or soon will be", "error", err)
		case err == nil && !wasOpen:
			g.logger.Info("share server's gate is open")
		}
		g.mu.Lock()
		g.err = err
		g.mu.Unlock()
	}
}

func (g *gate) lastError() error {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.err
}

// openOrRenew sets the gate's timeout with the ticket protocol. A renewal needs no verification,
// because it deletes the element that it renews, and so fails if the gate has closed.
func (g *gate) openOrRenew(ctx context.Context) error {
	frames, replies, tickets := gateSets()
	addTicket := func(life time.Duration) error {
		g.ticket++
		return g.filter.apply(func(c *nftables.Conn) error { return c.SetAddElements(tickets, element(g.ticket, life)) })
	}
	timeout, err := fence.WithTicket(g.lease, addTicket, func(timeout time.Duration) error {
		if !g.isOpen {
			ctx, cancel := context.WithTimeout(ctx, verifyTimeout)
			defer cancel()
			if err := g.verify(ctx); err != nil {
				return err
			}
			g.announcementsLeft = announcements
		}
		defer func() { g.closesAt = time.Now().Add(timeout) }()
		return g.filter.applyUnlessExpired(func(c *nftables.Conn) error {
			err := c.SetDeleteElements(tickets, element(g.ticket, 0))
			for _, set := range []*nftables.Set{frames, replies} {
				if g.isOpen {
					err = errors.Join(err, c.SetDeleteElements(set, element(openKey, 0)))
				} else {
					c.FlushSet(set)
				}
				err = errors.Join(err, c.SetAddElements(set, element(openKey, timeout)))
			}
			return err
		})
	})
	g.isOpen = timeout > 0
	if err != nil {
		return fmt.Errorf("gate: %w", err)
	}
	if g.announcementsLeft > 0 {
		g.announcementsLeft--
		if err := g.announce(); err != nil && g.announcementsLeft == 0 {
			g.logger.Warn("share server cannot announce its addresses", "error", err)
		}
	}
	return nil
}

func (g *gate) shut() error {
	if time.Now().After(g.closesAt) {
		return nil
	}
	frames, replies, _ := gateSets()
	err := g.filter.apply(func(c *nftables.Conn) error {
		c.FlushSet(frames)
		c.FlushSet(replies)
		return nil
	})
	if err == nil {
		g.closesAt = time.Time{}
	}
	return err
}

// close shuts the gate for good.
func (g *gate) close() error { return errors.Join(g.shut(), g.filter.close()) }

// withhold drops the packets of a TCP port until release is called, or the kernel ends the pause
// after limit. The exporters' own probes pass. Each call has a table of its own.
func (g *gate) withhold(ctx context.Context, port uint16, limit time.Duration) (release func(context.Context) error, err error) {
	table := &nftables.Table{Family: nftables.TableFamilyINet, Name: fmt.Sprint("pause", g.pauses.Add(1))}
	held := expiringSet(table, "held")
	dropPortAt := func(offset uint32, device expr.MetaKey) []expr.Any {
		return matchTCP(&expr.Meta{Key: device, Register: 1}, isNotLoopback(),
			&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseTransportHeader, Offset: offset, Len: 2},
			&expr.Lookup{SourceRegister: 1, SetName: held.Name}, &expr.Verdict{Kind: expr.VerdictDrop})
	}
	err = g.filter.apply(func(c *nftables.Conn) error {
		c.AddTable(table)
		err := c.AddSet(held, element(port, max(limit, time.Millisecond)))
		addChain(c, table, "requests", nftables.ChainHookInput, "", dropPortAt(2, expr.MetaKeyIIF)...)
		addChain(c, table, "replies", nftables.ChainHookOutput, "", dropPortAt(0, expr.MetaKeyOIF)...)
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("pause clients: %w: %w", err, cairn.ErrUnavailable)
	}
	// A table that cannot be removed drops nothing once its element has expired.
	remove := func() { _ = g.filter.apply(func(c *nftables.Conn) error { c.DelTable(table); return nil }) }
	stop := context.AfterFunc(ctx, remove)
	return func(context.Context) error {
		stop()
		// Deleting the element succeeds only if it has not expired.
		err := g.filter.apply(func(c *nftables.Conn) error {
			defer c.DelTable(table)
			return c.SetDeleteElements(held, element(port, 0))
		})
		if err != nil {
			remove()
			return fmt.Errorf("clients may have resumed early: %w: %w", cairn.ErrTimeout, err)
		}
		return nil
	}, nil
}

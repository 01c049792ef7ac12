package fence

import (
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/tool"
)

// Addresses manages service addresses on this machine's interfaces. Each address has a lifetime,
// after which the kernel removes it. The lifetime is in whole seconds and starts when the kernel
// receives the command. An address may therefore outlive its lease by a second, or by as long as
// this process was paused. Addresses only direct clients to a node; the Gate does the fencing.
//
// An address that Cairn has not configured is never touched.
type Addresses struct {
	Runner tool.Runner
	// Interface is the interface for all addresses. If it is "", each address goes to the interface
	// that is in the same subnet.
	Interface string
	// Announce tells the network's neighbors that the address has moved to the interface.
	Announce func(iface string, address netip.Addr) error
	// Protect keeps an interface from losing other IPv4 addresses with a service address. It may be nil.
	Protect func(iface string) error
	// FindOwner returns the other machine that has an address, if there is one. It may be nil.
	FindOwner func(ctx context.Context, iface string, address netip.Addr) (net.HardwareAddr, error)
	// ListWithheld returns the addresses that any node reports as withheld. It may be nil.
	ListWithheld func() []netip.Addr
	Logger       *slog.Logger

	hasRenewalFailed atomic.Bool // the result of the last AddOrRenew
	exported         sync.Map    // the exportedAddress of each drivers.ExportID
	withheld         sync.Map    // each netip.Addr that another machine had before its first use
	reportedAt       sync.Map    // when ListWithheld last returned each netip.Addr

	mu       sync.Mutex
	assigned map[netip.Prefix]*assignment
	placedAt time.Time // when the placements were last checked
}

// assignment is the state of an address that this process has added.
type assignment struct {
	placement
	announcementsLeft int // number of announcements still to send
}

// announcements is how many times a new address is announced to the neighbors, once per renewal.
// One is not enough: it may be lost, and the address's previous node may still answer ARP requests
// afterwards.
const announcements = 10

// AddOrRenew adds the address or extends its lifetime. It does nothing if the wanted callback,
// which runs under a.mu, returns false, or if the address is withheld because of a conflict. It
// returns cairn.ErrExists if the address is configured outside of Cairn.
func (a *Addresses) AddOrRenew(ctx context.Context, address netip.Prefix, life time.Duration, wanted func() bool) (err error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	a.mu.Lock()
	defer a.mu.Unlock()
	if _, isWithheld := a.withheld.Load(address.Addr()); isWithheld || !wanted() {
		return nil
	}
	defer func() { a.hasRenewalFailed.Store(err != nil) }()
	h, err := a.assignmentOf(ctx, address)
	if err != nil {
		return fmt.Errorf("service address %s: %w", address, err)
	}
	seconds := strconv.FormatInt(int64((life+time.Second-1)/time.Second), 10)
	// IPv6 does not choose a deprecated address as the source of a connection.
	args := []string{"address", "replace", h.prefix.String(), "dev", h.iface, "valid_lft", seconds, "preferred_lft", "0"}
	if address.Addr().Is6() {
		args = append(args, "nodad") // Skip duplicate address detection: the previous owner just had the address.
		if h.hasOwnSubnet {
			args = append(args, "noprefixroute") // The node's own route would get the address's lifetime.
		}
	}
	if _, err := a.Runner.Run(ctx, tool.Cmd{Name: "ip", Args: args}); err != nil {
		delete(a.assigned, address)
		return fmt.Errorf("service address %s: %w", address, err)
	}
	if a.assigned == nil {
		a.assigned = make(map[netip.Prefix]*assignment)
	}
	if a.assigned[address] == nil {
		a.Logger.Info("service address added", "address", address, "interface", h.iface)
	}
	a.assigned[address] = h
	if h.announcementsLeft > 0 {
		h.announcementsLeft--
		if err := a.Announce(h.iface, address.Addr()); err != nil {
			return fmt.Errorf("service address %s: announce: %w", address, err)
		}
	}
	return nil
}

// Drop removes the address. It does nothing if the address is absent or was not added by Cairn.
func (a *Addresses) Drop(ctx context.Context, address netip.Prefix) error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	a.mu.Lock()
	defer a.mu.Unlock()
	delete(a.assigned, address)
	links, err := a.listLinks(ctx)
	if err == nil {
		err = a.remove(ctx, links, address)
	}
	if err != nil {
		return fmt.Errorf("service address %s: %w", address, err)
	}
	return nil
}

func (a *Addresses) remove(ctx context.Context, links []link, address netip.Prefix) error {
	for _, link := range links {
		for _, info := range link.Addresses {
			if info.Local != address.Addr() || !info.isService() {
				continue
			}
			if _, err := a.Runner.Run(ctx, tool.Cmd{Name: "ip", Args: []string{"address", "delete", info.prefix().String(), "dev", link.Name}}); err != nil {
				return err
			}
		}
	}
	return nil
}

// link is an interface in the output of `ip -j address`.
type link struct {
	Name      string     `json:"ifname"`
	Flags     []string   `json:"flags"`
	Addresses []addrInfo `json:"addr_info"`
}

type addrInfo struct {
	Local        netip.Addr `json:"local"`
	Length       int        `json:"prefixlen"`
	Life         int64      `json:"valid_life_time"` // remaining lifetime in seconds
	IsDeprecated bool       `json:"deprecated"`
}

func (c addrInfo) prefix() netip.Prefix { return netip.PrefixFrom(c.Local, c.Length) }

// isService tells service addresses from permanent ones and those of DHCP. Release 0.4.0 did not
// deprecate them, so a lifetime of seconds counts too.
func (c addrInfo) isService() bool { return c.Life < 1<<32-1 && c.IsDeprecated || c.Life <= 20 }

func (a *Addresses) listLinks(ctx context.Context) ([]link, error) {
	result, err := a.Runner.Run(ctx, tool.Cmd{Name: "ip", Args: []string{"-j", "address", "show"}})
	if err != nil {
		return nil, err
	}
	var links []link
	if err := json.Unmarshal(result.Stdout, &links); err != nil {
		return nil, fmt.Errorf("ip address show: %w: %w", err, cairn.ErrCorrupt)
	}
	return links, nil
}

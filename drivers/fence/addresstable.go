package fence

import (
	"context"
	"encoding/json"
	"fmt"
	"math"
	"net/netip"
	"slices"
	"strconv"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/tool"
	"github.com/cairn-storage/cairn/internal/rawnet"
)

// addressTable is the kernel's table of interface addresses.
type addressTable interface {
	// list is like rawnet.ListLinks.
	list(ctx context.Context) ([]rawnet.Link, error)
	// replace adds or renews addresses, and returns the result for each. They are deprecated, because
	// IPv6 does not choose a deprecated address as the source of a connection.
	replace(ctx context.Context, addresses []placedAddress, seconds uint32) []error
	remove(ctx context.Context, iface string, address rawnet.Address) error
}

func (a *Addresses) table() addressTable {
	if a.Runner != nil {
		return ipTable{a.Runner}
	}
	return netlinkTable{}
}

// isService tells service addresses from permanent ones and those of DHCP. Release 0.4.0 did not
// deprecate them, so a lifetime of seconds counts too.
func isService(a rawnet.Address) bool {
	return a.Life < math.MaxUint32 && a.Flags&unix.IFA_F_DEPRECATED != 0 || a.Life <= 20
}

func (p placement) flags() uint32 {
	switch {
	case p.prefix.Addr().Is4():
		return 0
	case p.hasOwnSubnet: // The node's own route would get the address's lifetime.
		return unix.IFA_F_NODAD | unix.IFA_F_NOPREFIXROUTE
	}
	return unix.IFA_F_NODAD // Skip duplicate address detection: the previous owner just had the address.
}

type netlinkTable struct{}

func (netlinkTable) list(context.Context) ([]rawnet.Link, error) { return rawnet.ListLinks() }

func (netlinkTable) replace(_ context.Context, addresses []placedAddress, seconds uint32) []error {
	requests := make([]rawnet.Address, len(addresses))
	for i, p := range addresses {
		requests[i] = rawnet.Address{Prefix: p.prefix, Index: p.index, Life: seconds, Flags: p.flags()}
	}
	results := rawnet.ReplaceAddresses(requests)
	for i, err := range results {
		if err != nil {
			results[i] = fmt.Errorf("interface %s: %w", addresses[i].iface, err)
		}
	}
	return results
}

func (netlinkTable) remove(_ context.Context, _ string, address rawnet.Address) error {
	return rawnet.RemoveAddress(address)
}

// ipTable serves the programs that set Addresses.Runner, which may run ip in another namespace.
type ipTable struct{ runner tool.Runner }

func (t ipTable) run(ctx context.Context, args ...string) ([]byte, error) {
	result, err := t.runner.Run(ctx, tool.Cmd{Name: "ip", Args: args})
	return result.Stdout, err
}

func (t ipTable) list(ctx context.Context) ([]rawnet.Link, error) {
	text, err := t.run(ctx, "-j", "address", "show")
	if err != nil {
		return nil, err
	}
	var listed []struct {
		Name      string   `json:"ifname"`
		Flags     []string `json:"flags"`
		Addresses []struct {
			Local        netip.Addr `json:"local"`
			Length       int        `json:"prefixlen"`
			Life         uint32     `json:"valid_life_time"`
			IsDeprecated bool       `json:"deprecated"`
		} `json:"addr_info"`
	}
	if err := json.Unmarshal(text, &listed); err != nil {
		return nil, fmt.Errorf("ip address show: %w: %w", err, cairn.ErrCorrupt)
	}
	links := make([]rawnet.Link, len(listed))
	for i, l := range listed {
		links[i] = rawnet.Link{Name: l.Name, IsUp: slices.Contains(l.Flags, "UP"), HasCarrier: !slices.Contains(l.Flags, "NO-CARRIER")}
		for _, info := range l.Addresses {
			address := rawnet.Address{Prefix: netip.PrefixFrom(info.Local, info.Length), Life: info.Life}
			if info.IsDeprecated {
				address.Flags = unix.IFA_F_DEPRECATED
			}
			links[i].Addresses = append(links[i].Addresses, address)
		}
	}
	return links, nil
}

func (t ipTable) replace(ctx context.Context, addresses []placedAddress, seconds uint32) []error {
	results := make([]error, len(addresses))
	for i, p := range addresses {
		args := []string{"address", "replace", p.prefix.String(), "dev", p.iface, "valid_lft", strconv.FormatUint(uint64(seconds), 10), "preferred_lft", "0"}
		if p.flags()&unix.IFA_F_NODAD != 0 {
			args = append(args, "nodad")
		}
		if p.flags()&unix.IFA_F_NOPREFIXROUTE != 0 {
			args = append(args, "noprefixroute")
		}
		_, results[i] = t.run(ctx, args...)
	}
	return results
}

func (t ipTable) remove(ctx context.Context, iface string, address rawnet.Address) error {
	_, err := t.run(ctx, "address", "delete", address.Prefix.String(), "dev", iface)
	return err
}

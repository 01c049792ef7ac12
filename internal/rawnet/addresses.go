package rawnet

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"

	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"
)

// ErrInterrupted means that the addresses changed during a listing, which may therefore lack some.
var ErrInterrupted = errors.New("they changed during the listing")

// batchSize lets the errors of a whole batch fit into a socket's receive buffer.
const batchSize = 100

// Link is a network interface.
type Link struct {
	Name             string
	Index            int
	IsUp, HasCarrier bool
	Addresses        []Address // in the kernel's order
}

// Address is an IP address of an interface.
type Address struct {
	Prefix netip.Prefix
	Index  int    // of the interface
	Life   uint32 // remaining lifetime in seconds; math.MaxUint32 if it has no end
	Flags  uint32 // unix.IFA_F_DEPRECATED and others
}

// ListLinks returns the interfaces with their addresses. It also returns them with ErrInterrupted.
func ListLinks() ([]Link, error) {
	cards, err := net.Interfaces()
	if err != nil {
		return nil, fmt.Errorf("list interfaces: %w", err)
	}
	addresses, err := dumpAddresses()
	if err != nil && !errors.Is(err, ErrInterrupted) {
		return nil, err
	}
	byIndex := make(map[int][]Address)
	for _, a := range addresses {
		byIndex[a.Index] = append(byIndex[a.Index], a)
	}
	links := make([]Link, len(cards))
	for i, card := range cards {
		links[i] = Link{card.Name, card.Index, card.Flags&net.FlagUp != 0, card.Flags&net.FlagRunning != 0, byIndex[card.Index]}
	}
	return links, err
}

// ListAddresses returns the set of the addresses of all interfaces. It may miss some while others
// are added or removed.
func ListAddresses() (map[netip.Addr]bool, error) {
	listed, err := dumpAddresses()
	if err != nil && !errors.Is(err, ErrInterrupted) {
		return nil, err
	}
	all := make(map[netip.Addr]bool, len(listed))
	for _, a := range listed {
		all[a.Prefix.Addr()] = true
	}
	return all, nil
}

func dumpAddresses() ([]Address, error) {
	replies, err := execute(unix.NETLINK_ROUTE, unix.RTM_GETADDR, netlink.Dump, make([]byte, unix.SizeofIfAddrmsg))
	if err != nil {
		return nil, fmt.Errorf("list addresses: %w", err)
	}
	all := make([]Address, 0, len(replies))
	for _, reply := range replies {
		a, err := decodeAddress(reply.Data)
		if err != nil {
			return nil, fmt.Errorf("list addresses: %w", err)
		}
		if a.Prefix.IsValid() {
			all = append(all, a)
		}
	}
	if slices.ContainsFunc(replies, func(m netlink.Message) bool { return m.Header.Flags&netlink.DumpInterrupted != 0 }) {
		return all, fmt.Errorf("list addresses: %w", ErrInterrupted)
	}
	return all, nil
}

// decodeAddress reads an ifaddrmsg of rtnetlink(7). The prefix is invalid unless the family is IP.
func decodeAddress(data []byte) (a Address, _ error) {
	if len(data) < unix.SizeofIfAddrmsg {
		return a, unix.EBADMSG
	}
	attributes, err := netlink.NewAttributeDecoder(data[unix.SizeofIfAddrmsg:])
	if err != nil || data[0] != unix.AF_INET && data[0] != unix.AF_INET6 {
		return a, err
	}
	a.Index, a.Flags = int(binary.NativeEndian.Uint32(data[4:])), uint32(data[2])
	for attributes.Next() {
		switch kind := attributes.Type(); {
		// IFA_ADDRESS is the peer's if there is an IFA_LOCAL too.
		case kind == unix.IFA_LOCAL, kind == unix.IFA_ADDRESS && !a.Prefix.IsValid():
			ip, _ := netip.AddrFromSlice(attributes.Bytes())
			a.Prefix = netip.PrefixFrom(ip, int(data[1]))
		case kind == unix.IFA_CACHEINFO:
			if times := attributes.Bytes(); len(times) >= unix.SizeofIfaCacheinfo {
				a.Life = binary.NativeEndian.Uint32(times[4:])
			}
		}
	}
	return a, attributes.Err()
}

// encode returns an ifaddrmsg. The preferred lifetime is zero, so the address is deprecated.
func (a Address) encode() ([]byte, error) {
	family, _ := socketAddress(a.Prefix.Addr())
	times := make([]byte, unix.SizeofIfaCacheinfo)
	binary.NativeEndian.PutUint32(times[4:], a.Life)
	attributes, err := netlink.MarshalAttributes([]netlink.Attribute{
		{Type: unix.IFA_LOCAL, Data: a.Prefix.Addr().AsSlice()},
		{Type: unix.IFA_CACHEINFO, Data: times},
		{Type: unix.IFA_FLAGS, Data: binary.NativeEndian.AppendUint32(nil, a.Flags)},
	})
	header := binary.NativeEndian.AppendUint32([]byte{byte(family), byte(a.Prefix.Bits()), 0, unix.RT_SCOPE_UNIVERSE}, uint32(a.Index))
	return append(header, attributes...), err
}

// ReplaceAddresses adds deprecated addresses or sets their lifetimes, and returns the result for
// each. It sends them in batches, because the kernel then merges the scans of all lifetimes that
// follow each IPv4 request.
func ReplaceAddresses(addresses []Address) []error {
	results := make([]error, 0, len(addresses))
	for batch := range slices.Chunk(addresses, batchSize) {
		err := replaceBatch(batch)
		for i := range batch {
			if err != nil && len(batch) > 1 { // The error does not name its address.
				results = append(results, replaceBatch(batch[i:i+1]))
			} else {
				results = append(results, err)
			}
		}
	}
	return results
}

func replaceBatch(batch []Address) error {
	requests := make([]netlink.Message, len(batch))
	for i, a := range batch {
		data, err := a.encode()
		if err != nil {
			return err
		}
		requests[i] = netlink.Message{Header: netlink.Header{Type: unix.RTM_NEWADDR, Flags: netlink.Request | netlink.Create | netlink.Replace}, Data: data}
	}
	// The kernel responds in order, so the first response is an error or this acknowledgement.
	requests[len(requests)-1].Header.Flags |= netlink.Acknowledge
	conn, err := dial(unix.NETLINK_ROUTE)
	if err != nil {
		return err
	}
	defer conn.Close()
	if _, err = conn.SendMessages(requests); err == nil {
		_, err = conn.Receive()
	}
	return err
}

// RemoveAddress removes an address, unless it has expired or its interface is gone.
func RemoveAddress(a Address) error {
	data, err := a.encode()
	if err == nil {
		_, err = execute(unix.NETLINK_ROUTE, unix.RTM_DELADDR, netlink.Acknowledge, data)
	}
	if errors.Is(err, unix.EADDRNOTAVAIL) || errors.Is(err, unix.ENODEV) {
		return nil
	}
	return err
}

// PromoteSecondaries makes an interface retain the other IPv4 addresses of a subnet when it loses the
// first one. It uses netlink, because /proc/sys is read-only in a container.
func PromoteSecondaries(iface string) error {
	const promoteSecondaries = 20 // IPV4_DEVCONF_PROMOTE_SECONDARIES
	attributes := netlink.NewAttributeEncoder()
	attributes.String(unix.IFLA_IFNAME, iface)
	attributes.Nested(unix.IFLA_AF_SPEC, func(families *netlink.AttributeEncoder) error {
		families.Nested(unix.AF_INET, func(ipv4 *netlink.AttributeEncoder) error {
			ipv4.Nested(unix.IFLA_INET_CONF, func(settings *netlink.AttributeEncoder) error {
				settings.Uint32(promoteSecondaries, 1)
				return nil
			})
			return nil
		})
		return nil
	})
	data, err := attributes.Encode()
	if err == nil {
		data = append(make([]byte, unix.SizeofIfInfomsg), data...)
		_, err = execute(unix.NETLINK_ROUTE, unix.RTM_SETLINK, netlink.Acknowledge, data)
	}
	if err != nil {
		return fmt.Errorf("set promote_secondaries on %s: %w", iface, err)
	}
	return nil
}

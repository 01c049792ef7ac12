package dedicated

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"
)

const (
	// The port changes after the last filter and before the first, so the gate, the operator's
	// firewall and connection tracking see only the public port.
	inputPriority, outputPriority = 200, -400

	tableIsOwned  = 2 // NFT_TABLE_F_OWNER
	loopbackIndex = 1
	filterTimeout = 10 * time.Second
)

// redirect is a table of the packet filter that translates between the public port of an address
// and a private one. Its socket owns it: flushing the rule set leaves it alone, and the kernel
// removes it when this process dies.
type redirect struct{ conn *nftables.Conn }

func createRedirect(name string, address netip.Addr, public, private uint16) (*redirect, error) {
	var socket *netlink.Conn
	conn, err := nftables.New(nftables.AsLasting(), nftables.WithSockOptions(func(c *netlink.Conn) error {
		socket = c
		return c.SetDeadline(time.Now().Add(filterTimeout))
	}))
	if err != nil {
		return nil, fmt.Errorf("packet filter: %w", err)
	}
	table := &nftables.Table{Family: nftables.TableFamilyINet, Name: name}
	if err = createOwnedTable(socket, name); err == nil {
		addRules(conn, table, address, public, private)
		err = conn.Flush()
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("packet filter: table %s: %w", name, err), conn.CloseLasting())
	}
	return &redirect{conn}, nil
}

func (r *redirect) close() error { return r.conn.CloseLasting() }

// createOwnedTable sends the message itself, because package nftables cannot set a table's flags.
func createOwnedTable(socket *netlink.Conn, name string) error {
	attributes, err := netlink.MarshalAttributes([]netlink.Attribute{
		{Type: unix.NFTA_TABLE_NAME, Data: []byte(name + "\x00")},
		{Type: unix.NFTA_TABLE_FLAGS, Data: binary.BigEndian.AppendUint32(nil, tableIsOwned)},
	})
	if err != nil {
		return err
	}
	batch := []byte{unix.AF_UNSPEC, unix.NFNETLINK_V0, 0, unix.NFNL_SUBSYS_NFTABLES}
	if _, err := socket.SendMessages([]netlink.Message{
		{Header: netlink.Header{Type: unix.NFNL_MSG_BATCH_BEGIN, Flags: netlink.Request}, Data: batch},
		{
			Header: netlink.Header{Type: unix.NFNL_SUBSYS_NFTABLES<<8 | unix.NFT_MSG_NEWTABLE, Flags: netlink.Request | netlink.Acknowledge | netlink.Create | netlink.Excl},
			Data:   append([]byte{unix.NFPROTO_INET, unix.NFNETLINK_V0, 0, 0}, attributes...),
		},
		{Header: netlink.Header{Type: unix.NFNL_MSG_BATCH_END, Flags: netlink.Request}, Data: batch},
	}); err != nil {
		return err
	}
	_, err = socket.Receive()
	return err
}

// family has the offsets and numbers in which IPv4 and IPv6 differ.
type family struct {
	number                          byte
	source, destination, protocol   uint32 // offsets in the IP header
	headerSize                      uint32
	icmpProtocol, icmpPacketTooLong byte
}

func familyOf(address netip.Addr) family {
	if address.Is4() {
		return family{unix.NFPROTO_IPV4, 12, 16, 9, 20, unix.IPPROTO_ICMP, 3}
	}
	return family{unix.NFPROTO_IPV6, 8, 24, 6, 40, unix.IPPROTO_ICMPV6, 2}
}

func addRules(conn *nftables.Conn, table *nftables.Table, address netip.Addr, public, private uint16) {
	const (
		ip, transport                            = expr.PayloadBaseNetworkHeader, expr.PayloadBaseTransportHeader
		sourcePort, destinationPort, tcpChecksum = 0, 2, 16
		icmpType, icmpChecksum, icmpQuote        = 0, 2, 8
	)
	addChain := func(name string, hook *nftables.ChainHook, priority nftables.ChainPriority, rules ...[]expr.Any) {
		chain := conn.AddChain(&nftables.Chain{Table: table, Name: name, Type: nftables.ChainTypeFilter, Hooknum: hook, Priority: &priority})
		for _, rule := range rules {
			conn.AddRule(&nftables.Rule{Table: table, Chain: chain, Exprs: rule})
		}
	}
	f, host := familyOf(address), address.AsSlice()
	from, to := binary.BigEndian.AppendUint16(nil, public), binary.BigEndian.AppendUint16(nil, private)
	isTCP, isFamily := matchMeta(expr.MetaKeyL4PROTO, unix.IPPROTO_TCP), matchMeta(expr.MetaKeyNFPROTO, f.number)
	addChain("requests", nftables.ChainHookInput, inputPriority,
		// The private port would bypass the gate.
		slices.Concat(isTCP, matchPayload(transport, destinationPort, to), []expr.Any{
			&expr.Meta{Key: expr.MetaKeyIIF, Register: 1},
			&expr.Cmp{Op: expr.CmpOpNeq, Register: 1, Data: binary.NativeEndian.AppendUint32(nil, loopbackIndex)},
			&expr.Verdict{Kind: expr.VerdictDrop},
		}),
		slices.Concat(isFamily, matchPayload(ip, f.destination, host), isTCP, replacePort(destinationPort, from, to, tcpChecksum)),
		// Path MTU discovery finds the connection by the port that the ICMP message quotes.
		slices.Concat(isFamily, matchPayload(ip, f.destination, host), matchMeta(expr.MetaKeyL4PROTO, f.icmpProtocol),
			matchPayload(transport, icmpType, []byte{f.icmpPacketTooLong}), matchPayload(transport, icmpQuote+f.protocol, []byte{unix.IPPROTO_TCP}),
			replacePort(icmpQuote+f.headerSize+sourcePort, from, to, icmpChecksum)))
	addChain("replies", nftables.ChainHookOutput, outputPriority,
		slices.Concat(isFamily, matchPayload(ip, f.source, host), isTCP, replacePort(sourcePort, to, from, tcpChecksum)))
}

func matchMeta(key expr.MetaKey, value byte) []expr.Any {
	return []expr.Any{&expr.Meta{Key: key, Register: 1}, &expr.Cmp{Register: 1, Data: []byte{value}}}
}

func matchPayload(base expr.PayloadBase, offset uint32, value []byte) []expr.Any {
	return []expr.Any{&expr.Payload{DestRegister: 1, Base: base, Offset: offset, Len: uint32(len(value))}, &expr.Cmp{Register: 1, Data: value}}
}

// replacePort matches a port at an offset of the transport header, and replaces it.
func replacePort(offset uint32, old, next []byte, checksumOffset uint32) []expr.Any {
	return append(matchPayload(expr.PayloadBaseTransportHeader, offset, old), &expr.Immediate{Register: 1, Data: next}, &expr.Payload{
		OperationType: expr.PayloadWrite, SourceRegister: 1, Base: expr.PayloadBaseTransportHeader, Offset: offset, Len: uint32(len(next)),
		CsumType: expr.CsumTypeInet, CsumOffset: checksumOffset,
	})
}

package lio

import (
	"encoding/binary"
	"encoding/hex"
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"
	"path"
	"slices"
	"strconv"
	"time"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"
)

const (
	filterTimeout = 10 * time.Second
	macLength     = 6
)

// portID is the address of a port in the fabric.
type portID [3]byte

func readPortID(sys fs.FS, dir string) (portID, error) {
	text, err := readSysfs(sys, dir+"/port_id")
	if err != nil {
		return portID{}, err
	}
	id, err := strconv.ParseUint(text, 0, 24)
	return portID{byte(id >> 16), byte(id >> 8), byte(id)}, err
}

// mac returns the address of the port's beacons and FCoE frames in the mode VN2VN.
func (id portID) mac() []byte { return append([]byte{0x0e, 0xfd, 0x00}, id[:]...) }

func newFilter() (*nftables.Conn, error) {
	return nftables.New(nftables.WithSockOptions(func(c *netlink.Conn) error { return c.SetDeadline(time.Now().Add(filterTimeout)) }))
}

// hiddenHosts returns the set of the MAC addresses whose frames the port drops.
func (c controller) hiddenHosts() *nftables.Set {
	table := &nftables.Table{Family: nftables.TableFamilyNetdev, Name: "cairn_fcoe_" + c.device}
	return &nftables.Set{Table: table, Name: "hidden", KeyType: nftables.TypeEtherAddr, HasTimeout: true}
}

// hideFrom drops a host's frames for hidingTime. The kernel ends that by itself.
func hideFrom(host remotePort) error {
	conn, err := newFilter()
	if err != nil {
		return err
	}
	set := host.at.hiddenHosts()
	conn.AddTable(set.Table)
	if err := conn.AddSet(set, []nftables.SetElement{{Key: host.id.mac(), Timeout: hidingTime}}); err != nil {
		return err
	}
	chain := conn.AddChain(&nftables.Chain{
		Table: set.Table, Name: "frames", Type: nftables.ChainTypeFilter, Hooknum: nftables.ChainHookIngress, Priority: nftables.ChainPriorityFilter, Device: host.at.device,
	})
	conn.FlushChain(chain)
	conn.AddRule(&nftables.Rule{Table: set.Table, Chain: chain, Exprs: []expr.Any{
		&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseLLHeader, Offset: macLength, Len: macLength}, // the source
		&expr.Lookup{SourceRegister: 1, SetName: set.Name, SetID: set.ID},
		&expr.Verdict{Kind: expr.VerdictDrop},
	}})
	return conn.Flush()
}

// logOutHiddenHosts sends LOGO to the hosts whose frames the port drops. One is not enough: a host
// tries to log in again, and if its dev_loss_tmo or fast_io_fail_tmo ends meanwhile, libfc abandons
// the request and waits forever. The next LOGO ends that.
func logOutHiddenHosts(sys fs.FS, c controller) error {
	conn, err := newFilter()
	if err != nil {
		return err
	}
	set := c.hiddenHosts()
	// The error for a missing set cannot be told from others.
	tables, err := conn.ListTablesOfFamily(set.Table.Family)
	if err != nil || !slices.ContainsFunc(tables, func(t *nftables.Table) bool { return t.Name == set.Table.Name }) {
		return err
	}
	elements, err := conn.GetSetElements(set)
	if err != nil {
		return err
	}
	var hosts []portID
	for _, host := range elements {
		if len(host.Key) == macLength {
			hosts = append(hosts, portID(host.Key[3:]))
		}
	}
	return c.logOut(sys, hosts)
}

func (c controller) readIfindex(sys fs.FS) (int, error) {
	text, err := readSysfs(sys, "class/net/"+c.device+"/ifindex")
	if err != nil {
		return 0, err
	}
	return strconv.Atoi(text)
}

// logOut sends LOGO to the hosts.
func (c controller) logOut(sys fs.FS, hosts []portID) error {
	if len(hosts) == 0 {
		return nil
	}
	id, err := readPortID(sys, c.dir+"/fc_host/"+path.Base(c.dir))
	if err != nil {
		return err
	}
	name, err := hex.DecodeString(c.Name)
	if err != nil {
		return err
	}
	index, err := c.readIfindex(sys)
	if err != nil {
		return err
	}
	socket, err := unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
	if err != nil {
		return fmt.Errorf("packet socket: %w", err)
	}
	for _, host := range hosts {
		err = errors.Join(err, unix.Sendto(socket, newLogoutFrame(id, host, name), 0, &unix.SockaddrLinklayer{Ifindex: index}))
	}
	return errors.Join(err, unix.Close(socket))
}

// newLogoutFrame returns an Ethernet frame with the request LOGO of the port with this name.
func newLogoutFrame(from, to portID, name []byte) []byte {
	const linkServiceRequest, linkService, logout, startOfFrame, endOfFrame = 0x22, 0x01, 0x05, 0x2e, 0x42
	frame := slices.Concat(
		[]byte{linkServiceRequest}, to[:], []byte{0}, from[:], []byte{linkService},
		[]byte{0x29, 0, 0},       // It starts an exchange, ends its sequence, and expects a response.
		[]byte{0, 0, 0, 0},       // sequence
		[]byte{0, 0, 0xff, 0xff}, // exchange
		[]byte{0, 0, 0, 0},       // parameter
		[]byte{logout, 0, 0, 0, 0}, from[:], name,
	)
	return slices.Concat(
		to.mac(), from.mac(), binary.BigEndian.AppendUint16(nil, unix.ETH_P_FCOE), make([]byte, 13), []byte{startOfFrame},
		frame, binary.LittleEndian.AppendUint32(nil, crc32.ChecksumIEEE(frame)), []byte{endOfFrame, 0, 0, 0},
	)
}

package sandbox

import (
	"encoding/binary"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
)

// filterTimeout limits the wait for the kernel's response to a transaction.
const filterTimeout = 10 * time.Second

// errExpired means that a transaction has changed nothing, because a set element had expired.
var errExpired = fmt.Errorf("a timeout in the packet filter has expired: %w", cairn.ErrUnavailable)

// filter changes the packet filter of a namespace. It is safe for concurrent use.
type filter struct {
	network *namespace

	mu     sync.Mutex
	closed bool
	conn   *nftables.Conn // kept open, because closing waits for the kernel's garbage collection
	socket *netlink.Conn  // the socket of conn
}

// apply runs the commands that build adds as one transaction.
func (f *filter) apply(build func(*nftables.Conn) error) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.closed {
		return errExited
	}
	if f.conn == nil {
		err := f.network.run(func() (err error) {
			f.conn, err = nftables.New(nftables.AsLasting(), nftables.WithSockOptions(func(socket *netlink.Conn) error {
				f.socket = socket
				return nil
			}))
			return err
		})
		if err != nil {
			return fmt.Errorf("packet filter: %w", err)
		}
	}
	err := errors.Join(f.socket.SetDeadline(time.Now().Add(filterTimeout)), build(f.conn))
	if err == nil {
		err = f.conn.Flush()
	}
	if err == nil {
		return nil
	}
	// Responses may be left unread, so the next transaction needs a new socket.
	_ = f.conn.CloseLasting()
	f.conn = nil
	return fmt.Errorf("packet filter: %w", err)
}

// applyUnlessExpired is like apply, but returns errExpired if an element to delete is missing.
func (f *filter) applyUnlessExpired(build func(*nftables.Conn) error) error {
	err := f.apply(build)
	if errors.Is(err, unix.ENOENT) {
		return errExpired
	}
	return err
}

func (f *filter) close() error {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.closed = true
	if f.conn == nil {
		return nil
	}
	return f.conn.CloseLasting()
}

// expiringSet describes a set of numbers that have timeouts.
func expiringSet(table *nftables.Table, name string) *nftables.Set {
	return &nftables.Set{Table: table, Name: name, KeyType: nftables.TypeInetService, HasTimeout: true}
}

func element(key uint16, timeout time.Duration) []nftables.SetElement {
	return []nftables.SetElement{{Key: binary.BigEndian.AppendUint16(nil, key), Timeout: timeout}}
}

// addChain adds a base chain with one rule. device is "" except in the netdev family.
func addChain(c *nftables.Conn, table *nftables.Table, name string, hook *nftables.ChainHook, device string, rule ...expr.Any) {
	chain := c.AddChain(&nftables.Chain{Table: table, Name: name, Type: nftables.ChainTypeFilter, Hooknum: hook, Priority: nftables.ChainPriorityFilter, Device: device})
	c.AddRule(&nftables.Rule{Table: table, Chain: chain, Exprs: rule})
}

// matchTCP returns a rule that runs rest for TCP packets.
func matchTCP(rest ...expr.Any) []expr.Any {
	return append([]expr.Any{&expr.Meta{Key: expr.MetaKeyL4PROTO, Register: 1}, &expr.Cmp{Register: 1, Data: []byte{unix.IPPROTO_TCP}}}, rest...)
}

package cluster

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/record"
	"github.com/cairn-storage/cairn/fsm"
)

// secondNetworkFile is the node's copy of the second network. After a restart of all nodes the
// replicated state is empty until an election, which may be possible only over that network.
const secondNetworkFile = "second-network.json"

// secondNetwork is what a node knows of the second network. Like all addresses, these are hints.
type secondNetwork struct {
	Subnet netip.Prefix
	Peers  map[cairn.NodeID]netip.AddrPort // the nodes that share a link with this one
}

func (s *secondNetwork) equal(other *secondNetwork) bool {
	return other != nil && s.Subnet == other.Subnet && maps.Equal(s.Peers, other.Peers)
}

func secondNetworkIn(view *fsm.View, self cairn.NodeID) *secondNetwork {
	s := &secondNetwork{Subnet: view.SecondNetwork(), Peers: make(map[cairn.NodeID]netip.AddrPort)}
	switch own := view.Node(self); {
	case own == nil || own.IsWitness: // A witness must not open streams, which can carry mirrors.
		s.Subnet = netip.Prefix{}
	case s.Subnet.IsValid():
		for node := range view.Nodes() {
			if address := node.Second.AddressFrom(own.Second); address.IsValid() && node.ID != self {
				s.Peers[node.ID] = address
			}
		}
	}
	return s
}

func loadSecondNetwork(dataDir string) (*secondNetwork, error) {
	path, s := filepath.Join(dataDir, secondNetworkFile), new(secondNetwork)
	text, err := os.ReadFile(path)
	if err == nil {
		err = json.Unmarshal(text, s)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return new(secondNetwork), fmt.Errorf("file %s: %w", path, err)
	}
	return s, nil
}

// HasSecondNetwork reports whether the node of a data directory can start on a second network.
func HasSecondNetwork(dataDir string) bool {
	s, _ := loadSecondNetwork(dataDir) // With an unreadable file it cannot, and Open logs the error.
	return len(s.Peers) > 0
}

// interfaceWatcher is the loop that connects a node to the second network. It finds the node's
// addresses, listens on them and reports them, and passes those of the peers to the router.
type interfaceWatcher struct {
	*Node
	saved     *secondNetwork // nil if the file is unreadable
	listeners map[netip.Addr]net.Listener
	// isReporting is set during a report, which may wait for a leader that needs this loop.
	isReporting atomic.Bool
}

// openSecondNetwork returns the loop, after it has given the router the saved addresses.
func (n *Node) openSecondNetwork() *interfaceWatcher {
	w := &interfaceWatcher{Node: n, listeners: make(map[netip.Addr]net.Listener)}
	saved, err := loadSecondNetwork(n.config.DataDir)
	if n.router.network.Store(saved); err == nil {
		w.saved = saved
	} else {
		n.config.Logger.Warn("node: cannot read its copy of the second network, and needs the first one to start", "error", err)
	}
	return w
}

func (w *interfaceWatcher) run() {
	check := func() { w.config.CheckedSecondNetwork(w.update()) }
	check()
	runEvery(w.life.ctx, w.config.Timing.Lease.TTL/2, check)
	_ = w.listenOn(nil, 0) // Closing reports no errors.
}

func (w *interfaceWatcher) update() error {
	var failed []error
	isCurrent := w.Announced() // Only a view from after the registration is newer than the file.
	view := w.View()
	if isCurrent {
		current := secondNetworkIn(view, w.identity.Node)
		failed = append(failed, w.save(current))
		if !current.equal(w.router.network.Swap(current)) {
			w.router.wake()
		}
	}
	subnet := w.router.network.Load().Subnet
	if !subnet.IsValid() {
		return errors.Join(append(failed, w.listenOn(nil, 0))...)
	}
	first, err := netip.ParseAddrPort(w.config.Listener.Addr().String())
	if err != nil {
		return fmt.Errorf("cluster port: %w", err)
	}
	found, err := w.findAddresses(subnet)
	if err != nil {
		return err
	}
	if !first.Addr().IsUnspecified() {
		failed = append(failed, w.listenOn(found, first.Port()))
	}
	if row := view.Node(w.identity.Node); isCurrent && row != nil && len(found) > 0 {
		if wanted := mergeInterfaces(found, row.Second, first.Port()); !wanted.Equal(row.Second) {
			w.report(subnet, wanted)
		}
	}
	return errors.Join(failed...)
}

func (w *interfaceWatcher) save(current *secondNetwork) error {
	if current.equal(w.saved) {
		return nil
	}
	text, err := json.Marshal(current)
	if err == nil {
		err = record.WriteFile(filepath.Join(w.config.DataDir, secondNetworkFile), text, 0o600)
	}
	if err != nil {
		return fmt.Errorf("cannot save the second network, so a restart needs the first one: %w", err)
	}
	w.saved = current
	return nil
}

// findAddresses returns the machine's addresses in the subnet, apart from the advertised one.
func (w *interfaceWatcher) findAddresses(subnet netip.Prefix) ([]netip.Prefix, error) {
	all, err := w.config.Network.Addresses()
	if err != nil {
		return nil, fmt.Errorf("cannot list the addresses of the interfaces: %w", err)
	}
	advertised, _ := netip.ParseAddrPort(w.config.Advertise) // It may be a host name.
	all = slices.DeleteFunc(all, func(p netip.Prefix) bool { return !subnet.Contains(p.Addr()) || p.Addr() == advertised.Addr() })
	slices.SortFunc(all, netip.Prefix.Compare)
	return all[:min(len(all), cairn.MaxSecondAddresses)], nil
}

// mergeInterfaces retains an address that has vanished without a successor on its link. Otherwise
// a failed interface would look like one that never existed, and health would not report it.
func mergeInterfaces(found []netip.Prefix, known cairn.SecondInterfaces, port uint16) cairn.SecondInterfaces {
	merged := cairn.SecondInterfaces{Port: int64(port)}
	for _, address := range found {
		merged.Addresses = append(merged.Addresses, address.String())
	}
	for _, text := range known.Addresses {
		if old, err := netip.ParsePrefix(text); err == nil && !slices.ContainsFunc(found, old.Overlaps) && len(merged.Addresses) < cairn.MaxSecondAddresses {
			merged.Addresses = append(merged.Addresses, text)
		}
	}
	return merged
}

// listenOn opens the cluster port on the addresses, and closes it on all others of the second network.
func (w *interfaceWatcher) listenOn(addresses []netip.Prefix, port uint16) error {
	for address, listener := range w.listeners {
		if !slices.ContainsFunc(addresses, func(p netip.Prefix) bool { return p.Addr() == address }) {
			_ = listener.Close() // Its connections stay open, and it accepts no more either way.
			delete(w.listeners, address)
		}
	}
	var failed []error
	for _, p := range addresses {
		if w.listeners[p.Addr()] != nil {
			continue
		}
		listener, err := w.config.Network.Listen(netip.AddrPortFrom(p.Addr(), port).String())
		if err != nil {
			failed = append(failed, err)
			continue
		}
		w.listeners[p.Addr()] = w.config.LimitListener(listener)
		w.port.Serve(w.listeners[p.Addr()])
	}
	return errors.Join(failed...)
}

func (w *interfaceWatcher) report(subnet netip.Prefix, interfaces cairn.SecondInterfaces) {
	if !w.isReporting.CompareAndSwap(false, true) {
		return
	}
	w.life.running.Go(func() {
		defer w.isReporting.Store(false)
		ctx, cancel := context.WithTimeout(w.life.ctx, w.config.Timing.Call)
		defer cancel()
		meta := fsm.Meta{At: w.config.Now().UnixNano(), Actor: "node/" + string(w.identity.Node)}
		result, err := w.Apply(ctx, meta, &fsm.ReportSecondInterfaces{Node: w.identity.Node, Subnet: subnet.String(), Interfaces: interfaces})
		if err = errors.Join(err, result.Err); err != nil && w.life.ctx.Err() == nil {
			w.config.Logger.Warn("node: cannot report its addresses in the second network; retrying", "error", err)
		}
	})
}

// hostAddresses implements Network.Addresses on the host's network.
func hostAddresses() (all []netip.Prefix, _ error) {
	addresses, err := net.InterfaceAddrs()
	for _, address := range addresses {
		if prefix, err := netip.ParsePrefix(address.String()); err == nil {
			all = append(all, prefix)
		}
	}
	return all, err
}

func listenTCP(address string) (net.Listener, error) { return net.Listen("tcp", address) }

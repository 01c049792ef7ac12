package fsm

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"regexp"
	"slices"

	"github.com/cespare/xxhash/v2"

	"github.com/cairn-storage/cairn"
)

func configureServerOperation() *Operation {
	return &Operation{
		Kind:       cairn.TaskConfigureServer,
		Runner:     RunByServer,
		Steps:      []string{string(cairn.ServerStarting), string(cairn.ServerUpdating), string(cairn.ServerError)},
		Activity:   "configuring",
		requests:   []Command{&ManageShareServer{}, &CreateFileServer{}, &UpdateShareNetwork{}, &UpdateSecurityService{}},
		succeeds:   "the share server is active with its current settings",
		noReturn:   "the request",
		effect:     ignoresLocks,
		lock:       noLock(),
		hasNoShare: true,
		progress:   (*View).serverConfigurationProgress,
		waitsFor:   (*View).waitsForServer,
		permanent:  retriesEveryFault(),
		abort:      (*Tx).endTask,
		cancel:     cancellation{text: "no; request the opposite"},
		failover:   continuesAfterFailover(),
	}
}

func deleteServerOperation() *Operation {
	return &Operation{
		Kind:       cairn.TaskDeleteServer,
		Runner:     RunByServer,
		Steps:      []string{string(cairn.ServerDeleting)},
		Activity:   "deleting",
		requests:   []Command{&DeleteShareServer{}, &DeleteShareNetwork{}},
		succeeds:   "the share server has stopped and left its domain",
		noReturn:   "the request",
		effect:     ignoresLocks,
		lock:       noLock(),
		hasNoShare: true,
		progress:   (*View).serverDeletionProgress,
		waitsFor:   (*View).waitsForServer,
		permanent:  permanentFaults{text: "retries; unmanaging the server skips its domain"},
		abort:      (*Tx).endTask,
		cancel:     cancellation{text: "no"},
		failover:   failoverReaction{text: "succeeds, unless it must leave a domain"},
	}
}

// Limits of share servers. Each server is a set of processes, so a project cannot have many.
const (
	MaxServersPerProject = 256
	MaxServersPerNode    = 512
	MaxServerIdentity    = 32 << 10
	maxPhysicalNetworks  = 64
)

// hostNamePattern matches the names that are valid both in DNS and for NetBIOS.
var hostNamePattern = regexp.MustCompile(`^[a-z]([a-z0-9-]{0,13}[a-z0-9])?$`)

func checkHostName(name string) error {
	if !hostNamePattern.MatchString(name) {
		return wrapf(cairn.ErrInvalid, "host name %.40q: want 1 to 15 lower-case letters, digits and inner dashes, starting with a letter", name)
	}
	return nil
}

// DeclareServerSupport records which share servers a node can run.
type DeclareServerSupport struct {
	Node    cairn.NodeID
	Support cairn.ShareServerSupport
}

// ManageShareServer creates a server without shares, which is not deleted for being unused. With
// the name and addresses of a file server that it replaces, clients need no changes. An empty Name
// or Addresses is chosen as for any server.
type ManageShareServer struct {
	ID          cairn.ShareServerID
	Name        string
	Network     cairn.ShareNetworkID
	Node        cairn.NodeID
	Addresses   []string // without prefix lengths
	Failover    cairn.FailoverPolicy
	Annotations map[string]string
}

// DeleteShareServer deletes a server that has no shares. With KeepAccount, the server does not
// leave its domain, so it needs no domain controller.
type DeleteShareServer struct {
	ID          cairn.ShareServerID
	KeepAccount bool
}

// ExpireShareServer deletes a server that has had no shares since UnusedSince.
type ExpireShareServer struct {
	Node        cairn.NodeID
	ID          cairn.ShareServerID
	UnusedSince int64
}

// ReportShareServer is the holder's report on one generation of a server.
type ReportShareServer struct {
	Node       cairn.NodeID
	ID         cairn.ShareServerID
	Generation uint64
	// Stopped confirms that the node no longer answers the addresses of a server that is leaving
	// it or being deleted.
	Stopped bool
	Fault   cairn.Fault
	// SealedIdentity, if set, replaces the server's identity, whatever the generation.
	SealedIdentity *[]byte
	// Port, if set, replaces the server's Neutron port and starts a new generation.
	Port *ServerPort
}

func (*DeclareServerSupport) opCode() Op                  { return OpDeclareServerSupport }
func (c *DeclareServerSupport) idempotencyTarget() string { return "node/" + string(c.Node) }

func (*ManageShareServer) opCode() Op                  { return OpManageShareServer }
func (c *ManageShareServer) idempotencyTarget() string { return "sharenetwork/" + string(c.Network) }

func (*DeleteShareServer) opCode() Op                  { return OpDeleteShareServer }
func (c *DeleteShareServer) idempotencyTarget() string { return "shareserver/" + string(c.ID) }

func (*ExpireShareServer) opCode() Op                  { return OpExpireShareServer }
func (c *ExpireShareServer) idempotencyTarget() string { return "shareserver/" + string(c.ID) }

func (*ReportShareServer) opCode() Op                  { return OpReportShareServer }
func (c *ReportShareServer) idempotencyTarget() string { return "shareserver/" + string(c.ID) }

func (c *DeclareServerSupport) apply(tx *Tx) (string, error) {
	old := tx.Node(c.Node)
	switch {
	case old == nil:
		return "", notFoundError(cairn.KindNode, c.Node)
	case len(c.Support.Networks) > maxPhysicalNetworks || c.Support.MaxShares < 0 || c.Support.MaxSize < 0:
		return "", wrapf(cairn.ErrInvalid, "node %s: want at most %d physical networks, and no negative limit", old.Name, maxPhysicalNetworks)
	}
	row := *old
	row.ShareServers = c.Support
	putRow(tx, tx.nodes, &row)
	return string(c.Node), nil
}

func (c *ManageShareServer) apply(tx *Tx) (string, error) {
	network, err := tx.findLiveNetwork(c.Network)
	if err = cmp.Or(err, checkID(cairn.KindShareServer, c.ID), tx.checkIDUnused(cairn.KindShareServer, string(c.ID)),
		checkAnnotations(c.Annotations, maxReplicaAnnotationBytes)); err != nil {
		return "", err
	}
	node := tx.Node(c.Node)
	switch {
	case node == nil:
		return "", notFoundError(cairn.KindNode, c.Node)
	case network.IsOfFileServer():
		return "", fileServerNetworkError(network)
	case c.Name != "" && checkHostName(c.Name) != nil:
		return "", checkHostName(c.Name)
	case tx.ShareServerByName(c.Name) != nil:
		return "", wrapf(cairn.ErrExists, "share server %s: that host name is taken", c.Name)
	}
	row := cairn.ShareServer{ID: c.ID, Name: c.Name, Node: c.Node, Failover: serverPolicy(c.Failover), Managed: true, Annotations: c.Annotations}
	if err := tx.createServer(&row, network, network.SubnetFor(node), c.Addresses); err != nil {
		return "", err
	}
	tx.startServerTask(&row, cairn.TaskConfigureServer, "")
	return string(c.ID), nil
}

// serverPolicy returns the policy of a server for shares with the given one, which may be "".
func serverPolicy(p cairn.FailoverPolicy) cairn.FailoverPolicy {
	if p == cairn.FailoverAuto {
		return p
	}
	return cairn.FailoverManual
}

// createServer completes and writes the row of a new server. subnet is nil if the server's node
// reaches none.
func (tx *Tx) createServer(row *cairn.ShareServer, network *cairn.ShareNetwork, subnet *cairn.Subnet, chosen []string) (err error) {
	node := tx.Node(row.Node)
	if row.Addresses, err = tx.admitServer(node, network, subnet, chosen); err != nil {
		return err
	}
	for hash := xxhash.Sum64String(string(row.ID)); row.Name == "" || tx.ShareServerByName(row.Name) != nil; hash++ {
		row.Name = fmt.Sprintf("cairn-%09x", hash%(1<<36))
	}
	row.Project, row.Network, row.Subnet, row.Holder = network.Project, network.ID, subnet.ID, row.Node
	row.Want, row.Generation, row.CreatedAt = cairn.Present, 1, tx.meta.At
	putRow(tx, tx.servers, row)
	tx.emitEvent("shareserver.creating", row.Project, row.Ref(), row.Name, node.Name, network.Name)
	return nil
}

// admitServer returns the addresses for a new server on the node, or why there can be none.
func (v *View) admitServer(node *cairn.Node, network *cairn.ShareNetwork, subnet *cairn.Subnet, chosen []string) ([]string, error) {
	others, onNode := slices.Collect(v.ShareServers(network.Project)), 0
	for server := range v.ShareServers("") {
		if server.Node == node.ID {
			onNode++
		}
	}
	switch {
	case subnet == nil:
		return nil, wrapf(cairn.ErrNotSupported, "node %s: reaches no subnet of %s", node.Name, network.Ref())
	case len(others) >= MaxServersPerProject:
		return nil, wrapf(cairn.ErrQuota, "project %s: has %d share servers, which is the limit", network.Project, len(others))
	case onNode >= MaxServersPerNode:
		return nil, wrapf(cairn.ErrCapacity, "node %s: has %d share servers, which is the limit; delete unused servers, or add a node", node.Name, onNode)
	case subnet.UsesNeutron() && len(chosen) == 0:
		return nil, nil // Its first port determines the address.
	}
	addresses, err := allocateAddresses(subnet, v.addressesOnSegment(subnet.Segment, others), chosen)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", network.Ref(), err)
	}
	return addresses, nil
}

// addressesOnSegment returns the addresses that the servers have on the segment. Several networks
// of one project can be on the same segment.
func (v *View) addressesOnSegment(segment cairn.Segment, servers []*cairn.ShareServer) map[netip.Addr]bool {
	used := make(map[netip.Addr]bool)
	for _, s := range servers {
		if v.SubnetOf(s).Segment == segment {
			for _, address := range s.Addresses {
				used[netip.MustParsePrefix(address).Addr()] = true
			}
		}
	}
	return used
}

// allocateAddresses returns one address for each IP version of the subnet: a chosen one, which may
// be outside the allocation range, or else the first unused one of that range.
func allocateAddresses(subnet *cairn.Subnet, used map[netip.Addr]bool, chosen []string) (addresses []string, err error) {
	chosen = slices.Clone(chosen)
	for _, a := range []cairn.Addressing{subnet.IPv4, subnet.IPv6} {
		if a.CIDR == "" {
			continue
		}
		network, next, last := netip.MustParsePrefix(a.CIDR), netip.MustParseAddr(a.First), netip.MustParseAddr(a.Last)
		isTaken := func(address netip.Addr) bool { return used[address] || address.String() == a.Gateway }
		if at := slices.IndexFunc(chosen, func(text string) bool { _, err := canonicalizeHost("", &text, network); return err == nil }); at >= 0 {
			if next = netip.MustParseAddr(chosen[at]); isTaken(next) {
				return nil, wrapf(cairn.ErrExists, "address %s: belongs to the gateway or to another share server", next)
			}
			chosen = slices.Delete(chosen, at, at+1)
		}
		for ; isTaken(next); next = next.Next() {
			if next == last {
				return nil, wrapf(cairn.ErrCapacity, "no address from %s to %s is free for another share server; delete unused servers", a.First, a.Last)
			}
		}
		addresses = append(addresses, netip.PrefixFrom(next, network.Bits()).String())
	}
	if len(chosen) > 0 {
		return nil, wrapf(cairn.ErrInvalid, "address %.60q: want at most one host address in each CIDR of the subnet", chosen[0])
	}
	return addresses, nil
}

// reconfigureServers makes the servers of a network apply its security services again.
func (tx *Tx) reconfigureServers(network cairn.ShareNetworkID) {
	for _, old := range slices.Collect(tx.ShareServersIn(network)) {
		row := *old
		row.Generation++
		putRow(tx, tx.servers, &row)
		if row.Want == cairn.Present {
			tx.startServerTask(&row, cairn.TaskConfigureServer, "")
		}
	}
}

func (v *View) findServer(id cairn.ShareServerID) (*cairn.ShareServer, error) {
	if s := v.ShareServer(id); s != nil {
		return s, nil
	}
	return nil, notFoundError(cairn.KindShareServer, id)
}

func (c *DeleteShareServer) apply(tx *Tx) (string, error) {
	server, err := tx.findServer(c.ID)
	if err != nil {
		return "", err
	}
	if share := firstRow(tx.SharesOfServer(server)); share != nil {
		return "", inUseByShareError(server.Ref(), share)
	}
	want := cairn.Absent
	if c.KeepAccount {
		want = cairn.Released
	}
	tx.startServerRemoval(server, want)
	return string(c.ID), nil
}

func (c *ExpireShareServer) apply(tx *Tx) (string, error) {
	server, err := tx.findServer(c.ID)
	if err != nil {
		return "", err
	}
	if server.Node != c.Node || server.Managed || c.UnusedSince == 0 || server.UnusedSince != c.UnusedSince {
		return "", wrapf(cairn.ErrStale, "%s: has been used or moved in the meantime", server.Ref())
	}
	tx.startServerRemoval(server, cairn.Absent)
	return string(c.ID), nil
}

// startServerRemoval requests the removal of a server. A request to keep its account is final.
func (tx *Tx) startServerRemoval(old *cairn.ShareServer, want cairn.Presence) {
	if old.Want == want || old.Want == cairn.Released {
		tx.startServerTask(old, cairn.TaskDeleteServer, "")
		return
	}
	row := *old
	row.Want, row.Generation, row.Fault = want, row.Generation+1, cairn.Fault{}
	putRow(tx, tx.servers, &row)
	tx.startServerTask(&row, cairn.TaskDeleteServer, "")
	if old.Want == cairn.Present {
		tx.emitEvent("shareserver.deleting", row.Project, row.Ref(), row.Name)
	}
}

// HasAccountToRemove reports whether a deleted server may have an account in a directory. Its node
// may have joined a domain without reporting the identity, unless the server never had an address.
func (v *View) HasAccountToRemove(s *cairn.ShareServer) bool {
	return s.Want == cairn.Absent && len(s.Addresses) > 0 && (len(s.SealedIdentity) > 0 || len(v.ShareNetwork(s.Network).SecurityServices) > 0)
}

// dropServer removes the row of a server whose addresses no node answers any more.
func (tx *Tx) dropServer(s *cairn.ShareServer) {
	for _, old := range slices.Collect(tx.SharesOfServer(s)) {
		row := *old
		row.Server = ""
		putRow(tx, tx.shares, &row)
	}
	removeRow(tx, tx.servers, string(s.ID))
	tx.emitEvent("shareserver.deleted", s.Project, s.Ref(), s.Name)
	if network := *tx.ShareNetwork(s.Network); network.IsOfFileServer() {
		network.Deleting = true
		putRow(tx, tx.networks, &network)
	}
	tx.dropNetworkIfDeleted(s.Network)
}

func (c *ReportShareServer) apply(tx *Tx) (string, error) {
	old, err := tx.findServer(c.ID)
	switch {
	case err != nil:
		return "", err
	case old.Holder != c.Node:
		return "", wrapf(cairn.ErrStale, "%s: is on another node", old.Ref())
	case c.SealedIdentity != nil && len(*c.SealedIdentity) > MaxServerIdentity+sealingOverhead:
		return "", wrapf(cairn.ErrInvalid, "%s: its identity has more than %d bytes", old.Ref(), MaxServerIdentity)
	}
	row := *old
	row.SealedIdentity = *cmp.Or(c.SealedIdentity, &old.SealedIdentity)
	switch {
	case c.Generation != row.Generation:
	case c.Port != nil:
		if err := tx.setServerPort(&row, *c.Port); err != nil {
			return "", err
		}
	case c.Stopped && row.Holder != row.Node:
		handOver(&row)
	case c.Stopped && row.Want != cairn.Present:
		tx.dropServer(old)
		return string(c.ID), nil
	default:
		row.Observed, row.Fault = c.Generation, tx.mergeFault(old.Fault, c.Fault)
	}
	putRow(tx, tx.servers, &row)
	switch {
	case !row.Fault.Healthy() && old.Fault.Healthy():
		tx.emitEvent("shareserver.fault", row.Project, row.Ref(), row.Name, row.Fault.Message)
	case row.Status() == cairn.ServerActive && old.Status() != cairn.ServerActive:
		tx.emitEvent("shareserver.active", row.Project, row.Ref(), row.Name, tx.Node(row.Node).Name)
	}
	return string(c.ID), nil
}

// handOver lets the server's node answer its addresses. The previous holder must have stopped.
func handOver(s *cairn.ShareServer) {
	s.Holder, s.Generation, s.Observed, s.Fault = s.Node, s.Generation+1, 0, cairn.Fault{}
}

// ShareServerConditions returns the health problems of a share server.
func (v *View) ShareServerConditions(s *cairn.ShareServer) []cairn.Condition {
	c := cairn.Condition{Health: cairn.HealthDegraded, Reason: cairn.ReasonServerFault, Message: s.Fault.Message, Since: s.Fault.At}
	switch node := v.Node(s.Node); {
	case node.State == cairn.NodeDown:
		// Its shares report whether clients are affected, so the server is only degraded.
		c = nodeDownCondition(node)
		c.Health = cairn.HealthDegraded
	case s.Fault.Healthy():
		return v.appendLoopFailureConditions(s.Ref(), s.Project, v.standbysApartConditions(s))
	}
	return v.appendLoopFailureConditions(s.Ref(), s.Project, []cairn.Condition{c})
}

// standbysApartConditions returns a condition if a failover could not take all replicated shares of the
// server to one node.
func (v *View) standbysApartConditions(s *cairn.ShareServer) []cairn.Condition {
	if s.Failover != cairn.FailoverAuto {
		return nil
	}
	shares, standbys := 0, make(map[cairn.NodeID]int)
	for share := range v.LiveSharesOfServer(s) {
		nodes := slices.DeleteFunc(v.replicaNodes(share), func(id cairn.NodeID) bool { return id == s.Node })
		for _, id := range nodes {
			standbys[id]++
		}
		shares += min(len(nodes), 1)
	}
	if shares == 0 || slices.Contains(slices.Collect(maps.Values(standbys)), shares) {
		return nil
	}
	return []cairn.Condition{{
		Health: cairn.HealthAtRisk, Reason: cairn.ReasonStandbysApart,
		Message: "no other node has a standby of each of its shares, so some would not be served after a failover",
	}}
}

// startServerTask records a task of a server, or joins the running one of that kind. An empty id is
// derived from the server's generation, because one command can change many servers.
func (tx *Tx) startServerTask(s *cairn.ShareServer, kind cairn.TaskKind, id cairn.TaskID) {
	task := &cairn.Task{ID: cmp.Or(id, SubtaskID(cairn.TaskID(s.ID), fmt.Sprint(kind, s.Generation))), Kind: kind, Project: s.Project, Subject: string(s.ID)}
	if running := firstRow(scanIndex(tx.running, runningByOwner, runningTaskKey(task))); running != nil {
		tx.task = running.ID
	} else if tx.hasVersion(serverTasksVersion) {
		tx.startTask(nil, task)
	}
}

func (v *View) serverOfTask(t *cairn.Task) *cairn.ShareServer {
	return v.ShareServer(cairn.ShareServerID(t.Subject))
}

func serverDeletedState() derivedTaskState {
	return failedTaskState(cairn.FaultMissing, "the share server was deleted meanwhile")
}

func (v *View) serverConfigurationProgress(t *cairn.Task, _ *cairn.Share) derivedTaskState {
	s := v.serverOfTask(t)
	if s == nil || s.Want != cairn.Present {
		return serverDeletedState()
	}
	return runningTaskState(s.Status(), s.Fault).succeedIf(s.Status() == cairn.ServerActive)
}

func (v *View) serverDeletionProgress(t *cairn.Task, _ *cairn.Share) derivedTaskState {
	if s := v.serverOfTask(t); s != nil {
		return runningTaskState(s.Status(), s.Fault)
	}
	return derivedTaskState{state: cairn.TaskSucceeded}
}

func (v *View) waitsForServer(t *cairn.Task) string { return v.nameNode(v.serverOfTask(t).Holder) }

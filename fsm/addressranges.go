package fsm

import (
	"cmp"
	"iter"
	"net/netip"
	"slices"

	"github.com/cairn-storage/cairn"
)

// maxRangeSize bounds the search for a free address.
const maxRangeSize = 1 << 16

// AddAddressRange lets the cluster assign a range of service addresses. It changes no share.
type AddAddressRange struct{ Range cairn.AddressRange }

// RemoveAddressRange removes a range from which no address is assigned.
type RemoveAddressRange struct {
	Name string
	// KeepAssigned also removes a range that is in use. Its shares keep their addresses.
	KeepAssigned bool
}

// AssignServiceAddress gives a share an address of a range, unless it has an address.
type AssignServiceAddress struct{ Share cairn.ShareID }

func (*AddAddressRange) opCode() Op                  { return OpAddAddressRange }
func (c *AddAddressRange) idempotencyTarget() string { return "addressrange/" + c.Range.Name }

func (*RemoveAddressRange) opCode() Op                  { return OpRemoveAddressRange }
func (c *RemoveAddressRange) idempotencyTarget() string { return "addressrange/" + c.Name }

func (*AssignServiceAddress) opCode() Op                  { return OpAssignServiceAddress }
func (c *AssignServiceAddress) idempotencyTarget() string { return "share/" + string(c.Share) }

// AddressRange returns the range with the name, or nil.
func (v *View) AddressRange(name string) *cairn.AddressRange { return getRow(v.addressRanges, name) }

// AddressRanges yields all ranges of service addresses, ordered by name.
func (v *View) AddressRanges() iter.Seq[*cairn.AddressRange] { return scanRows(v.addressRanges, "") }

func (c *AddAddressRange) apply(tx *Tx) (string, error) {
	row := c.Range
	if err := checkAddressRange(&row); err != nil {
		return "", err
	}
	network, _ := netip.ParsePrefix(row.CIDR) // The range has been checked.
	if err := tx.checkOutsideSecondNetwork(row.Ref().String(), network); err != nil {
		return "", err
	}
	for _, p := range row.Protocols {
		if err := tx.checkProtocolAccepted(c, row.Ref(), p); err != nil {
			return "", err
		}
	}
	if old := tx.AddressRange(row.Name); old != nil {
		if old.CIDR != row.CIDR || old.First != row.First || old.Last != row.Last || old.Project != row.Project || !slices.Equal(old.Protocols, row.Protocols) {
			return "", wrapf(cairn.ErrExists, "%s: exists with other settings; choose another name", old.Ref())
		}
		return row.Name, nil
	}
	first, _ := row.Bounds()
	for other := range tx.AddressRanges() {
		if start, _ := other.Bounds(); other.Contains(first) || row.Contains(start) {
			return "", wrapf(cairn.ErrExists, "%s: overlaps %s, which has %s-%s", row.Ref(), other.Ref(), other.First, other.Last)
		}
	}
	row.Assigned, row.CreatedAt = "", tx.meta.At
	putRow(tx, tx.addressRanges, &row)
	tx.emitEvent("addressrange.added", "", row.Ref(), row.Name, row.First, row.Last)
	return row.Name, nil
}

// checkAddressRange validates a range, and converts it to canonical form.
func checkAddressRange(r *cairn.AddressRange) error {
	if err := cairn.CheckName("address range", r.Name); err != nil {
		return err
	}
	if r.Project != "" {
		if err := cairn.CheckName("project", string(r.Project)); err != nil {
			return err
		}
	}
	legal := slices.DeleteFunc(slices.Concat(cairn.Protocols(cairn.FormatFiles), cairn.Protocols(cairn.FormatBlock)),
		func(p cairn.Protocol) bool { return !p.Traits().HasServiceAddresses() })
	for _, p := range r.Protocols {
		if !slices.Contains(legal, p) {
			return wrapf(cairn.ErrInvalid, "%s: protocol %.40q: want %s", r.Ref(), p, cairn.JoinProtocols(legal))
		}
	}
	if r.CIDR == "" {
		return wrapf(cairn.ErrInvalid, "%s: needs a network, and its first and last address", r.Ref())
	}
	a := cairn.Addressing{CIDR: r.CIDR, First: r.First, Last: r.Last}
	if err := checkAddressing(&a, "IPv4 or IPv6", func(a netip.Addr) bool { return !a.Is4In6() }); err != nil {
		return err
	}
	r.CIDR, r.First, r.Last, r.Protocols = a.CIDR, a.First, a.Last, slices.Compact(slices.Sorted(slices.Values(r.Protocols)))
	size := 0
	for range addressesOf(r) {
		if size++; size > maxRangeSize {
			return wrapf(cairn.ErrInvalid, "%s: has more than %d addresses; choose a smaller range", r.Ref(), maxRangeSize)
		}
	}
	return nil
}

// addressesOf yields each address of a range, and ends with the one that was assigned last. A
// released address is thus reused late, when its old clients have most likely stopped retrying.
func addressesOf(r *cairn.AddressRange) iter.Seq[netip.Addr] {
	first, last := r.Bounds()
	end, err := netip.ParseAddr(r.Assigned)
	if err != nil || !r.Contains(end) {
		end = last
	}
	return func(yield func(netip.Addr) bool) {
		for address := end; ; {
			if address = address.Next(); !address.IsValid() || last.Less(address) {
				address = first
			}
			if !yield(address) || address == end {
				return
			}
		}
	}
}

// freeAddresses yields the addresses of a range that no node, share or file server has.
func (v *View) freeAddresses(r *cairn.AddressRange) iter.Seq[netip.Addr] {
	return func(yield func(netip.Addr) bool) {
		ofNodes := make(map[netip.Addr]bool)
		for node := range v.Nodes() {
			for _, address := range addressesOfNode(node) {
				ofNodes[address] = true
			}
		}
		servers := v.FileServers()
		for address := range addressesOf(r) {
			if !ofNodes[address] && servers[address] == nil && firstRow(scanIndex(v.addresses, addressesByAddress, ownerKey(address.String()))) == nil && !yield(address) {
				return
			}
		}
	}
}

// AddressRangeUsage returns how many addresses the cluster has assigned from a range, and how many
// it can still assign.
func (v *View) AddressRangeUsage(r *cairn.AddressRange) (assigned, free int) {
	for range v.freeAddresses(r) {
		free++
	}
	for address := range v.FileServers() {
		if r.Contains(address) {
			assigned++
		}
	}
	return assigned + len(v.sharesAssignedFrom(r)), free
}

func (v *View) sharesAssignedFrom(r *cairn.AddressRange) (shares []cairn.ShareID) {
	for row := range scanRows(v.addresses, "") {
		if row.IsAssigned && r.Contains(v.ServiceAddress(row.Share).Addr()) {
			shares = append(shares, row.Share)
		}
	}
	return shares
}

func (c *RemoveAddressRange) apply(tx *Tx) (string, error) {
	r := tx.AddressRange(c.Name)
	if r == nil {
		return "", notFoundError(cairn.KindAddressRange, c.Name)
	}
	if shares := tx.sharesAssignedFrom(r); len(shares) > 0 && !c.KeepAssigned {
		s := tx.Share(shares[0])
		return "", wrapf(cairn.ErrInUse, "%s: has %s, such as that of %s in project %s; remove them first, or let the shares keep them",
			r.Ref(), plural(len(shares), "assigned address", "assigned addresses"), s.Ref(), s.Project)
	}
	removeRow(tx, tx.addressRanges, c.Name)
	tx.emitEvent("addressrange.removed", "", r.Ref(), r.Name)
	return c.Name, nil
}

// AddressRangesFor returns the ranges whose addresses a share may get, those of its project first.
func (v *View) AddressRangesFor(s *cairn.Share) []*cairn.AddressRange {
	var own, common []*cairn.AddressRange
	for r := range v.AddressRanges() {
		switch {
		case !r.IsFor(s):
		case r.Project != "":
			own = append(own, r)
		default:
			common = append(common, r)
		}
	}
	return append(own, common...)
}

func (c *AssignServiceAddress) apply(tx *Tx) (string, error) {
	s := tx.Share(c.Share)
	if s == nil {
		return "", notFoundError(cairn.KindShare, c.Share)
	}
	if err := tx.checkCanChangeSettings(s); err != nil || tx.ServiceAddress(s.ID).IsValid() {
		return string(s.ID), err
	}
	tx.rememberNodeAddress(s)
	if err := tx.assignAddress(s); err != nil {
		return "", err
	}
	tx.updateDesiredState(tx.Replica(s.Active), nil)
	return string(s.ID), nil
}

// assignAddress gives a share the next free address. After an error, the caller must undo its writes.
func (tx *Tx) assignAddress(s *cairn.Share) error {
	if err := tx.checkCanHaveAddress(s); err != nil {
		return err
	}
	ranges := tx.AddressRangesFor(s)
	if len(ranges) == 0 {
		return wrapf(cairn.ErrPrecondition, "%s: cannot get a service address: project %s has no address range for %s; an administrator can add one", s.Ref(), s.Project, s.Protocol)
	}
	if err := tx.checkNodesServeAddress(s); err != nil {
		return err
	}
	for _, r := range ranges {
		for address := range tx.freeAddresses(r) {
			return tx.withinLimits(func() error {
				tx.requestsQuota = true
				tx.takeAddress(s, *r, address)
				return nil
			})
		}
	}
	return wrapf(cairn.ErrPrecondition, "%s: cannot get a service address: %s has no free address; an administrator can add another range", s.Ref(), ranges[0].Ref())
}

// checkNodesServeAddress returns an error if the server of a volume's primary or of one of its
// mirrors would not respond at a service address.
func (v *View) checkNodesServeAddress(s *cairn.Share) error {
	capability := s.Protocol.Traits().AddressCapability
	if capability == "" {
		return nil
	}
	for r := range v.ReplicasOf(s.ID) {
		if r.Want.Presence == cairn.Present && !r.IsAsync && !slices.Contains(v.Pool(r.Pool).Capabilities, capability) {
			return wrapf(cairn.ErrPrecondition, "%s: cannot get a service address: node %s could not serve it; its %s.listen must name all addresses, and its server needs CAP_NET_ADMIN",
				s.Ref(), v.Node(r.Node).Name, s.Protocol)
		}
	}
	return nil
}

func (tx *Tx) takeAddress(s *cairn.Share, r cairn.AddressRange, address netip.Addr) {
	network, _ := netip.ParsePrefix(r.CIDR) // Stored ranges are always valid.
	text := netip.PrefixFrom(address, network.Bits()).String()
	r.Assigned = address.String()
	putRow(tx, tx.addressRanges, &r)
	putRow(tx, tx.addresses, &cairn.ServiceAddress{Share: s.ID, Address: text, IsAssigned: true})
	tx.emitEvent("share.address", s.Project, s.Ref(), s.Name, text)
}

// ShouldGetAddress reports whether a share has no service address, and a range is meant for it.
func (v *View) ShouldGetAddress(s *cairn.Share) bool {
	return len(v.AddressRangesFor(s)) > 0 && v.CanGetAddress(s)
}

// CanGetAddress reports whether a share has no service address, and its type offers one.
func (v *View) CanGetAddress(s *cairn.Share) bool {
	t := cmp.Or(v.Type(s.Type), v.UnstoredType(s.Type)) // A dry run stores no type.
	return s.Network == "" && !v.ServiceAddress(s.ID).IsValid() && t.OffersServiceAddress(s.Protocol)
}

// assignAddressToNewShare assigns a file share's address before any client learns its location. A
// volume waits for a host that needs one.
func (tx *Tx) assignAddressToNewShare(s *cairn.Share) error {
	switch t := tx.Type(s.Type); {
	case !s.IsVolume() && tx.ShouldGetAddress(s):
		return tx.assignAddress(s)
	case t.HasWritableReplicas && s.Network == "":
		return noAddressForWritableError(s, t)
	default:
		return tx.checkLimitHasOwnServer(s, t, false, false)
	}
}

// assignAddressIfPossible is for requests that give access to existing data. A lack of addresses
// must not reject them, so it only causes an event and a health condition.
func (tx *Tx) assignAddressIfPossible(s *cairn.Share) {
	// An address would make a running retype fail, if the new type offers none.
	if move := tx.Move(s.ID); !tx.ShouldGetAddress(s) || move.Running() && move.Type != "" {
		return
	}
	if err := tx.withSavepoint(func() error { return tx.assignAddress(s) }); err != nil {
		tx.emitEvent("share.address/missing", s.Project, s.Ref(), s.Name, err.Error())
		return
	}
	tx.updateDesiredState(tx.Replica(s.Active), nil)
}

// HasAssignedAddress reports whether the share's service address comes from a range.
func (v *View) HasAssignedAddress(id cairn.ShareID) bool {
	row := getRow(v.addresses, string(id))
	return row != nil && row.IsAssigned
}

// canReleaseAddress reports whether the share has an assigned address that no client can be using.
func (v *View) canReleaseAddress(s *cairn.Share) bool {
	return v.HasAssignedAddress(s.ID) && len(v.ClientsNeedingAddress(s))+len(s.FencedHosts) == 0
}

// ClientsNeedingAddress returns the clients that find a share's next node only through a service
// address. Cairn's own NBD client, which also replays writes, queries the cluster instead. Imports
// and exports are not counted, because they end soon.
func (v *View) ClientsNeedingAddress(s *cairn.Share) (clients []string) {
	rules := v.RulesOf(s.ID, "")
	if s.IsVolume() { // The hosts of its snapshots use the same address.
		rules = v.AllRulesOf(s.ID)
	}
	for rule := range rules {
		if task := v.Task(s.ID); !rule.ReplaysWrites && !rule.State.Denied() && (!task.Running() || task.Subject != string(rule.ID)) {
			clients = append(clients, rule.Who)
		}
	}
	return clients
}

// addressConditions returns a condition if a share would fail over without its clients. Without a
// range, the operator may direct clients by other means, so that is not a matter of health.
func (v *View) addressConditions(s *cairn.Share) []cairn.Condition {
	if !v.ShouldGetAddress(s) || len(v.ClientsNeedingAddress(s)) == 0 || len(slices.Collect(v.ReplicasOf(s.ID))) < 2 {
		return nil
	}
	return []cairn.Condition{{Health: cairn.HealthDegraded, Reason: cairn.ReasonNoAddress, Message: "it has no service address, so its clients cannot follow a failover"}}
}

// sharesThatMayLackAddress returns the IDs of all shares that may have an address condition.
func (v *View) sharesThatMayLackAddress() (ids []string) {
	if v.addressRanges.raw.len() == 0 {
		return nil
	}
	add := func(id cairn.ShareID) {
		if getRow(v.addresses, string(id)) == nil {
			ids = append(ids, string(id))
		}
	}
	for t := range scanRows(v.types, "") {
		if t.Failover == cairn.FailoverAuto {
			for s := range scanIndex(v.shares, sharesGatedByType, ownerKey(t.Name)) {
				add(s.ID)
			}
		}
	}
	for set := range scanRows(v.mirrorSets, "") {
		add(set.Share)
	}
	return ids
}

func typeIndexKeyIfGated(s *cairn.Share) string {
	if !s.Protocol.Traits().Gated || s.Network != "" {
		return ""
	}
	return ownerKey(s.Type)
}

func chargesAffectedByAddress(old, next *cairn.ServiceAddress) chargeSource {
	for _, row := range []*cairn.ServiceAddress{old, next} {
		if row != nil && row.IsAssigned {
			return func(v *View, charges []charge) []charge { return v.appendShareCharges(charges, v.Share(row.Share)) }
		}
	}
	return nil
}

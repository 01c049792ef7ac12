package fsm

import (
	"net/netip"
	"slices"

	"github.com/cairn-storage/cairn"
)

// Limits on the MTU of a subnet. IPv6 needs the minimum.
const (
	minMTU = 1280
	maxMTU = 9216
)

// CreateSegmentRange lets projects use a range of segments.
type CreateSegmentRange struct{ Range cairn.SegmentRange }

// DeleteSegmentRange removes a range in which no segment is used.
type DeleteSegmentRange struct{ Name string }

func (*CreateSegmentRange) opCode() Op                  { return OpCreateSegmentRange }
func (c *CreateSegmentRange) idempotencyTarget() string { return "segmentrange/" + c.Range.Name }

func (*DeleteSegmentRange) opCode() Op                  { return OpDeleteSegmentRange }
func (c *DeleteSegmentRange) idempotencyTarget() string { return "segmentrange/" + c.Name }

// segmentUse records the one project whose subnets are on a segment.
type segmentUse struct {
	Segment cairn.Segment
	Project cairn.ProjectID
	Subnets int64
}

func segmentKeyPrefix(physical string, kind cairn.SegmentKind) string {
	return physical + "/" + string(kind) + "/"
}

func segmentKey(s cairn.Segment) string {
	return segmentKeyPrefix(s.Physical, s.Kind) + sortableNumberKey(uint64(s.Tag))
}

func (c *CreateSegmentRange) apply(tx *Tx) (string, error) {
	row := c.Range
	if err := checkSegmentRange(&row); err != nil {
		return "", err
	}
	if old := tx.SegmentRange(row.Name); old != nil {
		if row.CreatedAt = old.CreatedAt; row != *old {
			return "", wrapf(cairn.ErrExists, "%s: exists with other settings", old.Ref())
		}
		return row.Name, nil
	}
	for other := range tx.SegmentRanges() {
		if other.Physical == row.Physical && other.Kind == row.Kind && other.First <= row.Last && row.First <= other.Last {
			return "", wrapf(cairn.ErrExists, "%s: overlaps %s", row.Ref(), other.Ref())
		}
	}
	row.CreatedAt = tx.meta.At
	putRow(tx, tx.segmentRanges, &row)
	tx.emitEvent("segmentrange.created", "", row.Ref(), row.Name)
	return row.Name, nil
}

// checkSegmentRange validates a range, and converts its addresses to canonical form.
func checkSegmentRange(r *cairn.SegmentRange) error {
	if err := cairn.CheckName("segment range", r.Name); err != nil {
		return err
	}
	if err := cairn.CheckName("physical network", r.Physical); err != nil {
		return err
	}
	switch first, last, ok := r.Kind.TagLimits(); {
	case !ok:
		return wrapf(cairn.ErrInvalid, "%s: kind %.40q: want flat, vlan or vxlan", r.Ref(), r.Kind)
	case r.Kind == cairn.SegmentFlat && (r.First != 0 || r.Last != 0):
		return wrapf(cairn.ErrInvalid, "%s: a flat segment has no tags", r.Ref())
	case r.First < first || r.Last > last || r.First > r.Last:
		return wrapf(cairn.ErrInvalid, "%s: tags %d to %d: want an ascending range within %d to %d", r.Ref(), r.First, r.Last, first, last)
	case r.Neutron && (hasAddresses(r.IPv4, r.IPv6) || r.MTU != 0):
		return wrapf(cairn.ErrInvalid, "%s: takes the addresses and the MTU from Neutron, so it can have no defaults", r.Ref())
	case r.Project == "" && r.Kind == cairn.SegmentFlat && !r.Neutron:
		return wrapf(cairn.ErrInvalid, "%s: a flat segment needs a project, because its machines are already attached", r.Ref())
	case r.Project != "":
		if err := cairn.CheckName("project", string(r.Project)); err != nil {
			return err
		}
	}
	return checkSubnetSettings(&r.IPv4, &r.IPv6, r.MTU)
}

func (c *DeleteSegmentRange) apply(tx *Tx) (string, error) {
	r := tx.SegmentRange(c.Name)
	if r == nil {
		return "", notFoundError(cairn.KindSegmentRange, c.Name)
	}
	if used := tx.usedSegments(r); len(used) > 0 {
		return "", wrapf(cairn.ErrInUse, "%s: project %s has a subnet on segment %s; delete that subnet first", r.Ref(), used[0].Project, used[0].Segment)
	}
	removeRow(tx, tx.segmentRanges, c.Name)
	tx.emitEvent("segmentrange.deleted", "", r.Ref(), r.Name)
	return c.Name, nil
}

// usedSegments returns the segments of a range that have subnets, ordered by tag.
func (v *View) usedSegments(r *cairn.SegmentRange) (used []*segmentUse) {
	prefix := segmentKeyPrefix(r.Physical, r.Kind)
	for use := range scanFrom(v.segments, primaryKey, prefix, prefix+sortableNumberKey(uint64(r.First))) {
		if !r.Contains(use.Segment) {
			break
		}
		used = append(used, use)
	}
	return used
}

// UsedSegmentCount returns how many segments of a range have subnets.
func (v *View) UsedSegmentCount(r *cairn.SegmentRange) int { return len(v.usedSegments(r)) }

// acquireSegment completes the subnet's segment, and its addresses if it has none, and records that
// the project uses the segment.
func (tx *Tx) acquireSegment(project cairn.ProjectID, s *cairn.Subnet, neutronSegments []cairn.Segment) (err error) {
	var r *cairn.SegmentRange
	switch {
	case s.UsesNeutron():
		r, s.Segment, err = tx.findNeutronSegment(project, s.Neutron, neutronSegments)
	case s.Segment.Tag != 0 || s.Segment.Kind == cairn.SegmentFlat && s.Segment.Physical != "":
		r, err = tx.rangeOfChosenSegment(project, s.Segment)
	default:
		r, s.Segment, err = tx.findUnusedSegment(project, s)
	}
	if err != nil {
		return err
	}
	if !hasAddresses(s.IPv4, s.IPv6) {
		s.IPv4, s.IPv6 = r.IPv4, r.IPv6
	}
	if !hasAddresses(s.IPv4, s.IPv6) {
		return wrapf(cairn.ErrInvalid, "subnet: needs a CIDR, because %s has no default addresses", r.Ref())
	}
	if s.MTU == 0 {
		s.MTU = r.MTU
	}
	use := segmentUse{Segment: s.Segment, Project: project, Subnets: 1}
	if old := getRow(tx.segments, segmentKey(s.Segment)); old != nil {
		use.Subnets += old.Subnets
	}
	putRow(tx, tx.segments, &use)
	return nil
}

func hasAddresses(v4, v6 cairn.Addressing) bool { return v4.CIDR != "" || v6.CIDR != "" }

// rangeOfChosenSegment returns the range that lets the project choose the segment. The error does
// not reveal whether another project has the segment.
func (tx *Tx) rangeOfChosenSegment(project cairn.ProjectID, segment cairn.Segment) (*cairn.SegmentRange, error) {
	for r := range tx.SegmentRanges() {
		if r.Neutron || !r.Contains(segment) {
			continue
		}
		if use := getRow(tx.segments, segmentKey(segment)); r.Project == project || use != nil && use.Project == project {
			return r, nil
		}
	}
	return nil, wrapf(cairn.ErrDenied, "segment %.80q: is in no segment range of project %s; an administrator can create one", segment, project)
}

// findUnusedSegment returns the first unused segment that matches the given fields of the subnet's
// segment. It prefers the project's own ranges.
func (tx *Tx) findUnusedSegment(project cairn.ProjectID, s *cairn.Subnet) (*cairn.SegmentRange, cairn.Segment, error) {
	failure := wrapf(cairn.ErrPrecondition, "subnet: no segment range that project %s may use matches it; an administrator can create one", project)
	for _, owner := range []cairn.ProjectID{project, ""} {
		for r := range tx.SegmentRanges() {
			if r.Neutron || r.Project != owner || !slices.Contains([]string{"", r.Physical}, s.Segment.Physical) || !slices.Contains([]cairn.SegmentKind{"", r.Kind}, s.Segment.Kind) {
				continue
			}
			segment := cairn.Segment{Physical: r.Physical, Kind: r.Kind, Tag: r.First}
			for _, use := range tx.usedSegments(r) {
				if use.Segment == segment {
					segment.Tag++
				}
			}
			switch {
			case !r.Contains(segment):
				failure = wrapf(cairn.ErrCapacity, "subnet: %s has no unused segment; name a segment that the project already uses, or ask an administrator for more", r.Ref())
			case !hasAddresses(s.IPv4, s.IPv6) && !hasAddresses(r.IPv4, r.IPv6):
				failure = wrapf(cairn.ErrInvalid, "subnet: needs a CIDR, because %s has no default addresses", r.Ref())
			default:
				return r, segment, nil
			}
		}
	}
	return nil, cairn.Segment{}, failure
}

// releaseSegment records that a subnet has left its segment, if it has one.
func (tx *Tx) releaseSegment(segment cairn.Segment) {
	switch use := getRow(tx.segments, segmentKey(segment)); {
	case use == nil:
	case use.Subnets == 1:
		removeRow(tx, tx.segments, segmentKey(segment))
	default:
		putRow(tx, tx.segments, &segmentUse{segment, use.Project, use.Subnets - 1})
	}
}

// checkSubnetSettings validates the settings that subnets and segment ranges have in common, and
// converts the addresses to canonical form.
func checkSubnetSettings(v4, v6 *cairn.Addressing, mtu int64) error {
	if mtu != 0 && (mtu < minMTU || mtu > maxMTU) {
		return wrapf(cairn.ErrInvalid, "MTU %d: want %d to %d", mtu, minMTU, maxMTU)
	}
	if err := checkAddressing(v4, "IPv4", netip.Addr.Is4); err != nil {
		return err
	}
	return checkAddressing(v6, "IPv6", func(a netip.Addr) bool { return a.Is6() && !a.Is4In6() })
}

func checkAddressing(a *cairn.Addressing, version string, hasVersion func(netip.Addr) bool) error {
	if *a == (cairn.Addressing{}) {
		return nil
	}
	prefix, err := netip.ParsePrefix(a.CIDR)
	switch {
	case err != nil || !hasVersion(prefix.Addr()):
		return wrapf(cairn.ErrInvalid, "CIDR %.60q: want an %s network with its prefix length", a.CIDR, version)
	case prefix != prefix.Masked():
		return wrapf(cairn.ErrInvalid, "CIDR %s: has bits set after its prefix; did you mean %s?", prefix, prefix.Masked())
	case !prefix.Addr().IsGlobalUnicast() || prefix.Bits() < 8:
		return wrapf(cairn.ErrInvalid, "CIDR %s: want a unicast network that is not link-local, with a prefix of at least 8 bits", prefix)
	case a.First == "" || a.Last == "":
		return wrapf(cairn.ErrInvalid, "CIDR %s: needs an allocation range: addresses that no other machine uses", prefix)
	}
	a.CIDR = prefix.String()
	first, err := canonicalizeHost("allocation range", &a.First, prefix)
	if err != nil {
		return err
	}
	last, err := canonicalizeHost("allocation range", &a.Last, prefix)
	switch {
	case err != nil:
		return err
	case last.Less(first):
		return wrapf(cairn.ErrInvalid, "allocation range %s-%s: ends before it starts", first, last)
	case a.Gateway == "":
		return nil
	}
	// IPv6 routers are usually known by their link-local address.
	if gateway, err := netip.ParseAddr(a.Gateway); err == nil && prefix.Addr().Is6() && hasVersion(gateway) && gateway.IsLinkLocalUnicast() && gateway.Zone() == "" {
		a.Gateway = gateway.String()
		return nil
	}
	_, err = canonicalizeHost("gateway", &a.Gateway, prefix)
	return err
}

// canonicalizeHost checks that text is the address of a host in the network, and converts it to
// canonical form.
func canonicalizeHost(field string, text *string, network netip.Prefix) (netip.Addr, error) {
	address, err := netip.ParseAddr(*text)
	isBroadcast := address.Is4() && !network.Contains(address.Next())
	if err != nil || !network.Contains(address) || address == network.Addr() || isBroadcast {
		return address, wrapf(cairn.ErrInvalid, "%s %.60q: want the address of a host in %s", field, *text, network)
	}
	*text = address.String()
	return address, nil
}

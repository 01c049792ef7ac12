package manifest

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"google.golang.org/protobuf/proto"
	"gopkg.in/yaml.v3"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

type segmentRange struct {
	source
	spec *pb.SegmentRange
}

type shareNetwork struct {
	source
	name        string
	description *string
	subnets     []subnet
	services    []string // names of the attached security services; nil if not declared
	id          string   // ID of the existing network; empty in a declaration
}

type subnet struct {
	source
	spec *pb.Subnet
	// isAssigned is set if the cluster chose the segment, so that no project could ask for its tag.
	isAssigned bool
}

type securityService struct {
	source
	name, kind, passwordFile string
	description              *string
	directory                *pb.Directory
	live                     *pb.SecurityService // nil in a declaration
}

// isOfFileServer reports whether a network is that of a file server.
func isOfFileServer(n *pb.ShareNetwork) bool {
	return slices.ContainsFunc(n.GetSubnets(), func(s *pb.Subnet) bool { return s.GetSegment().GetKind() == string(cairn.SegmentNodes) })
}

// ParseSegment parses PHYSICAL[:KIND[:TAG]]. The cluster chooses what is missing.
func ParseSegment(text string) (_ *pb.Segment, err error) {
	physical, rest, _ := strings.Cut(text, ":")
	kind, tag, hasTag := strings.Cut(rest, ":")
	segment := &pb.Segment{PhysicalNetwork: physical, Kind: kind}
	if hasTag {
		if segment.Tag, err = strconv.ParseInt(tag, 10, 64); err != nil || segment.Tag <= 0 {
			return nil, fmt.Errorf("segment %.60q: want PHYSICAL[:KIND[:TAG]], such as trunk:vlan:120: %w", text, cairn.ErrInvalid)
		}
	}
	return segment, nil
}

// FormatSegment is the inverse of ParseSegment for a segment that has a kind.
func FormatSegment(s *pb.Segment) string {
	return cairn.Segment{Physical: s.GetPhysicalNetwork(), Kind: cairn.SegmentKind(s.GetKind()), Tag: s.GetTag()}.String()
}

// ParseSegments sets the segments of a range from PHYSICAL:flat or PHYSICAL:KIND:FIRST[-LAST].
func ParseSegments(text string, into *pb.SegmentRange) error {
	physical, rest, _ := strings.Cut(text, ":")
	kind, tags, hasTags := strings.Cut(rest, ":")
	into.PhysicalNetwork, into.Kind = physical, kind
	if kind == string(cairn.SegmentFlat) && !hasTags {
		return nil
	}
	first, last, isRange := strings.Cut(tags, "-")
	if !isRange {
		last = first
	}
	var firstErr, lastErr error
	into.FirstTag, firstErr = strconv.ParseInt(first, 10, 64)
	if into.LastTag, lastErr = strconv.ParseInt(last, 10, 64); firstErr != nil || lastErr != nil {
		return fmt.Errorf("segments %.60q: want PHYSICAL:flat, PHYSICAL:vlan:FIRST-LAST or PHYSICAL:vxlan:FIRST-LAST: %w", text, cairn.ErrInvalid)
	}
	return nil
}

func (p *parser) parseSegmentRange(n *yaml.Node) {
	r, isNeutron := &segmentRange{spec: &pb.SegmentRange{}}, new(false)
	r.source = p.decodeObject(n, "segment range", map[string]field{
		"name":     p.resourceNameDecoder("segment range", &r.spec.Name),
		"segments": func(n *yaml.Node) { p.recordError(p.positionOf(n), ParseSegments(p.decodeText(n), r.spec)) },
		"project":  p.resourceNameDecoder("project", &r.spec.Project),
		"ipv4":     p.addressingDecoder(&r.spec.Ipv4),
		"ipv6":     p.addressingDecoder(&r.spec.Ipv6),
		"mtu":      p.mtuDecoder(&r.spec.Mtu),
		"neutron":  p.boolDecoder(&isNeutron),
	}, "name", "segments")
	r.spec.Neutron = *isNeutron
	// The export of each project repeats the ranges.
	if !slices.ContainsFunc(p.manifest.ranges, func(other *segmentRange) bool { return proto.Equal(r.spec, other.spec) }) {
		p.recordUniqueDeclaration(r.Position, "", "segment-range/"+r.spec.GetName())
		p.manifest.ranges = append(p.manifest.ranges, r)
	}
}

// addressingDecoder converts addresses to the form that the server stores, so that they compare
// equal.
func (p *parser) addressingDecoder(into **pb.Addressing) field {
	address := func(n *yaml.Node, text string) string {
		a, err := netip.ParseAddr(strings.TrimSpace(text))
		if err != nil {
			p.failf(p.positionOf(n), "%.60q: want an IP address; an allocation is FIRST-LAST", text)
		}
		return a.String()
	}
	return func(n *yaml.Node) {
		a := &pb.Addressing{}
		p.decodeObject(n, "addresses", map[string]field{
			"cidr": func(n *yaml.Node) {
				text := p.decodeText(n)
				prefix, err := netip.ParsePrefix(text)
				if a.Cidr = prefix.String(); err != nil {
					p.failf(p.positionOf(n), "cidr %.60q: want a network, such as 10.0.0.0/24", text)
				}
			},
			"allocation": func(n *yaml.Node) {
				first, last, _ := strings.Cut(p.decodeText(n), "-")
				a.First, a.Last = address(n, first), address(n, last)
			},
			"gateway": func(n *yaml.Node) { a.Gateway = address(n, p.decodeText(n)) },
		}, "cidr", "allocation")
		*into = a
	}
}

func (p *parser) mtuDecoder(into *int64) field {
	return func(n *yaml.Node) {
		var err error
		text := p.decodeText(n)
		if *into, err = strconv.ParseInt(text, 10, 64); err != nil {
			p.failf(p.positionOf(n), "mtu %.60q: want a number", text)
		}
	}
}

func (p *parser) textListDecoder(into *[]string) field {
	return func(n *yaml.Node) {
		*into = []string{}
		p.decodeList(n, func(n *yaml.Node) { *into = append(*into, p.decodeText(n)) })
	}
}

func (p *parser) parseShareNetwork(n *yaml.Node) *shareNetwork {
	network := &shareNetwork{}
	network.source = p.decodeObject(n, "share network", map[string]field{
		"name":              p.resourceNameDecoder("share network", &network.name),
		"description":       p.optionalTextDecoder(&network.description),
		"security_services": p.textListDecoder(&network.services),
		"subnets": func(n *yaml.Node) {
			p.decodeList(n, func(n *yaml.Node) {
				s := p.parseSubnet(n)
				if first := network.subnetIn(s.spec.GetZone()); first != nil {
					p.failf(s.Position, "subnet: its zone already has the subnet in line %d; remove one", first.Line)
				}
				network.subnets = append(network.subnets, s)
			})
		},
	}, "name")
	return network
}

func (n *shareNetwork) subnetIn(zone string) *subnet {
	if i := slices.IndexFunc(n.subnets, func(s subnet) bool { return s.spec.GetZone() == zone }); i >= 0 {
		return &n.subnets[i]
	}
	return nil
}

func (p *parser) parseSubnet(n *yaml.Node) subnet {
	s := subnet{spec: &pb.Subnet{}}
	s.source = p.decodeObject(n, "subnet", map[string]field{
		"zone": p.nonEmptyTextDecoder(&s.spec.Zone),
		"segment": func(n *yaml.Node) {
			var err error
			s.spec.Segment, err = ParseSegment(p.decodeText(n))
			p.recordError(p.positionOf(n), err)
		},
		"ipv4": p.addressingDecoder(&s.spec.Ipv4),
		"ipv6": p.addressingDecoder(&s.spec.Ipv6),
		"mtu":  p.mtuDecoder(&s.spec.Mtu),

		"neutron_network": p.nonEmptyTextDecoder(&s.spec.NeutronNetworkId),
		"neutron_subnet":  p.nonEmptyTextDecoder(&s.spec.NeutronSubnetId),
	})
	return s
}

func (p *parser) parseSecurityService(n *yaml.Node) *securityService {
	d := &pb.Directory{}
	s := &securityService{directory: d}
	text := func(into *string) field { return func(n *yaml.Node) { *into = p.decodeText(n) } }
	s.source = p.decodeObject(n, "security service", map[string]field{
		"name":          p.resourceNameDecoder("security service", &s.name),
		"kind":          p.enumDecoder(&s.kind, string(cairn.SecurityActiveDirectory), string(cairn.SecurityKerberos), string(cairn.SecurityLDAP)),
		"description":   p.optionalTextDecoder(&s.description),
		"domain":        text(&d.Domain),
		"servers":       p.textListDecoder(&d.Servers),
		"dns":           p.textListDecoder(&d.Dns),
		"user":          text(&d.User),
		"password_file": p.pathDecoder(&s.passwordFile),
		"ou":            text(&d.Ou),
		"nfs_security":  p.textListDecoder(&d.NfsSecurity),
	}, "name", "kind")
	return s
}

// addNetworksFromListing adds the segment ranges, security services and share networks. It omits
// subnets that are only records.
func (m *Manifest) addNetworksFromListing(l Listing) {
	for _, live := range l.Ranges {
		spec := proto.CloneOf(live)
		spec.Used, spec.CreatedAt = nil, ""
		m.ranges = append(m.ranges, &segmentRange{spec: spec})
	}
	for _, live := range l.SecurityServices {
		p := m.getOrAddProject(live.GetProject())
		p.services = append(p.services, &securityService{
			name: live.GetName(), kind: live.GetKind(), description: new(live.GetDescription()), directory: live.GetDirectory(), live: live,
		})
	}
	for _, live := range l.Networks {
		if live.GetStatus() == string(cairn.StatusDeleting) {
			continue
		}
		if isOfFileServer(live) {
			m.getOrAddProject(live.GetProject()).addFileServer(live)
			continue
		}
		n := &shareNetwork{id: live.GetId(), name: live.GetName(), description: new(live.GetDescription())}
		for _, service := range live.GetSecurityServices() {
			n.services = append(n.services, service.GetName())
		}
		for _, s := range live.GetSubnets() {
			if segment := s.GetSegment(); segment != nil {
				n.subnets = append(n.subnets, subnet{spec: s, isAssigned: slices.ContainsFunc(l.Ranges, func(r *pb.SegmentRange) bool {
					return r.GetProject() == "" && r.GetPhysicalNetwork() == segment.GetPhysicalNetwork() && r.GetKind() == segment.GetKind() &&
						r.GetFirstTag() <= segment.GetTag() && segment.GetTag() <= r.GetLastTag()
				})})
			}
		}
		p := m.getOrAddProject(live.GetProject())
		p.networks = append(p.networks, n)
	}
}

func (r *segmentRange) toYAML() *yaml.Node {
	m, segments := newMapping(), r.spec.GetPhysicalNetwork()+":"+r.spec.GetKind()
	if r.spec.GetLastTag() != 0 {
		segments += fmt.Sprintf(":%d-%d", r.spec.GetFirstTag(), r.spec.GetLastTag())
	}
	m.addString("name", r.spec.GetName())
	m.addString("segments", segments)
	m.addString("project", r.spec.GetProject())
	m.addAddresses(r.spec.GetIpv4(), r.spec.GetIpv6(), r.spec.GetMtu())
	if r.spec.GetNeutron() {
		m.addUnquoted("neutron", "true")
	}
	return m.Node
}

func (n *shareNetwork) toYAML() *yaml.Node {
	m := newMapping()
	m.addString("name", n.name)
	m.addString("description", *n.description)
	m.add("subnets", sequenceNode(n.subnets, subnet.toYAML))
	m.add("security_services", sequenceNode(n.services, stringNode))
	return m.Node
}

func (s subnet) toYAML() *yaml.Node {
	m, segment := newMapping(), proto.CloneOf(s.spec.GetSegment())
	if s.isAssigned {
		segment.Tag = 0
	}
	m.addString("zone", s.spec.GetZone())
	if s.spec.GetNeutronNetworkId() != "" {
		m.addString("neutron_network", s.spec.GetNeutronNetworkId())
		m.addString("neutron_subnet", s.spec.GetNeutronSubnetId())
		return m.Node
	}
	m.addString("segment", FormatSegment(segment))
	m.addAddresses(s.spec.GetIpv4(), s.spec.GetIpv6(), s.spec.GetMtu())
	return m.Node
}

func (m mapping) addAddresses(v4, v6 *pb.Addressing, mtu int64) {
	for i, a := range []*pb.Addressing{v4, v6} {
		if a == nil {
			continue
		}
		inner := newMapping()
		inner.Style = yaml.FlowStyle
		inner.addString("cidr", a.GetCidr())
		inner.addString("allocation", a.GetFirst()+"-"+a.GetLast())
		inner.addString("gateway", a.GetGateway())
		m.add([]string{"ipv4", "ipv6"}[i], inner.Node)
	}
	if mtu != 0 {
		m.addUnquoted("mtu", fmt.Sprint(mtu))
	}
}

func (s *securityService) toYAML() *yaml.Node {
	m, d := newMapping(), cmp.Or(s.directory, &pb.Directory{})
	m.addString("name", s.name)
	m.addString("kind", s.kind)
	m.addString("description", *s.description)
	m.addString("domain", d.Domain)
	addList(m, "servers", d.Servers, stringNode)
	addList(m, "dns", d.Dns, stringNode)
	m.addString("user", d.User)
	m.addString("ou", d.Ou)
	addList(m, "nfs_security", d.NfsSecurity, stringNode)
	return m.Node
}

// addList adds a list unless it is empty.
func addList[T any](m mapping, key string, items []T, node func(T) *yaml.Node) {
	if len(items) > 0 {
		m.add(key, sequenceNode(items, node))
	}
}

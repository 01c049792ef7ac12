package manifest

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"gopkg.in/yaml.v3"

	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// addressRange is a range of service addresses.
type addressRange struct {
	source
	spec *pb.AddressRange
}

// HasAddressRanges reports whether the manifest has ranges of service addresses.
func (m *Manifest) HasAddressRanges() bool { return len(m.addressRanges) > 0 }

// ParseAddressRange reads FIRST-LAST/PREFIX into a range. The server validates the addresses.
func ParseAddressRange(text string, into *pb.AddressRange) error {
	first, rest, _ := strings.Cut(text, "-")
	last, err := netip.ParsePrefix(rest)
	if err != nil {
		return fmt.Errorf("addresses %.100q: want FIRST-LAST/PREFIX, such as 10.0.0.100-10.0.0.199/24", text)
	}
	if address, err := netip.ParseAddr(first); err == nil {
		first = address.String()
	}
	into.Cidr, into.First, into.Last = last.Masked().String(), first, last.Addr().String()
	return nil
}

// FormatAddressRange is the inverse of ParseAddressRange.
func FormatAddressRange(r *pb.AddressRange) string {
	_, bits, _ := strings.Cut(r.GetCidr(), "/")
	return r.GetFirst() + "-" + r.GetLast() + "/" + bits
}

func (p *parser) parseAddressRange(n *yaml.Node) {
	spec := &pb.AddressRange{}
	found := p.decodeObject(n, "address range", map[string]field{
		"name":    p.resourceNameDecoder("address range", &spec.Name),
		"project": p.resourceNameDecoder("project", &spec.Project),
		"addresses": func(n *yaml.Node) {
			if err := ParseAddressRange(p.decodeText(n), spec); err != nil {
				p.failf(p.positionOf(n), "%v", err)
			}
		},
		"protocols": func(n *yaml.Node) {
			p.decodeList(n, func(n *yaml.Node) { spec.Protocols = append(spec.Protocols, p.decodeText(n)) })
		},
	}, "name", "addresses")
	spec.Protocols = slices.Compact(slices.Sorted(slices.Values(spec.Protocols)))
	p.recordUniqueDeclaration(found.Position, "", "address-range/"+spec.GetName())
	p.manifest.addressRanges = append(p.manifest.addressRanges, &addressRange{found, spec})
}

func (r *addressRange) toYAML() *yaml.Node {
	m := newMapping()
	m.addString("name", r.spec.GetName())
	m.addString("addresses", FormatAddressRange(r.spec))
	m.addString("project", r.spec.GetProject())
	addList(m, "protocols", r.spec.GetProtocols(), stringNode)
	return m.Node
}

func (p *planner) planAddressRanges(want, have *Manifest) {
	current := indexBy(have.addressRanges, func(r *addressRange) string { return r.spec.GetName() })
	for _, r := range want.addressRanges {
		s, old := &objectPlanner{planner: p, ref: "address-range/" + r.spec.GetName()}, current[r.spec.GetName()]
		_, hasProtocols := r.keys["protocols"]
		switch {
		case old == nil:
			s.addChange(r.Position, stageCluster, Create, &pb.AddAddressRangeRequest{Range: r.spec}, "add (%s)", FormatAddressRange(r.spec))
		case FormatAddressRange(r.spec) != FormatAddressRange(old.spec),
			r.spec.GetProject() != "" && r.spec.GetProject() != old.spec.GetProject(),
			hasProtocols && !slices.Equal(r.spec.GetProtocols(), old.spec.GetProtocols()):
			p.recordError(r.preconditionf("%s: exists with other settings, which apply does not change; an administrator can see them: cairn address-range list", s.ref))
		}
	}
}

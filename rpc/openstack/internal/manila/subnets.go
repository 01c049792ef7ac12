package manila

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"slices"

	"github.com/google/uuid"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/resource"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/rest"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// Annotations of a subnet.
const (
	// subnetZoneKey marks a subnet for the zone of the nodes that have none, which Cairn cannot
	// tell from a default subnet.
	subnetZoneKey = "openstack/availability-zone"
	// A subnet without a segment has the fields of its request as JSON, and the reason.
	subnetFieldsKey = "openstack/fields"
	subnetReasonKey = "openstack/reason"
)

// subnet is a subnet as the view of its network shows it.
type subnet struct {
	ID        string    `json:"id"`
	CreatedAt rest.Time `json:"created_at"`
	UpdatedAt rest.Time `json:"updated_at"`
	subnetRecord
	unusable string // why the subnet has no segment; empty if it has one
}

// subnetRecord is what a request specifies about a subnet.
type subnetRecord struct {
	Zone rest.Nullable `json:"availability_zone"` // empty for a default subnet
	subnetFields
}

// subnetFields describe a subnet. Those of a request are retained only if it gets no segment.
type subnetFields struct {
	NeutronNet    *string   `json:"neutron_net_id"`
	NeutronSubnet *string   `json:"neutron_subnet_id"`
	NetworkType   *string   `json:"network_type"`
	Segmentation  *rest.Int `json:"segmentation_id"`
	CIDR          *string   `json:"cidr"`
	IPVersion     *rest.Int `json:"ip_version"`
	Gateway       *string   `json:"gateway"`
	MTU           *rest.Int `json:"mtu"`
}

type subnetView struct {
	subnet
	Network     string        `json:"share_network_id"`
	NetworkName rest.Nullable `json:"share_network_name"`
}

func newSubnet(s *pb.Subnet) subnet {
	annotations := s.GetAnnotations()
	v := subnet{ID: s.GetId(), CreatedAt: rest.TimeOf(s.GetCreatedAt())}
	if v.Zone = rest.Nullable(s.GetZone()); v.Zone == "" && annotations[subnetZoneKey] != "" {
		v.Zone = resource.DefaultZone
	}
	if s.GetRecordOnly() {
		// A subnet that Cairn's API created has no such fields.
		_ = json.Unmarshal([]byte(annotations[subnetFieldsKey]), &v.subnetFields)
		v.unusable = cmp.Or(annotations[subnetReasonKey], "it has no segment")
		return v
	}
	// Manila's subnets have one IP version.
	addresses, version := s.GetIpv4(), rest.Int(4)
	if addresses.GetCidr() == "" {
		addresses, version = s.GetIpv6(), 6
	}
	v.NetworkType, v.Segmentation, v.MTU = nilIfZero(s.GetSegment().GetKind()), nilIfZero(rest.Int(s.GetSegment().GetTag())), nilIfZero(rest.Int(s.GetMtu()))
	v.CIDR, v.Gateway, v.IPVersion = nilIfZero(addresses.GetCidr()), nilIfZero(addresses.GetGateway()), &version
	v.NeutronNet, v.NeutronSubnet = nilIfZero(s.GetNeutronNetworkId()), nilIfZero(s.GetNeutronSubnetId())
	return v
}

func nilIfZero[T comparable](value T) *T {
	if value == *new(T) {
		return nil
	}
	return &value
}

func subnetsOf(n *pb.ShareNetwork) (all []subnet) {
	for _, s := range n.GetSubnets() {
		all = append(all, newSubnet(s))
	}
	return all
}

// subnetsIn returns the subnets of an availability zone, or the default subnets for "".
func subnetsIn(n *pb.ShareNetwork, zone rest.Nullable) []subnet {
	return slices.DeleteFunc(subnetsOf(n), func(s subnet) bool { return s.Zone != zone })
}

// subnetsFor returns the subnets that a share server in an availability zone would be in.
func subnetsFor(n *pb.ShareNetwork, zone rest.Nullable) []subnet {
	if own := subnetsIn(n, zone); len(own) > 0 {
		return own
	}
	return subnetsIn(n, "")
}

// errSeveralSubnets is what Manila reports as a lack of share_server_multiple_subnet_support.
var errSeveralSubnets = errors.New("has several subnets for the availability zone, but a share server can be in only one; delete the others")

// checkNetworkServes returns an error unless the network can have a share server in an
// availability zone, or in any if zone is "".
func checkNetworkServes(n *pb.ShareNetwork, zone rest.Nullable) error {
	if zone == "" && slices.ContainsFunc(subnetsOf(n), func(s subnet) bool { return s.unusable == "" && len(subnetsIn(n, s.Zone)) == 1 }) {
		return nil
	}
	if zone == "" && len(n.GetSubnets()) > 0 {
		zone = subnetsOf(n)[0].Zone
	}
	switch found := subnetsFor(n, zone); {
	case len(found) == 0:
		return rest.BadRequest("share network %s: has no subnet for the availability zone", n.GetId())
	case len(found) > 1:
		return rest.BadRequest("share network %s: %w", n.GetId(), errSeveralSubnets)
	case found[0].unusable != "":
		return rest.BadRequest("share network %s: subnet %s is only a record, because %.300s; replace that subnet", n.GetId(), found[0].ID, found[0].unusable)
	}
	return nil
}

// subnetsMatch reports whether each filter on a field of subnets matches one of them.
func subnetsMatch(r *rest.Request, subnets []subnet) bool {
	for key, matches := range map[string]func(subnet, string) bool{
		"availability_zone": func(s subnet, want string) bool { return string(s.Zone) == want },
		"neutron_net_id":    func(s subnet, want string) bool { return printsAs(s.NeutronNet, want) },
		"neutron_subnet_id": func(s subnet, want string) bool { return printsAs(s.NeutronSubnet, want) },
		"network_type":      func(s subnet, want string) bool { return printsAs(s.NetworkType, want) },
		"segmentation_id":   func(s subnet, want string) bool { return printsAs(s.Segmentation, want) },
		"cidr":              func(s subnet, want string) bool { return printsAs(s.CIDR, want) },
		"ip_version":        func(s subnet, want string) bool { return printsAs(s.IPVersion, want) },
		"gateway":           func(s subnet, want string) bool { return printsAs(s.Gateway, want) },
		"mtu":               func(s subnet, want string) bool { return printsAs(s.MTU, want) },
	} {
		if r.Query.Has(key) && !slices.ContainsFunc(subnets, func(s subnet) bool { return matches(s, r.Query.Get(key)) }) {
			return false
		}
	}
	return true
}

func printsAs[T any](value *T, text string) bool { return value != nil && fmt.Sprint(*value) == text }

// store passes the subnet to add, which writes it. If the subnet can get no segment, store passes
// one that is only a record. An empty id generates one.
func (record subnetRecord) store(r *rest.Request, id string, add func(*pb.Subnet) (*pb.ShareNetwork, error)) (*pb.ShareNetwork, error) {
	if (record.NeutronNet == nil) != (record.NeutronSubnet == nil) {
		return nil, rest.BadRequest("subnet: needs both neutron_net_id and neutron_subnet_id, or neither")
	}
	zone, err := resource.FindZone(r, string(record.Zone))
	if err = cmp.Or(err, checkColumnLengths(record.NeutronNet, record.NeutronSubnet, record.NetworkType, record.CIDR, record.Gateway)); err != nil {
		return nil, rest.Remap(err, http.StatusNotFound, http.StatusBadRequest)
	}
	s := &pb.Subnet{Id: id, Zone: zone, Annotations: map[string]string{}}
	if zone != string(record.Zone) {
		s.Annotations[subnetZoneKey] = string(record.Zone)
	}
	if record.NeutronNet != nil && *record.NeutronNet != "" {
		s.NeutronNetworkId, s.NeutronSubnetId = *record.NeutronNet, *record.NeutronSubnet
	}
	var reason string
	switch n, err := add(s); {
	case errors.Is(err, cairn.ErrExists):
		reason = "another subnet already served its nodes"
	case s.NeutronNetworkId != "" && (rest.StatusOf(err) == http.StatusBadRequest || rest.StatusOf(err) == http.StatusNotFound):
		// Manila accepts any IDs, and fails only when it creates a share.
		reason = fmt.Sprintf("of this error: %.250s", err)
	case errors.Is(err, cairn.ErrPrecondition), errors.Is(err, cairn.ErrCapacity), errors.Is(err, cairn.ErrInvalid):
		reason = "no segment range with default addresses had an unused segment"
	default:
		return n, err
	}
	s.NeutronNetworkId, s.NeutronSubnetId = "", ""
	fields, err := json.Marshal(record.subnetFields)
	if err != nil {
		return nil, fmt.Errorf("subnet: %w", err)
	}
	s.RecordOnly, s.Annotations[subnetFieldsKey], s.Annotations[subnetReasonKey] = true, string(fields), reason
	return add(s)
}

// addSubnet adds the subnet that the body has under a key, and returns the changed network.
func addSubnet(r *rest.Request, n *pb.ShareNetwork, key, id string, mutation *pb.Mutation) (*pb.ShareNetwork, error) {
	var record subnetRecord
	if err := cmp.Or(r.DecodeKey(key, &record), checkNetworkNotReset(n)); err != nil {
		return nil, err
	}
	for _, other := range subnetsIn(n, record.Zone) {
		if r.Version < 70 {
			return nil, rest.Conflict("share network: has a subnet for this availability zone; a second one needs microversion 2.70")
		}
		switch servers, err := findServersIn(r, n, other.ID); {
		case err != nil:
			return nil, err
		case len(servers) > 0:
			return nil, rest.BadRequest("subnet %s: has share servers, which cannot be in a second subnet of their availability zone", other.ID)
		}
	}
	return record.store(r, id, func(s *pb.Subnet) (*pb.ShareNetwork, error) {
		return changeNetwork(r, n, &pb.UpdateShareNetworkRequest{Mutation: mutation, AddSubnets: []*pb.Subnet{s}})
	})
}

func createSubnet(r *rest.Request, n *pb.ShareNetwork) (rest.Response, error) {
	id := uuid.NewString()
	n, err := addSubnet(r, n, "share-network-subnet", id, nil)
	if err != nil {
		return rest.Response{}, err
	}
	return replyWithSubnet(n, id)
}

func checkNewSubnet(r *rest.Request, n *pb.ShareNetwork) (rest.Response, error) {
	_, err := addSubnet(r, n, r.Action, "", &pb.Mutation{DryRun: true})
	return rest.Response{Status: http.StatusAccepted, Body: networkCheckView{Compatible: true}}, err
}

func listSubnets(_ *rest.Request, n *pb.ShareNetwork) (rest.Response, error) {
	var views []subnetView
	for _, s := range subnetsOf(n) {
		views = append(views, subnetView{s, n.GetId(), networkName(n)})
	}
	return rest.OK("share_network_subnets", views)
}

func findSubnet(n *pb.ShareNetwork, id string) (subnet, error) {
	for _, s := range subnetsOf(n) {
		if s.ID == id {
			return s, nil
		}
	}
	return subnet{}, rest.NotFound("subnet %.60q: is not in this share network", id)
}

func replyWithSubnet(n *pb.ShareNetwork, id string) (rest.Response, error) {
	s, err := findSubnet(n, id)
	if err != nil {
		return rest.Response{}, err
	}
	return rest.OK("share_network_subnet", subnetView{s, n.GetId(), networkName(n)})
}

func showSubnet(r *rest.Request, n *pb.ShareNetwork) (rest.Response, error) {
	return replyWithSubnet(n, r.Param("subnet"))
}

// deleteSubnet first deletes the subnet's share servers, as Manila does.
func deleteSubnet(r *rest.Request, n *pb.ShareNetwork) (rest.Response, error) {
	s, err := findSubnet(n, r.Param("subnet"))
	if err != nil {
		return rest.Response{}, err
	}
	servers, err := findDeletableServers(r, n, s.ID)
	if err == nil {
		err = deleteServers(r, servers...)
	}
	remove := func() error {
		_, err := changeNetwork(r, n, &pb.UpdateShareNetworkRequest{RemoveSubnets: []string{s.ID}})
		return err
	}
	switch {
	case err != nil:
	case len(servers) > 0:
		err = retryWhileInUse(remove)
	default:
		err = remove()
	}
	return rest.Empty(http.StatusAccepted, rest.Remap(err, http.StatusBadRequest, http.StatusConflict))
}

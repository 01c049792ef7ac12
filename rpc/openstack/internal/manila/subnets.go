package manila

import (
	"fmt"
	"net/http"
	"slices"
	"time"

	"github.com/google/uuid"

	"github.com/cairn-storage/cairn/rpc/openstack/internal/resource"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/rest"
)

const maxSubnets = 32

// subnet is a subnet of a share network, as it is stored and as the network's view shows it.
type subnet struct {
	ID        string        `json:"id"`
	Zone      rest.Nullable `json:"availability_zone"` // empty for a default subnet
	CreatedAt rest.Time     `json:"created_at"`
	UpdatedAt rest.Time     `json:"updated_at"`
	subnetFields
}

// subnetFields are the fields that clients set. Cairn does not contact Neutron to verify them.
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

type subnetRequest struct {
	Zone string `json:"availability_zone"`
	subnetFields
}

type subnetView struct {
	subnet
	Network     string  `json:"share_network_id"`
	NetworkName *string `json:"share_network_name"`
}

func (f subnetFields) validate() error {
	if (f.NeutronNet == nil) != (f.NeutronSubnet == nil) {
		return rest.BadRequest("subnet: needs both neutron_net_id and neutron_subnet_id, or neither")
	}
	return checkColumnLengths(f.NeutronNet, f.NeutronSubnet, f.NetworkType, f.CIDR, f.Gateway)
}

// subnetsIn returns the subnets of an availability zone, or the default subnets for "".
func (n network) subnetsIn(zone rest.Nullable) (found []*subnet) {
	for i := range n.Subnets {
		if n.Subnets[i].Zone == zone {
			found = append(found, &n.Subnets[i])
		}
	}
	return found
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

func newSubnet(r *rest.Request, request subnetRequest) (subnet, error) {
	if _, err := resource.FindZone(r, request.Zone); err != nil {
		return subnet{}, rest.Remap(err, http.StatusNotFound, http.StatusBadRequest)
	}
	return subnet{ID: uuid.NewString(), Zone: rest.Nullable(request.Zone), CreatedAt: rest.NewTime(time.Now()), subnetFields: request.subnetFields}, request.validate()
}

// addSubnet appends the subnet that the body has under a key.
func (n *network) addSubnet(r *rest.Request, key string) error {
	var request subnetRequest
	if err := r.DecodeKey(key, &request); err != nil {
		return err
	}
	added, err := newSubnet(r, request)
	switch {
	case err != nil:
		return err
	case r.Version < 70 && len(n.subnetsIn(added.Zone)) > 0:
		return rest.Conflict("share network: has a subnet for this availability zone; a second one needs microversion 2.70")
	case len(n.Subnets) >= maxSubnets:
		return rest.BadRequest("share network: has %d subnets, which is the limit", len(n.Subnets))
	}
	n.Subnets = append(n.Subnets, added)
	return nil
}

func createSubnet(r *rest.Request) (rest.Response, error) {
	d, err := networks.Update(r, r.Param("network"), func(d *resource.Document[network]) error {
		return d.Value.addSubnet(r, "share-network-subnet")
	})
	if err != nil {
		return rest.Response{}, err
	}
	return rest.OK("share_network_subnet", subnetView{d.Value.Subnets[len(d.Value.Subnets)-1], d.GetId(), d.Value.Name})
}

func checkNewSubnet(r *rest.Request) (rest.Response, error) {
	d, err := findShareNetwork(r, r.Param("network"))
	if err != nil {
		return rest.Response{}, err
	}
	return rest.Response{Status: http.StatusAccepted, Body: networkCheckView{Compatible: true}}, d.Value.addSubnet(r, r.Action)
}

func listSubnets(r *rest.Request) (rest.Response, error) {
	d, err := findShareNetwork(r, r.Param("network"))
	if err != nil {
		return rest.Response{}, err
	}
	var views []subnetView
	for _, s := range d.Value.Subnets {
		views = append(views, subnetView{s, d.GetId(), d.Value.Name})
	}
	return rest.OK("share_network_subnets", views)
}

func (n network) subnetIndex(id string) (int, error) {
	i := slices.IndexFunc(n.Subnets, func(s subnet) bool { return s.ID == id })
	if i < 0 {
		return 0, rest.NotFound("subnet %.60q: is not in this share network", id)
	}
	return i, nil
}

func showSubnet(r *rest.Request) (rest.Response, error) {
	d, err := findShareNetwork(r, r.Param("network"))
	if err != nil {
		return rest.Response{}, err
	}
	i, err := d.Value.subnetIndex(r.Param("subnet"))
	if err != nil {
		return rest.Response{}, err
	}
	return rest.OK("share_network_subnet", subnetView{d.Value.Subnets[i], d.GetId(), d.Value.Name})
}

func deleteSubnet(r *rest.Request) (rest.Response, error) {
	_, err := networks.Update(r, r.Param("network"), func(d *resource.Document[network]) error {
		i, err := d.Value.subnetIndex(r.Param("subnet"))
		if err == nil {
			d.Value.Subnets = slices.Delete(d.Value.Subnets, i, i+1)
		}
		return err
	})
	return rest.Empty(http.StatusAccepted, err)
}

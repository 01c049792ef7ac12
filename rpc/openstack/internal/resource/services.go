package resource

import (
	"slices"
	"strings"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/rest"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// Service is what OpenStack lists as a service: a pool, which is a back end, or a node, which is a
// scheduler.
type Service struct {
	Binary, Host string
	Node         *pb.Node
	Pool         *pb.Pool // nil for a scheduler
}

// PoolName returns the name of a pool without that of its node.
func PoolName(p *pb.Pool) string { return strings.TrimPrefix(p.GetName(), p.GetNode()+"/") }

// ListPools returns the pools that serve a protocol of the format.
func ListPools(r *rest.Request, format cairn.Format) ([]*pb.Pool, error) {
	response, err := r.Pools.ListPools(r.Context(), &pb.ListPoolsRequest{})
	return slices.DeleteFunc(response.GetPools(), func(p *pb.Pool) bool {
		return !slices.ContainsFunc(cairn.Protocols(format), func(protocol cairn.Protocol) bool { return servesProtocol(p, protocol) })
	}), err
}

// ListServices returns the schedulers, and then the back ends of a format.
func ListServices(r *rest.Request, format cairn.Format) ([]Service, error) {
	scheduler, backend := "manila-scheduler", "manila-share"
	if format == cairn.FormatBlock {
		scheduler, backend = "cinder-scheduler", "cinder-volume"
	}
	response, err := r.Nodes.ListNodes(r.Context(), &pb.ListNodesRequest{})
	if err != nil {
		return nil, err
	}
	var services []Service
	nodes := map[string]*pb.Node{}
	for _, n := range response.GetNodes() {
		if n.GetWitness() {
			continue
		}
		nodes[n.GetName()] = n
		services = append(services, Service{Binary: scheduler, Host: n.GetName(), Node: n})
	}
	pools, err := ListPools(r, format)
	for _, p := range pools {
		if n := nodes[p.GetNode()]; n != nil {
			services = append(services, Service{backend, Backend(n.GetName(), PoolName(p)), n, p})
		}
	}
	return services, err
}

// FindService returns the service of a host. An empty binary matches any.
func FindService(r *rest.Request, format cairn.Format, host, binary string) (Service, error) {
	services, err := ListServices(r, format)
	if err != nil {
		return Service{}, err
	}
	for _, s := range services {
		if s.Host == host && (binary == "" || s.Binary == binary) {
			return s, nil
		}
	}
	return Service{}, notFound("service", strings.TrimSpace(binary+" "+host))
}

// IsUp reports whether the service's node is up and its pool has no fault.
func (s Service) IsUp() bool {
	return s.Node.GetState() == string(cairn.NodeUp) && s.Pool.GetFault() == nil
}

// IsDisabled reports whether an operator has stopped the placement of new replicas on the back end.
func (s Service) IsDisabled() bool {
	return s.Pool != nil && (s.Pool.GetFrozen() || s.Node.GetDraining())
}

// ServiceView has the fields of a service that Manila and Cinder share.
type ServiceView struct {
	Binary    string    `json:"binary"`
	Host      string    `json:"host"`
	Zone      string    `json:"zone"`
	Status    string    `json:"status"`
	State     string    `json:"state"`
	UpdatedAt rest.Time `json:"updated_at"`
}

// View returns the service as clients see it. UpdatedAt is when it was last known to be up.
func (s Service) View() ServiceView {
	v := ServiceView{s.Binary, s.Host, AvailabilityZone(s.Node.GetZone()), "enabled", "up", rest.NewTime(time.Now())}
	if s.IsDisabled() {
		v.Status = "disabled"
	}
	if !s.IsUp() {
		v.State, v.UpdatedAt = "down", rest.TimeOf(s.Node.GetJoinedAt())
		for _, c := range slices.Concat(s.Node.GetConditions(), s.Pool.GetConditions()) {
			v.UpdatedAt = max(v.UpdatedAt, rest.TimeOf(c.GetSince()))
		}
	}
	return v
}

// SetDisabled freezes or thaws the pool of a back end.
func (s Service) SetDisabled(r *rest.Request, disabled bool) error {
	switch {
	case s.Pool == nil && disabled:
		return rest.BadRequest("service %s %s: a scheduler cannot be disabled; disable the back ends of the node", s.Binary, s.Host)
	case s.Pool == nil:
		return nil
	case s.Node.GetDraining() && !disabled:
		return rest.BadRequest("service %s %s: cannot be enabled while node %s is draining", s.Binary, s.Host, s.Node.GetName())
	}
	_, err := r.Pools.FreezePool(r.Context(), &pb.FreezePoolRequest{Pool: s.Pool.GetName(), Thaw: !disabled})
	return err
}

// ListSchedulableBackends returns the back ends that are up and enabled. OpenStack's scheduler
// statistics omit the others.
func ListSchedulableBackends(r *rest.Request, format cairn.Format) ([]Service, error) {
	services, err := ListServices(r, format)
	return slices.DeleteFunc(services, func(s Service) bool { return s.Pool == nil || !s.IsUp() || s.IsDisabled() }), err
}

// ListZones returns the availability zones by OpenStack's names. The nodes without a zone are in
// the same one as those whose zone is named DefaultZone.
func ListZones(r *rest.Request) (zones []*pb.Zone, _ error) {
	response, err := r.Cluster.ListZones(r.Context(), &pb.ListZonesRequest{})
	for _, zone := range response.GetZones() {
		name := AvailabilityZone(zone.GetName())
		if i := slices.IndexFunc(zones, func(z *pb.Zone) bool { return z.GetName() == name }); i >= 0 {
			zones[i].Available = zones[i].GetAvailable() || zone.GetAvailable()
			continue
		}
		zones = append(zones, &pb.Zone{Name: name, Available: zone.GetAvailable()})
	}
	return zones, err
}

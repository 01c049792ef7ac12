package cinder

import (
	"net"
	"net/netip"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/rest"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// nvmeProperties are the part of a connector that only NVMe uses. They have no types, so that no
// value is an error for other volumes.
type nvmeProperties struct {
	NQN             any `json:"nqn"`
	IP              any `json:"ip"`
	Multipath       any `json:"multipath"`
	NativeMultipath any `json:"nvme_native_multipath"`
}

// describeHost completes a request for a volume over NVMe. os-brick cannot authenticate, so the
// host is admitted by its address.
func (p nvmeProperties) describeHost(r *rest.Request, request *pb.AttachVolumeRequest) error {
	volume, err := findVolume(r, request.GetVolume())
	if err != nil || !cairn.Protocol(volume.GetProtocol()).Traits().Multipath {
		return err
	}
	request.Initiator, _ = p.NQN.(string)
	request.Address, _ = p.IP.(string)
	if _, err := netip.ParseAddr(request.GetAddress()); err != nil || request.GetInitiator() == "" {
		return rest.BadRequest("connector: want an IP address in ip and a name in nqn, because volume %s is served over NVMe; install nvme-cli on the host", volume.GetId())
	}
	if p.Multipath != true || p.NativeMultipath != true { // os-brick then stops at its first path.
		request.Paths = "first"
	}
	return nil
}

// driverVolumeType returns the name of os-brick's connector.
func driverVolumeType(c *pb.Connection) string {
	if c.GetData().GetTargetNqn() != "" {
		return "nvmeof"
	}
	return c.GetDriverVolumeType()
}

// withNVMeData replaces the portals with the parameters of the connector nvmeof.
func withNVMeData(data rest.Object, d *pb.ConnectionData) rest.Object {
	var portals [][]string
	for _, portal := range d.GetTargetPortals() {
		if address, port, err := net.SplitHostPort(portal); err == nil { // Nodes publish no others.
			portals = append(portals, []string{address, port, "tcp"})
		}
	}
	delete(data, "target_portal")
	delete(data, "target_portals")
	data["portals"], data["target_nqn"], data["vol_uuid"], data["host_nqn"] = portals, d.GetTargetNqn(), d.GetVolUuid(), d.GetHostNqn()
	return data
}

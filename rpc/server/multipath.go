package server

import (
	"fmt"
	"net/netip"
	"net/url"

	"google.golang.org/protobuf/proto"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// The values of AttachVolumeRequest.paths.
const (
	pathsAll      = ""
	pathsFirst    = "first"
	pathsFollowed = "followed"
)

// describeMultipathHost sets the network and the portals of a new attachment.
func describeMultipathHost(v *fsm.View, volume *cairn.Share, req *pb.AttachVolumeRequest, rule *cairn.AccessRule) error {
	if rule.Network, rule.Portals = "", nil; !volume.Protocol.Traits().Multipath {
		return nil
	}
	if rule.Network = req.GetAddress(); rule.Network != "" {
		// Without a setting, the nodes' own files decide.
		if setting := v.Setting(string(volume.Protocol)); setting != nil && setting.Values["plain"] != "true" {
			return fmt.Errorf("%s: host %s does not authenticate; to admit such hosts by name and address, an administrator must enable the protocol %s with plain=true: %w",
				volume.Ref(), rule.Who, volume.Protocol, cairn.ErrPrecondition)
		}
		if address, err := netip.ParseAddr(rule.Network); err == nil {
			rule.Network = netip.PrefixFrom(address.Unmap(), address.Unmap().BitLen()).String()
		}
	}
	portals := v.PortalsOf(volume)
	if len(portals) == 0 {
		return fmt.Errorf("%s: its node has not reported an address for hosts; try again when it has: %w", volume.Ref(), cairn.ErrPrecondition)
	}
	switch req.GetPaths() {
	case pathsAll:
		rule.Portals = portals
	case pathsFirst:
		rule.Portals = portals[:1]
	case pathsFollowed:
	default:
		return fmt.Errorf("paths %s: want %s, %s or nothing: %w", quoteTruncated(req.GetPaths()), pathsFirst, pathsFollowed, cairn.ErrInvalid)
	}
	return nil
}

// addPaths replaces the only target with one for each portal of a multipath volume.
func (c *connection) addPaths(v *fsm.View) {
	volume := v.Share(c.rule.Share)
	if !volume.Protocol.Traits().Multipath {
		return
	}
	served := *c.targets[0]
	for _, portal := range v.PortalsOf(volume) {
		if at := served; portal != served.Host {
			at.Host = portal
			c.targets = append(c.targets, &at)
		}
	}
}

// nvmeURL has no secret, because no program takes one in a URL.
func (c *connection) nvmeURL(at *url.URL) string {
	return at.Scheme + "://" + at.Host + "/" + cairn.SubsystemNQN(c.rule.Share, c.rule.ID)
}

// addNVMeData sets the names, as os-brick's connector nvmeof calls them, and the keys.
func (c *connection) addNVMeData(data *pb.ConnectionData) {
	data.TargetNqn, data.HostNqn = proto.String(cairn.SubsystemNQN(c.rule.Share, c.rule.ID)), proto.String(c.rule.Initiator)
	data.VolUuid = proto.String(string(c.rule.Share))
	if keys := cairn.AttachmentDHCHAP(c.secret); c.rule.Network == "" {
		data.DhchapSecret, data.DhchapCtrlSecret = proto.String(keys.HostKey.Text()), proto.String(keys.ControllerKey.Text())
	}
}

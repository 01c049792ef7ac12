package neutron

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"slices"
	"strings"

	"github.com/gophercloud/gophercloud/v2"
	"github.com/gophercloud/gophercloud/v2/openstack/networking/v2/ports"

	"github.com/cairn-storage/cairn"
)

// listPorts returns this cluster's ports that match the filter.
func (c *Client) listPorts(ctx context.Context, api *gophercloud.ServiceClient, filter ports.ListOpts) ([]ports.Port, error) {
	filter.DeviceOwner = c.owner
	page, err := ports.List(api, filter).AllPages(ctx)
	if err != nil {
		return nil, err
	}
	return ports.ExtractPorts(page)
}

// findPort returns the server's port, or nil. isAttached is false if the project no longer has the
// network on the subnet's segment.
func (c *Client) findPort(ctx context.Context, api *gophercloud.ServiceClient, s *cairn.ShareServer, subnet *cairn.Subnet) (_ *ports.Port, isAttached bool, _ error) {
	n, err := findNetwork(ctx, api, s.Project, subnet.Neutron.Network)
	if err != nil || !n.hasSegment(subnet.Segment) {
		return nil, false, err
	}
	found, err := c.listPorts(ctx, api, ports.ListOpts{DeviceID: string(s.ID), NetworkID: n.ID})
	if err != nil || len(found) == 0 {
		return nil, true, err
	}
	return &found[0], true, nil
}

// addressOf returns the port's address in the subnet, or "".
func addressOf(port *ports.Port, subnet *cairn.Subnet) string {
	if at := slices.IndexFunc(port.FixedIPs, func(ip ports.IP) bool { return ip.SubnetID == subnet.Neutron.Subnet }); at >= 0 {
		return port.FixedIPs[at].IPAddress
	}
	return ""
}

// wantedAddress returns the server's address without its prefix length, or "" if it has none yet.
func wantedAddress(s *cairn.ShareServer) (address string) {
	if len(s.Addresses) > 0 {
		address, _, _ = strings.Cut(s.Addresses[0], "/")
	}
	return address
}

// EnsurePort returns the server's port, and creates one if there is none. If the server has an
// address, the port has the same. A MAC address is unique in a network, so concurrent calls cannot
// create two ports.
func (c *Client) EnsurePort(ctx context.Context, s *cairn.ShareServer, subnet *cairn.Subnet, mac net.HardwareAddr) (id, address string, _ error) {
	err := c.call(ctx, "create its Neutron port", func(ctx context.Context, api *gophercloud.ServiceClient) error {
		port, isAttached, err := c.findPort(ctx, api, s, subnet)
		switch {
		case err != nil:
			return err
		case !isAttached:
			return fmt.Errorf("the project has no network %s on segment %s any more: %w", subnet.Neutron.Network, subnet.Segment, cairn.ErrPrecondition)
		case port == nil:
			port, err = ports.Create(ctx, api, ports.CreateOpts{
				NetworkID: subnet.Neutron.Network, ProjectID: string(s.Project), Name: s.Name, DeviceOwner: c.owner, DeviceID: string(s.ID),
				MACAddress: mac.String(), FixedIPs: []ports.IP{{SubnetID: subnet.Neutron.Subnet, IPAddress: wantedAddress(s)}},
			}).Extract()
			if err != nil {
				return err
			}
		}
		if id, address = port.ID, addressOf(port, subnet); address == "" || len(s.Addresses) > 0 && address != wantedAddress(s) {
			return fmt.Errorf("port %s no longer has the server's address; delete that port: %w", id, cairn.ErrPrecondition)
		}
		return nil
	})
	return id, address, err
}

// HasPort reports whether Neutron still reserves the server's segment and address with s.Port.
func (c *Client) HasPort(ctx context.Context, s *cairn.ShareServer, subnet *cairn.Subnet) (has bool, _ error) {
	err := c.call(ctx, "check its Neutron port", func(ctx context.Context, api *gophercloud.ServiceClient) error {
		port, _, err := c.findPort(ctx, api, s, subnet)
		has = port != nil && port.ID == s.Port && addressOf(port, subnet) == wantedAddress(s)
		return err
	})
	return has, err
}

// DeletePort deletes the server's port, if it has one.
func (c *Client) DeletePort(ctx context.Context, s *cairn.ShareServer) error {
	return c.call(ctx, "delete its Neutron port", func(ctx context.Context, api *gophercloud.ServiceClient) error {
		found, err := c.listPorts(ctx, api, ports.ListOpts{DeviceID: string(s.ID)})
		if err == nil && len(found) == 0 {
			return confirmAbsence(ctx, api, s.Project)
		}
		if err != nil {
			return err
		}
		return deletePorts(ctx, api, found)
	})
}

// DeleteOrphans deletes this cluster's ports whose server does not exist. It calls readServers
// after it has listed the ports, so it cannot mistake the port of a new server for an orphan.
func (c *Client) DeleteOrphans(ctx context.Context, readServers func(context.Context) (exists func(cairn.ShareServerID) bool, _ error)) error {
	return c.call(ctx, "delete the Neutron ports of deleted share servers", func(ctx context.Context, api *gophercloud.ServiceClient) error {
		found, err := c.listPorts(ctx, api, ports.ListOpts{})
		if err != nil || len(found) == 0 {
			return err
		}
		exists, err := readServers(ctx)
		if err != nil {
			return err
		}
		return deletePorts(ctx, api, slices.DeleteFunc(found, func(p ports.Port) bool { return exists(cairn.ShareServerID(p.DeviceID)) }))
	})
}

// deletePorts continues after a failure, so that one port does not retain the others.
func deletePorts(ctx context.Context, api *gophercloud.ServiceClient, all []ports.Port) (failure error) {
	for _, port := range all {
		if err := ports.Delete(ctx, api, port.ID).Err; err != nil && !gophercloud.ResponseCodeIs(err, http.StatusNotFound) {
			failure = err
		}
	}
	return failure
}

package node

import (
	"cmp"
	"fmt"
	"net"
	"strconv"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/ganesha"
	"github.com/cairn-storage/cairn/drivers/zfs"
	"github.com/cairn-storage/cairn/fsm"
)

// checkStart runs the validation of the drivers and of the cluster, which would otherwise stop the
// server during its start or after a reload. It does not inspect the machine: package doctor does.
func (c *Config) checkStart() []error {
	found := []error{at("zone", fsm.CheckZone(c.Zone)), at("labels", errIn("labels", fsm.CheckLabels(c.Labels)))}
	_, port, _ := net.SplitHostPort(c.Gossip)
	if _, err := strconv.ParseUint(port, 10, 16); err != nil {
		found = append(found, at("gossip", fmt.Errorf("gossip %q: want a port number up to 65535: %w", c.Gossip, cairn.ErrInvalid)))
	}
	for i, p := range c.Pools {
		if p.ZFS != nil {
			err := zfs.Config{Dataset: p.ZFS.Dataset, Prefix: p.ZFS.Prefix, CreateOptions: p.ZFS.Create}.Validate()
			found = append(found, at(fmt.Sprintf("pool[%d]", i), errIn(fmt.Sprintf("pool %q", p.Name), err)))
		}
	}
	if c.NFS != nil {
		found = append(found, at("nfs", c.NFS.checkStart(*c)))
	}
	if c.SMB != nil {
		_, err := c.SMB.serviceAddresses(*c)
		found = append(found, at("smb", err))
	}
	if c.ISCSI != nil {
		found = append(found, at("iscsi", errIn("iscsi", c.ISCSI.checkStart(*c))))
	}
	return found
}

func (c *NFSConfig) checkStart(config Config) (err error) {
	if c.Server == NFSKernel {
		_, err = c.kernelConfig(config)
	} else {
		_, err = c.ganeshaConfig(config)
	}
	return err
}

func (c *ISCSIConfig) checkStart(config Config) error {
	portals, err := c.portals(config)
	if err != nil || c.Server != ISCSITgt {
		return err
	}
	return tgtConfig(config.DataDir, portals, nil).Validate()
}

// Port is a TCP address with the key of the configuration that sets it.
type Port struct{ Key, Address string }

// ProtocolPorts returns where the child processes of a server listen: Samba, Ganesha and tgtd.
func ProtocolPorts(config Config) (ports []Port) {
	if config.SMB != nil {
		ports = append(ports, Port{"smb.port", fmt.Sprintf(":%d", config.SMB.port())})
	}
	if c := config.NFS; c != nil && c.Server == NFSGanesha {
		ports = append(ports, Port{"nfs.port", fmt.Sprintf(":%d", cmp.Or(c.Port, ganesha.DefaultConfig().Port))})
	}
	if c := config.ISCSI; c != nil && c.Server == ISCSITgt {
		listen, _ := c.listen() // checked when the configuration was read
		for _, address := range listen {
			ports = append(ports, Port{"iscsi.listen", address.String()})
		}
	}
	return ports
}

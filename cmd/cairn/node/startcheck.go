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

// validateForStartup checks the configuration with the validators of the drivers and the cluster.
// It thus finds errors that would otherwise stop the server at startup or after a reload. Package
// doctor, not this method, checks the machine.
func (c *Config) validateForStartup() []error {
	results := []error{wrapWithConfigKey("zone", fsm.CheckZone(c.Zone)), wrapWithConfigKey("labels", prefixError("labels", fsm.CheckLabels(c.Labels)))}
	_, port, _ := net.SplitHostPort(c.Gossip)
	if _, err := strconv.ParseUint(port, 10, 16); err != nil {
		results = append(results, wrapWithConfigKey("gossip", fmt.Errorf("gossip %q: want a port number up to 65535: %w", c.Gossip, cairn.ErrInvalid)))
	}
	for i, p := range c.Pools {
		if p.ZFS != nil {
			err := zfs.Config{Dataset: p.ZFS.Dataset, Prefix: p.ZFS.Prefix, CreateOptions: p.ZFS.Create}.Validate()
			results = append(results, wrapWithConfigKey(fmt.Sprintf("pool[%d]", i), prefixError(fmt.Sprintf("pool %q", p.Name), err)))
		}
	}
	if c.NFS != nil {
		results = append(results, wrapWithConfigKey("nfs", c.NFS.validateForStartup(*c)))
	}
	if c.SMB != nil {
		_, err := c.SMB.serviceAddresses(*c)
		results = append(results, wrapWithConfigKey("smb", err))
	}
	for protocol, section := range c.blockSections() {
		results = append(results, wrapWithConfigKey(string(protocol), prefixError(string(protocol), section.validateForStartup(*c))))
	}
	return results
}

func (c *NFSConfig) validateForStartup(config Config) (err error) {
	if c.Server == NFSKernel {
		_, err = c.kernelNFSConfig(config)
	} else {
		_, err = c.ganeshaConfig(config)
	}
	return err
}

// Port is a TCP address and the configuration key that sets it.
type Port struct{ Key, Address string }

// ProtocolPorts returns the listen addresses of the server's child processes: Samba, Ganesha and
// tgtd.
func ProtocolPorts(config Config) (ports []Port) {
	if config.SMB != nil {
		ports = append(ports, Port{"smb.port", fmt.Sprintf(":%d", config.SMB.port())})
	}
	if c := config.NFS; c != nil && c.Server == NFSGanesha {
		ports = append(ports, Port{"nfs.port", fmt.Sprintf(":%d", cmp.Or(c.Port, ganesha.DefaultConfig().Port))})
	}
	for _, section := range config.blockSections() {
		ports = append(ports, section.footprint(config).childPorts...)
	}
	return ports
}

package node

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"net/netip"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/ganesha"
	"github.com/cairn-storage/cairn/internal/fileserver/sandbox"
)

// ShareServersConfig configures share servers. Without the section, the node runs only file servers.
type ShareServersConfig struct {
	MaxShares              int64                   `toml:"max_shares_per_share_server"`
	MaxSize                string                  `toml:"max_share_server_size"`
	UnusedDelay            string                  `toml:"unused_delay"`
	AllowSharedFileSystems bool                    `toml:"allow_shared_file_systems"`
	NFSServer              string                  `toml:"nfs_server"`
	Networks               []PhysicalNetworkConfig `toml:"networks"`
}

// PhysicalNetworkConfig describes a network that share servers can attach to.
type PhysicalNetworkConfig struct {
	Name       string   `toml:"name"`
	Device     string   `toml:"device"`
	VXLANPeers []string `toml:"vxlan_peers"`
	VXLANGroup string   `toml:"vxlan_group"`
	VXLANPort  uint16   `toml:"vxlan_port"`
}

const (
	defaultUnusedDelay  = "10m"
	maxPhysicalNetworks = 64
	maxVXLANPeers       = 1024
)

func (c *ShareServersConfig) validate() error {
	invalid := func(key string, value any, want string) error {
		return wrapWithConfigKey("share_servers."+key, fmt.Errorf("share_servers.%s %#v: want %s: %w", key, value, want, cairn.ErrInvalid))
	}
	if c.MaxShares < 0 {
		return invalid("max_shares_per_share_server", c.MaxShares, "0 or more")
	}
	if _, err := cairn.ParseSize(c.MaxSize); c.MaxSize != "" && err != nil {
		return invalid("max_share_server_size", c.MaxSize, "a size such as 10TiB")
	}
	if delay, err := time.ParseDuration(cmp.Or(c.UnusedDelay, defaultUnusedDelay)); err != nil || delay < 0 {
		return invalid("unused_delay", c.UnusedDelay, "a time such as 10m")
	}
	if c.NFSServer != "" && c.NFSServer != NFSGanesha && c.NFSServer != NFSKernel {
		return invalid("nfs_server", c.NFSServer, NFSKernel+" or "+NFSGanesha)
	}
	if c.NFSServer == NFSKernel && c.AllowSharedFileSystems {
		return invalid("nfs_server", c.NFSServer, NFSGanesha+", because allow_shared_file_systems is set")
	}
	if len(c.Networks) > maxPhysicalNetworks {
		return invalid("networks", len(c.Networks), fmt.Sprint("at most ", maxPhysicalNetworks))
	}
	_, err := c.networks()
	return err
}

func (c *ShareServersConfig) networks() (all []sandbox.Network, err error) {
	for i, config := range c.Networks {
		network, err := config.parse()
		for _, other := range all {
			// Segments are unique only within a physical network. Two names for the same network
			// would let two projects share a segment.
			if err == nil && (other.Name == network.Name || isSameNetwork(other, network)) {
				err = fmt.Errorf("has the name, device or VXLAN port of network %q: %w", other.Name, cairn.ErrInvalid)
			}
		}
		if err != nil {
			return nil, wrapWithConfigKey(fmt.Sprintf("share_servers.networks[%d]", i), fmt.Errorf("share_servers.networks %q: %w", config.Name, err))
		}
		all = append(all, network)
	}
	return all, nil
}

func isSameNetwork(a, b sandbox.Network) bool {
	if a.VXLAN != nil && b.VXLAN != nil {
		return a.VXLAN.Port == b.VXLAN.Port
	}
	return a.VXLAN == nil && b.VXLAN == nil && a.Device == b.Device
}

func (c PhysicalNetworkConfig) parse() (network sandbox.Network, err error) {
	network = sandbox.Network{Name: c.Name, Device: c.Device}
	if err := cairn.CheckName("network", c.Name); err != nil {
		return network, err
	}
	switch {
	case c.Device == "" || len(c.Device) > 15 || strings.ContainsAny(c.Device, "/: \t"):
		return network, fmt.Errorf("device %q: want the name of a bridge or interface: %w", c.Device, cairn.ErrInvalid)
	case len(c.VXLANPeers) == 0 && c.VXLANGroup == "":
		return network, nil
	case len(c.VXLANPeers) > 0 && c.VXLANGroup != "":
		return network, fmt.Errorf("want either vxlan_peers or vxlan_group: %w", cairn.ErrInvalid)
	case len(c.VXLANPeers) > maxVXLANPeers:
		return network, fmt.Errorf("vxlan_peers: want at most %d: %w", maxVXLANPeers, cairn.ErrInvalid)
	}
	v := &sandbox.VXLAN{Port: cmp.Or(c.VXLANPort, sandbox.DefaultVXLANPort)}
	if c.VXLANGroup != "" {
		if v.Group, err = netip.ParseAddr(c.VXLANGroup); err != nil || !v.Group.IsMulticast() {
			return network, fmt.Errorf("vxlan_group %q: want a multicast address: %w", c.VXLANGroup, cairn.ErrInvalid)
		}
	}
	for _, text := range c.VXLANPeers {
		peer, err := netip.ParseAddr(text)
		if err != nil || peer.IsMulticast() || peer.IsUnspecified() || len(v.Peers) > 0 && peer.Is4() != v.Peers[0].Is4() {
			return network, fmt.Errorf("vxlan_peers: %q: want unicast addresses of one IP version: %w", text, cairn.ErrInvalid)
		}
		v.Peers = append(v.Peers, peer)
	}
	network.VXLAN = v
	return network, nil
}

// support returns the limits of one share server. 0 is no limit.
func (c *ShareServersConfig) support() (maxShares, maxSize int64) {
	if c.MaxSize != "" {
		maxSize, _ = cairn.ParseSize(c.MaxSize) // Validated when the configuration was read.
	}
	return c.MaxShares, maxSize
}

// unusedDelay returns how long a share server without shares is kept.
func (c *ShareServersConfig) unusedDelay() time.Duration {
	delay, _ := time.ParseDuration(cmp.Or(c.UnusedDelay, defaultUnusedDelay)) // Validated, too.
	return delay
}

// sandboxConfig returns the settings that come from the configuration file. The caller must set
// Cluster, Account, Used, Lease and Logger.
func (c *ShareServersConfig) sandboxConfig(config Config) (settings sandbox.Config, err error) {
	settings.StateDir = filepath.Join(config.DataDir, "share-servers")
	if smb := config.SMB; smb != nil {
		settings.SMB = &sandbox.SMB{Encrypt: smb.Encrypt, IgnoreSize: smb.IgnoreSize}
	}
	if c == nil { // File servers need no section.
		return settings, nil
	}
	if settings.Networks, err = c.networks(); err != nil {
		return settings, err
	}
	if nfs := config.NFS; nfs != nil {
		settings.NFS = &sandbox.NFS{Root: nfs.Root, Squash: ganesha.Squash(nfs.Squash), IgnoreSize: nfs.IgnoreSize, Kernel: c.NFSServer == NFSKernel}
		if settings.NFS.Grace, err = nfs.gracePeriod(); err != nil {
			return settings, err
		}
	}
	settings.Management, err = config.managementAddresses()
	return settings, err
}

// ShareServerNFS returns the NFS server that share servers run, or "" if they run none.
func ShareServerNFS(config Config) string {
	if config.NFS == nil || config.ShareServers == nil {
		return ""
	}
	return cmp.Or(config.ShareServers.NFSServer, NFSGanesha)
}

// ShareServerNetworks returns the physical networks of share servers, and the node's addresses in
// the management network.
func ShareServerNetworks(config Config) ([]sandbox.Network, []netip.Addr, error) {
	settings, err := config.ShareServers.sandboxConfig(config)
	return settings.Networks, settings.Management, err
}

// managementAddresses returns the addresses at which other nodes reach this one.
func (c *Config) managementAddresses() (all []netip.Addr, err error) {
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	var hosts []string
	for _, address := range []string{c.Listen, c.Gossip, c.advertisedAddress(c.Listen)} {
		if host, _, _ := net.SplitHostPort(address); !isWildcard(host) && !slices.Contains(hosts, host) {
			hosts = append(hosts, host)
		}
	}
	for _, host := range hosts {
		addresses, err := net.DefaultResolver.LookupNetIP(ctx, "ip", host)
		if err != nil {
			return nil, fmt.Errorf("share_servers: cannot identify the management network: %w", err)
		}
		for _, address := range addresses {
			all = append(all, address.Unmap().WithZone(""))
		}
	}
	return all, nil
}

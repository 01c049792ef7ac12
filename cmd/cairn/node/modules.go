package node

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/cairn-storage/cairn/drivers/tool"
)

const modprobeTimeout = time.Minute

// CanServeVolumeShares reports whether the configuration has a file server for synchronous shares.
func (c Config) CanServeVolumeShares() bool {
	return c.SMB != nil || c.NFS != nil && c.NFS.Server != NFSKernel
}

// Modules returns the kernel modules that the configuration needs, and its OptionalModules, sorted.
func Modules(config Config) []string {
	return slices.Sorted(slices.Values(append(requiredModules(config), OptionalModules(config)...)))
}

// OptionalModules returns the kernel modules that only synchronous shares need.
func OptionalModules(config Config) []string {
	if !config.CanServeVolumeShares() {
		return nil
	}
	required := requiredModules(config)
	return slices.DeleteFunc([]string{"fuse", "loop", "xfs"}, func(name string) bool { return slices.Contains(required, name) })
}

func requiredModules(config Config) (names []string) {
	byDriver := map[string][]string{DriverZFS: {"zfs"}, DriverBtrfs: {"btrfs"}, DriverLVM: {"dm_mod", "dm_snapshot", "dm_thin_pool"}}
	for _, pool := range config.Pools {
		names = append(names, byDriver[pool.Driver]...)
		if pool.LVM != nil && pool.LVM.FileSystem != "" {
			names = append(names, pool.LVM.FileSystem)
		}
	}
	if config.NFS != nil || config.SMB != nil {
		// Gated protocols need nftables to block clients when the node's lease expires.
		names = append(names, "nf_tables")
	}
	if config.NFS != nil && config.NFS.Server == NFSKernel || ShareServerNFS(config) == NFSKernel {
		names = append(names, "nfsd")
	}
	for protocol, section := range config.blockSections() {
		if names = append(names, section.footprint(config).modules...); protocol.Traits().Gated {
			names = append(names, "nf_tables")
		}
	}
	if config.ShareServers != nil {
		names = append(names, "nf_tables", "macvlan")
		networks, _ := config.ShareServers.networks() // Validated when the configuration was read.
		for _, network := range networks {
			if network.VXLAN != nil {
				names = append(names, "vxlan")
			} else {
				names = append(names, "veth", "8021q")
			}
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// LoadModules loads the kernel modules that the configuration needs. A missing module does not
// prevent the others from being loaded.
func LoadModules(ctx context.Context, config Config) error {
	ctx, cancel := context.WithTimeout(ctx, modprobeTimeout)
	defer cancel()
	// The server reports these errors.
	config, _ = config.WithAddedPools()
	config, _ = config.WithClusterProtocols()
	if optional := OptionalModules(config); len(optional) > 0 {
		// The node works without them, and the notes of its pools name what is missing.
		_, _ = tool.NewMachine().Run(ctx, tool.Cmd{Name: "modprobe", Args: append([]string{"-a"}, optional...)})
	}
	names := requiredModules(config)
	if len(names) == 0 {
		return nil
	}
	if _, err := tool.NewMachine().Run(ctx, tool.Cmd{Name: "modprobe", Args: append([]string{"-a"}, names...)}); err != nil {
		return fmt.Errorf("kernel modules: %w; see which are missing: cairn doctor", err)
	}
	return nil
}

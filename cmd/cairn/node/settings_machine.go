package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"strings"
	"syscall"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cmd/cairn/internal/newpool"
	"github.com/cairn-storage/cairn/cmd/cairn/internal/settings"
	"github.com/cairn-storage/cairn/drivers/ganesha"
	"github.com/cairn-storage/cairn/drivers/nfs"
	"github.com/cairn-storage/cairn/drivers/samba"
	"github.com/cairn-storage/cairn/drivers/tool"
)

// requirement is the program that serves a protocol, with the names that Debian uses.
type requirement struct{ program, packages, unit string }

// requirementOf returns the zero value for a server that is part of this process or of the kernel.
func requirementOf(protocol cairn.Protocol, config Config) requirement {
	switch {
	case protocol == cairn.ProtocolSMB:
		return requirement{samba.DefaultConfig().Binary, "samba samba-vfs-modules libnss-wrapper", "smbd"}
	case protocol == cairn.ProtocolNFS && config.NFS.Server == NFSKernel:
		return requirement{program: "exportfs", packages: "nfs-kernel-server"}
	case protocol == cairn.ProtocolNFS:
		return requirement{ganesha.DefaultConfig().Binary, "nfs-ganesha nfs-ganesha-vfs", "nfs-ganesha"}
	}
	if section := config.blockSection(protocol); section != nil {
		return section.footprint(config).program
	}
	return requirement{}
}

// checkInstalled names the packages that this machine lacks for a protocol of the configuration.
func checkInstalled(ctx context.Context, protocol cairn.Protocol, config Config) error {
	needs := requirementOf(protocol, config)
	if needs.program == "" {
		return nil
	}
	if _, err := tool.Find(needs.program); err != nil {
		return fmt.Errorf("%s; on Debian: apt-get install %s", settings.DescribeFailure(err), needs.packages)
	}
	switch {
	case protocol == cairn.ProtocolSMB:
		return samba.DefaultConfig().CheckInstalled(ctx)
	case protocol == cairn.ProtocolNFS && config.NFS.Server == NFSKernel:
		return nfs.Running(ctx)
	}
	return nil
}

// kernelNFSRoot returns the directory in which the kernel's NFS server mounts shares, or "".
func (c Config) kernelNFSRoot() string {
	if c.NFS == nil || c.NFS.Server != NFSKernel {
		return ""
	}
	return cmp.Or(c.NFS.Root, nfs.DefaultConfig().Root)
}

// checkNFSRoot rejects a pool in which mounted shares would look like objects that nobody manages.
func (n *Node) checkNFSRoot(protocol cairn.Protocol, config Config) error {
	root := config.kernelNFSRoot()
	for _, pool := range config.withPools(n.pools.Added()).Pools {
		if protocol == cairn.ProtocolNFS && newpool.Overlaps(root, pool.Path) {
			return fmt.Errorf("the kernel's server mounts shares in %s, which overlaps pool %s; use Ganesha, or set nfs.root in the file of each node", root, pool.Name)
		}
	}
	return nil
}

// checkPortal rejects the setting of a block protocol at which this node could not serve its hosts.
func checkPortal(protocol cairn.Protocol, config Config) error {
	if section := config.blockSection(protocol); section != nil {
		return section.checkForCluster(config)
	}
	return nil
}

// portOf returns the port of a protocol, or "" if the protocol is disabled.
func (c *Config) portOf(protocol cairn.Protocol) string {
	_, port, _ := net.SplitHostPort(c.clientAddresses()[string(protocol)])
	return port
}

// checkPortFree rejects the port of another program, which the protocol's packet filter would block.
// running is the configuration that is in effect.
func checkPortFree(protocol cairn.Protocol, config, running Config) error {
	port := config.portOf(protocol)
	isKernel := func(c Config) bool { return protocol == cairn.ProtocolNFS && c.NFS != nil && c.NFS.Server == NFSKernel }
	for other, address := range running.clientAddresses() { // Its server may not have started yet.
		if other != string(protocol) && strings.HasSuffix(address, ":"+port) {
			return fmt.Errorf("port %s belongs to %s; choose another port", port, other)
		}
	}
	if isKernel(config) || port == running.portOf(protocol) && !isKernel(running) {
		return nil
	}
	listener, err := net.Listen("tcp", ":"+port)
	if err == nil {
		return listener.Close()
	}
	if !errors.Is(err, syscall.EADDRINUSE) {
		return err
	}
	if unit := requirementOf(protocol, config).unit; unit != "" {
		return fmt.Errorf("another program has port %s; if it is the package's own service, and serves nothing that you need: systemctl disable --now %s", port, unit)
	}
	return fmt.Errorf("another program has port %s; stop it, or choose another port", port)
}
